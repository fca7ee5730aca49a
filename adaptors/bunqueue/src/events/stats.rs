//! Payloads of the statistics events, and idle queue detection.

use std::collections::HashMap;

use framegate_broker::{JobCounts, JobStats, Name};
use serde_json::{Value, json};

use crate::handlers::{JobSums, collections, hundredths, is_active};
use crate::limits::QUEUE_IDLE_MS;
use crate::metrics::Process;

/// `stats:snapshot`.
pub(super) fn snapshot(stats: &JobStats, now_ms: u64) -> Value {
    let sums = JobSums::new(stats);
    let totals = stats.totals;
    let rates = stats.per_second;
    let by_queue = stats.queues.iter().map(|queue| {
        let counts = queue.counts;
        let entry = json!({
            "waiting": counts.waiting, "active": counts.active, "delayed": counts.delayed, "dlq": counts.failed,
            "paused": counts.is_paused,
        });
        (queue.name.to_string(), entry)
    });
    let active = stats.workers.iter().filter(|worker| is_active(worker, now_ms)).count();
    json!({
        "waiting": sums.waiting, "active": sums.active, "delayed": sums.delayed, "completed": sums.completed,
        "dlq": sums.dead, "totalPushed": totals.pushed, "totalCompleted": totals.completed,
        "totalFailed": totals.failed, "pushPerSec": hundredths(rates.pushed),
        "pullPerSec": hundredths(rates.pulled), "uptime": stats.uptime_ms,
        "queues": by_queue.collect::<Value>(),
        "workers": {"total": stats.workers.len(), "active": active},
        "cronJobs": stats.schedules.len(),
    })
}

/// `health:status`.
pub(super) fn health(stats: &JobStats, subscribers: usize) -> Value {
    let resident_mb = Process::now().resident_bytes / 1_048_576;
    json!({
        "ok": stats.full_since_ms.is_none(),
        "uptime": stats.uptime_ms / 1000,
        "memory": {"rss": resident_mb, "heapUsed": resident_mb},
        "connections": {"sse": subscribers},
    })
}

/// `storage:status`.
pub(super) fn storage(stats: &JobStats) -> Value {
    let sizes = collections(stats, &JobSums::new(stats));
    let sizes: Value = sizes.into_iter().map(|(name, count)| (name.to_owned(), Value::from(count))).collect();
    json!({"collections": sizes, "diskFull": stats.full_since_ms.is_some()})
}

/// `queue:counts`.
pub(super) fn counts(queue: &Name, counts: &JobCounts) -> Value {
    json!({
        "queue": queue.as_str(), "waiting": counts.waiting, "prioritized": counts.prioritized,
        "active": counts.active, "completed": counts.completed, "failed": counts.failed,
        "delayed": counts.delayed,
    })
}

/// Tracks since when (Unix ms) each queue has had no ready or active job.
#[derive(Debug, Default)]
pub(super) struct IdleTracker(HashMap<Name, u64>);

impl IdleTracker {
    /// Returns a `queue:idle` payload for each queue that reached the threshold, and restarts its timer.
    pub(super) fn update(&mut self, stats: &JobStats, now_ms: u64) -> Vec<Value> {
        let is_idle = |counts: JobCounts| counts.waiting + counts.prioritized + counts.active == 0;
        let idle: Vec<&Name> =
            stats.queues.iter().filter(|queue| is_idle(queue.counts)).map(|queue| &queue.name).collect();
        self.0.retain(|name, _| idle.contains(&name));
        let mut events = Vec::new();
        for name in idle {
            let since_ms = *self.0.entry(name.clone()).or_insert(now_ms);
            let idle_ms = now_ms.saturating_sub(since_ms);
            if idle_ms >= QUEUE_IDLE_MS {
                self.0.remove(name);
                events.push(json!({"queue": name.as_str(), "idleSeconds": idle_ms / 1000}));
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::JobQueueStats;

    use super::*;

    #[test]
    fn queue_is_reported_after_the_idle_threshold() {
        let stats = |waiting| {
            let counts = JobCounts { waiting, ..JobCounts::default() };
            let queue = JobQueueStats { name: Name::from_static("q"), counts, pushed: 0, ended: [0; 2] };
            JobStats { queues: vec![queue], ..JobStats::default() }
        };
        let mut idle = IdleTracker::default();
        let none: [Value; 0] = [];
        assert_eq!(idle.update(&stats(0), 1000), none);
        assert_eq!(idle.update(&stats(1), 20_000), none);
        assert_eq!(idle.update(&stats(0), 30_000), none);
        assert_eq!(idle.update(&stats(0), 59_999), none);
        assert_eq!(idle.update(&stats(0), 61_000), [json!({"queue": "q", "idleSeconds": 31})]);
        assert_eq!(idle.update(&stats(0), 61_001), none);
    }
}
