//! Models delayed-message exchanges, which route a message by the bindings in place when it becomes due.

use std::rc::Rc;

use framegate_frame::Frame;

use super::{Gate, Model};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// A message held by a delayed exchange.
#[derive(Debug, Clone)]
pub(crate) struct DelayedMessage {
    envelope: Envelope,
    frame: Frame,
}

/// The held messages in deadline order, and the gate of the queue that stores them.
#[derive(Debug, Clone)]
pub(crate) struct Park {
    gate: Gate,
    held: Vec<DelayedMessage>,
}

impl Park {
    /// Drops the transient messages.
    pub(super) fn restart(&mut self) {
        self.gate = Gate::Free;
        self.held.retain(|p| p.envelope.persistent);
    }
}

impl Model {
    /// Holds a message until its delay has elapsed.
    pub(super) fn park(&mut self, exchange: &Name, envelope: &Envelope, frame: &Frame) {
        let gate = Gate::Logged(self.pass());
        let mut envelope = Envelope { exchange: exchange.clone(), ..envelope.clone() };
        if envelope.expires_at_ms != 0 {
            envelope.expires_at_ms += envelope.deliver_at_ms - envelope.time_ms;
        }
        let park = self.world.park.get_or_insert_with(|| Rc::new(Park { gate, held: Vec::new() }));
        let held = &mut Rc::make_mut(park).held;
        let at = held.partition_point(|p| p.envelope.deliver_at_ms <= envelope.deliver_at_ms);
        held.insert(at, DelayedMessage { envelope, frame: frame.clone() });
        self.met("a message was held for its exchange");
    }

    /// Returns the wall-clock deadlines of the held messages.
    pub(super) fn parked_due(&self) -> impl Iterator<Item = u64> + '_ {
        self.world.park.iter().flat_map(|park| park.held.iter().map(|p| p.envelope.deliver_at_ms))
    }

    /// Adopts the shard's count of held messages. The others were released in this pass, in deadline order.
    pub(crate) fn adopt_parked(&mut self, remaining: usize) -> Result<(), String> {
        let due = self.parked_due().filter(|due| *due <= self.now.wall_ms).count();
        let held = self.parked_due().count();
        self.leaving =
            held.checked_sub(remaining).ok_or(format!("{remaining} messages are held, not {held}"))?;
        if self.leaving > due {
            return Err(format!("{} held messages have left, {due} are due", self.leaving));
        }
        Ok(())
    }

    /// Routes the next released message. Returns `false` if there is none.
    pub(super) fn release_parked(&mut self) -> bool {
        let Some(park) = self.world.park.as_mut().filter(|_| self.leaving > 0) else { return false };
        self.leaving -= 1;
        let DelayedMessage { mut envelope, frame } = Rc::make_mut(park).held.remove(0);
        envelope.deliver_at_ms = 0;
        envelope.time_ms = self.now.wall_ms;
        envelope.dedup = None;
        self.met("a held message was routed");
        self.by_itself = true;
        self.place(&envelope, &frame);
        self.by_itself = false;
        true
    }

    /// Checks that no due message is still held.
    pub(super) fn all_released(&self) -> Result<(), String> {
        let is_open = |park: &Rc<Park>| self.is_open() && self.hi(park.gate) <= self.durable;
        let late = self.parked_due().filter(|due| *due <= self.now.wall_ms).count();
        if late > 0 && self.world.park.as_ref().is_some_and(is_open) {
            return Err(format!("{late} messages are due and held"));
        }
        Ok(())
    }
}
