//! Delayed redelivery of a group's failed events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::sticky;
use crate::clock::Now;
use crate::shard::timers::{Timer, Timers};
use crate::state::GroupState;
use crate::types::ids::QueueId;
use crate::types::retry_settings::RetrySettings;

/// How long a failed event waits before it is delivered again.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RetryDelay {
    /// No delay. Used when the lease expired or the member disconnected.
    None,
    /// The backoff of the group's retry policy.
    Backoff,
    /// A delay in ms that the member chose.
    Fixed(u64),
}

impl RetryDelay {
    /// Returns the broker time of an event's next attempt (0 for immediately), or `None` if no attempts
    /// remain.
    pub(crate) fn next_attempt_ms(
        self,
        group: &GroupState,
        settings: &RetrySettings,
        offset: u64,
        now: Now,
    ) -> Option<u64> {
        let attempts = group.attempts(offset).saturating_add(1);
        let policy = group.spec.retry.with_settings(settings, attempts);
        if policy.attempts_max != 0 && attempts >= policy.attempts_max {
            return None;
        }
        let delay_ms = match self {
            Self::None => 0,
            Self::Fixed(ms) => ms,
            Self::Backoff => policy.wait_ms(attempts, jitter(group.id, offset, attempts, now.wall_ms)),
        };
        Some(if delay_ms == 0 { 0 } else { now.wall_ms.saturating_add(delay_ms) })
    }
}

/// Returns a pseudo-random value for backoff jitter. It must differ between events, but may be predictable.
fn jitter(id: QueueId, offset: u64, attempt: u32, now_ms: u64) -> u64 {
    let mut bytes = [0; 24];
    bytes[..4].copy_from_slice(&id.0.to_le_bytes());
    bytes[4..8].copy_from_slice(&attempt.to_le_bytes());
    bytes[8..16].copy_from_slice(&offset.to_le_bytes());
    bytes[16..].copy_from_slice(&now_ms.to_le_bytes());
    sticky::hash_bytes(&bytes)
}

/// The offsets that wait for their next attempt. All times are monotonic.
#[derive(Default)]
pub(super) struct RetryQueue {
    by_offset: BTreeMap<u64, u64>,
    by_deadline: BTreeSet<(u64, u64)>,
    /// The deadline of the pending timer, or 0.
    timer_ms: u64,
}

impl RetryQueue {
    pub(super) fn len(&self) -> u64 {
        self.by_offset.len() as u64
    }

    /// Returns whether the offset was newly inserted.
    pub(super) fn insert(&mut self, offset: u64, due_ms: u64) -> bool {
        self.by_offset.insert(offset, due_ms).is_none() && self.by_deadline.insert((due_ms, offset))
    }

    pub(super) fn first_due_ms(&self) -> Option<u64> {
        self.by_deadline.first().map(|(due_ms, _)| *due_ms)
    }

    /// Makes the waiting offsets of a range due, and returns their number.
    pub(super) fn end_delays(&mut self, offsets: Range<u64>, now: Now) -> u64 {
        let mut count = 0;
        for (offset, due_ms) in self.by_offset.range_mut(offsets) {
            self.by_deadline.remove(&(*due_ms, *offset));
            *due_ms = now.mono_ms.min(*due_ms);
            self.by_deadline.insert((*due_ms, *offset));
            count += 1;
        }
        count
    }

    pub(super) fn shrink(&mut self) {
        if self.by_offset.is_empty() {
            self.by_offset.clear();
            self.by_deadline.clear();
        }
    }

    pub(super) fn pop_due(&mut self, now: Now) -> Option<u64> {
        let (_, offset) = *self.by_deadline.first().filter(|(due_ms, _)| *due_ms <= now.mono_ms)?;
        self.by_deadline.pop_first();
        self.by_offset.remove(&offset);
        Some(offset)
    }

    /// Sets a timer for the next retry, unless an earlier timer is pending.
    pub(super) fn arm_timer(&mut self, group: QueueId, timers: &mut Timers) {
        let Some(&(due_ms, _)) = self.by_deadline.first() else { return };
        if self.timer_ms == 0 || due_ms < self.timer_ms {
            self.timer_ms = due_ms;
            timers.add(due_ms, Timer::Retry(group));
        }
    }

    /// Clears the timer if it is due. Returns false if the timer that fired has been superseded.
    pub(super) fn take_timer(&mut self, now: Now) -> bool {
        let is_due = self.timer_ms <= now.mono_ms;
        if is_due {
            self.timer_ms = 0;
        }
        is_due
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if let Some(due_ms) = self.by_offset.remove(&offset) {
            self.by_deadline.remove(&(due_ms, offset));
        }
    }

    pub(super) fn remove_below(&mut self, floor: u64) {
        let retained = self.by_offset.split_off(&floor);
        for (offset, due_ms) in std::mem::replace(&mut self.by_offset, retained) {
            self.by_deadline.remove(&(due_ms, offset));
        }
    }

    /// Returns all offsets, after checking that the two indexes agree.
    #[cfg(test)]
    pub(super) fn checked_offsets(&self) -> impl Iterator<Item = u64> {
        assert_eq!(self.by_deadline.len(), self.by_offset.len());
        self.by_offset.keys().copied()
    }
}
