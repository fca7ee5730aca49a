//! Repeats a message with the QoS that it was sent with, although the subscriptions have changed since.
//!
//! That QoS usually follows from the subscriptions, so it is stored only for what is in flight during a change.

use std::collections::{BTreeMap, BTreeSet};

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::broker::{
    ConsumerId, Envelope, Lease, Outcome, Request, ResumedSession, Seq, Settle, StoreBatch,
};

use super::connect::Stored;
use super::inflight::{position_id, settle_delivery};
use super::subscriptions::{MANUAL_ACK, Options};
use super::{MqttSession, request};

const WRITES_PER_COMMIT: usize = 1024;

/// The QoS of messages, by their position in the session's queue.
#[derive(Default)]
pub(super) struct SentQos {
    pub(super) stored: BTreeMap<u64, u8>,
    /// What an earlier connection has sent, and this one has yet to repeat. Zero if no subscription gives a QoS.
    unrepeated: BTreeMap<u64, u8>,
    /// The unrepeated messages for which the client has already sent `PUBREC`.
    received: BTreeSet<u64>,
}

impl SentQos {
    fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.unrepeated.is_empty()
    }
}

impl MqttSession {
    /// Notes the QoS that the restored subscriptions give to the messages of earlier connections.
    pub(super) fn note_unrepeated(&mut self, sent: &[(Seq, Envelope)]) {
        for (seq, envelope) in sent.iter().filter(|(_, envelope)| envelope.persistent) {
            let retained_for = envelope.retained_for();
            let mut keys = envelope.keys.iter();
            let qos =
                keys.find_map(|key| self.subscriptions.select(MANUAL_ACK, key, retained_for, false).qos);
            self.sent_qos.get_or_insert_default().unrepeated.insert(seq.0, qos.unwrap_or(0));
        }
    }

    /// Adds the ids of removed QoS 2 messages to `released`. Without `PUBREL`, the client would take the next message
    /// with such an id for a duplicate.
    pub(super) fn release_removed(
        &mut self,
        resumed: &ResumedSession,
        released: &mut Vec<u16>,
        out: &mut Outbound,
    ) {
        let has_qos_2 = resumed.subscriptions.iter().any(|stored| Options(stored.options).qos() == 2);
        // A later message may have the id by now.
        let mut in_use: BTreeSet<u16> = resumed.sent.iter().map(|(seq, _)| position_id(seq.0)).collect();
        in_use.extend(released.iter());
        for seqs in resumed.removed.chunks(WRITES_PER_COMMIT / 2) {
            let mut batch = StoreBatch::default();
            for seq in seqs {
                let id = position_id(seq.0);
                let stored_qos = self.forget_stored_qos(MANUAL_ACK, *seq, &mut batch);
                if stored_qos.map_or(has_qos_2, |qos| qos == 2) && in_use.insert(id) {
                    batch.put(&self.stored_key(Stored::Released, id), b"");
                    released.push(id);
                }
            }
            if batch.written_bytes() > 0 {
                out.commit(request::IGNORED, batch);
            }
        }
    }

    /// Returns the message that an earlier connection has sent with this packet id, if it is yet to be repeated.
    pub(super) fn find_unrepeated(&self, id: u16) -> Option<Seq> {
        self.sent_qos.as_ref()?.unrepeated.keys().copied().find(|seq| position_id(*seq) == id).map(Seq)
    }

    /// Notes the `PUBREC` of an unrepeated message, which is then released instead of repeated.
    pub(super) fn note_received(&mut self, seq: Seq) {
        if let Some(sent) = &mut self.sent_qos {
            sent.received.insert(seq.0);
        }
    }

    pub(super) fn is_received(&self, consumer: ConsumerId, seq: Seq) -> bool {
        self.sent_qos.as_ref().is_some_and(|sent| consumer == MANUAL_ACK && sent.received.contains(&seq.0))
    }

    pub(super) fn forget_unrepeated(&mut self, seq: Seq) {
        if let Some(sent) = &mut self.sent_qos {
            sent.unrepeated.remove(&seq.0);
            sent.received.remove(&seq.0);
        }
        self.sent_qos.take_if(|sent| sent.is_empty());
    }

    pub(super) fn stored_qos(&self, consumer: ConsumerId, seq: u64) -> Option<u8> {
        self.sent_qos.as_ref().filter(|_| consumer == MANUAL_ACK)?.stored.get(&seq).copied()
    }

    /// Stores the QoS of the messages that are in flight, also from an earlier connection.
    pub(super) fn store_sent_qos(&mut self, out: &mut Outbound) {
        let is_new = |(seq, qos): &(u64, u8)| {
            *qos > 0 && self.is_stored && self.stored_qos(MANUAL_ACK, *seq).is_none()
        };
        let unrepeated =
            self.sent_qos.iter().flat_map(|sent| &sent.unrepeated).map(|(seq, qos)| (*seq, *qos));
        let messages: Vec<_> = self.inflight.own_messages().chain(unrepeated).filter(is_new).collect();
        for messages in messages.chunks(WRITES_PER_COMMIT) {
            let mut batch = StoreBatch::default();
            for &(seq, qos) in messages {
                self.sent_qos.get_or_insert_default().stored.insert(seq, qos);
                batch.put(&self.qos_key(seq, qos), b"");
            }
            out.commit(request::IGNORED, batch);
        }
    }

    /// Adds the acknowledgement of a message to `batch`, and the removal of its stored QoS.
    pub(super) fn push_ack(&mut self, consumer: ConsumerId, seq: Seq, batch: &mut StoreBatch) {
        self.forget_stored_qos(consumer, seq, batch);
        batch.push(Request::Settle(Settle::new(Lease::Positions(consumer, vec![seq]), Outcome::Ack)));
    }

    /// Returns the stored QoS of a message, and adds its removal to `batch`.
    fn forget_stored_qos(&mut self, consumer: ConsumerId, seq: Seq, batch: &mut StoreBatch) -> Option<u8> {
        let qos = self.stored_qos(consumer, seq.0)?;
        batch.delete(&self.qos_key(seq.0, qos));
        self.sent_qos.as_mut()?.stored.remove(&seq.0);
        self.sent_qos.take_if(|sent| sent.is_empty());
        Some(qos)
    }

    /// Acknowledges a message to the broker.
    pub(super) fn finish_delivery(&mut self, consumer: ConsumerId, seq: Seq, out: &mut Outbound) {
        if self.stored_qos(consumer, seq.0).is_none() {
            return settle_delivery(consumer, seq, Outcome::Ack, out);
        }
        let mut batch = StoreBatch::default();
        self.push_ack(consumer, seq, &mut batch);
        out.commit(request::IGNORED, batch);
    }

    fn qos_key(&self, seq: u64, qos: u8) -> String {
        self.stored_key(if qos == 1 { Stored::SentWithQos1 } else { Stored::SentWithQos2 }, seq)
    }
}
