//! Models delayed-message exchanges, which route a message by the bindings in place when it becomes due.

use std::rc::Rc;

use framegate_frame::Frame;

use super::{Gate, Model};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// A message held by a delayed exchange.
#[derive(Debug, Clone)]
pub(crate) struct DelayedMessage {
    envelope: Envelope,
    frame: Frame,
}

/// The held messages in deadline order, and when the definition of the queue that stores them is durable.
#[derive(Debug, Clone)]
pub(crate) struct DelayedMessages {
    gate: Gate,
    held: Vec<DelayedMessage>,
}

impl DelayedMessages {
    /// Drops the transient messages.
    pub(super) fn restart(&mut self) {
        self.gate = Gate::Immediate;
        self.held.retain(|message| message.envelope.persistent);
    }
}

impl Model {
    /// Holds a message until its delay has elapsed.
    pub(super) fn hold_delayed(&mut self, exchange: &Name, envelope: &Envelope, frame: &Frame) {
        let gate = Gate::Logged(self.pass());
        let mut envelope = Envelope { exchange: exchange.clone(), ..envelope.clone() };
        if envelope.expires_at_ms != 0 {
            envelope.expires_at_ms += envelope.deliver_at_ms - envelope.time_ms;
        }
        let delayed =
            self.state.delayed.get_or_insert_with(|| Rc::new(DelayedMessages { gate, held: Vec::new() }));
        let held = &mut Rc::make_mut(delayed).held;
        let index = held.partition_point(|message| message.envelope.deliver_at_ms <= envelope.deliver_at_ms);
        held.insert(index, DelayedMessage { envelope, frame: frame.clone() });
        self.record_coverage("message held by a delayed exchange");
    }

    /// Returns the wall-clock deadlines of the held messages.
    pub(super) fn delayed_deadlines(&self) -> impl Iterator<Item = u64> + '_ {
        self.state
            .delayed
            .iter()
            .flat_map(|delayed| delayed.held.iter().map(|message| message.envelope.deliver_at_ms))
    }

    /// Derives how many messages the shard released in this pass from the `remaining` ones that it still
    /// holds. Fails if more were released than are due.
    pub(crate) fn adopt_delayed(&mut self, remaining: usize) -> Result<(), String> {
        let due = self.delayed_deadlines().filter(|due| *due <= self.now.wall_ms).count();
        let held = self.delayed_deadlines().count();
        self.released_count = held
            .checked_sub(remaining)
            .ok_or(format!("{remaining} messages are held, expected at most {held}"))?;
        if self.released_count > due {
            return Err(format!("{} delayed messages were released, but {due} are due", self.released_count));
        }
        Ok(())
    }

    /// Routes the next released message. Returns `false` if there is none.
    pub(super) fn release_delayed(&mut self) -> bool {
        let Some(delayed) = self.state.delayed.as_mut().filter(|_| self.released_count > 0) else {
            return false;
        };
        self.released_count -= 1;
        let DelayedMessage { mut envelope, frame } = Rc::make_mut(delayed).held.remove(0);
        envelope.deliver_at_ms = 0;
        envelope.time_ms = self.now.wall_ms;
        envelope.dedup = None;
        self.record_coverage("delayed message routed");
        self.from_broker = true;
        let has_subscriber = self.has_live_subscriber(&envelope, &frame);
        let (result, _, queue_full) = self.route_and_store(&envelope, &frame);
        self.from_broker = false;
        let reason = match queue_full {
            _ if result.queues > 0 || result.event.is_some() || has_subscriber => RemovalReason::Moved,
            true => RemovalReason::TargetFull,
            false => RemovalReason::NoRoute,
        };
        self.count_removed(reason, 1);
        true
    }

    /// Checks that no due message is still held.
    pub(super) fn check_delayed_released(&self) -> Result<(), String> {
        let can_deliver = |delayed: &Rc<DelayedMessages>| {
            self.is_delivering() && self.latest_lsn(delayed.gate) <= self.durable
        };
        let overdue = self.delayed_deadlines().filter(|due| *due <= self.now.wall_ms).count();
        if overdue > 0 && self.state.delayed.as_ref().is_some_and(can_deliver) {
            return Err(format!("{overdue} due messages were not released"));
        }
        Ok(())
    }
}
