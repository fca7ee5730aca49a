//! Statistics and maintenance commands, such as Stats, Metrics and TrimEvents.

use framegate_adaptor_api::Outbound;
use framegate_broker::{DlqStats, JobHistory, JobReason, JobRequest, JobStats};

use super::{Call, Pending, ReplyContext, dashboard, prometheus};
use crate::codec::{Item, MapWriter, put_array_header, put_int};
use crate::commands::{CommandError, Fields, Op, checked_queue};
use crate::limits::SAFE_INTEGER_MAX;
use crate::metrics::{Metrics, Process, Transport};
use crate::reply::job::{reason, to_i64};
use crate::reply::{ReqId, put_data, put_ok};

/// The keys of `byReason` in DLQ statistics, in bunqueue's order.
pub(crate) const REASONS: [&str; 7] =
    ["explicit_fail", "max_attempts_exceeded", "timeout", "stalled", "ttl_expired", "worker_lost", "unknown"];

/// Job counts summed over all queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct JobSums {
    pub(crate) waiting: u64,
    pub(crate) prioritized: u64,
    pub(crate) delayed: u64,
    pub(crate) active: u64,
    pub(crate) completed: u64,
    pub(crate) dead: u64,
    pub(crate) dependent: u64,
}

impl JobSums {
    pub(crate) fn new(job_stats: &JobStats) -> Self {
        let mut sums = Self::default();
        for counts in job_stats.queues.iter().map(|queue| queue.counts) {
            sums.waiting += counts.waiting;
            sums.prioritized += counts.prioritized;
            sums.delayed += counts.delayed;
            sums.active += counts.active;
            sums.completed += counts.completed;
            sums.dead += counts.failed;
            sums.dependent += counts.dependent;
        }
        sums
    }
}

/// Converts a fixed-point value with two decimals to a float.
pub(crate) fn hundredths(count: u64) -> f64 {
    count as f64 / 100.0
}

/// Reads an optional non-negative integer.
fn non_negative(fields: &Fields<'_>, name: &str) -> Result<Option<i64>, CommandError> {
    match fields.item(name) {
        None => Ok(None),
        Some(Item::Int(number)) if (0..=SAFE_INTEGER_MAX).contains(&number) => Ok(Some(number)),
        Some(Item::Float(number))
            if number.fract() == 0.0 && (0.0..=SAFE_INTEGER_MAX as f64).contains(&number) =>
        {
            Ok(Some(number as i64))
        }
        Some(_) => Err(format!("{name} must be a non-negative safe integer").into()),
    }
}

pub(super) fn query_stats(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let mut context = ReplyContext::None;
    let request = match call.op {
        Op::Metrics if fields.item("queue").is_some() || fields.item("type").is_some() => {
            let queue = checked_queue(fields)?;
            let is_completed = match fields.text("type") {
                Some("completed") => true,
                Some("failed") => false,
                _ => return Err("Metrics type must be 'completed' or 'failed'".into()),
            };
            let to_index = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
            let start = non_negative(fields, "start")?.map_or(0, to_index);
            let is_unbounded = fields.lenient_int("end").is_none_or(|end| end == -1);
            let end = if is_unbounded {
                usize::MAX
            } else {
                non_negative(fields, "end")?.map_or(usize::MAX, to_index)
            };
            context = ReplyContext::Range(start, end);
            JobRequest::History(queue, is_completed)
        }
        Op::TrimEvents => {
            let queue = checked_queue(fields)?;
            let max =
                non_negative(fields, "maxLength")?.ok_or("maxLength must be a non-negative safe integer")?;
            JobRequest::TrimEvents(queue, max.unsigned_abs())
        }
        Op::CompactMemory => JobRequest::Compact,
        _ => JobRequest::Stats,
    };
    call.submit_with(context, request);
    Ok(())
}

/// Formats vhost statistics for the command that requested them.
pub(super) fn reply_stats(
    metrics: &Metrics,
    req_id: &ReqId,
    pending: &Pending,
    job_stats: &JobStats,
    out: &mut Outbound,
) {
    let sums = JobSums::new(job_stats);
    match pending.op {
        Op::Stats => put_ok(req_id, out, |map| {
            let mut stats = map.map("stats");
            stats.int("waiting", to_i64(sums.waiting));
            stats.int("active", to_i64(sums.active));
            stats.int("delayed", to_i64(sums.delayed));
            stats.int("dlq", to_i64(sums.dead));
            stats.int("completed", to_i64(sums.completed));
            stats.int("failed", to_i64(job_stats.totals.failed));
            stats.int("uptime", to_i64(job_stats.uptime_ms));
            stats.number("pushPerSec", hundredths(job_stats.per_second.pushed));
            stats.number("pullPerSec", hundredths(job_stats.per_second.pulled));
            stats.end();
        }),
        Op::Metrics => put_ok(req_id, out, |map| {
            let mut entry = map.map("metrics");
            put_totals(&mut entry, job_stats);
            let wait_ms = (metrics.push.average_ms() + metrics.pull.average_ms()) / 2.0;
            entry.number("avgLatencyMs", (wait_ms * 100.0).round() / 100.0);
            entry.number("avgProcessingMs", (metrics.ack.average_ms() * 100.0).round() / 100.0);
            entry.number("memoryUsageMb", Process::now().resident_bytes as f64 / 1_048_576.0);
            entry.int("sqliteSizeMb", 0);
            entry.int("activeConnections", to_i64(metrics.connections(Transport::Tcp)));
            entry.end();
        }),
        Op::Prometheus => {
            let text = prometheus::render(metrics, job_stats, &sums);
            put_data(req_id, out, |map| map.text("metrics", &text));
        }
        Op::StorageStatus => put_data(req_id, out, |map| put_storage(map, job_stats)),
        _ => dashboard::overview(metrics, req_id, pending, job_stats, &sums, out),
    }
}

/// Replies with a queue's finished jobs per minute.
pub(super) fn reply_history(req_id: &ReqId, pending: &Pending, history: &JobHistory, out: &mut Outbound) {
    let (start, end) = match pending.context {
        ReplyContext::Range(start, end) => (start, end),
        _ => (0, usize::MAX),
    };
    let end = end.saturating_add(1).min(history.minutes.len());
    let minutes = history.minutes.get(start.min(end)..end).unwrap_or_default();
    put_data(req_id, out, |map| {
        let mut meta = map.map("meta");
        meta.int("count", to_i64(history.total));
        meta.int("prevTS", to_i64(history.last_ms));
        meta.int("prevCount", to_i64(history.minutes.first().copied().unwrap_or(0)));
        meta.end();
        let buffer = map.name("data");
        put_array_header(buffer, minutes.len());
        minutes.iter().for_each(|count| put_int(buffer, to_i64(*count)));
        map.int("count", to_i64(history.minutes.len() as u64));
    });
}

pub(super) fn reply_dlq_stats(req_id: &ReqId, pending: &Pending, dead: &DlqStats, out: &mut Outbound) {
    let count = |entry: &(JobReason, u64), name: &str| if reason(entry.0) == name { entry.1 } else { 0 };
    put_data(req_id, out, |map| {
        let mut stats = map.map("stats");
        stats.int("total", to_i64(dead.total));
        let mut section = stats.map("byReason");
        for reason in REASONS {
            section.int(reason, to_i64(dead.by_reason.iter().map(|entry| count(entry, reason)).sum()));
        }
        section.end();
        let mut section = stats.map("byQueue");
        if let (ReplyContext::Queue(queue), true) = (&pending.context, dead.total > 0) {
            section.int(queue, to_i64(dead.total));
        }
        section.end();
        stats.int("pendingRetry", to_i64(dead.pending_auto_retries));
        stats.int("expired", to_i64(dead.expired));
        stats.int_or_nil("oldestEntry", dead.times_ms.map(|(first, _)| to_i64(first)));
        stats.int_or_nil("newestEntry", dead.times_ms.map(|(_, last)| to_i64(last)));
        stats.end();
    });
}

pub(super) fn put_totals(map: &mut MapWriter<'_>, job_stats: &JobStats) {
    let totals = job_stats.totals;
    map.int("totalPushed", to_i64(totals.pushed));
    map.int("totalPulled", to_i64(totals.pulled));
    map.int("totalCompleted", to_i64(totals.completed));
    map.int("totalFailed", to_i64(totals.failed));
}

pub(super) fn put_storage(map: &mut MapWriter<'_>, job_stats: &JobStats) {
    map.bool("diskFull", job_stats.full_since_ms.is_some());
    map.text_or_nil("error", job_stats.full_since_ms.map(|_| "no space left on the disk"));
    map.int_or_nil("since", job_stats.full_since_ms.map(to_i64));
}
