//! Handles the client's `PUBLISH` and `PUBREL`.
//!
//! A stored session writes the id of a QoS 2 message in the block that stores the message, so a repeat is
//! recognized after any crash.
//!
//! A QoS 2 message is new if its topic, its payload length or its first 16 KiB differ from those of the
//! message that an earlier connection left unreleased under the same packet id.
//!
//! With a topic engine, a refused message may still arrive, a crash can duplicate a QoS 2 message, and later
//! messages can overtake a will.

use std::collections::{BTreeMap, BTreeSet};

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::broker::{
    AMQ_TOPIC, Answer, BrokerError, ConnectionOptions, FailureScope, Name, Publish, PublishKind, Request,
    RequestId, Retain, StoreBatch,
};

use super::acks::Waiting;
use super::connect::Stored;
use super::forbidden::check_unreserved;
use super::{MqttSession, request};
use crate::codec::{Ack, Fault, Properties, PublishPacket, property, reason};
use crate::hash::stable_hash;
use crate::{adaptor, topic};

pub(super) const TOPIC_ALIASES_MAX: u16 = 64;
/// The part of a payload that its fingerprint covers.
const FINGERPRINT_BYTES_MAX: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Publishing {
    /// The exchange and the last key, which the next publish often shares.
    exchange: Name,
    key: Name,
    aliases: BTreeMap<u16, Name>,
    /// The ids of the QoS 2 messages that await `PUBREL`.
    received: BTreeSet<u16>,
    /// The fingerprints of those that an earlier connection has published.
    inherited: BTreeMap<u16, [u8; 8]>,
    /// Whether the broker knows which refusals close the connection.
    has_reported_refusals: bool,
    /// The retained publishes with QoS 0 whose replies are still to come.
    pub(super) unanswered_retained: u32,
}

impl Publishing {
    pub(super) fn restore(&mut self, id: u16, fingerprint: &[u8]) {
        self.received.insert(id);
        if let Ok(fingerprint) = fingerprint.try_into() {
            self.inherited.insert(id, fingerprint);
        }
    }

    pub(super) fn key_of_alias(&self, alias: u16) -> Option<Name> {
        self.aliases.get(&alias).cloned()
    }

    /// Returns whether a QoS 2 packet repeats a message that awaits `PUBREL`. A delayed connection can leave an id
    /// behind that its client has released since, and a different message with that id is new.
    fn is_repeat(&mut self, key: Option<&Name>, packet: &PublishPacket<'_>) -> bool {
        if let Some((earlier, key)) = self.inherited.remove(&packet.id).zip(key)
            && earlier != fingerprint(key, packet.payload)
        {
            self.received.remove(&packet.id);
        }
        self.received.contains(&packet.id)
    }

    /// Returns the key of a packet. The outer error closes the connection, and the inner refuses the message.
    fn resolve(&mut self, packet: &PublishPacket<'_>) -> Result<Result<Name, Fault>, Fault> {
        let alias = packet.properties.number(property::TOPIC_ALIAS).map(|alias| alias as u16);
        if let Some(alias) = alias.filter(|alias| *alias > TOPIC_ALIASES_MAX) {
            let message = format_args!("topic alias {alias} is above the maximum of {TOPIC_ALIASES_MAX}");
            return Err(Fault::new(reason::TOPIC_ALIAS_INVALID, message));
        }
        if let Some(alias) = alias.filter(|_| packet.topic.is_empty()) {
            let unknown = || Fault::protocol(format_args!("topic alias {alias} is not set"));
            return self.aliases.get(&alias).cloned().map(Ok).ok_or_else(unknown);
        }
        if self.key.is_empty() || !self.key.bytes().eq(packet.topic.bytes().map(topic::swap)) {
            topic::check_name(packet.topic)?;
            self.key = match topic::to_key(packet.topic) {
                Ok(key) => key,
                Err(fault) => return if alias.is_some() { Err(fault) } else { Ok(Err(fault)) },
            };
        }
        if let Some(alias) = alias {
            self.aliases.insert(alias, self.key.clone());
        }
        Ok(Ok(self.key.clone()))
    }
}

/// Returns the hash of a message. It is stored, so it must not change between releases.
fn fingerprint(key: &Name, payload: &[u8]) -> [u8; 8] {
    let len = (payload.len() as u64).to_le_bytes();
    let start = &payload[..payload.len().min(FINGERPRINT_BYTES_MAX)];
    stable_hash(&[key.as_bytes(), &len, start]).to_le_bytes()
}

pub(crate) fn retain_of(packet: &PublishPacket<'_>) -> Retain {
    match (packet.retain, packet.payload) {
        (false, _) => Retain::Unchanged,
        (true, []) => Retain::Clear,
        (true, _) => Retain::Replace,
    }
}

impl MqttSession {
    pub(super) fn publish(&mut self, packet: &PublishPacket<'_>, out: &mut Outbound) -> Result<(), Fault> {
        if self.acks.is_closing {
            return Ok(());
        }
        if !std::mem::replace(&mut self.publishing.has_reported_refusals, true) {
            // 5.0 reports the refusal of a numbered request in its acknowledgement.
            let last_id = if self.writer.is_v5() { request::QOS_0.0 } else { u64::MAX };
            let last_exempt_id = if self.acknowledges_forbidden() { u64::MAX } else { request::QOS_0.0 };
            let options = ConnectionOptions::closing(FailureScope::Connection { last_id, last_exempt_id });
            out.request(request::IGNORED, Request::Configure(options));
        }
        let key = self.publishing.resolve(packet)?;
        let ack = (if packet.qos == 1 { Ack::Acknowledged } else { Ack::Received }, packet.id);
        // The client repeats this message in its stored session, which alone can recognize a duplicate.
        if packet.qos == 2 && self.writer.is_muted {
            return Ok(());
        }
        if packet.qos == 2 && self.publishing.is_repeat(key.as_ref().ok(), packet) {
            self.acks.push_finished(ack, Ok(()));
            return self.acknowledge(request::IGNORED, None, out);
        }
        let stores_id = packet.qos == 2 && self.is_stored;
        let stored_value =
            key.as_ref().ok().filter(|_| stores_id).map(|key| fingerprint(key, packet.payload));
        let publish = match key.and_then(|key| self.convert(key, packet)) {
            Ok(publish) => publish,
            Err(fault) if packet.qos == 0 => return self.refuse_qos_0(fault),
            Err(fault) => {
                self.acks.is_closing = !self.writer.is_v5() && !self.drops(&fault, true);
                self.acks.push_finished(ack, Err(fault));
                return self.acknowledge(request::IGNORED, None, out);
            }
        };
        if packet.qos == 2 {
            // Only 5.0 tells a client its limit. QoS 1 needs none, because reading pauses instead.
            let max = self.settings.receive_max;
            if self.writer.is_v5() && self.publishing.received.len() >= max.into() {
                let message = format_args!("more than {max} QoS 2 messages await PUBREL");
                return Err(Fault::new(reason::RECEIVE_MAX_EXCEEDED, message));
            }
            self.publishing.received.insert(packet.id);
        }

        // The client repeats an unacknowledged message in its stored session, which retains it in the right order.
        let is_repeated = packet.qos > 0 && self.writer.is_muted;
        if (packet.retain && !is_repeated) || stores_id {
            let mut batch = StoreBatch::default();
            if let Some(value) = stored_value {
                batch.put(&self.stored_key(Stored::Received, packet.id), &value);
            }
            batch.push_retained(publish, retain_of(packet));
            if packet.qos == 0 {
                self.publishing.unanswered_retained += 1;
                self.acks.record_request();
                out.commit(request::RETAINED_QOS_0, batch);
            } else {
                out.commit(self.acks.push(Some(ack)), batch);
            }
        } else if packet.qos == 0 {
            out.request(request::QOS_0, Request::Publish(publish));
        } else {
            out.request(
                self.acks.push(Some(ack)),
                Request::Publish(Publish { answer: Answer::Cumulative, ..publish }),
            );
        }
        Ok(())
    }

    pub(super) fn convert(&mut self, key: Name, packet: &PublishPacket<'_>) -> Result<Publish, Fault> {
        check_unreserved(&key)?;
        self.check_retain(&key, retain_of(packet))?;
        // A later subscription can find a retained message.
        let publisher =
            if packet.retain || self.subscriptions.has_no_local() { &*self.client_id } else { "" };
        let message = adaptor::decode_packet(&*self.adaptor, packet, publisher);
        let message = message.map_err(|error| Fault::new(reason::UNSPECIFIED, error))?;
        if self.publishing.exchange.is_empty() {
            self.publishing.exchange = Name::from_static(AMQ_TOPIC);
        }
        let is_stored = self.settings.keeps_history(&key) && retain_of(packet) != Retain::Clear;
        let kind = if is_stored { PublishKind::Topic } else { PublishKind::Routed };
        Ok(Publish { kind, ..message.into_publish(self.publishing.exchange.clone(), key) })
    }

    /// Returns whether the client may not publish to the topic that it has named last.
    pub(super) fn is_last_topic_forbidden(&mut self, out: &Outbound) -> bool {
        let key = self.publishing.key.clone();
        if key.is_empty() {
            return false;
        }
        let topic = topic::swapped(&key);
        let properties = Properties::default();
        let packet = PublishPacket { qos: 0, retain: false, topic: &topic, id: 0, properties, payload: &[] };
        let result = self.convert(key, &packet).and_then(|publish| Ok(out.predict_publish(publish)?));
        result.is_err_and(|fault| fault.code == reason::NOT_AUTHORIZED)
    }

    /// Handles `PUBREL`. The client may reuse the id after `PUBCOMP`, so its removal must be durable by then.
    pub(super) fn release(&mut self, id: u16, out: &mut Outbound) {
        self.publishing.inherited.remove(&id);
        if !self.publishing.received.remove(&id) {
            let fault = Fault::new(reason::PACKET_ID_NOT_FOUND, "");
            self.writer.ack(out, Ack::Completed, id, Some(&fault));
        } else if self.is_stored {
            let mut batch = StoreBatch::default();
            batch.delete(&self.stored_key(Stored::Received, id));
            out.commit(self.acks.push(Some((Ack::Completed, id))), batch);
        } else {
            self.writer.ack(out, Ack::Completed, id, None);
        }
    }

    /// Sends the acknowledgements of all requests up to `upto`, of which the last may have failed.
    pub(super) fn acknowledge(
        &mut self,
        upto: RequestId,
        mut error: Option<BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Fault> {
        while let Some((request, Waiting { packet, result })) = self.acks.pop(upto) {
            let fault = match error.take_if(|_| request == upto) {
                // The client that asked for this reply has gone.
                Some(BrokerError::NotFound { .. }) => Some(Fault::new(reason::NO_SUBSCRIBERS, "")),
                Some(error) => Some(Fault::from(error)),
                None => result.and_then(Result::err).map(|fault| *fault),
            };
            if let Some(fault) = fault.as_ref().filter(|fault| fault.code >= reason::UNSPECIFIED) {
                // Any other refusal has no packet, and an acknowledgement would claim that the message is safe.
                let is_publish = matches!(packet, Some((Ack::Acknowledged | Ack::Received, _)));
                let ends_connection = matches!(fault.code, reason::PACKET_TOO_LARGE | reason::SHUTTING_DOWN);
                if is_publish && self.drops(fault, true) {
                    self.record_dropped("publish", fault);
                } else if is_publish && self.writer.is_v5() && !ends_connection {
                    out.log_error(&fault.message);
                } else {
                    return Err(fault.clone());
                }
                if let Some((Ack::Received, id)) = packet {
                    self.publishing.received.remove(&id);
                }
            }
            if let Some((kind, id)) = packet.filter(|_| !self.acks.is_withheld(request)) {
                self.writer.ack(out, kind, id, fault.as_ref());
            }
        }
        Ok(())
    }
}
