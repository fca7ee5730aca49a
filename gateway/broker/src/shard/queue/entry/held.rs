//! Holds a session's live messages back until they are released, so that retained messages are delivered first.

use super::Queue;
use crate::state::QueueState;
use crate::types::ids::Seq;

impl Queue {
    /// Holds the message that was just enqueued and returns its position, unless it is not ready.
    pub(crate) fn hold_newest(&mut self, state: &QueueState) -> Option<Seq> {
        let seq = state.slots.next().checked_sub(1)?;
        let attrs = state.delivery_attrs(Seq(seq));
        if !self.ready.is_ready(seq, attrs) {
            return None;
        }
        self.ready.remove(seq, attrs);
        self.ready.delay(seq, attrs);
        self.withheld += 1;
        Some(Seq(seq))
    }

    /// Returns held messages to their positions, except for those that have been removed since.
    pub(crate) fn release_held(&mut self, state: &QueueState, held: &[Seq]) {
        for &seq in held {
            if self.ready.is_delayed(seq.0) {
                self.withheld -= 1;
                self.ready.release_delayed(seq.0, state.delivery_attrs(seq));
            }
        }
    }
}
