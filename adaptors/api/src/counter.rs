//! The counter behind a plugin's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// A count that only grows, and that tasks can share. [`Protocol::counters`](crate::Protocol::counters)
/// exports it as a metric.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    #[inline]
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`.
    #[inline]
    pub fn add(&self, count: u64) {
        // Skip the atomic write for zero, which avoids contention on the message path.
        if count > 0 {
            self.0.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Returns the current count.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
