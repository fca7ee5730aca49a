//! Read-only commands for jobs and queues.

use bytes::Bytes;
use framegate_adaptor_api::Outbound;
use framegate_broker::{
    DlqFilter, DlqList, Job, JobCounts, JobInfo, JobList, JobReason, JobRequest, JobState, Name,
};

use super::consume::{fits_packet, id};
use super::{Call, Pending, ReplyContext};
use crate::codec::{Item, JobCodec, as_text, put_array_header};
use crate::commands::{CommandError, Fields, Op, Range, lenient_queue};
use crate::limits::{JOB_WAIT_MS_MAX, LIST_JOBS_MAX};
use crate::reply::job::{JobDetail, parse_state, put_dlq_entry, put_job, reason, state_name, to_i64};
use crate::reply::{ReqId, put_data, put_error, put_ok};

/// The virtual state of ready jobs in a paused queue.
const PAUSED: &str = "paused";

pub(super) fn query_job(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let job_id = fields.required_key(if call.op == Op::GetJobByCustomId { "customId" } else { "id" })?;
    let mut context = ReplyContext::Id((&*job_id).into());
    let request = match call.op {
        Op::GetJob | Op::GetJobByCustomId => JobRequest::Get(id(&job_id)),
        Op::WaitJob => {
            let wait_ms = fields.number("timeout", Range::up_to(JOB_WAIT_MS_MAX))?.unwrap_or(30_000);
            JobRequest::Wait(id(&job_id), wait_ms.unsigned_abs())
        }
        Op::GetLogs => {
            context =
                ReplyContext::Lines(fields.lenient_int("start").unwrap_or(0), fields.lenient_int("end"));
            JobRequest::Peek(id(&job_id))
        }
        _ => JobRequest::Peek(id(&job_id)),
    };
    call.submit_with(context, request);
    Ok(())
}

/// Replies to a query that needs a job's metadata but not its data.
pub(super) fn reply_metadata(
    req_id: &ReqId,
    pending: &Pending,
    job: Option<&(Job, JobState)>,
    out: &mut Outbound,
) {
    let job_id = match &pending.context {
        ReplyContext::Id(id) => &**id,
        _ => "",
    };
    match (pending.op, job) {
        (Op::GetState, _) => put_ok(req_id, out, |map| {
            map.text("id", job_id);
            map.text("state", job.map_or("unknown", |(_, state)| state_name(*state)));
        }),
        (Op::GetResult, _) => put_ok(req_id, out, |map| {
            map.text("id", job_id);
            if let Some(result) = job.and_then(|(job, _)| job.result.as_ref()) {
                map.raw("result", result);
            }
        }),
        (Op::GetLogs, _) => put_logs(req_id, pending, job.map(|(job, _)| job), out),
        (_, None) => put_error(req_id, "Job not found", out),
        (_, Some((job, JobState::Active))) => put_ok(req_id, out, |map| {
            map.number("progress", job.progress);
            map.text_or_nil("message", job.progress_message.as_deref());
        }),
        (_, Some((_, state))) => {
            put_error(req_id, &format!("Job is not active (current state: {})", state_name(*state)), out);
        }
    }
}

/// Replies to WaitJob. `outcome` is `None` on timeout, and otherwise holds the job's optional result.
pub(super) fn reply_wait(req_id: &ReqId, outcome: Option<Option<Bytes>>, out: &mut Outbound) {
    put_ok(req_id, out, |map| {
        map.bool("completed", outcome.is_some());
        if let Some(result) = outcome.flatten() {
            map.raw("result", &result);
        }
    });
}

/// Replies to a wait over HTTP for a job that has failed. A discarded job has no error, and a worker may give none.
pub(super) fn reply_failed(req_id: &ReqId, error: Option<&str>, out: &mut Outbound) {
    put_ok(req_id, out, |map| {
        map.bool("completed", false);
        map.bool("failed", true);
        map.text("error", error.unwrap_or("job failed"));
    });
}

fn put_logs(req_id: &ReqId, pending: &Pending, job: Option<&Job>, out: &mut Outbound) {
    let logs = job.map_or(&[][..], |job| &job.logs[..]);
    // bunqueue calls JavaScript's `slice(start, end + 1)`.
    let position = |index: i64| match usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX) {
        distance if index < 0 => logs.len().saturating_sub(distance),
        distance => distance.min(logs.len()),
    };
    let lines = match pending.context {
        ReplyContext::Lines(start, end) => {
            logs.get(position(start)..end.map_or(logs.len(), |end| position(end + 1))).unwrap_or_default()
        }
        _ => logs,
    };
    put_data(req_id, out, |map| {
        let buffer = map.name("logs");
        put_array_header(buffer, lines.len());
        for line in lines {
            let mut entry = crate::codec::MapWriter::begin(buffer);
            entry.int("timestamp", to_i64(line.at_ms));
            entry.text("level", ["info", "warn", "error"].get(usize::from(line.level)).unwrap_or(&"info"));
            entry.text("message", &line.text);
            entry.end();
        }
        map.int("count", i64::try_from(logs.len()).unwrap_or(i64::MAX));
    });
}

pub(super) fn query_queue(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    if call.op == Op::ListQueues {
        call.submit(JobRequest::Queues);
        return Ok(());
    }
    let fields = call.fields;
    let queue_name = fields.required_text("queue")?;
    // An invalid name is treated as an empty queue.
    let queue = lenient_queue(fields)?.unwrap_or_else(|| Name::from_static("amq.no.such.queue"));
    let number = |name, default| {
        fields.lenient_int(name).map_or(default, |n| u32::try_from(n.max(0)).unwrap_or(u32::MAX))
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
                include_paused: states.as_ref().is_some_and(|(_, paused)| *paused),
                states: states.map(|(states, _)| states).unwrap_or_default(),
                offset: number("offset", 0),
                descending: !is_ascending,
            })
        }
        Op::Dlq => {
            let filter = fields.map("filter")?.unwrap_or_default();
            let number = |name, default| {
                filter.lenient_int(name).map_or(default, |n| u32::try_from(n.max(0)).unwrap_or(u32::MAX))
            };
            let count = fields.job_count("count").map(i64::from);
            let limit = filter.lenient_int("limit").filter(|limit| *limit > 0);
            let max = count
                .into_iter()
                .chain(limit)
                .min()
                .map_or(LIST_JOBS_MAX, |max| u32::try_from(max).unwrap_or(u32::MAX));
            let (filter, max) = dlq_filter(&filter).map_or((DlqFilter::default(), 0), |filter| (filter, max));
            JobRequest::ListDlq(DlqList { queue, filter, offset: number("offset", 0), max })
        }
        Op::GetDlqStats => JobRequest::DlqStats(queue),
        Op::GetCountsPerPriority => JobRequest::Priorities(queue),
        _ => JobRequest::Counts(queue),
    };
    // If "paused" is one of several states, each job reports its actual state.
    let context = match call.op == Op::GetJobs && fields.text("state") == Some(PAUSED) {
        true => ReplyContext::Paused,
        false => ReplyContext::Queue(queue_name.into()),
    };
    call.submit_with(context, request);
    Ok(())
}

/// Replies with one job or a list of jobs, including their data.
pub(super) fn reply_jobs(
    codec: &JobCodec,
    req_id: &ReqId,
    pending: &Pending,
    jobs: &[JobInfo],
    out: &mut Outbound,
) {
    match pending.op {
        Op::GetJob | Op::GetJobByCustomId => {
            // A custom id is released when its job finishes.
            let holds_custom_id = |job: &&JobInfo| {
                job.job.is_named && !matches!(job.state, JobState::Completed | JobState::Failed)
            };
            let (detail, matched) = match pending.op {
                Op::GetJob => (JobDetail::State, jobs.first()),
                _ => (JobDetail::Outcome, jobs.first().filter(holds_custom_id)),
            };
            match matched {
                Some(job) => put_ok(req_id, out, |map| put_job(map.name("job"), job, detail, codec)),
                None => put_error(req_id, "Job not found", out),
            }
        }
        op => {
            // Truncate the list to one packet, allowing an estimated 2 KiB for each job's metadata.
            let bytes = |job: &JobInfo| job.frame.data().len() + 2048;
            let mut sum = 0;
            let fitting = jobs.iter().take_while(|job| {
                sum += bytes(job);
                fits_packet(sum)
            });
            let jobs: Vec<&JobInfo> = fitting.collect();
            put_ok(req_id, out, |map| {
                let detail = match (op, &pending.context) {
                    (Op::GetJobs, ReplyContext::Paused) => JobDetail::Paused,
                    (Op::GetJobs, _) => JobDetail::State,
                    _ => JobDetail::Basic,
                };
                let buffer = map.name("jobs");
                put_array_header(buffer, jobs.len());
                jobs.iter().for_each(|job| put_job(buffer, job, detail, codec));
                if op == Op::Dlq {
                    let buffer = map.name("entries");
                    put_array_header(buffer, jobs.len());
                    jobs.iter().for_each(|job| put_dlq_entry(buffer, job, codec));
                }
            });
        }
    }
}

pub(super) fn reply_priorities(req_id: &ReqId, pending: &Pending, counts: &[(i32, u64)], out: &mut Outbound) {
    put_ok(req_id, out, |map| {
        if let ReplyContext::Queue(queue) = &pending.context {
            map.text("queue", queue);
        }
        let mut section = map.map("counts");
        for (priority, count) in counts {
            section.int(&priority.to_string(), to_i64(*count));
        }
        section.end();
    });
}

pub(super) fn reply_counts(req_id: &ReqId, pending: &Pending, counts: &JobCounts, out: &mut Outbound) {
    let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    match pending.op {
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

/// Parses the state filter, ignoring unknown names. The flag is set if it includes "paused".
fn states(fields: &Fields<'_>) -> Result<Option<(Vec<JobState>, bool)>, CommandError> {
    let names = match fields.item("state").unwrap_or(Item::Nil) {
        Item::Text(text) => vec![text],
        Item::List(list) if list.count() > 0 => fields.required_list("state")?.filter_map(as_text).collect(),
        _ => return Ok(None),
    };
    Ok(Some((names.iter().filter_map(|name| parse_state(name)).collect(), names.contains(&PAUSED))))
}

/// Parses a DLQ filter. Returns `None` if it names a reason that never occurs and so matches nothing.
pub(super) fn dlq_filter(filter: &Fields<'_>) -> Option<DlqFilter> {
    const REASONS: [JobReason; 5] = [
        JobReason::Explicit,
        JobReason::Attempts,
        JobReason::Timeout,
        JobReason::Stalled,
        JobReason::Discarded,
    ];
    let requested = filter.text("reason").filter(|requested| !requested.is_empty());
    let matched = requested.map(|requested| REASONS.into_iter().find(|known| reason(*known) == requested));
    let time = |name| filter.lenient_int(name).filter(|ms| *ms > 0).map(i64::unsigned_abs);
    Some(DlqFilter {
        reason: match matched {
            Some(None) => return None,
            matched => matched.flatten(),
        },
        from_ms: time("newerThan"),
        until_ms: time("olderThan"),
        is_due: filter.is_truthy("retriable"),
        is_expired: filter.is_truthy("expired"),
    })
}
