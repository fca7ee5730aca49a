//! Statistics and maintenance commands, such as Stats, Metrics and TrimEvents.

use framegate_adaptor_api::Outbound;
use framegate_broker::{DeadFigures, JobFigures, JobHistory, JobReason, JobRequest};

use super::{Beside, Call, Conversation, Waiting, prometheus};
use crate::codec::{Item, MapWriter, put_int, put_list_head};
use crate::commands::{Fields, Op, Refusal, checked_queue};
use crate::job::{ms, reason};
use crate::limits::SAFE_INTEGER_MAX;
use crate::measures::{MEASURES, Process, Transport};
use crate::reply::{ReqId, put_data, put_ok};

/// The keys of `byReason` in DLQ statistics, in bunqueue's order.
pub(crate) const REASONS: [&str; 7] =
    ["explicit_fail", "max_attempts_exceeded", "timeout", "stalled", "ttl_expired", "worker_lost", "unknown"];

/// Job counts summed over all queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sums {
    pub(crate) waiting: u64,
    pub(crate) prioritized: u64,
    pub(crate) delayed: u64,
    pub(crate) active: u64,
    pub(crate) completed: u64,
    pub(crate) dead: u64,
    pub(crate) dependent: u64,
}

impl Sums {
    pub(crate) fn of(figures: &JobFigures) -> Self {
        let mut sums = Self::default();
        for counts in figures.queues.iter().map(|queue| queue.counts) {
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
fn natural(fields: &Fields<'_>, name: &str) -> Result<Option<i64>, Refusal> {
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

impl Conversation {
    pub(super) fn ask_figures(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let mut with = Beside::Nothing;
        let request = match call.op {
            Op::Metrics if fields.item("queue").is_some() || fields.item("type").is_some() => {
                let queue = checked_queue(fields)?;
                let is_completed = match fields.text("type") {
                    Some("completed") => true,
                    Some("failed") => false,
                    _ => return Err("Metrics type must be 'completed' or 'failed'".into()),
                };
                let place = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
                let start = natural(fields, "start")?.map_or(0, place);
                let is_open = fields.lenient("end").is_none_or(|end| end == -1);
                let end =
                    if is_open { usize::MAX } else { natural(fields, "end")?.map_or(usize::MAX, place) };
                with = Beside::Range(start, end);
                JobRequest::History(queue, is_completed)
            }
            Op::TrimEvents => {
                let queue = checked_queue(fields)?;
                let max =
                    natural(fields, "maxLength")?.ok_or("maxLength must be a non-negative safe integer")?;
                JobRequest::TrimEvents(queue, max.unsigned_abs())
            }
            Op::CompactMemory => JobRequest::Compact,
            _ => JobRequest::Figures,
        };
        self.ask(call, with, false, request);
        Ok(())
    }

    /// Formats vhost statistics for the command that requested them.
    pub(super) fn figures(req_id: &ReqId, waiting: &Waiting, figures: &JobFigures, out: &mut Outbound) {
        let sums = Sums::of(figures);
        match waiting.op {
            Op::Stats => put_ok(req_id, out, |map| {
                let mut stats = map.map("stats");
                stats.int("waiting", ms(sums.waiting));
                stats.int("active", ms(sums.active));
                stats.int("delayed", ms(sums.delayed));
                stats.int("dlq", ms(sums.dead));
                stats.int("completed", ms(sums.completed));
                stats.int("failed", ms(figures.totals.failed));
                stats.int("uptime", ms(figures.uptime_ms));
                stats.number("pushPerSec", hundredths(figures.per_second.pushed));
                stats.number("pullPerSec", hundredths(figures.per_second.pulled));
                stats.end();
            }),
            Op::Metrics => put_ok(req_id, out, |map| {
                let mut metrics = map.map("metrics");
                put_totals(&mut metrics, figures);
                let wait_ms = (MEASURES.push.average_ms() + MEASURES.pull.average_ms()) / 2.0;
                metrics.number("avgLatencyMs", (wait_ms * 100.0).round() / 100.0);
                metrics.number("avgProcessingMs", (MEASURES.ack.average_ms() * 100.0).round() / 100.0);
                metrics.number("memoryUsageMb", Process::now().resident_bytes as f64 / 1_048_576.0);
                metrics.int("sqliteSizeMb", 0);
                metrics.int("activeConnections", ms(MEASURES.connections(Transport::Tcp)));
                metrics.end();
            }),
            Op::Prometheus => {
                let text = prometheus::text(figures, &sums);
                put_data(req_id, out, |map| map.text("metrics", &text));
            }
            Op::StorageStatus => put_data(req_id, out, |map| put_storage(map, figures)),
            _ => Self::overview(req_id, waiting, figures, &sums, out),
        }
    }

    /// Replies with a queue's finished jobs per minute.
    pub(super) fn history(req_id: &ReqId, waiting: &Waiting, history: &JobHistory, out: &mut Outbound) {
        let (start, end) = match waiting.with {
            Beside::Range(start, end) => (start, end),
            _ => (0, usize::MAX),
        };
        let end = end.saturating_add(1).min(history.minutes.len());
        let shown = history.minutes.get(start.min(end)..end).unwrap_or_default();
        put_data(req_id, out, |map| {
            let mut meta = map.map("meta");
            meta.int("count", ms(history.total));
            meta.int("prevTS", ms(history.last_ms));
            meta.int("prevCount", ms(history.minutes.first().copied().unwrap_or(0)));
            meta.end();
            let buffer = map.name("data");
            put_list_head(buffer, shown.len());
            shown.iter().for_each(|count| put_int(buffer, ms(*count)));
            map.int("count", ms(history.minutes.len() as u64));
        });
    }

    pub(super) fn dead_figures(req_id: &ReqId, waiting: &Waiting, dead: &DeadFigures, out: &mut Outbound) {
        let count = |of: &(JobReason, u64), wanted: &str| if reason(of.0) == wanted { of.1 } else { 0 };
        put_data(req_id, out, |map| {
            let mut stats = map.map("stats");
            stats.int("total", ms(dead.total));
            let mut by = stats.map("byReason");
            for reason in REASONS {
                by.int(reason, ms(dead.by_reason.iter().map(|of| count(of, reason)).sum()));
            }
            by.end();
            let mut by = stats.map("byQueue");
            if let (Beside::Queue(queue), true) = (&waiting.with, dead.total > 0) {
                by.int(queue, ms(dead.total));
            }
            by.end();
            stats.int("pendingRetry", ms(dead.reviving));
            stats.int("expired", ms(dead.expired));
            stats.int_or_nil("oldestEntry", dead.times_ms.map(|(first, _)| ms(first)));
            stats.int_or_nil("newestEntry", dead.times_ms.map(|(_, last)| ms(last)));
            stats.end();
        });
    }
}

pub(super) fn put_totals(map: &mut MapWriter<'_>, figures: &JobFigures) {
    let totals = figures.totals;
    map.int("totalPushed", ms(totals.pushed));
    map.int("totalPulled", ms(totals.pulled));
    map.int("totalCompleted", ms(totals.completed));
    map.int("totalFailed", ms(totals.failed));
}

pub(super) fn put_storage(map: &mut MapWriter<'_>, figures: &JobFigures) {
    map.bool("diskFull", figures.full_since_ms.is_some());
    map.text_or_nil("error", figures.full_since_ms.map(|_| "no space left on the disk"));
    map.int_or_nil("since", figures.full_since_ms.map(ms));
}
