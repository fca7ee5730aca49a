//! Commands that change a queue or one job.

use framegate_adaptor_api::Outbound;
use framegate_broker::{DlqFilter, DlqList, JobChange, JobInfo, JobRequest, JobState, JobWatch};

use super::consume::{id, optional_token};
use super::query::dlq_filter;
use super::{Call, InProgress, Pending, ReplyContext, retry};
use crate::adaptor::{LEGACY, job_name, parse_fields, stored_options};
use crate::codec::{Item, JobCodec, Raw};
use crate::commands::links::preserve_links;
use crate::commands::numbers::{duration_ms, priority};
use crate::commands::{CommandError, Op, Range, checked_queue, lenient_queue, updated_data};
use crate::reply::{EventFilter, ReqId, put_error};

pub(super) fn control_queue(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let queue_name = fields.required_text("queue")?;
    let Some(queue) = lenient_queue(fields)? else {
        return Err(format!("invalid queue name '{queue_name}'").into());
    };
    // bunqueue does not convert these counts from strings, and then changes no job.
    let number = |name: &str| fields.text(name).map_or(fields.job_count(name), |_| Some(0));
    let job = |name: &str| Ok::<_, CommandError>(fields.key(name)?.map(|job_id| id(&job_id)));
    let request = match call.op {
        Op::Pause => JobRequest::Pause(queue, true),
        Op::Resume => JobRequest::Pause(queue, false),
        Op::Drain => JobRequest::Drain(queue),
        Op::Obliterate => JobRequest::Obliterate(queue),
        Op::Clean => {
            let grace =
                if fields.raw("grace") == Some(Raw::NIL) { Some(0) } else { fields.lenient_int("grace") };
            let (state, max) = match fields.item("state") {
                None | Some(Item::Text("" | "wait" | "waiting" | "delayed" | "prioritized" | "paused")) => {
                    (None, u32::MAX)
                }
                Some(Item::Text("completed")) => (Some(JobState::Completed), u32::MAX),
                Some(Item::Text("failed")) => (Some(JobState::Failed), u32::MAX),
                // An unknown state or a list of states must not remove anything.
                _ => (None, 0),
            };
            // A missing `grace` must not remove anything either.
            let max = grace.map_or(0, |_| max.min(number("limit").unwrap_or(1000)));
            let grace_ms = grace.map_or(0, |ms| u64::try_from(ms).unwrap_or(0));
            JobRequest::Clean { queue, grace_ms, state, max }
        }
        Op::RetryDlq => {
            let options = fields.map("filter")?.unwrap_or_default();
            let max =
                options.lenient_int("limit").filter(|max| *max > 0).and_then(|max| u32::try_from(max).ok());
            let max = number("count").or(max).unwrap_or(u32::MAX);
            let (filter, max) =
                dlq_filter(&options).map_or((DlqFilter::default(), 0), |filter| (filter, max));
            let offset =
                options.lenient_int("offset").map_or(0, |n| u32::try_from(n.max(0)).unwrap_or(u32::MAX));
            let id = job("jobId")?;
            if offset > 0 && id.is_none() {
                retry::start(call, DlqList { queue, filter, offset, max });
                return Ok(());
            }
            JobRequest::RetryDlq { queue, id, filter, max }
        }
        Op::RetryCompleted => JobRequest::RetryCompleted {
            queue,
            id: job("id")?,
            until_ms: fields.item("timestamp").map(|_| fields.numeric("timestamp").map_or(0, |ms| ms as u64)),
            max: number("count").unwrap_or(u32::MAX),
        },
        Op::PromoteJobs => JobRequest::PromoteAll(queue, fields.job_count("count").unwrap_or(u32::MAX)),
        Op::RemoveDlqJob => JobRequest::PurgeDlq { queue, id: Some(id(&fields.required_key("jobId")?)) },
        _ => JobRequest::PurgeDlq { queue, id: None },
    };
    call.submit_with(ReplyContext::Queue(queue_name.into()), request);
    Ok(())
}

pub(super) fn change_job(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let job_id = fields.required_key("id")?;
    let change = match call.op {
        Op::Cancel => JobChange::Cancel,
        Op::Promote => JobChange::Promote,
        Op::MoveToWait => JobChange::Requeue,
        Op::Discard => JobChange::Discard,
        Op::MoveToWaitingChildren => JobChange::AwaitChildren,
        Op::ChangePriority => JobChange::Priority {
            priority: fields.numeric_in("priority", "priority", Range::ANY)?.map_or(0, priority),
            newest_first: fields.item("lifo").map(|_| fields.is_truthy("lifo")),
        },
        _ => {
            let delay = fields.numeric_in("delay", "delay", Range::ANY)?.ok_or("delay is required")?;
            JobChange::Delay(duration_ms(delay))
        }
    };
    let request = JobRequest::Change(id(&job_id), optional_token(call), change);
    call.submit_with(ReplyContext::Id(job_id.into()), request);
    Ok(())
}

/// Handles SubscribeEvents and UnsubscribeEvents. A connection receives the job events of at most one queue.
pub(super) fn watch(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (queue, filter) = match call.op {
        Op::SubscribeEvents => (Some(checked_queue(call.fields)?), EventFilter::read(call.fields)?),
        _ => (None, EventFilter::default()),
    };
    let watch = queue.map(|queue| JobWatch { queue: Some(queue), after: None });
    call.submit_with(ReplyContext::Events(filter), JobRequest::Watch(watch));
    Ok(())
}

/// Looks up or releases a deduplication key.
pub(super) fn deduplication_key(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let queue_name = fields.required_text("queue")?;
    let key = std::sync::Arc::from(fields.required_key("deduplicationId")?);
    let Some(queue) = lenient_queue(fields)? else {
        return Err(format!("invalid queue name '{queue_name}'").into());
    };
    let request = match call.op {
        Op::RemoveDeduplicationKey => JobRequest::ReleaseDeduplicationKey(queue, key),
        _ => JobRequest::FindDeduplicationKey(queue, key),
    };
    call.submit(request);
    Ok(())
}

/// Releases the deduplication key that a job holds.
pub(super) fn release_job_key(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let job_id = id(&call.fields.required_key("id")?);
    call.submit(JobRequest::ReleaseDeduplicationKeyOf(job_id));
    Ok(())
}

/// Starts an Update by fetching the job, whose name and options must be preserved.
pub(super) fn update(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let job_id = call.fields.required_key("id")?;
    let data = updated_data(call.fields)?;
    call.submit_with(ReplyContext::Data(data.into()), JobRequest::Get(id(&job_id)));
    Ok(())
}

/// Continues an Update by submitting the rebuilt frame.
pub(super) fn continue_update(
    in_progress: &mut InProgress,
    codec: &JobCodec,
    req_id: &ReqId,
    pending: &Pending,
    jobs: &[JobInfo],
    out: &mut Outbound,
) {
    let (Some(job), ReplyContext::Data(data)) = (jobs.first(), &pending.context) else {
        return put_error(req_id, "Job not found or cannot be updated", out);
    };
    let private = stored_options(&job.frame);
    let options = parse_fields(&private);
    let current = match codec.data(&job.frame) {
        Ok(current) => current,
        Err(error) => return put_error(req_id, &error.to_string(), out),
    };
    let merged = match preserve_links(&current, data) {
        Ok(merged) => merged,
        Err(error) => return put_error(req_id, &error.to_string(), out),
    };
    let data = merged.as_deref().unwrap_or(data);
    let frame = codec.frame(job_name(&job.frame), data, &options, options.is_truthy(LEGACY));
    let frame = match frame {
        // The job was published as a plain message, whose attributes must survive the update.
        Ok(frame) if job.job.is_plain_message => {
            codec.attributes(&codec.message(job)).copy_to(&frame).map_err(Into::into)
        }
        frame => frame,
    };
    match frame {
        Ok(frame) => {
            let job_id = std::sync::Arc::clone(&job.job.id);
            let context = ReplyContext::Id((&*job_id).into());
            let next = Pending { op: Op::Update, context, event: pending.event.clone() };
            let request = JobRequest::Change(job_id, None, JobChange::Message(frame));
            in_progress.submit(req_id, next, request, out);
        }
        Err(error) => put_error(req_id, &error.to_string(), out),
    }
}
