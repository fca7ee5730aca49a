//! Formats job statistics as the JSON responses of bunqueue's monitoring routes.

use framegate_adaptor_api::util::now_ms;
use framegate_broker::{JobQueueStats, JobStats};
use serde_json::{Value, json};

use crate::handlers::{JobSums, VERSION, collections, hundredths, is_active};
use crate::limits::DASHBOARD_ENTRIES_MAX;
use crate::metrics::{Metrics, Process, Transport};

/// Reports resident memory in MiB under each of `names`, as there is no JavaScript heap.
fn memory(names: &[&str]) -> Value {
    let resident_mb = Process::now().resident_bytes / 1_048_576;
    names.iter().map(|name| ((*name).to_owned(), Value::from(resident_mb))).collect()
}

const MEMORY: [&str; 3] = ["heapUsed", "heapTotal", "rss"];

fn sizes(stats: &JobStats, sums: &JobSums) -> Value {
    collections(stats, sums).into_iter().map(|(name, count)| (name.to_owned(), Value::from(count))).collect()
}

/// `GET /health`.
pub(crate) fn health(metrics: &Metrics, stats: &JobStats) -> Value {
    let sums = JobSums::new(stats);
    let ok = stats.full_since_ms.is_none();
    let mut page = json!({
        "ok": ok,
        "status": if ok { "healthy" } else { "degraded" },
        "uptime": stats.uptime_ms / 1000,
        "version": VERSION,
        "queues": {
            "waiting": sums.waiting, "active": sums.active, "delayed": sums.delayed,
            "completed": sums.completed, "dlq": sums.dead,
        },
        "connections": {
            "tcp": metrics.connections(Transport::Tcp),
            "ws": metrics.connections(Transport::WebSocket),
            "sse": metrics.connections(Transport::Events),
        },
        "memory": memory(&MEMORY),
    });
    put_storage_error(&mut page, stats);
    page
}

/// `GET /ready`.
pub(crate) fn ready(stats: &JobStats) -> Value {
    let ok = stats.full_since_ms.is_none();
    let mut page = json!({"ok": ok, "ready": ok});
    put_storage_error(&mut page, stats);
    page
}

fn put_storage_error(page: &mut Value, stats: &JobStats) {
    if let Some(since_ms) = stats.full_since_ms {
        page["storage"] = json!({"diskFull": true, "error": "no space left on the disk", "since": since_ms});
    }
}

/// `GET /stats`.
pub(crate) fn stats(stats: &JobStats) -> Value {
    let sums = JobSums::new(stats);
    let totals = stats.totals;
    let rates = stats.per_second;
    let due = stats.schedules.iter().filter(|schedule| schedule.next_ms <= now_ms()).count();
    json!({
        "ok": true,
        "stats": {
            "waiting": sums.waiting, "prioritized": sums.prioritized, "delayed": sums.delayed,
            "active": sums.active, "dlq": sums.dead, "completed": sums.completed,
            "waiting-children": sums.dependent,
            "totalPushed": totals.pushed, "totalPulled": totals.pulled,
            "totalCompleted": totals.completed, "totalFailed": totals.failed,
            "uptime": stats.uptime_ms, "cronJobs": stats.schedules.len(), "cronPending": due,
            "pushPerSec": hundredths(rates.pushed), "pullPerSec": hundredths(rates.pulled),
            "completePerSec": hundredths(rates.completed), "failPerSec": hundredths(rates.failed),
        },
        "memory": memory(&["heapUsed", "heapTotal", "rss", "external", "arrayBuffers"]),
        "collections": sizes(stats, &sums),
    })
}

/// `GET /metrics`.
pub(crate) fn metrics(stats: &JobStats) -> Value {
    let totals = stats.totals;
    json!({"ok": true, "metrics": {
        "totalPushed": totals.pushed, "totalPulled": totals.pulled,
        "totalCompleted": totals.completed, "totalFailed": totals.failed,
    }})
}

/// `GET /heapstats`. Values that only a JavaScript runtime has are 0.
pub(crate) fn heap(stats: &JobStats) -> Value {
    json!({
        "ok": true,
        "memory": memory(&MEMORY),
        "heap": {"objectCount": 0, "protectedCount": 0, "globalCount": 0},
        "collections": sizes(stats, &JobSums::new(stats)),
        "topObjectTypes": [],
    })
}

/// The `before` or `after` value of `POST /gc`.
pub(crate) fn memory_snapshot() -> Value {
    memory(&MEMORY)
}

/// `GET /queues/summary`.
pub(crate) fn summary(stats: &JobStats) -> Value {
    stats
        .queues
        .iter()
        .map(|queue| {
            json!({"name": &*queue.name, "paused": queue.counts.is_paused, "counts": {
                "waiting": queue.counts.waiting, "prioritized": queue.counts.prioritized,
                "active": queue.counts.active, "completed": queue.counts.completed,
                "failed": queue.counts.failed, "delayed": queue.counts.delayed,
            }})
        })
        .collect()
}

/// `GET /dashboard/queues`.
pub(crate) fn queue_page(stats: &JobStats, limit: usize, offset: usize) -> Value {
    let to_entry = |queue: &JobQueueStats| {
        let counts = queue.counts;
        json!({
            "name": &*queue.name, "waiting": counts.waiting, "delayed": counts.delayed,
            "active": counts.active, "dlq": counts.failed, "paused": counts.is_paused,
        })
    };
    json!({
        "ok": true,
        "queues": stats.queues.iter().skip(offset).take(limit).map(to_entry).collect::<Value>(),
        "total": stats.queues.len(),
        "limit": limit,
        "offset": offset,
        "timestamp": now_ms(),
    })
}

/// `GET /dashboard`: the DashboardOverview reply with long lists truncated.
pub(crate) fn overview(mut page: Value) -> Value {
    let truncate = |list: &mut Value| {
        let entries = list.as_array_mut().map(std::mem::take).unwrap_or_default();
        let total = entries.len();
        let list: Value = entries.into_iter().take(DASHBOARD_ENTRIES_MAX).collect();
        (total, list, total > DASHBOARD_ENTRIES_MAX)
    };
    let (_, list, truncated) = truncate(&mut page["workers"]["list"]);
    page["workers"]["list"] = list;
    page["workers"]["truncated"] = truncated.into();
    let (total, list, truncated) = truncate(&mut page["crons"]);
    page["crons"] = json!({"total": total, "list": list, "truncated": truncated});
    page
}

/// `GET /queues/{queue}/workers`: the queue's active workers.
pub(crate) fn workers(stats: &JobStats, queue: &str) -> Value {
    let now_ms = now_ms();
    let active = stats
        .workers
        .iter()
        .filter(|worker| worker.queues.iter().any(|name| &**name == queue) && is_active(worker, now_ms));
    let list: Value = active
        .map(|worker| {
            json!({
                "id": &*worker.id, "name": &*worker.name,
                "queues": worker.queues.iter().map(|queue| &**queue).collect::<Vec<_>>(),
                "concurrency": worker.concurrency, "registeredAt": worker.since_ms, "lastSeen": worker.seen_ms,
                "activeJobs": worker.counts[0], "processedJobs": worker.counts[1], "failedJobs": worker.counts[2],
            })
        })
        .collect();
    json!({"ok": true, "workers": list})
}
