//! The server's QoS 1 and 2 messages that the client has not finished, and their packet ids.
//!
//! An id follows from the message's position in its queue, so a repeat has the same one without
//! anything being stored. At `PUBREC`, one block removes the message and stores its id.
//!
//! After a crash, as many messages count as sent as the client could have had in flight. A repeated message
//! of a shared subscription keeps its id, unless that id collided with another message's.

use std::collections::BTreeMap;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::broker::{
    ConsumerId, Credit, Delivery, Lease, Outcome, PoolId, Request, Seq, Settle, SettleDetails, SettleVerb,
    StoreBatch,
};

use super::acks::Acks;
use super::connect::Stored;
use super::subscriptions::MANUAL_ACK;
use super::{MqttSession, request};
use crate::codec::{Ack, Fault, reason};
use crate::counters::Skipped;

/// The prefetch limit that the consumers of a connection share.
pub(super) const POOL: PoolId = PoolId(0);
/// The ids that follow from positions in the session's own queue.
const POSITION_IDS: u16 = 60_000;
/// The ids for shared subscriptions, and for QoS 1 messages whose own is in use.
const SPARE_IDS: u64 = (u16::MAX - POSITION_IDS) as u64;
/// `SPARE_IDS` divided by the golden ratio, which keeps the first ids of different queues far apart.
const QUEUE_STRIDE: u64 = 3421;
pub(crate) const INFLIGHT_MAX: u16 = 4096;

#[derive(Clone, Copy)]
enum Step {
    /// The message is leased, and awaits this packet.
    Sent(Ack, ConsumerId, Seq),
    /// The message is removed, and awaits `PUBCOMP`.
    Released,
}

#[derive(Default)]
pub(super) struct Inflight {
    steps: BTreeMap<u16, Step>,
    /// The number of messages that the client accepts at once.
    window: u16,
    /// The released messages. They count against the window, although the broker no longer knows them.
    released: u16,
    /// The prefetch limit that the broker has.
    credit: Option<u16>,
    last_spare_id: u16,
}

impl Inflight {
    pub(super) fn new(window: u16) -> Self {
        Self { window, ..Self::default() }
    }

    /// Orders released ids as their messages were, also where the ids have wrapped around.
    pub(super) fn sort_by_age(ids: &mut [u16]) {
        ids.sort_unstable();
        if let Some(gap) = ids.windows(2).position(|pair| pair[1] - pair[0] > POSITION_IDS / 2) {
            ids.rotate_left(gap + 1);
        }
    }

    pub(super) fn restore(&mut self, id: u16) {
        self.steps.insert(id, Step::Released);
        self.released += 1;
    }

    /// Returns the position and QoS of each unacknowledged message of the session's own queue.
    pub(super) fn own_messages(&self) -> impl Iterator<Item = (u64, u8)> {
        self.steps.values().filter_map(|step| match *step {
            Step::Sent(ack, consumer, seq) if consumer == MANUAL_ACK => {
                Some((seq.0, if ack == Ack::Acknowledged { 1 } else { 2 }))
            }
            _ => None,
        })
    }

    pub(super) fn update_credit(&mut self, out: &mut Outbound) {
        let credit = Some(self.window.saturating_sub(self.released));
        if std::mem::replace(&mut self.credit, credit) != credit {
            out.request(request::IGNORED, Request::Credit(Credit::Pool(POOL, credit.map(u32::from))));
        }
    }

    /// Assigns an id to a message. Returns `None` if it must wait, because its id is in use.
    pub(super) fn start(&mut self, qos: u8, delivery: &Delivery) -> Option<u16> {
        let consumer = delivery.consumer;
        let seq = Seq(delivery.origin.seq);
        let own = if consumer == MANUAL_ACK {
            position_id(seq.0)
        } else {
            let first = u64::from(delivery.origin.id) * QUEUE_STRIDE;
            POSITION_IDS + 1 + (seq.0.wrapping_add(first) % SPARE_IDS) as u16
        };
        let id = if !self.steps.contains_key(&own) {
            own
        } else if qos == 1 {
            let next = self.last_spare_id.wrapping_add(1).max(POSITION_IDS + 1);
            let mut spare = (next..=u16::MAX).chain(POSITION_IDS + 1..next);
            self.last_spare_id = spare.find(|id| !self.steps.contains_key(id))?;
            self.last_spare_id
        } else {
            return None;
        };
        self.steps
            .insert(id, Step::Sent(if qos == 1 { Ack::Acknowledged } else { Ack::Received }, consumer, seq));
        Some(id)
    }
}

/// Returns the id of the message at a position in the session's own queue.
pub(super) fn position_id(seq: u64) -> u16 {
    (seq.wrapping_sub(1) % u64::from(POSITION_IDS)) as u16 + 1
}

/// Settles a delivery, together with the previous one if that is possible.
pub(super) fn settle_delivery(consumer: ConsumerId, seq: Seq, outcome: Outcome, out: &mut Outbound) {
    if let Some((_, Request::Settle(last))) = out.requests.last_mut()
        && (last.outcome, last.details) == (outcome, None)
        && let Lease::Positions(earlier, seqs) = &mut last.lease
        && *earlier == consumer
    {
        return seqs.push(seq);
    }
    out.request(
        request::IGNORED,
        Request::Settle(Settle::new(Lease::Positions(consumer, vec![seq]), outcome)),
    );
}

/// Submits the client's acknowledgement, together with the previous one if that is possible. Unlike a plain
/// settlement, the broker skips it behind a publish that closes the connection.
fn submit_ack(acks: &mut Acks, consumer: ConsumerId, seq: Seq, out: &mut Outbound) {
    // A publish in a commit is not among the requests, and the acknowledgement must not overtake it.
    let may_merge = !acks.take_has_new_request();
    if let Some((_, Request::Settle(last))) = out.requests.last_mut()
        && let Settle { lease: Lease::Positions(earlier, seqs), details: Some(details), .. } = last
        && may_merge
        && *earlier == consumer
    {
        details.multiple = true;
        return seqs.push(seq);
    }
    let settle = Settle::new(Lease::Positions(consumer, vec![seq]), Outcome::Ack);
    let details = SettleDetails { word: SettleVerb::Ack, channel: None, tag: None, multiple: false };
    out.request(request::IGNORED, Request::Settle(Settle { details: Some(details), ..settle }));
}

impl MqttSession {
    /// Removes a QoS 2 message and sends `PUBREL`. Its id stays in use until `PUBCOMP`.
    pub(super) fn release_delivery(&mut self, id: u16, consumer: ConsumerId, seq: Seq, out: &mut Outbound) {
        self.inflight.restore(id);
        self.inflight.update_credit(out);
        if self.is_stored {
            let mut batch = StoreBatch::default();
            batch.put(&self.stored_key(Stored::Released, id), b"");
            self.push_ack(consumer, seq, &mut batch);
            out.commit(self.acks.push(Some((Ack::Released, id))), batch);
        } else {
            submit_ack(&mut self.acks, consumer, seq, out);
            self.writer.ack(out, Ack::Released, id, None);
        }
    }

    /// Handles `PUBACK`, `PUBREC` and `PUBCOMP`.
    pub(super) fn settle(&mut self, kind: Ack, id: u16, code: u8, out: &mut Outbound) -> Result<(), Fault> {
        match (kind, self.inflight.steps.get(&id).copied()) {
            (Ack::Received, Some(Step::Sent(Ack::Received, consumer, seq))) if code < reason::UNSPECIFIED => {
                self.release_delivery(id, consumer, seq, out);
            }
            // A message that the client refuses is not sent again either.
            (_, Some(Step::Sent(expected, consumer, seq))) if expected == kind => {
                if code >= reason::UNSPECIFIED {
                    self.services.counters.count(Skipped::Refused);
                }
                self.inflight.steps.remove(&id);
                match self.stored_qos(consumer, seq.0) {
                    Some(_) => self.finish_delivery(consumer, seq, out),
                    None => submit_ack(&mut self.acks, consumer, seq, out),
                }
            }
            (Ack::Completed, Some(Step::Released)) => {
                self.inflight.steps.remove(&id);
                self.inflight.released -= 1;
                if self.is_stored {
                    let mut batch = StoreBatch::default();
                    batch.delete(&self.stored_key(Stored::Released, id));
                    out.commit(self.acks.push(None), batch);
                }
                self.inflight.update_credit(out);
            }
            // The first `PUBREL` may still wait for its block.
            (Ack::Received, Some(Step::Released)) => {
                self.acks.push_finished((Ack::Released, id), Ok(()));
                return self.acknowledge(request::IGNORED, None, out);
            }
            (Ack::Received, None) if code < reason::UNSPECIFIED => match self.find_unrepeated(id) {
                // `PUBREL` must follow the message's removal, which needs its lease.
                Some(seq) => self.note_received(seq),
                None => {
                    self.writer.ack(
                        out,
                        Ack::Released,
                        id,
                        Some(&Fault::new(reason::PACKET_ID_NOT_FOUND, "")),
                    );
                }
            },
            // A client may acknowledge a message of its previous connection, which is then sent again.
            (_, None) => {}
            (_, Some(_)) => {
                return Err(Fault::protocol(format_args!(
                    "packet identifier {id} awaits another acknowledgement"
                )));
            }
        }
        Ok(())
    }
}
