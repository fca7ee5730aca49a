//! The effects that each connection must receive, with their order and durability requirements.

use super::{Gate, Model};
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::message::Envelope;
use crate::types::request::{Effect, JobError, Published, Reply};

/// The parts of a reply that the model checks.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ExpectedReply {
    Done,
    /// Any error.
    Refused,
    /// An error with this `error_label`.
    Error(&'static str),
    /// The numbers of ready messages and consumers.
    Queue(u64, u32),
    Exchange,
    Topic,
    Group,
    Removed(u64),
    Settled(u64),
    Published(PublishResult),
    Atomic(Vec<PublishResult>),
    /// A job reply in `Debug` format.
    Job(String),
}

/// The topic event that a publish created.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct AppendedEvent {
    pub(super) offset: u64,
    /// The index in `Model::events`.
    pub(super) index: usize,
}

/// The expected result of a publish.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PublishResult {
    pub(super) queues: u32,
    pub(super) event: Option<AppendedEvent>,
    pub(super) duplicate: bool,
    pub(super) routed: bool,
}

/// An effect that a connection must receive.
#[derive(Debug, Clone)]
pub(crate) enum ExpectedEffect {
    /// A reply, and the consumer that may receive deliveries after it.
    Reply(RequestId, ExpectedReply, Option<ConsumerId>),
    Confirm(RequestId),
    Refused(RequestId),
    Returned(RequestId, Box<Envelope>, framegate_frame::Frame),
    Cancelled(ConsumerId),
}

/// An expected effect with its ordering constraints.
#[derive(Debug, Clone)]
pub(crate) struct Expected {
    pub(super) gate: Gate,
    /// The pass in which the effect became expected.
    pub(super) pass: usize,
    /// Effects with the same value may arrive in any order.
    pub(super) order_group: u64,
    pub(super) effect_kind: ExpectedEffect,
}

/// Returns a short label for an error.
pub(crate) fn error_label(error: &BrokerError) -> &'static str {
    match error {
        BrokerError::NotFound { .. } => "not found",
        BrokerError::Inequivalent { .. } => "inequivalent",
        BrokerError::Locked { .. } => "locked",
        BrokerError::InUse { .. } => "in use",
        BrokerError::NotEmpty { .. } => "not empty",
        BrokerError::Reserved { .. } => "reserved",
        BrokerError::ConsumerExists => "consumer exists",
        BrokerError::UnknownDelivery => "unknown delivery",
        BrokerError::QueueFull { .. } => "queue full",
        BrokerError::Conflict => "conflict",
        BrokerError::Job(JobError::Unknown(_)) => "unknown job",
        BrokerError::Job(JobError::WrongState { .. }) => "wrong state",
        BrokerError::Job(JobError::TokenRequired(_)) => "token required",
        BrokerError::Job(JobError::WrongToken(_)) => "wrong token",
        BrokerError::Job(JobError::KeyHeld) => "key held",
        BrokerError::Job(JobError::Pattern(_)) => "invalid pattern",
        BrokerError::Job(JobError::Needed(_)) => "job has dependents",
        BrokerError::Job(JobError::NoNeed { .. }) => "unknown dependency",
        BrokerError::Job(JobError::Exists(_)) => "job exists",
        BrokerError::Job(JobError::NoParent(_)) => "parent not found",
        BrokerError::Job(JobError::NoChild(_)) => "child not found",
        BrokerError::Job(JobError::NotLinkable(_)) => "not linkable",
        BrokerError::Job(JobError::Elsewhere { .. }) => "parent in another queue",
        BrokerError::Job(JobError::Taken { .. }) => "child has another parent",
        BrokerError::Job(JobError::Parentless(_)) => "job has no parent",
        BrokerError::Job(JobError::OwnParent) => "job is its own parent",
        BrokerError::Job(JobError::GroupFull { .. }) => "group full",
        _ => "other",
    }
}

impl Model {
    /// Expects an effect on a connection, after all effects that are already expected there.
    pub(super) fn expect(&mut self, id: ConnectionId, gate: Gate, effect_kind: ExpectedEffect) {
        self.resolve_job_waits();
        let order_group = self.allocate_uid();
        let gate = match &effect_kind {
            ExpectedEffect::Reply(_, reply @ (ExpectedReply::Error(_) | ExpectedReply::Refused), _)
                if gate == Gate::Immediate =>
            {
                self.read_gate(reply)
            }
            _ => gate,
        };
        self.expect_in(id, gate, order_group, effect_kind);
    }

    /// Returns the gate of a reply that has written nothing. Errors about the request or the load need not wait.
    pub(super) fn read_gate(&self, reply: &ExpectedReply) -> Gate {
        match reply {
            ExpectedReply::Error("queue full") => Gate::Immediate,
            ExpectedReply::Error("other") | ExpectedReply::Refused => Gate::Unlogged(self.pass()),
            _ => Gate::Read(self.pass()),
        }
    }

    /// Expects an effect that may arrive in any order with the others of `order_group`.
    pub(super) fn expect_in(
        &mut self,
        id: ConnectionId,
        gate: Gate,
        order_group: u64,
        effect_kind: ExpectedEffect,
    ) {
        let pass = self.pass();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.expected.push_back(Expected { gate, pass, order_group, effect_kind });
        }
    }

    /// Validates an effect against the front of the connection's expectations.
    pub(super) fn accept_ordered(&mut self, id: ConnectionId, effect: &Effect) -> Result<(), String> {
        let connection = self.connections.get(&id).ok_or("unknown connection")?;
        let front = connection.expected.front().ok_or("unexpected effect")?;
        let order_group = front.order_group;
        let mut mismatch = String::new();
        let candidates = connection.expected.iter().take_while(|e| e.order_group == order_group);
        let matched =
            candidates.enumerate().find_map(|(index, expected)| match self.check_effect(expected, effect) {
                Ok(()) => Some((index, expected.clone())),
                Err(reason) => {
                    mismatch = reason;
                    None
                }
            });
        let (index, expected) = matched.ok_or(mismatch)?;
        if self.earliest_lsn(expected.gate) > self.synced {
            return Err(format!("{:?} arrived before it was durable (synced LSN {})", expected, self.synced));
        }
        if matches!(expected.gate, Gate::Read(pass) if self.passes[pass].before > self.durable) {
            return Err(format!("{expected:?} reports records that are not durable (LSN {})", self.durable));
        }
        if let ExpectedEffect::Confirm(_) = &expected.effect_kind {
            return self.confirm(id, effect);
        }
        self.record_cursors(&expected.effect_kind, effect)?;
        self.count_effect(&expected.effect_kind, effect);
        let connection = self.connections.get_mut(&id).ok_or("unknown connection")?;
        connection.expected.remove(index);
        if let ExpectedEffect::Reply(_, _, Some(consumer)) = expected.effect_kind
            && let Some(consumer) = connection.consumers.get_mut(&consumer)
        {
            consumer.consume_confirmed = true;
        }
        Ok(())
    }

    /// Validates a cumulative confirm.
    fn confirm(&mut self, id: ConnectionId, effect: &Effect) -> Result<(), String> {
        let Effect::Confirmed { upto } = effect else { return Err("expected a confirm".to_owned()) };
        let connection = self.connections.get(&id).ok_or("unknown connection")?;
        let covered = connection
            .expected
            .iter()
            .take_while(|e| matches!(e.effect_kind, ExpectedEffect::Confirm(r) if r <= *upto));
        let covered: Vec<_> = covered.cloned().collect();
        if !matches!(covered.last().map(|e| &e.effect_kind), Some(ExpectedEffect::Confirm(last)) if last == upto)
        {
            return Err(format!("out-of-order confirm {upto}"));
        }
        if let Some(early) = covered.iter().find(|e| self.earliest_lsn(e.gate) > self.synced) {
            return Err(format!(
                "{early:?} was confirmed before it was durable (synced LSN {})",
                self.synced
            ));
        }
        self.record_coverage(if covered.len() > 1 { "cumulative confirm" } else { "confirmed" });
        let connection = self.connections.get_mut(&id).ok_or("unknown connection")?;
        connection.expected.drain(..covered.len());
        Ok(())
    }

    fn check_effect(&self, expected: &Expected, effect: &Effect) -> Result<(), String> {
        let is_match = match (&expected.effect_kind, effect) {
            (ExpectedEffect::Reply(want, expected_reply, _), Effect::Reply(id, result)) if want == id => {
                return reply_matches(expected_reply, result)
                    .then_some(())
                    .ok_or(format!("{result:?}, expected {expected_reply:?}"));
            }
            (ExpectedEffect::Confirm(want), Effect::Confirmed { upto }) => want <= upto,
            (ExpectedEffect::Refused(want), Effect::Refused { id, .. }) => want == id,
            (
                ExpectedEffect::Returned(want, envelope, frame),
                Effect::Returned { id, envelope: e, frame: f },
            ) => want == id && envelope == e && frame.as_bytes() == f.as_bytes(),
            (ExpectedEffect::Cancelled(want), Effect::Cancelled { consumer, .. }) => want == consumer,
            _ => false,
        };
        if is_match { Ok(()) } else { Err(format!("expected {:?}", expected.effect_kind)) }
    }

    /// Records the cursors in a publish reply, checking them against the events.
    fn record_cursors(&mut self, effect_kind: &ExpectedEffect, effect: &Effect) -> Result<(), String> {
        let pairs: Vec<(&PublishResult, &Published)> = match (effect_kind, effect) {
            (
                ExpectedEffect::Reply(_, ExpectedReply::Published(expected), _),
                Effect::Reply(_, Ok(Reply::Published(published))),
            ) => {
                vec![(expected, published)]
            }
            (
                ExpectedEffect::Reply(_, ExpectedReply::Atomic(expected_results), _),
                Effect::Reply(_, Ok(Reply::Atomic(results))),
            ) => expected_results.iter().zip(results).collect(),
            _ => Vec::new(),
        };
        for (expected, published) in pairs {
            match (expected.event, published.cursor) {
                (Some(event), Some(cursor)) => self.record_cursor(event.index, cursor)?,
                (None, None) => {}
                (want, cursor) => return Err(format!("unexpected cursor {cursor:?} for {want:?}")),
            }
        }
        Ok(())
    }

    /// Counts an effect for the coverage check.
    fn count_effect(&mut self, effect_kind: &ExpectedEffect, effect: &Effect) {
        let label = match (effect_kind, effect) {
            (_, Effect::Reply(_, Err(error))) => error_label(error),
            (ExpectedEffect::Reply(_, expected_reply, _), _) => match expected_reply {
                ExpectedReply::Atomic(_) => "atomic request committed",
                ExpectedReply::Published(published) if published.duplicate => "duplicate publish",
                ExpectedReply::Published(_) => "published",
                ExpectedReply::Settled(_) => "settled",
                ExpectedReply::Removed(_) => "removed",
                ExpectedReply::Job(_) => "job reply received",
                _ => "done",
            },
            (ExpectedEffect::Returned(..), _) => "returned",
            (ExpectedEffect::Cancelled(_), _) => "cancelled",
            (ExpectedEffect::Refused(_), _) => "publish refused",
            (ExpectedEffect::Confirm(_), _) => "confirmed",
        };
        self.record_coverage(label);
    }

    /// Checks that no effect is outstanding once its records are durable.
    pub(super) fn check_replies_sent(&self) -> Result<(), String> {
        for (id, connection) in &self.connections {
            // Pulled jobs wait for their locks to be written, and later effects wait behind them.
            let awaits_lock_record =
                connection.pulled.values().any(|(pass, _)| self.passes[*pass].after > self.durable);
            if let Some(front) = connection.expected.front()
                && !awaits_lock_record
                && self.latest_lsn(front.gate) <= self.durable
            {
                return Err(format!(
                    "connection {id} did not receive {front:?}, durable is {}",
                    self.durable
                ));
            }
        }
        Ok(())
    }
}

fn reply_matches(want: &ExpectedReply, result: &Result<Reply, BrokerError>) -> bool {
    let publish_matches = |expected: &PublishResult, published: &Published| {
        expected.queues == published.queues
            && expected.event.map(|event| event.offset) == published.offset.map(|o| o.0)
            && expected.duplicate == published.duplicate
            && expected.routed == published.routed
    };
    match (want, result) {
        (ExpectedReply::Refused, Err(_)) => true,
        (ExpectedReply::Error(label), Err(error)) => error_label(error) == *label,
        (ExpectedReply::Done, Ok(Reply::Done))
        | (ExpectedReply::Exchange, Ok(Reply::Exchange(_)))
        | (ExpectedReply::Topic, Ok(Reply::Topic(_)))
        | (ExpectedReply::Group, Ok(Reply::Group(_))) => true,
        (ExpectedReply::Queue(ready, consumers), Ok(Reply::Queue(info))) => {
            info.ready == *ready && info.consumers == *consumers
        }
        (ExpectedReply::Job(text), Ok(Reply::Job(reply))) => format!("{reply:?}") == *text,
        (ExpectedReply::Removed(want), Ok(Reply::Removed { messages })) => want == messages,
        (ExpectedReply::Settled(want), Ok(Reply::Settled { count })) => want == count,
        (ExpectedReply::Published(expected), Ok(Reply::Published(published))) => {
            publish_matches(expected, published)
        }
        (ExpectedReply::Atomic(expected_results), Ok(Reply::Atomic(results))) => {
            expected_results.len() == results.len()
                && expected_results
                    .iter()
                    .zip(results)
                    .all(|(expected, published)| publish_matches(expected, published))
        }
        _ => false,
    }
}
