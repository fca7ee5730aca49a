//! Measures outages: the time in which the shard could not serve its clients.
//!
//! There is an outage while the fence is closed or the broker is stopping, while the store makes no progress
//! (which includes a full disk), and while the shard does not run, as in a frozen process.
//! *Service time* is time without the outages.
//!
//! Sessions and wills keep their remaining service time through a takeover. The other timers that use it start again,
//! except that the lease of a poll ends.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use framegate_storage::Lsn;

/// The longest time for which an idle shard sleeps between two observations.
pub(super) const OBSERVATION_INTERVAL: Duration = Duration::from_millis(250);
/// A longer time between two observations means that the shard did not run.
const GAP_MS_MAX: u64 = 750;
/// The wait for a write is an outage from this point on, so deadlines still advance on a slow store.
const WRITE_MS_MAX: u64 = 500;

/// Adds up the outages from the shard's observations. All times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct OutageMeter {
    total_ms: u64,
    observed_ms: u64,
    /// Whether the shard was fenced or stopping at the last observation.
    was_closed: bool,
    /// The durable LSN, and since when writes have been waiting for it to advance.
    waiting: Option<(Lsn, u64)>,
}

impl OutageMeter {
    /// Returns whether time has passed since the last observation.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        now_ms > self.observed_ms
    }

    /// Accounts for the time since the last observation, and returns the total. `waits_at` is the durable LSN,
    /// if writes are in flight. An interval in which `is_closed` changes counts in the clients' favour.
    pub(super) fn observe(&mut self, now_ms: u64, is_closed: bool, waits_at: Option<Lsn>) -> u64 {
        let last_ms = std::mem::replace(&mut self.observed_ms, now_ms);
        let was_closed = std::mem::replace(&mut self.was_closed, is_closed);
        self.waiting =
            waits_at.map(|lsn| self.waiting.filter(|(earlier, _)| *earlier == lsn).unwrap_or((lsn, last_ms)));
        let from_ms = if was_closed || is_closed || now_ms - last_ms > GAP_MS_MAX {
            last_ms
        } else {
            self.waiting.map_or(now_ms, |(_, since_ms)| (since_ms + WRITE_MS_MAX).clamp(last_ms, now_ms))
        };
        self.total_ms += now_ms - from_ms;
        self.total_ms
    }
}

/// The last result of the meter, for other threads.
pub(crate) struct Outages {
    started: Instant,
    total_ms: AtomicU64,
    served_ms: AtomicU64,
}

impl Outages {
    /// Must be called when monotonic time starts.
    pub(super) fn start() -> Self {
        Self { started: Instant::now(), total_ms: AtomicU64::new(0), served_ms: AtomicU64::new(0) }
    }

    pub(super) fn publish(&self, now_ms: u64, total_ms: u64) {
        self.total_ms.store(total_ms, Ordering::Relaxed);
        self.served_ms.store(now_ms - total_ms, Ordering::Release);
    }

    /// Includes a gap that the shard has yet to observe, because after a freeze the caller may run first.
    pub(crate) fn total(&self) -> Duration {
        let served = Duration::from_millis(self.served_ms.load(Ordering::Acquire));
        let total = Duration::from_millis(self.total_ms.load(Ordering::Relaxed));
        let with_gap = self.started.elapsed().saturating_sub(served);
        if with_gap > total + Duration::from_millis(GAP_MS_MAX) { with_gap } else { total }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_fence_and_a_gap_count_in_full() {
        let mut meter = OutageMeter::default();
        let steps = [(250, false), (500, true), (750, true), (1000, false), (1750, false), (9750, false)];
        let totals = steps.map(|(now_ms, is_closed)| meter.observe(now_ms, is_closed, None));
        assert_eq!(totals, [0, 250, 500, 750, 750, 8750]);
    }

    #[test]
    fn a_write_counts_only_while_it_is_overdue() {
        let mut meter = OutageMeter::default();
        let steps =
            [(400, Some(1)), (800, Some(2)), (1200, Some(2)), (1600, Some(2)), (2000, Some(3)), (2400, None)];
        let totals = steps.map(|(now_ms, lsn)| meter.observe(now_ms, false, lsn.map(Lsn)));
        assert_eq!(totals, [0, 0, 300, 700, 700, 700]);
    }
}
