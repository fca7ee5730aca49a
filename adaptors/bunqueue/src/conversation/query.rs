//! Read-only commands for jobs and queues.

use framegate_adaptor_api::Outbound;
use framegate_broker::{
    DeadFilter, DeadList, Job, JobCounts, JobInfo, JobList, JobReason, JobRequest, JobState, Name,
};

use super::consume::id;
use super::{Beside, Call, Conversation, Waiting};
use crate::codec::{Item, Raw, put_list_head};
use crate::commands::{Fields, Op, Range, Refusal, any_queue};
use crate::job::{With, ms, put_dead, put_job, reason, state, word};
use crate::limits::{JOB_WAIT_MS_MAX, LIST_JOBS_MAX};
use crate::reply::{ReqId, put_data, put_error, put_ok};

/// The virtual state of ready jobs in a paused queue.
const PAUSED: &str = "paused";

impl Conversation {
    pub(super) fn ask_job(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let own = fields.need_key(if call.op == Op::GetJobByCustomId { "customId" } else { "id" })?;
        let mut with = Beside::Id((&*own).into());
        let mut is_wait = false;
        let request = match call.op {
            Op::GetJob | Op::GetJobByCustomId => JobRequest::Get(id(&own)),
            Op::WaitJob => {
                let wait_ms = fields.number("timeout", Range::upto(JOB_WAIT_MS_MAX))?.unwrap_or(30_000);
                is_wait = true;
                JobRequest::Wait(id(&own), wait_ms.unsigned_abs())
            }
            Op::GetLogs => {
                let at = |name, absent| {
                    fields.lenient(name).map_or(absent, |at| usize::try_from(at.max(0)).unwrap_or(usize::MAX))
                };
                with = Beside::Range(at("start", 0), at("end", usize::MAX));
                JobRequest::Peek(id(&own))
            }
            _ => JobRequest::Peek(id(&own)),
        };
        self.ask(call, with, is_wait, request);
        Ok(())
    }

    /// Replies to a query that needs a job's metadata but not its data.
    pub(super) fn peeked(
        req_id: &ReqId,
        waiting: &Waiting,
        job: Option<&(Job, JobState)>,
        out: &mut Outbound,
    ) {
        let own = match &waiting.with {
            Beside::Id(id) => &**id,
            _ => "",
        };
        match (waiting.op, job) {
            (Op::GetState, _) => put_ok(req_id, out, |map| {
                map.text("id", own);
                map.text("state", job.map_or("unknown", |(_, state)| word(*state)));
            }),
            (Op::GetResult, _) => put_ok(req_id, out, |map| {
                map.text("id", own);
                if let Some(result) = job.and_then(|(job, _)| job.result.as_ref()) {
                    map.raw("result", result);
                }
            }),
            (Op::GetLogs, _) => Self::put_logs(req_id, waiting, job.map(|(job, _)| job), out),
            (_, None) => put_error(req_id, "Job not found", out),
            (_, Some((job, JobState::Active))) => put_ok(req_id, out, |map| {
                map.number("progress", job.progress);
                map.text_or_nil("message", job.progress_message.as_deref());
            }),
            (_, Some((_, state))) => {
                put_error(req_id, &format!("Job is not active (current state: {})", word(*state)), out);
            }
        }
    }

    fn put_logs(req_id: &ReqId, waiting: &Waiting, job: Option<&Job>, out: &mut Outbound) {
        let (start, end) = match waiting.with {
            Beside::Range(start, end) => (start, end),
            _ => (0, usize::MAX),
        };
        let logs = job.map_or(&[][..], |job| &job.logs[..]);
        let shown = logs.iter().enumerate().filter(|(at, _)| (start..=end).contains(at));
        put_data(req_id, out, |map| {
            let buffer = map.name("logs");
            put_list_head(buffer, shown.clone().count());
            for (_, line) in shown.clone() {
                let mut entry = crate::codec::MapWriter::begin(buffer);
                entry.int("timestamp", ms(line.at_ms));
                entry
                    .text("level", ["info", "warn", "error"].get(usize::from(line.level)).unwrap_or(&"info"));
                entry.text("message", &line.text);
                entry.end();
            }
            map.int("count", i64::try_from(logs.len()).unwrap_or(i64::MAX));
        });
    }

    pub(super) fn ask_queue(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        if call.op == Op::ListQueues {
            self.ask(call, Beside::Nothing, false, JobRequest::Queues);
            return Ok(());
        }
        let fields = call.fields;
        let shown = fields.need_text("queue")?;
        // An invalid name is treated as an empty queue.
        let queue = any_queue(fields)?.unwrap_or_else(|| Name::from_static("amq.no.such.queue"));
        let number = |name, absent| {
            fields.lenient(name).map_or(absent, |n| u32::try_from(n.max(0)).unwrap_or(u32::MAX))
        };
        let request = match call.op {
            Op::GetJobs => {
                let states = states(fields)?;
                let is_ascending = fields.item("asc").is_none() || fields.is_truthy("asc");
                JobRequest::List(JobList {
                    queue,
                    // A filter with only unknown states matches nothing.
                    max: match &states {
                        Some((states, false)) if states.is_empty() => 0,
                        _ => number("limit", 100),
                    },
                    held_back: states.as_ref().is_some_and(|(_, paused)| *paused),
                    states: states.map(|(states, _)| states).unwrap_or_default(),
                    offset: number("offset", 0),
                    descending: !is_ascending,
                })
            }
            Op::Dlq => {
                let filter = fields.map("filter")?.unwrap_or_default();
                let number = |name, absent| {
                    filter.lenient(name).map_or(absent, |n| u32::try_from(n.max(0)).unwrap_or(u32::MAX))
                };
                let count = fields.lenient("count").map(|count| count.max(0));
                let limit = filter.lenient("limit").filter(|limit| *limit > 0);
                let max = count
                    .into_iter()
                    .chain(limit)
                    .min()
                    .map_or(LIST_JOBS_MAX, |max| u32::try_from(max).unwrap_or(u32::MAX));
                let (filter, max) =
                    dead_filter(&filter).map_or((DeadFilter::default(), 0), |meant| (meant, max));
                JobRequest::Dead(DeadList { queue, filter, offset: number("offset", 0), max })
            }
            Op::GetDlqStats => JobRequest::DeadFigures(queue),
            Op::GetCountsPerPriority => JobRequest::Priorities(queue),
            _ => JobRequest::Counts(queue),
        };
        // If "paused" is one of several states, each job reports its actual state.
        let with = match call.op == Op::GetJobs && fields.text("state") == Some(PAUSED) {
            true => Beside::HeldBack,
            false => Beside::Queue(shown.into()),
        };
        self.ask(call, with, false, request);
        Ok(())
    }

    /// Replies with one job or a list of jobs, including their data.
    pub(super) fn shown(&self, req_id: &ReqId, waiting: &Waiting, jobs: &[JobInfo], out: &mut Outbound) {
        let is_legacy = self.is_legacy;
        match waiting.op {
            Op::GetJob | Op::GetJobByCustomId => {
                // A custom id is released when its job finishes.
                let is_held = |job: &&JobInfo| {
                    job.job.is_named && !matches!(job.state, JobState::Completed | JobState::Failed)
                };
                let (with, found) = match waiting.op {
                    Op::GetJob => (With::State, jobs.first()),
                    _ => (With::Outcome, jobs.first().filter(is_held)),
                };
                match found {
                    Some(job) => put_ok(req_id, out, |map| put_job(map.name("job"), job, with, is_legacy)),
                    None => put_error(req_id, "Job not found", out),
                }
            }
            op => {
                let bytes = |job: &JobInfo| job.frame.data().len() + 2048;
                let mut sum = 0;
                let fitting = jobs.iter().take_while(|job| {
                    sum += bytes(job);
                    Self::fits(sum)
                });
                let jobs: Vec<&JobInfo> = fitting.collect();
                put_ok(req_id, out, |map| {
                    let with = match (op, &waiting.with) {
                        (Op::GetJobs, Beside::HeldBack) => With::Paused,
                        (Op::GetJobs, _) => With::State,
                        _ => With::Nothing,
                    };
                    let buffer = map.name("jobs");
                    put_list_head(buffer, jobs.len());
                    jobs.iter().for_each(|job| put_job(buffer, job, with, is_legacy));
                    if op == Op::Dlq {
                        let buffer = map.name("entries");
                        put_list_head(buffer, jobs.len());
                        jobs.iter().for_each(|job| put_dead(buffer, job, is_legacy));
                    }
                });
            }
        }
    }

    pub(super) fn by_priority(req_id: &ReqId, waiting: &Waiting, counts: &[(i32, u64)], out: &mut Outbound) {
        put_ok(req_id, out, |map| {
            if let Beside::Queue(queue) = &waiting.with {
                map.text("queue", queue);
            }
            let mut by = map.map("counts");
            for (priority, count) in counts {
                by.int(&priority.to_string(), ms(*count));
            }
            by.end();
        });
    }

    pub(super) fn counted(req_id: &ReqId, waiting: &Waiting, counts: &JobCounts, out: &mut Outbound) {
        let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        match waiting.op {
            Op::IsPaused => put_ok(req_id, out, |map| map.bool("paused", counts.is_paused)),
            Op::Count => put_ok(req_id, out, |map| {
                map.int("count", number(counts.waiting + counts.prioritized + counts.delayed));
            }),
            _ => put_ok(req_id, out, |map| {
                let ready = counts.waiting + counts.prioritized;
                let (waiting, prioritized, paused) = match counts.is_paused {
                    true => (0, 0, ready),
                    false => (counts.waiting, counts.prioritized, 0),
                };
                let mut map = map.map("counts");
                map.int("waiting", number(waiting));
                map.int("prioritized", number(prioritized));
                map.int("delayed", number(counts.delayed));
                map.int("active", number(counts.active));
                map.int("completed", number(counts.completed));
                map.int("failed", number(counts.failed));
                map.int("waiting-children", number(counts.dependent));
                map.int("paused", number(paused));
                map.end();
            }),
        }
    }
}

/// Parses the state filter, ignoring unknown names. The flag is set if it includes "paused".
fn states<'a>(fields: &Fields<'a>) -> Result<Option<(Vec<JobState>, bool)>, Refusal> {
    let words = match fields.item("state").unwrap_or(Item::Nil) {
        Item::Text(text) => vec![text],
        Item::List(list) if list.count() > 0 => {
            let text = |raw: Raw<'a>| match raw.item() {
                Item::Text(text) => Some(text),
                _ => None,
            };
            fields.need_list("state")?.filter_map(text).collect()
        }
        _ => return Ok(None),
    };
    Ok(Some((words.iter().filter_map(|word| state(word)).collect(), words.contains(&PAUSED))))
}

/// Parses a DLQ filter. Returns `None` if it names a reason that never occurs and so matches nothing.
pub(super) fn dead_filter(filter: &Fields<'_>) -> Option<DeadFilter> {
    const REASONS: [JobReason; 5] = [
        JobReason::Explicit,
        JobReason::Attempts,
        JobReason::Timeout,
        JobReason::Stalled,
        JobReason::Discarded,
    ];
    let wanted = filter.text("reason").filter(|wanted| !wanted.is_empty());
    let found = wanted.map(|wanted| REASONS.into_iter().find(|own| reason(*own) == wanted));
    let time = |name| filter.lenient(name).filter(|ms| *ms > 0).map(i64::unsigned_abs);
    Some(DeadFilter {
        reason: match found {
            Some(None) => return None,
            found => found.flatten(),
        },
        from_ms: time("newerThan"),
        until_ms: time("olderThan"),
        is_due: filter.is_truthy("retriable"),
        is_expired: filter.is_truthy("expired"),
    })
}
