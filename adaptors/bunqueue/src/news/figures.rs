//! Payloads of the statistics events, and idle queue detection.

use std::collections::HashMap;

use framegate_broker::{JobCounts, JobFigures, Name};
use serde_json::{Value, json};

use crate::conversation::{Sums, collections, hundredths, is_active};
use crate::limits::QUEUE_IDLE_MS;
use crate::measures::Process;

/// `stats:snapshot`.
pub(super) fn snapshot(figures: &JobFigures, now_ms: u64) -> Value {
    let (sums, totals, rates) = (Sums::of(figures), figures.totals, figures.per_second);
    let by_queue = figures.queues.iter().map(|queue| {
        let counts = queue.counts;
        let shown = json!({
            "waiting": counts.waiting, "active": counts.active, "delayed": counts.delayed, "dlq": counts.failed,
            "paused": counts.is_paused,
        });
        (queue.name.to_string(), shown)
    });
    let active = figures.workers.iter().filter(|worker| is_active(worker, now_ms)).count();
    json!({
        "waiting": sums.waiting, "active": sums.active, "delayed": sums.delayed, "completed": sums.completed,
        "dlq": sums.dead, "totalPushed": totals.pushed, "totalCompleted": totals.completed,
        "totalFailed": totals.failed, "pushPerSec": hundredths(rates.pushed),
        "pullPerSec": hundredths(rates.pulled), "uptime": figures.uptime_ms,
        "queues": by_queue.collect::<Value>(),
        "workers": {"total": figures.workers.len(), "active": active},
        "cronJobs": figures.schedules.len(),
    })
}

/// `health:status`.
pub(super) fn health(figures: &JobFigures, listeners: usize) -> Value {
    let resident_mb = Process::now().resident_bytes / 1_048_576;
    json!({
        "ok": figures.full_since_ms.is_none(),
        "uptime": figures.uptime_ms / 1000,
        "memory": {"rss": resident_mb, "heapUsed": resident_mb},
        "connections": {"sse": listeners},
    })
}

/// `storage:status`.
pub(super) fn storage(figures: &JobFigures) -> Value {
    let sizes = collections(figures, &Sums::of(figures));
    let sizes: Value = sizes.into_iter().map(|(name, count)| (name.to_owned(), Value::from(count))).collect();
    json!({"collections": sizes, "diskFull": figures.full_since_ms.is_some()})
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
pub(super) struct Idle(HashMap<Name, u64>);

impl Idle {
    /// Returns a `queue:idle` payload for each queue that reached the threshold, and restarts its timer.
    pub(super) fn look(&mut self, figures: &JobFigures, now_ms: u64) -> Vec<Value> {
        let is_idle = |counts: JobCounts| counts.waiting + counts.prioritized + counts.active == 0;
        let idle: Vec<&Name> =
            figures.queues.iter().filter(|queue| is_idle(queue.counts)).map(|queue| &queue.name).collect();
        self.0.retain(|name, _| idle.contains(&name));
        let mut told = Vec::new();
        for name in idle {
            let since_ms = *self.0.entry(name.clone()).or_insert(now_ms);
            let idle_ms = now_ms.saturating_sub(since_ms);
            if idle_ms >= QUEUE_IDLE_MS {
                self.0.remove(name);
                told.push(json!({"queue": name.as_str(), "idleSeconds": idle_ms / 1000}));
            }
        }
        told
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::JobQueueFigures;

    use super::*;

    #[test]
    fn queue_is_reported_after_the_idle_threshold() {
        let figures = |waiting| {
            let counts = JobCounts { waiting, ..JobCounts::default() };
            let queue = JobQueueFigures { name: Name::from_static("q"), counts, pushed: 0, ended: [0; 2] };
            JobFigures { queues: vec![queue], ..JobFigures::default() }
        };
        let mut idle = Idle::default();
        let none: [Value; 0] = [];
        assert_eq!(idle.look(&figures(0), 1000), none);
        assert_eq!(idle.look(&figures(1), 20_000), none);
        assert_eq!(idle.look(&figures(0), 30_000), none);
        assert_eq!(idle.look(&figures(0), 59_999), none);
        assert_eq!(idle.look(&figures(0), 61_000), [json!({"queue": "q", "idleSeconds": 31})]);
        assert_eq!(idle.look(&figures(0), 61_001), none);
    }
}
