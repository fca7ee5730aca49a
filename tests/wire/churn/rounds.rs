//! Runs two equal rounds of churn on one server, and compares the live heap bytes after them.

use std::ops::Range;

use harness::wait::wait_until_slowly;
use harness::{Gateway, Options};
use serde_json::json;

use super::idle_bytes;

/// Shortens what the server keeps by design, so that it expires between the rounds.
const SHORT_RETENTION: &str = "
[storage]
sync = 'interval'
[limits]
topic_age_ms_max = 1000
topic_idle_ms = 1000
";
/// The gauges of what a round creates. They return to their first values when its objects have expired.
const GAUGES: [&str; 5] = [
    "framegate_consumers",
    "framegate_jwt_cache_bytes",
    "framegate_queues",
    "framegate_sessions",
    "framegate_topics",
];
/// The number of objects whose charts a shard keeps, also after their deletion.
const CHARTS_MAX: usize = 256;

pub(super) fn start(options: Options) -> Gateway {
    Gateway::start_with(options.config(SHORT_RETENTION).env("COUNT_ALLOCATIONS", "1"))
}

/// Fills the table of charts, so that busy objects only replace others in it.
///
/// The charts need data, because empty ones are smaller, and a slow round replaces more of them than a fast one.
pub(super) fn fill_charts(gateway: &Gateway) {
    let names = Vec::from_iter(names(0..CHARTS_MAX).map(|name| format!("chart-{name}")));
    for name in &names {
        gateway.admin().post("/topics", json!({"name": name}));
        gateway.admin().get(&format!("/topics/{name}/history"));
    }
    wait_for_sample(gateway);
    for name in &names {
        gateway.http().publish_json(name, &json!(1)).expect_success();
    }
    wait_for_sample(gateway);
    for name in &names {
        gateway.admin().delete(&format!("/topics/{name}"));
    }
}

/// Creates each topic with an event, and waits until all have expired.
///
/// A shard remembers the names of up to 4,096 deleted topics, to tell resuming subscribers about lost events. The
/// test of topics fills that table. The other tests enter their topics in advance, which takes less time.
pub(super) fn expire_topics(gateway: &Gateway, topics: impl Iterator<Item = String>) {
    for topic in topics {
        gateway.http().publish_json(&topic, &json!(1)).expect_success();
    }
    wait_until_slowly("the topics to expire", || (gateway.metric("framegate_topics") < 1.0).then_some(()));
}

/// Returns names of equal length.
pub(super) fn names(numbers: Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("item-{number:027}"))
}

/// The size of a test's two rounds.
#[derive(Clone, Copy)]
pub(super) struct Rounds {
    /// The names that a round uses.
    pub(super) items: usize,
    /// The names that are used before the first round, to fill the buffers and tables of up to 1,024 entries.
    pub(super) warm_up_items: usize,
}

/// Hash tables with this many items are about half full, and far from growing again.
pub(super) const ROUNDS: Rounds = Rounds { items: 500, warm_up_items: 0 };

impl Rounds {
    /// Returns the names of both rounds.
    pub(super) fn names(self) -> impl Iterator<Item = String> {
        names(0..2 * self.items)
    }

    /// Asserts that the heap after the second round of `churn` is at most 1% larger than after the first. Each
    /// call of `churn` gets new names.
    pub(super) fn assert_no_growth(self, gateway: &Gateway, churn: &mut dyn FnMut(&[String])) {
        let idle_gauges = gauges(gateway);
        // In parts, so that its peak is no higher than that of a round.
        let warm_up = Vec::from_iter(names(10_000..10_000 + self.warm_up_items));
        for names in warm_up.chunks(self.items) {
            churn(names);
            wait_for_gauges(gateway, idle_gauges);
        }
        let mut run_round = |names: &[String]| {
            let (most, last) = names.split_at(self.items - 1);
            churn(most);
            wait_for_gauges(gateway, idle_gauges);
            // Rates and backlogs stay in memory until two later samples have replaced them.
            wait_for_sample(gateway);
            wait_for_sample(gateway);
            // Some tables, such as that of revocations, drop their expired entries when they get a new one.
            churn(last);
        };
        let names = Vec::from_iter(self.names());
        run_round(&names[..self.items]);
        let first = idle_bytes(gateway);
        run_round(&names[self.items..]);
        let second = idle_bytes(gateway);
        let thread = std::thread::current();
        println!(
            "{}: {first} bytes after the first round, and {second} after the second",
            thread.name().unwrap_or_default()
        );
        wait_until_slowly(&format!("{second} live bytes to fall to within 1% of {first}"), || {
            (second.min(idle_bytes(gateway)) <= first * 1.01).then_some(())
        });
    }
}

fn wait_for_gauges(gateway: &Gateway, idle: [u64; GAUGES.len()]) {
    wait_until_slowly(&format!("{GAUGES:?} to return to {idle:?}"), || {
        (gauges(gateway) == idle).then_some(())
    });
}

fn gauges(gateway: &Gateway) -> [u64; GAUGES.len()] {
    let metrics = gateway.metrics();
    GAUGES.map(|name| metrics.sum(name) as u64)
}

fn wait_for_sample(gateway: &Gateway) {
    let count = || gateway.admin().get("/history")["time_ms"].as_array().expect("times").len();
    let before = count();
    wait_until_slowly("the next sample", || (count() > before).then_some(()));
}
