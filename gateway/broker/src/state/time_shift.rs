//! Moves stored times forward when broker time catches up with the system clock at startup.

use std::sync::Arc;

use super::State;
use super::envelopes::Envelopes;
use super::pages::{Pages, Vacant};
use crate::types::name::Name;

/// A number of milliseconds to add to timestamps and deadlines.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeShift(pub(super) u64);

impl TimeShift {
    /// Shifts a time, unless it is zero, which means unset.
    pub(super) fn apply(self, time_ms: &mut u64) {
        if *time_ms != 0 {
            *time_ms = time_ms.saturating_add(self.0);
        }
    }

    /// Shifts the state, so that every message, event and job keeps its age and its remaining time.
    pub(super) fn apply_to_state(self, state: &mut State) {
        for queue in state.queues.iter_mut().map(Arc::make_mut) {
            for_each_entry(&mut queue.slots, |seq, slot| {
                self.apply(&mut slot.time_ms);
                self.apply_to_envelope(&mut queue.envelopes, seq, &queue.spec.name);
            });
        }
        for id in state.topics().map(|topic| topic.id).collect::<Vec<_>>() {
            state.topics.update(id, |topic| {
                self.apply(&mut topic.trimmed_ms);
                for_each_entry(&mut topic.entries, |offset, entry| {
                    self.apply(&mut entry.time_ms);
                    self.apply_to_envelope(&mut topic.envelopes, offset, &topic.spec.name);
                });
            });
        }
        for group in state.groups.iter_mut().map(Arc::make_mut) {
            group.shift_times(self);
        }
        state.dedups.shift_times(self);
        state.jobs.shift_times(self);
        state.schedules.shift_times(self);
    }

    fn apply_to_envelope(self, envelopes: &mut Envelopes, number: u64, name: &Name) {
        let Some(mut envelope) = envelopes.get(number, name) else { return };
        self.apply(&mut envelope.time_ms);
        self.apply(&mut envelope.deliver_at_ms);
        self.apply(&mut envelope.expires_at_ms);
        for death in &mut envelope.deaths {
            self.apply(&mut death.time_ms);
        }
        envelopes.insert(number, &envelope, name);
    }
}

pub(super) fn for_each_entry<T: Vacant + Copy>(pages: &mut Pages<T>, mut update: impl FnMut(u64, &mut T)) {
    let mut next = 0;
    while let Some((number, _)) = pages.at_or_after(next) {
        if let Some(entry) = pages.get_mut(number) {
            update(number, entry);
        }
        next = number + 1;
    }
}
