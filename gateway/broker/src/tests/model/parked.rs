//! Messages that an exchange for delayed messages holds: they are routed when their time has come, by the bindings of then.

use std::rc::Rc;

use framegate_frame::Frame;

use super::{Gate, Model};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// One of them.
#[derive(Debug, Clone)]
pub(crate) struct Parked {
    envelope: Envelope,
    frame: Frame,
}

/// Everything that is held, and from when on any of it can leave.
#[derive(Debug, Clone)]
pub(crate) struct Park {
    gate: Gate,
    held: Vec<Parked>,
}

impl Park {
    /// What is left of it after a restart.
    pub(super) fn restart(&mut self) {
        self.gate = Gate::Free;
        self.held.retain(|p| p.envelope.persistent);
    }
}

impl Model {
    /// An exchange holds a message.
    pub(super) fn park(&mut self, exchange: &Name, envelope: &Envelope, frame: &Frame) {
        let gate = Gate::Logged(self.pass());
        let mut envelope = Envelope { exchange: exchange.clone(), ..envelope.clone() };
        if envelope.expires_at_ms != 0 {
            envelope.expires_at_ms += envelope.deliver_at_ms - envelope.time_ms;
        }
        let park = self.world.park.get_or_insert_with(|| Rc::new(Park { gate, held: Vec::new() }));
        let held = &mut Rc::make_mut(park).held;
        let at = held.partition_point(|p| p.envelope.deliver_at_ms <= envelope.deliver_at_ms);
        held.insert(at, Parked { envelope, frame: frame.clone() });
        self.met("a message was held for its exchange");
    }

    /// Wall times at which held messages are due.
    pub(super) fn parked_due(&self) -> impl Iterator<Item = u64> + '_ {
        self.world.park.iter().flat_map(|park| park.held.iter().map(|p| p.envelope.deliver_at_ms))
    }

    /// The broker holds so many still: the others have left in this pass, those first that were due first.
    pub(crate) fn adopt_parked(&mut self, left: usize) -> Result<(), String> {
        let due = self.parked_due().filter(|due| *due <= self.now.wall_ms).count();
        let held = self.parked_due().count();
        self.leaving = held.checked_sub(left).ok_or(format!("{left} messages are held, not {held}"))?;
        if self.leaving > due {
            return Err(format!("{} held messages have left, {due} are due", self.leaving));
        }
        Ok(())
    }

    /// The next of those that have left reaches what it reaches; false when there is none.
    pub(super) fn release_parked(&mut self) -> bool {
        let Some(park) = self.world.park.as_mut().filter(|_| self.leaving > 0) else { return false };
        self.leaving -= 1;
        let Parked { mut envelope, frame } = Rc::make_mut(park).held.remove(0);
        envelope.deliver_at_ms = 0;
        envelope.time_ms = self.now.wall_ms;
        envelope.dedup = None;
        self.met("a held message was routed");
        self.by_itself = true;
        self.place(&envelope, &frame);
        self.by_itself = false;
        true
    }

    /// None that is due is held.
    pub(super) fn all_released(&self) -> Result<(), String> {
        let is_open = |park: &Rc<Park>| self.is_open() && self.hi(park.gate) <= self.durable;
        let late = self.parked_due().filter(|due| *due <= self.now.wall_ms).count();
        if late > 0 && self.world.park.as_ref().is_some_and(is_open) {
            return Err(format!("{late} messages are due and held"));
        }
        Ok(())
    }
}
