//! Counters of this protocol, for the whole process. Plain atomics that only grow.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Requests in 1.0.
    pub(crate) requests_v1: AtomicU64,
    /// Requests in 0.3.
    pub(crate) requests_v03: AtomicU64,
    /// What agents said and was taken.
    pub(crate) replies: AtomicU64,
    /// What they said about what is over.
    pub(crate) late_replies: AtomicU64,
    /// What they said again.
    pub(crate) repeated_replies: AtomicU64,
    /// What was said by nobody who was asked, or about another task.
    pub(crate) forged_replies: AtomicU64,
    /// Events handed to streams.
    pub(crate) streamed: AtomicU64,
    /// Push notifications that were taken.
    pub(crate) pushed: AtomicU64,
    /// Attempts of others.
    pub(crate) failed_pushes: AtomicU64,
    /// Ended tasks that were removed early to stay within the memory budget.
    pub(crate) evicted_tasks: AtomicU64,
}

/// The counters of this process.
pub(crate) static COUNTERS: Counters = Counters {
    requests_v1: AtomicU64::new(0),
    requests_v03: AtomicU64::new(0),
    replies: AtomicU64::new(0),
    late_replies: AtomicU64::new(0),
    repeated_replies: AtomicU64::new(0),
    forged_replies: AtomicU64::new(0),
    streamed: AtomicU64::new(0),
    pushed: AtomicU64::new(0),
    failed_pushes: AtomicU64::new(0),
    evicted_tasks: AtomicU64::new(0),
};

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// Every counter with its name, in a fixed order.
pub(crate) fn counters() -> Vec<(&'static str, u64)> {
    let all = &COUNTERS;
    [
        ("requests_1_0", &all.requests_v1),
        ("requests_0_3", &all.requests_v03),
        ("replies", &all.replies),
        ("late_replies", &all.late_replies),
        ("repeated_replies", &all.repeated_replies),
        ("forged_replies", &all.forged_replies),
        ("streamed", &all.streamed),
        ("pushed", &all.pushed),
        ("failed_pushes", &all.failed_pushes),
        ("evicted_tasks", &all.evicted_tasks),
    ]
    .map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    .into()
}
