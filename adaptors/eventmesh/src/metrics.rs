//! The counters of the HTTP API, which are kept per server.

use framegate_adaptor_api::state::Counter;

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) published: Counter,
    /// Events that the broker did not store.
    pub(crate) publish_failed: Counter,
    /// Requests that exceeded a topic's rate limit.
    pub(crate) rate_limited: Counter,
    /// Deliveries to clients, including redeliveries.
    pub(crate) dispatched: Counter,
    pub(crate) redelivered: Counter,
    pub(crate) acked: Counter,
}

impl Counters {
    pub(crate) const HELP: &[(&str, &str)] = &[
        ("published", "Events published over the HTTP API"),
        ("publish_failed", "Events that the broker did not store"),
        ("rate_limited", "Requests that exceeded the rate limit of a topic"),
        ("dispatched", "Deliveries to clients, including redeliveries"),
        ("redelivered", "Events delivered again"),
        ("acked", "Events that clients acknowledged"),
    ];

    pub(crate) fn snapshot(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("published", self.published.get()),
            ("publish_failed", self.publish_failed.get()),
            ("rate_limited", self.rate_limited.get()),
            ("dispatched", self.dispatched.get()),
            ("redelivered", self.redelivered.get()),
            ("acked", self.acked.get()),
        ]
    }
}
