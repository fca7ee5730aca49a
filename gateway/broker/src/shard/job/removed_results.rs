//! The results of jobs that were removed on completion, for a wait that arrives just too late.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

use crate::limits::{JOB_REMOVED_RESULT_MS, JOB_REMOVED_RESULTS_MAX};
use crate::shard::timers::{Timer, Timers};
use crate::state::JobKey;
use crate::types::ids::QueueId;
use crate::types::name::Name;

/// The minimum time between two timers that free expired results.
const SWEEP_INTERVAL_MS: u64 = 1000;

/// The outcome of a removed job.
pub(crate) struct RemovedResult {
    pub(crate) home: QueueId,
    /// The name of `home`, for permission checks.
    pub(crate) queue: Name,
    pub(crate) result: Option<Bytes>,
}

struct Slot {
    key: JobKey,
    /// In monotonic time.
    expires_ms: u64,
    /// `None` once the result has been removed or replaced.
    value: Option<RemovedResult>,
}

/// Keeps the newest results in memory, within limits on their age, number and size.
#[derive(Default)]
pub(crate) struct RemovedResults {
    /// Oldest first.
    slots: VecDeque<Slot>,
    /// The number of the first slot. Slots are numbered consecutively.
    first: u64,
    /// The number of each slot that has a value.
    numbers: HashMap<JobKey, u64>,
    /// The size of the job ids and results in `slots`.
    bytes: usize,
    bytes_max: usize,
    has_timer: bool,
}

fn result_bytes(value: &RemovedResult) -> usize {
    value.result.as_ref().map_or(0, Bytes::len)
}

impl RemovedResults {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn insert(&mut self, key: JobKey, value: RemovedResult, now_ms: u64, timers: &mut Timers) {
        let expires_ms = now_ms.saturating_add(JOB_REMOVED_RESULT_MS);
        if let Some(replaced) = self.numbers.insert(key.clone(), self.first + self.slots.len() as u64) {
            self.clear_slot(replaced);
        }
        self.bytes += key.1.len() + result_bytes(&value);
        self.slots.push_back(Slot { key, expires_ms, value: Some(value) });
        // The newest result stays, even if it exceeds the budget of a small machine.
        while self.slots.len() > JOB_REMOVED_RESULTS_MAX
            || (self.bytes > self.bytes_max && self.slots.len() > 1)
        {
            self.evict_oldest();
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            timers.add(expires_ms, Timer::RemovedResults);
        }
    }

    pub(crate) fn get(&self, key: &JobKey, now_ms: u64) -> Option<&RemovedResult> {
        let slot = self.slots.get((self.numbers.get(key)? - self.first) as usize)?;
        slot.value.as_ref().filter(|_| now_ms < slot.expires_ms)
    }

    pub(crate) fn remove(&mut self, key: &JobKey) {
        if let Some(number) = self.numbers.remove(key) {
            self.clear_slot(number);
        }
    }

    pub(crate) fn remove_queue(&mut self, queue: QueueId) {
        for slot in &mut self.slots {
            if let Some(value) = slot.value.take_if(|value| value.home == queue) {
                self.bytes -= result_bytes(&value);
                self.numbers.remove(&slot.key);
            }
        }
    }

    /// Frees the expired results, and sets the timer for the others.
    pub(crate) fn on_timer(&mut self, now_ms: u64, timers: &mut Timers) {
        while self.slots.front().is_some_and(|slot| slot.expires_ms <= now_ms) {
            self.evict_oldest();
        }
        match self.slots.front() {
            Some(slot) => timers.add(slot.expires_ms.max(now_ms + SWEEP_INTERVAL_MS), Timer::RemovedResults),
            None => *self = Self::new(self.bytes_max),
        }
    }

    fn clear_slot(&mut self, number: u64) {
        let value = self.slots.get_mut((number - self.first) as usize).and_then(|slot| slot.value.take());
        self.bytes -= value.as_ref().map_or(0, result_bytes);
    }

    fn evict_oldest(&mut self) {
        let Some(Slot { key, value, .. }) = self.slots.pop_front() else { return };
        self.first += 1;
        self.bytes -= key.1.len();
        if let Some(value) = value {
            self.bytes -= result_bytes(&value);
            self.numbers.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1 << 20;

    fn key(id: usize) -> JobKey {
        (Name::from_static("/"), id.to_string().into())
    }

    fn insert(results: &mut RemovedResults, id: usize, bytes: usize, now_ms: u64, timers: &mut Timers) {
        let home = QueueId(1);
        let queue = Name::from_static("q");
        let result = Some(vec![0; bytes].into());
        results.insert(key(id), RemovedResult { home, queue, result }, now_ms, timers);
    }

    #[test]
    fn oldest_results_are_evicted_by_count_and_by_size() {
        let mut results = RemovedResults::new(BYTES_MAX);
        let mut timers = Timers::default();
        (0..=JOB_REMOVED_RESULTS_MAX).for_each(|id| insert(&mut results, id, 1, 0, &mut timers));
        assert_eq!([0, 1].map(|id| results.get(&key(id), 0).is_some()), [false, true]);
        (1..=2).for_each(|id| insert(&mut results, id, BYTES_MAX / 2, 0, &mut timers));
        assert_eq!([1, 2, 3].map(|id| results.get(&key(id), 0).is_some()), [false, true, false]);
        assert_eq!(results.bytes, 1 + BYTES_MAX / 2);
        insert(&mut results, 3, 2 * BYTES_MAX, 0, &mut timers);
        assert_eq!([2, 3].map(|id| results.get(&key(id), 0).is_some()), [false, true]);
    }

    #[test]
    fn timer_frees_expired_results() {
        let mut results = RemovedResults::new(BYTES_MAX);
        let mut timers = Timers::default();
        insert(&mut results, 1, 100, 0, &mut timers);
        insert(&mut results, 2, 100, 5000, &mut timers);
        for (now_ms, bytes) in [(60_000, 101), (65_000, 0)] {
            assert_eq!(timers.pop_due(now_ms - 1), None);
            assert_eq!(timers.pop_due(now_ms), Some(Timer::RemovedResults));
            results.on_timer(now_ms, &mut timers);
            assert_eq!(results.bytes, bytes);
        }
        assert_eq!(timers.next_deadline(), None);
    }
}
