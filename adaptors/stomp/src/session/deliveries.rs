//! Writes `MESSAGE` packets and tracks the messages that await an acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_adaptor_api::broker::{
    ConsumerId, Delivery, FeedEvent, Lease, Outcome, Position, Request, RequestId, Seq, Settle,
};
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::session::{SessionContext, Unacked};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Outbound};

use super::streams::OFFSET;
use super::subscriptions::{AckMode, Source, Subscription, Subscriptions};
use crate::codec::{Headers, Version, invalid, put_header};
use crate::{NAME, destination};

/// The id of the settlements and reports that no command waits for.
pub(super) const OWN_SETTLEMENT: RequestId = RequestId(u64::MAX);

pub(super) struct Deliveries {
    context: SessionContext,
    adaptor: Arc<dyn FrameAdaptor>,
    version: Version,
    /// The start of every message id. The delivery tag follows it.
    id_prefix: String,
    unacked: Unacked,
    /// The consumers in `client` mode, each with its sibling. Their messages can be acknowledged after they have
    /// unsubscribed.
    cumulative: BTreeMap<ConsumerId, Option<ConsumerId>>,
    /// How many more messages each consumer of a stream may receive.
    stream_credit: BTreeMap<ConsumerId, usize>,
}

/// What a `MESSAGE` says about its delivery.
struct Delivered {
    tag: u64,
    redelivered: bool,
    /// A header that the source adds: a quorum queue's delivery count, or a stream's offset.
    source_header: Option<(&'static str, u64)>,
}

impl Deliveries {
    pub(super) fn new(context: &SessionContext) -> Self {
        Self {
            context: context.clone(),
            adaptor: context.adaptors.resolve(crate::NAME),
            version: Version::V1_2,
            id_prefix: String::new(),
            unacked: Unacked::new(),
            cumulative: BTreeMap::new(),
            stream_credit: BTreeMap::new(),
        }
    }

    pub(super) fn start(&mut self, session: &str, version: Version) {
        self.id_prefix = format!("{session}-");
        self.version = version;
    }

    /// Writes a queue's message. Settles its lease if it cannot be converted, or if the client will not.
    pub(super) fn deliver(&mut self, delivery: &Delivery, subscription: &Subscription, out: &mut Outbound) {
        let tag = match delivery.position {
            Position::Queue(seq) if subscription.ack != AckMode::Auto => {
                self.unacked.push(delivery.consumer, seq)
            }
            _ => self.unacked.skip(),
        };
        if subscription.ack == AckMode::Client {
            self.cumulative.insert(delivery.consumer, subscription.sibling);
        }
        let message = Egress::from_delivery(delivery, &self.context.headers);
        // As in RabbitMQ, a first delivery has no count.
        let failures = u64::from(delivery.attempt.saturating_sub(1));
        let source_header =
            (subscription.is_quorum && failures > 0).then_some(("x-delivery-count", failures));
        let delivered = Delivered { tag, redelivered: delivery.redelivered, source_header };
        let is_provisional = subscription.ack == AckMode::Auto && delivery.token.is_some();
        let (must_settle, outcome) = match self.put_message(message, subscription, &delivered, out) {
            Ok(()) => (is_provisional, Outcome::Ack),
            Err(error) => {
                out.log_error(error);
                (is_provisional || self.unacked.take(tag).is_ok(), Outcome::Undeliverable)
            }
        };
        if must_settle && let Position::Queue(seq) = delivery.position {
            let lease = Lease::Positions(delivery.consumer, vec![seq]);
            out.request(OWN_SETTLEMENT, Request::Settle(Settle::new(lease, outcome)));
        }
    }

    /// Writes an event of a topic or a stream. Returns whether the subscription may receive another.
    pub(super) fn deliver_event(
        &mut self,
        consumer: ConsumerId,
        event: &FeedEvent,
        subscription: &Subscription,
        out: &mut Outbound,
    ) -> Result<bool, AdaptError> {
        let message = Egress::from_event(event, &self.context.headers);
        let is_stream = matches!(subscription.source, Source::Stream { .. });
        // An ephemeral event has no offset, so it is not part of the stream.
        if (is_stream && event.is_ephemeral()) || !subscription.stream.matches(&message) {
            return Ok(true);
        }
        let stream_offset = event.kept.filter(|_| is_stream).map(|(_, offset)| offset.0);
        let (tag, has_credit) = if subscription.ack == AckMode::Auto {
            (self.unacked.skip(), true)
        } else {
            if subscription.ack == AckMode::Client {
                self.cumulative.insert(consumer, None);
            }
            let credit = self.stream_credit.entry(consumer).or_insert(subscription.prefetch as usize);
            *credit = credit.saturating_sub(1);
            (self.unacked.push(consumer, Seq(stream_offset.unwrap_or(0))), *credit > 0)
        };
        let source_header = stream_offset.map(|offset| (OFFSET, offset));
        self.put_message(message, subscription, &Delivered { tag, redelivered: false, source_header }, out)?;
        Ok(has_credit)
    }

    fn put_message(
        &self,
        message: Egress<'_>,
        subscription: &Subscription,
        &Delivered { tag, redelivered, source_header }: &Delivered,
        out: &mut Outbound,
    ) -> Result<(), AdaptError> {
        // The server's preference for JSON does not change what one STOMP client sends to another.
        let is_native = message.frame.private().is_some_and(|(adaptor, _)| adaptor == NAME);
        let accept = match subscription.accept {
            Accept::Default if is_native => Accept::Original,
            accept => accept,
        };
        let frame = self.context.adaptors.converter().convert(message.frame, accept);
        let buffer = out.buffer();
        let mut version = self.version;
        let id = format!("{}{tag}", self.id_prefix);
        let start = buffer.len();
        buffer.extend_from_slice(b"MESSAGE\n");
        put_header(buffer, version, "subscription", &subscription.id);
        put_header(buffer, version, "destination", &destination::of_message(message));
        put_header(buffer, version, "message-id", &id);
        if subscription.ack != AckMode::Auto {
            put_header(buffer, version, "ack", &id);
        }
        put_header(buffer, version, "redelivered", if redelivered { "true" } else { "false" });
        if let Some((name, value)) = source_header {
            // Of repeated headers the first counts, so a publisher cannot replace this one.
            put_header(buffer, version, name, &value.to_string());
        }
        let body = self.adaptor.encode(Egress { frame: &frame, ..message }, &mut version, buffer);
        let body = body.inspect_err(|_| buffer.truncate(start))?;
        put_header(buffer, version, "content-length", &body.len().to_string());
        out.put(b"\n");
        out.put_bytes(body);
        out.put(b"\0");
        out.end_packet();
        Ok(())
    }

    /// Returns the delivery tag that an `ACK` or `NACK` names.
    pub(super) fn parse_tag(&self, headers: &Headers) -> Result<u64, String> {
        let name = if self.version == Version::V1_2 { "id" } else { "message-id" };
        let id = headers.require(name)?;
        let tag = id.strip_prefix(&self.id_prefix).and_then(|tag| tag.parse().ok());
        tag.filter(|tag| (1..=self.unacked.last_tag()).contains(tag))
            .ok_or_else(|| invalid(name, id, "no message has this id on this connection"))
    }

    /// Returns the settlements that an `ACK` or `NACK` needs: that of its consumer, and that of the sibling.
    pub(super) fn settle(&mut self, tag: u64, outcome: Outcome, out: &mut Outbound) -> [Option<Settle>; 2] {
        let Ok((consumer, _)) = self.unacked.get(tag) else { return [None, None] };
        let sibling = self.cumulative.get(&consumer).copied().flatten();
        let sibling_tag = sibling.and_then(|sibling| {
            let earlier = self.unacked.holders().take_while(|(earlier, _)| *earlier < tag);
            earlier.filter(|(_, holder)| *holder == sibling).last().map(|(tag, _)| tag)
        });
        [Some(tag), sibling_tag].map(|tag| self.take(tag?, outcome, out))
    }

    fn take(&mut self, tag: u64, outcome: Outcome, out: &mut Outbound) -> Option<Settle> {
        let (consumer, seq) = self.unacked.get(tag).ok()?;
        let seqs = if self.cumulative.contains_key(&consumer) {
            self.unacked.take_consumer_upto(tag).ok()?.1
        } else {
            self.unacked.take(tag).ok().map(|_| vec![seq])?
        };
        let Some(credit) = self.stream_credit.get_mut(&consumer) else {
            return Some(Settle::new(Lease::Positions(consumer, seqs), outcome));
        };
        // A stream keeps its messages, whatever the outcome.
        if *credit == 0 {
            out.resume_feed.push(consumer);
        }
        *credit += seqs.len();
        None
    }

    /// Forgets the messages of a consumer whose queue is gone.
    pub(super) fn forget(&mut self, consumer: ConsumerId) {
        self.unacked.forget(consumer);
    }

    /// Forgets the consumers that have ended and hold no messages.
    pub(super) fn prune(&mut self, subscriptions: &Subscriptions) {
        self.stream_credit.retain(|consumer, _| {
            let is_active = subscriptions.get(*consumer).is_some();
            if !is_active {
                self.unacked.forget(*consumer);
            }
            is_active
        });
        let holders: BTreeSet<_> = self.unacked.holders().map(|(_, consumer)| consumer).collect();
        self.cumulative
            .retain(|consumer, _| holders.contains(consumer) || subscriptions.get(*consumer).is_some());
    }
}
