//! The owner's view of its lease, which can be read without a lock.
//!
//! The lease relies on the monotonic clock, which may stop in a suspended virtual machine. The fencing of writes does
//! not rely on it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Runs from the moment at which the last stored write was sent. A standby cannot have seen that write any
/// earlier, so the lease always expires here first.
pub(crate) struct Lease {
    claimed_at: Instant,
    duration: Duration,
    /// The time of the last renewal, in microseconds after `claimed_at`.
    renewed_us: AtomicU64,
    has_ended: AtomicBool,
}

impl Lease {
    pub(crate) fn new(claimed_at: Instant, duration: Duration) -> Self {
        Self { claimed_at, duration, renewed_us: 0.into(), has_ended: false.into() }
    }

    pub(crate) fn renew(&self, sent_at: Instant) {
        self.renewed_us.fetch_max((sent_at - self.claimed_at).as_micros() as u64, Ordering::AcqRel);
    }

    /// Ends the lease for good.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    /// Returns the time since the last renewal.
    pub(crate) fn age(&self) -> Duration {
        let renewed = Duration::from_micros(self.renewed_us.load(Ordering::Acquire));
        self.claimed_at.elapsed().saturating_sub(renewed)
    }

    pub(crate) fn is_held(&self) -> bool {
        !self.has_ended.load(Ordering::Acquire) && self.age() < self.duration
    }
}
