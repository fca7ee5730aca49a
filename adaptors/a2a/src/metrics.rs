//! The protocol's counters, which are kept per server.

use framegate_adaptor_api::state::Counter;

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) requests_v1: Counter,
    pub(crate) requests_v03: Counter,
    /// Agent replies that were applied.
    pub(crate) replies: Counter,
    /// Replies to a request or task that has ended.
    pub(crate) late_replies: Counter,
    /// Replies whose sequence number was already applied.
    pub(crate) repeated_replies: Counter,
    /// Replies without a correlation ID, or about another task.
    pub(crate) forged_replies: Counter,
    /// Events written to streams.
    pub(crate) streamed: Counter,
    /// Delivered push notifications.
    pub(crate) pushed: Counter,
    /// Failed push notification attempts.
    pub(crate) failed_pushes: Counter,
    /// Ended tasks that were removed early to stay within a memory budget.
    pub(crate) evicted_tasks: Counter,
}

impl Counters {
    pub(crate) const HELP: &[(&str, &str)] = &[
        ("requests_1_0", "A2A 1.0 requests received"),
        ("requests_0_3", "A2A 0.3 requests received"),
        ("replies", "Agent replies that were applied"),
        ("late_replies", "Agent replies to a request or task that had ended"),
        ("repeated_replies", "Agent replies whose sequence number was already applied"),
        ("forged_replies", "Agent replies without a correlation id, or about another task"),
        ("streamed", "Task events written to streams"),
        ("pushed", "Push notifications delivered"),
        ("failed_pushes", "Failed attempts to deliver a push notification"),
        ("evicted_tasks", "Ended tasks removed early to stay within the memory budget"),
    ];

    pub(crate) fn snapshot(&self) -> Vec<(&'static str, u64)> {
        [
            ("requests_1_0", &self.requests_v1),
            ("requests_0_3", &self.requests_v03),
            ("replies", &self.replies),
            ("late_replies", &self.late_replies),
            ("repeated_replies", &self.repeated_replies),
            ("forged_replies", &self.forged_replies),
            ("streamed", &self.streamed),
            ("pushed", &self.pushed),
            ("failed_pushes", &self.failed_pushes),
            ("evicted_tasks", &self.evicted_tasks),
        ]
        .map(|(name, counter)| (name, counter.get()))
        .into()
    }
}
