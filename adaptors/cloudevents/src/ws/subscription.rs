//! The delivery state of one WebSocket subscription: credit, unacknowledged deliveries and buffered events.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use framegate_adaptor_api::session::{Outbound, SubscriptionCharge};
use framegate_adaptor_api::{AdaptError, Egress};
use framegate_broker::{ConsumerId, Cursor, Seq, SlowConsumerPolicy};

use super::op::{AckMode, Encoding, Subscribe};
use super::pipeline::Slot;
use super::write::{AckId, EventCursor, EventHeader, EventJson, finish, send};
use crate::codec::{Codec, SplitJson};
use crate::event::JsonFormat;
use crate::filter::Filters;
use crate::http::problem::Problem;
use crate::limits::{CREDIT_MAX, UNCONFIRMED_BYTES_MAX};
use crate::source::{Leased, Source};

const EVENT_MEMBER: &[u8] = br#","event":"#;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A topic pattern. Its events are not leased, so acks only restore credit.
    Topic,
    /// A queue or a consumer group.
    Leased(Leased),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Outstanding {
    /// The number in the ack id: the queue position, or the delivery count for a topic.
    ack: u64,
    cursor: EventCursor,
}

pub(crate) struct Subscription {
    pub(crate) name: Box<str>,
    pub(crate) consumer: ConsumerId,
    pub(crate) kind: Kind,
    pub(crate) ack: AckMode,
    /// The limit on unacknowledged deliveries. With automatic acks, only zero limits delivery.
    pub(crate) credit: u32,
    /// The deliveries beyond `credit` that the client has asked for with `prefetch`.
    pub(crate) ahead: u32,
    pub(crate) encoding: Encoding,
    pub(crate) codec: Arc<Codec>,
    /// Whether the client has sent `pause`.
    pub(crate) paused: bool,
    pub(crate) filters: Filters,
    pub(crate) slow: SlowConsumerPolicy,
    /// The `ok` response that must be written before the first event.
    pub(crate) confirmation: Slot,
    /// The newest cursor of a topic subscription that the client knows.
    pub(crate) sent: Option<Cursor>,
    /// Whether join and leave events are wanted but have not been started.
    pub(crate) awaits_presence: bool,
    /// Whether events are marked as replayed, which ends when the feed has caught up.
    pub(crate) marks_replayed: bool,
    /// Held until the subscription ends.
    _charge: Option<Box<SubscriptionCharge>>,
    /// Whether the driver has stopped reading the feed and must be asked to resume.
    is_suspended: bool,
    /// See [`AckId::generation`].
    generation: u32,
    /// The number of events delivered so far.
    seq: u64,
    outstanding: VecDeque<Outstanding>,
    /// The highest number that an ack id has had. A higher one cannot be outstanding already.
    ack_max: u64,
    /// The header, the event and the provisional lease of each message that cannot be written yet.
    buffered: Vec<(BytesMut, SplitJson, Option<Seq>)>,
    buffered_bytes: usize,
}

impl Subscription {
    pub(super) fn new(
        request: Subscribe,
        consumer: ConsumerId,
        generation: u32,
        confirmation: Slot,
        codec: &Arc<Codec>,
        charge: Option<SubscriptionCharge>,
    ) -> Self {
        let Subscribe { sub: name, source, ack, credit, encoding, accept, filters, has_presence, .. } =
            request;
        let (kind, slow) = match source {
            Source::Topics(_, _, slow) => (Kind::Topic, slow),
            Source::Leased(leased) => (Kind::Leased(leased), SlowConsumerPolicy::default()),
        };
        Self {
            name: name.into(),
            consumer,
            kind,
            ack,
            credit,
            ahead: 0,
            encoding,
            codec: codec.with_accept(accept),
            paused: false,
            filters,
            slow,
            confirmation,
            sent: None,
            awaits_presence: has_presence,
            marks_replayed: request.marks_replayed,
            _charge: charge.map(Box::new),
            is_suspended: false,
            generation,
            seq: 0,
            outstanding: VecDeque::new(),
            ack_max: 0,
            buffered: Vec::new(),
            buffered_bytes: 0,
        }
    }

    /// Writes an event, or buffers it while the subscription is unconfirmed or its feed is paused.
    ///
    /// `json` is the encoded event, or only its data member for [`Encoding::Data`].
    pub(super) fn deliver(
        &mut self,
        event: Message,
        json: EventJson<'_>,
        is_confirmed: bool,
        out: &mut Outbound,
    ) {
        let separator: &[u8] = match self.encoding {
            Encoding::Structured => EVENT_MEMBER,
            Encoding::Data if json.text.head.is_empty() => b"",
            Encoding::Data => b",",
        };
        if self.must_buffer(is_confirmed) {
            let mut text = BytesMut::new();
            self.header(event).write(&mut text);
            text.extend_from_slice(separator);
            let json = json.text;
            self.buffered_bytes += text.len() + json.head.len() + json.tail.len();
            self.buffered.push((text, json, event.position.filter(|_| event.is_provisional).map(Seq)));
        } else {
            self.header(event).write(out.buffer());
            out.put(separator);
            json.finish(b"}", out);
        }
        self.record(event);
    }

    /// Returns whether [`Self::deliver_unshared`] may be used.
    pub(crate) fn takes_unshared(&self, is_confirmed: bool) -> bool {
        self.encoding == Encoding::Structured && !self.must_buffer(is_confirmed)
    }

    /// Encodes a small event that no other subscriber reads directly into the output.
    pub(crate) fn deliver_unshared(
        &mut self,
        event: Message,
        content: Egress<'_>,
        format: JsonFormat,
        out: &mut Outbound,
    ) -> Result<(), AdaptError> {
        let buffer = out.buffer();
        let start = buffer.len();
        self.header(event).write(buffer);
        buffer.extend_from_slice(EVENT_MEMBER);
        self.codec.put_json(content, format, buffer).inspect_err(|_| buffer.truncate(start))?;
        send(b"}", out);
        self.record(event);
        Ok(())
    }

    fn must_buffer(&self, is_confirmed: bool) -> bool {
        !is_confirmed || (self.paused && self.kind == Kind::Topic)
    }

    /// Returns the number in the ack id of the next delivery, if it needs an ack.
    fn next_ack(&self, event: Message) -> Option<u64> {
        self.requires_acks().then_some(event.position.unwrap_or(self.seq + 1))
    }

    /// Returns the header of the next delivery.
    fn header(&self, event: Message) -> EventHeader<'_> {
        EventHeader {
            sub: &self.name,
            cursor: event.cursor,
            seq: self.seq + 1,
            ack: self.next_ack(event).map(|number| AckId { number, generation: self.generation }),
            attempt: event.attempt,
            is_replayed: self.marks_replayed,
        }
    }

    fn record(&mut self, event: Message) {
        if let Some(ack) = self.next_ack(event) {
            if ack <= self.ack_max {
                self.outstanding.retain(|old| old.ack != ack);
            }
            self.ack_max = self.ack_max.max(ack);
            self.outstanding.push_back(Outstanding { ack, cursor: event.cursor });
        }
        self.seq += 1;
    }

    /// Stops a feed at once, because an event that is buffered here could not be removed any more.
    pub(super) fn pause(&mut self, out: &mut Outbound) {
        self.paused = true;
        if self.kind == Kind::Topic {
            self.is_suspended = true;
            out.pause_feed(self.consumer);
        }
    }

    /// Writes buffered events and resumes the feed if there is credit. Returns the leases to acknowledge.
    pub(crate) fn release(&mut self, out: &mut Outbound) -> Vec<Seq> {
        let mut written = Vec::new();
        if self.paused && self.kind == Kind::Topic {
            return written;
        }
        self.buffered_bytes = 0;
        for (header, json, lease) in std::mem::take(&mut self.buffered) {
            written.extend(lease);
            out.put(&header);
            finish(json, b"}", out);
        }
        if self.is_suspended && self.has_credit() {
            self.is_suspended = false;
            out.resume_feed.push(self.consumer);
        }
        written
    }

    /// Returns whether `position` is news to the client, which has been sent every event before it.
    pub(crate) fn advance(&mut self, position: Cursor) -> bool {
        let is_new =
            self.buffered.is_empty() && self.sent.is_some_and(|sent| position.position > sent.position);
        if is_new {
            self.sent = Some(position);
        }
        is_new
    }

    /// Returns whether the feed may continue. If not, [`Self::release`] resumes it later.
    pub(crate) fn wants_more(&mut self, is_confirmed: bool) -> bool {
        let can_deliver = is_confirmed && !self.paused && self.has_credit();
        self.is_suspended = !can_deliver;
        can_deliver
    }

    /// Returns the broker-side credit. Without acks, only the connection's window limits deliveries.
    pub(crate) fn prefetch(&self) -> Option<u32> {
        if self.paused || self.credit == 0 || self.is_buffer_full() {
            return Some(0);
        }
        self.requires_acks().then_some((self.credit + self.ahead).min(CREDIT_MAX))
    }

    /// Returns whether a queue or group must stop delivering. Buffered events are outside the connection's window.
    pub(crate) fn is_buffer_full(&self) -> bool {
        self.kind != Kind::Topic && self.buffered_bytes > UNCONFIRMED_BYTES_MAX
    }

    fn has_credit(&self) -> bool {
        match self.ack {
            AckMode::Auto => self.credit > 0,
            AckMode::Explicit | AckMode::Cumulative => self.outstanding.len() < self.credit as usize,
        }
    }

    /// Removes outstanding deliveries by ack id. Removes nothing if any id is unknown.
    pub(crate) fn take(&mut self, ids: &[String]) -> Result<Vec<Seq>, Problem> {
        let positions = self.resolve(ids)?;
        let mut acks: Vec<u64> = positions.iter().map(|position| position.0).collect();
        acks.sort_unstable();
        self.outstanding.retain(|delivery| acks.binary_search(&delivery.ack).is_err());
        Ok(positions)
    }

    /// Resolves ack ids to outstanding deliveries.
    pub(crate) fn resolve(&self, ids: &[String]) -> Result<Vec<Seq>, Problem> {
        let find = |id: &String| {
            let ack = AckId::parse(id).filter(|id| id.generation == self.generation).map(|id| id.number);
            // Deliveries are in order, unless one has been repeated.
            let outstanding = ack.filter(|ack| {
                self.outstanding.binary_search_by_key(ack, |delivery| delivery.ack).is_ok()
                    || self.outstanding.iter().any(|delivery| delivery.ack == *ack)
            });
            outstanding.map(Seq).ok_or_else(|| unknown(id))
        };
        ids.iter().map(find).collect()
    }

    /// Removes the outstanding deliveries up to and including `cursor`.
    pub(crate) fn take_up_to(&mut self, cursor: &str) -> Result<Vec<Seq>, Problem> {
        let parsed = EventCursor::parse(cursor);
        let last = self.outstanding.iter().rposition(|delivery| Some(delivery.cursor) == parsed);
        let count = last.ok_or_else(|| unknown(cursor))? + 1;
        Ok(self.outstanding.drain(..count).map(|delivery| Seq(delivery.ack)).collect())
    }

    pub(crate) fn requires_acks(&self) -> bool {
        self.ack != AckMode::Auto
    }
}

fn unknown(id: &str) -> Problem {
    let excerpt: String = id.chars().take(40).collect();
    Problem::new(
        404,
        "unknown_delivery",
        format!("{excerpt:?} is not an outstanding delivery of this subscription"),
    )
}

/// What a delivery has besides its event.
#[derive(Clone, Copy)]
pub(crate) struct Message {
    pub(crate) cursor: EventCursor,
    /// The queue position. `None` for a topic.
    pub(crate) position: Option<u64>,
    pub(crate) attempt: u32,
    /// Whether the session acknowledges the message once it is written.
    pub(crate) is_provisional: bool,
}
