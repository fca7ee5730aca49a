//! Writes the broker's deliveries as `PUBLISH` packets.

use std::collections::BTreeMap;

use framegate_adaptor_api::broker::{Delivery, Name, Outcome, Seq};
use framegate_adaptor_api::bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::{Egress, Outbound, tracing};

use super::MqttSession;
use super::inflight::settle_delivery;
use super::subscriptions::{AUTO_ACK, MANUAL_ACK};
use crate::adaptor::{self, Head};
use crate::codec::{property, put_header, put_varint, varint_len};
use crate::counters::Skipped;
use crate::topic;

const ALIASES_MAX: u32 = 32;
/// How long a QoS 2 message waits for an earlier one that has its packet id.
const ID_RETRY_MS: u64 = 1000;

/// The aliases of the first topics that a connection receives.
#[derive(Default)]
pub(super) struct OutboundAliases {
    assigned: BTreeMap<Name, u16>,
    max: u16,
}

impl OutboundAliases {
    pub(super) fn new(client_max: u32) -> Self {
        Self { assigned: BTreeMap::new(), max: client_max.min(ALIASES_MAX) as u16 }
    }

    /// Returns the alias that a key has or would get, and whether the client knows it.
    fn find(&self, key: &Name) -> Option<(u16, bool)> {
        let next = self.assigned.len() as u16 + 1;
        self.assigned.get(key).map(|alias| (*alias, true)).or((next <= self.max).then_some((next, false)))
    }
}

/// How a client receives a message.
struct Plan<'a> {
    key: &'a Name,
    qos: u8,
    retain: bool,
    subscription_ids: Vec<u32>,
}

/// Why a message is not sent.
enum Omission {
    /// The subscriptions exclude it, or it had its one chance.
    Excluded,
    /// With the QoS that it would have had.
    Skipped(Skipped, u8),
    IdInUse,
}

impl MqttSession {
    pub(super) fn deliver(&mut self, delivery: &Delivery, out: &mut Outbound) {
        let consumer = delivery.consumer;
        let seq = Seq(delivery.origin.seq);
        if self.is_received(consumer, seq)
            && self.plan(delivery).is_ok_and(|plan| plan.qos == 2)
            && let Some(id) = self.inflight.start(2, delivery)
        {
            self.forget_unrepeated(seq);
            return self.release_delivery(id, consumer, seq, out);
        }
        let result = self.plan(delivery).and_then(|plan| self.put_message(delivery, &plan, out));
        if consumer == MANUAL_ACK && !matches!(result, Err(Omission::IdInUse)) {
            self.forget_unrepeated(seq);
        }
        let outcome = match result {
            Ok(1..) => return,
            Ok(0) | Err(Omission::Excluded) => Outcome::Ack,
            Err(Omission::IdInUse) => Outcome::Requeue { delay_ms: ID_RETRY_MS },
            Err(Omission::Skipped(reason, qos)) => {
                self.services.counters.count(reason);
                if matches!(reason, Skipped::Forbidden) {
                    self.warn_of_forbidden();
                }
                // The client may hold the id from an earlier connection, and would take the next message
                // with that id for a duplicate.
                if qos == 2
                    && delivery.redelivered
                    && let Some(id) = self.inflight.start(qos, delivery)
                {
                    return self.release_delivery(id, consumer, seq, out);
                }
                // Another member of a shared subscription may be able to take it.
                let is_shared = consumer != AUTO_ACK && consumer != MANUAL_ACK;
                if is_shared && !matches!(reason, Skipped::Unnamed) {
                    Outcome::Undeliverable
                } else {
                    Outcome::Ack
                }
            }
        };
        match outcome {
            _ if consumer == AUTO_ACK => {}
            Outcome::Ack => self.finish_delivery(consumer, seq, out),
            _ => settle_delivery(consumer, seq, outcome, out),
        }
    }

    fn plan<'a>(&self, delivery: &'a Delivery) -> Result<Plan<'a>, Omission> {
        let Delivery { consumer, envelope, redelivered, .. } = delivery;
        let private = adaptor::private(&delivery.frame);
        let (published_qos, retain, is_own) =
            match private.as_deref().and_then(|bytes| Head::parse(bytes).ok()) {
                Some(head) => (head.qos, head.retain, head.publisher == &*self.client_id),
                None => (envelope.persistent.into(), false, false),
            };
        let retained_for = envelope.retained_for();
        let sent_qos = self.stored_qos(*consumer, delivery.origin.seq);
        let restrictions = self.restrictions(![AUTO_ACK, MANUAL_ACK].contains(consumer));
        let mut omission = Omission::Excluded;
        // A message of another protocol can have several keys.
        for key in envelope.keys.iter().take(if retained_for.is_some() { 1 } else { usize::MAX }) {
            let selection = self.subscriptions.select(*consumer, key, retained_for, is_own);
            // A delivery that has begun is completed after its subscription has ended.
            let is_orphan = (sent_qos.is_some() && (envelope.keys.len() == 1 || retained_for.is_some()))
                || (*redelivered && !selection.is_matched && envelope.keys.len() == 1);
            let Some(qos) = selection.qos.or(is_orphan.then_some(published_qos)) else {
                if key.is_empty() {
                    omission = Omission::Skipped(Skipped::Unnamed, 0);
                }
                continue;
            };
            let qos = if *consumer == AUTO_ACK { 0 } else { sent_qos.unwrap_or(qos).min(published_qos) };
            if !topic::has_name(key) {
                omission = Omission::Skipped(Skipped::Unnamed, 0);
            } else if restrictions.is_some_and(|user| !user.may_receive(key, &self.vhost)) {
                omission = Omission::Skipped(Skipped::Forbidden, qos);
            } else if published_qos > 0 || !redelivered || retained_for.is_some() {
                // A crash also marks unsent messages as redelivered, and a retained one has no other chance.
                let retain = retained_for.is_some() || (retain && selection.keeps_retain);
                return Ok(Plan { key, qos, retain, subscription_ids: selection.subscription_ids });
            }
        }
        Err(omission)
    }

    /// Warns once per connection, because a wide wildcard can skip messages all the time.
    fn warn_of_forbidden(&mut self) {
        if !std::mem::replace(&mut self.has_skipped_forbidden, true)
            && let Some(suppressed) = self.services.forbidden_log.acquire()
        {
            tracing::warn!(
                client_id = ?self.client_id,
                suppressed = (suppressed > 0).then_some(suppressed),
                "skipping messages that an MQTT client may not read"
            );
        }
    }

    /// Writes a packet, and returns its QoS.
    fn put_message(
        &mut self,
        delivery: &Delivery,
        plan: &Plan<'_>,
        out: &mut Outbound,
    ) -> Result<u8, Omission> {
        let frame = adaptor::convert_foreign(&self.services.converter, &delivery.frame);
        let message = Egress { frame: &frame, ..Egress::from_delivery(delivery, &self.services.headers) };
        let mut version = self.writer.version;
        let mut properties = BytesMut::new();
        let body = self.adaptor.encode(message, &mut version, &mut properties).map_err(|error| {
            out.log_error(error);
            Omission::Skipped(Skipped::TooLarge, plan.qos)
        })?;
        if self.writer.is_v5() {
            self.put_delivery_properties(delivery, plan, &mut properties);
        }

        let length = |alias: Option<(u16, bool)>| {
            let topic_len = if matches!(alias, Some((_, true))) { 0 } else { plan.key.len() };
            let properties_len = properties.len() + if alias.is_some() { 3 } else { 0 };
            let block_len = if self.writer.is_v5() { varint_len(properties_len) + properties_len } else { 0 };
            (
                topic_len,
                properties_len,
                2 + topic_len + if plan.qos > 0 { 2 } else { 0 } + block_len + body.len(),
            )
        };
        let fits = |remaining| 1 + varint_len(remaining) + remaining <= self.writer.packet_bytes_max;
        let alias = self.aliases.find(plan.key).filter(|alias| fits(length(Some(*alias)).2));
        let (topic_len, properties_len, remaining) = length(alias);
        if !fits(remaining) {
            return Err(Omission::Skipped(Skipped::TooLarge, plan.qos));
        }
        let id = match plan.qos {
            0 => None,
            qos => Some(self.inflight.start(qos, delivery).ok_or(Omission::IdInUse)?),
        };

        let buffer = out.buffer();
        let flags =
            (u8::from(delivery.redelivered && plan.qos > 0) << 3) | (plan.qos << 1) | u8::from(plan.retain);
        put_header(buffer, 0x30 | flags, remaining);
        buffer.put_u16(topic_len as u16);
        let start = buffer.len();
        buffer.put_slice(&plan.key.as_bytes()[..topic_len]);
        buffer[start..].iter_mut().for_each(|byte| *byte = topic::swap(*byte));
        if let Some(id) = id {
            buffer.put_u16(id);
        }
        if self.writer.is_v5() {
            put_varint(buffer, properties_len);
            buffer.put_slice(&properties);
        }
        if let Some((alias, is_known)) = alias {
            buffer.put_u8(property::TOPIC_ALIAS);
            buffer.put_u16(alias);
            if !is_known {
                self.aliases.assigned.insert(plan.key.clone(), alias);
            }
        }
        out.put_bytes(body);
        out.end_packet();
        Ok(plan.qos)
    }

    fn put_delivery_properties(&self, delivery: &Delivery, plan: &Plan<'_>, properties: &mut BytesMut) {
        if let Some(ttl_ms) = delivery.envelope.ttl_ms {
            let remaining_ms = delivery.envelope.expires_at_ms.saturating_sub(self.services.clock.now_ms());
            adaptor::put_expiry(properties, remaining_ms.max(1).min(ttl_ms));
        }
        put_subscription_ids(properties, &plan.subscription_ids);
    }
}

pub(super) fn put_subscription_ids(properties: &mut BytesMut, ids: &[u32]) {
    for id in ids {
        properties.put_u8(property::SUBSCRIPTION_ID);
        put_varint(properties, *id as usize);
    }
}
