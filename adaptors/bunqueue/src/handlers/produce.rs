//! PUSH and PUSHB.

use std::sync::Arc;

use framegate_adaptor_api::Outbound;
use framegate_broker::{
    BackoffStrategy, ChildFailurePolicy, JobBackoff, JobId, JobOptions, JobRequest, JobUnique, Name,
    NewDependencies, NewGroup, NewJob,
};

use super::schedules::describe_pattern_error;
use super::{Call, Pending};
use crate::codec::{Item, JobCodec, put_string_array};
use crate::commands::links::parent_queue;
use crate::commands::{
    BackoffKind, CommandError, Fields, JobInput, Op, PREALLOCATED_ITEMS_MAX, Policies, checked_queue, repeat,
    warn_ignored_options,
};
use crate::reply::{ReqId, put_ok};

/// The placeholder parent id of a child that the client links later with UpdateParent.
const PENDING: &str = "pending";

pub(super) fn push(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let queue = checked_queue(call.fields)?;
    let mut jobs = Vec::new();
    if call.op == Op::Push {
        let job = JobInput::read(call.fields, "jobId")?;
        call.codec.is_legacy |= job.is_legacy;
        jobs.push(new_job(call.codec, &queue, &job, call.fields)?);
    } else {
        let list = call.fields.required_list("jobs")?;
        let mut links = 0;
        let mut fields = Fields::default();
        jobs.reserve(list.count().min(PREALLOCATED_ITEMS_MAX));
        for (index, raw) in list.enumerate() {
            let with_index = |CommandError(text)| CommandError::from(format!("jobs[{index}]: {text}"));
            let Item::Map(map) = raw.item() else {
                return Err(with_index(CommandError::from("must be an object")));
            };
            fields.replace(map);
            let job = JobInput::read(&fields, "customId").map_err(with_index)?;
            job.count_links(&mut links)?;
            call.codec.is_legacy |= job.is_legacy;
            jobs.push(new_job(call.codec, &queue, &job, &fields).map_err(with_index)?);
        }
    }
    call.submit(JobRequest::Push(jobs));
    Ok(())
}

pub(super) fn reply_pushed(req_id: &ReqId, pending: &Pending, ids: &[JobId], out: &mut Outbound) {
    put_ok(req_id, out, |map| match (pending.op, ids.first()) {
        (Op::Push, Some(id)) => map.text("id", id),
        _ => put_string_array(map.name("ids"), ids.iter().map(|id| &**id)),
    });
}

/// Builds the broker's request for a job.
pub(crate) fn new_job(
    codec: &JobCodec,
    queue: &Name,
    job: &JobInput<'_>,
    fields: &Fields<'_>,
) -> Result<NewJob, CommandError> {
    let repeat = repeat(job, describe_pattern_error)?;
    warn_ignored_options(codec.server_state(), fields);
    let custom_id = job.custom_id.as_deref();
    if let Some(id) = custom_id.filter(|id| job.depends_on.contains(id)) {
        return Err(format!("Job cannot depend on itself: {id}").into());
    }
    let parent_queue = job.parent_id.and_then(|parent| parent_queue(&job.data, parent));
    let parent_queue = parent_queue.filter(|_| job.parent_id != Some(PENDING));
    if parent_queue.is_some() && custom_id.is_some() && custom_id == job.parent_id {
        return Err("A job cannot be its own parent".into());
    }
    let ids = |ids: &[&str]| ids.iter().map(|id| Arc::from(*id)).collect();
    let dependencies = NewDependencies {
        parent: job.parent_id.map(Arc::from),
        parent_queue: parent_queue.map(Name::job_queue).transpose().map_err(|error| error.to_string())?,
        on_death: failure_policy(job.on_child_failure),
        needs: ids(&job.depends_on),
        children: ids(&job.children_ids),
    };
    let group = job
        .group
        .map(|group| NewGroup { name: Arc::from(group.id), max: group.max_size.map(i64::unsigned_abs) });
    let frame =
        codec.frame(&job.name, &job.data, fields, job.is_legacy).map_err(|error| error.to_string())?;
    let growth = match job.backoff.kind {
        None => BackoffStrategy::Plain,
        Some(BackoffKind::Fixed) => BackoffStrategy::Fixed,
        Some(BackoffKind::Exponential) => BackoffStrategy::Exponential,
    };
    let unique = job.unique.as_ref().map(|unique| JobUnique {
        key: Arc::from(&*unique.key),
        until_ms: None,
        ttl_ms: unique.ttl_ms,
        extend: unique.extend,
        replace: unique.replace,
    });
    let options = JobOptions {
        priority: job.priority,
        newest_first: job.lifo,
        max_attempts: job.max_attempts,
        backoff: JobBackoff { delay_ms: job.backoff.delay_ms, growth },
        ttl_ms: job.ttl_ms,
        timeout_ms: job.timeout_ms,
        stall_ms: job.stall_timeout_ms,
        remove_on_complete: job.remove_on_complete,
        remove_on_fail: job.remove_on_fail,
        stack_lines_max: job.stack_trace_limit,
        unique,
        repeat: repeat.map(Box::new),
    };
    let id = custom_id.map(Arc::from);
    let delay_ms = job.delay_ms;
    let created_ms = job.timestamp_ms;
    Ok(NewJob { id, delay_ms, created_ms, options, dependencies, group, ..NewJob::new(queue.clone(), frame) })
}

/// Selects how a job's failure affects its parent. The strictest policy wins.
fn failure_policy(policies: Policies) -> ChildFailurePolicy {
    match policies {
        Policies { fail_parent: true, .. } => ChildFailurePolicy::FailsParent,
        Policies { continue_parent: true, .. } => ChildFailurePolicy::FreesParent,
        Policies { ignore_dependency: true, .. } => ChildFailurePolicy::Excused,
        Policies { remove_dependency: true, .. } => ChildFailurePolicy::Forgotten,
        Policies { .. } => ChildFailurePolicy::Unheard,
    }
}
