//! Flow commands: PUSHF, parent-child links and child results.

use framegate_adaptor_api::Outbound;
use framegate_broker::{ChildEnd, ChildOutcome, JobError, JobInfo, JobRequest};

use super::consume::id;
use super::produce::new_job;
use super::{Call, Pending};
use crate::codec::{JobCodec, put_array_header};
use crate::commands::{CommandError, Op, flow};
use crate::reply::job::{JobDetail, put_job};
use crate::reply::{ReqId, put_data, put_ok};

pub(super) fn push_flow(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let flow = flow(call.fields)?;
    let mut jobs = Vec::with_capacity(flow.len());
    for job in &flow {
        let mut request = new_job(call.codec, &job.queue, &job.input, &job.fields)?;
        request.id = Some(id(job.id));
        jobs.push(request);
    }
    call.submit(JobRequest::PushFlow(jobs));
    Ok(())
}

pub(super) fn reply_flow(codec: &JobCodec, req_id: &ReqId, jobs: &[JobInfo], out: &mut Outbound) {
    put_data(req_id, out, |map| {
        let buffer = map.name("jobs");
        put_array_header(buffer, jobs.len());
        jobs.iter().for_each(|job| put_job(buffer, job, JobDetail::Basic, codec));
    });
}

/// Handles the commands that change a parent-child link or query the outcomes of a job's children.
pub(super) fn relationship(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let request = match call.op {
        Op::UpdateParent => JobRequest::SetParent {
            child: id(&fields.required_key("childId")?),
            parent: id(&fields.required_key("parentId")?),
        },
        Op::RemoveChildDependency => JobRequest::RemoveParent(id(&fields.required_key("id")?)),
        Op::RemoveUnprocessedChildren => JobRequest::RemoveChildren(id(&fields.required_key("id")?)),
        _ => JobRequest::Children(id(&fields.required_key("id")?)),
    };
    call.submit(request);
    Ok(())
}

/// Replies with the results or errors of a job's children, keyed by `queue:id`.
pub(super) fn reply_children(req_id: &ReqId, pending: &Pending, children: &[ChildEnd], out: &mut Outbound) {
    let put = |map: &mut crate::codec::MapWriter<'_>| {
        let mut values = map.map("values");
        for child in children {
            let name = format!("{}:{}", child.queue, child.id);
            match (pending.op, &child.outcome) {
                (Op::GetChildrenValues, ChildOutcome::Result(result)) => values.raw(&name, result),
                (Op::GetFailedChildrenValues, ChildOutcome::Death(error))
                | (Op::GetIgnoredChildrenFailures, ChildOutcome::Excused(error)) => {
                    values.text(&name, error);
                }
                _ => {}
            }
        }
        values.end();
    };
    match pending.op {
        Op::GetChildrenValues => put_data(req_id, out, put),
        _ => put_ok(req_id, out, put),
    }
}

/// Returns bunqueue's message for a dependency or group error, or `None` for other errors.
pub(super) fn dependency_error(error: &JobError, op: Op) -> Option<String> {
    Some(match error {
        JobError::NoNeed { at, id } if op == Op::PushBatch => {
            format!("jobs[{at}]: Dependency job not found: {id}")
        }
        JobError::NoNeed { id, .. } => format!("Dependency job not found: {id}"),
        JobError::Exists(id) => format!("Flow job {id} already exists"),
        JobError::NoParent(id) => format!("Parent job not found: {id}"),
        JobError::NoChild(id) => format!("Child job not found: {id}"),
        JobError::NotLinkable(id) => format!("Parent job {id} is not linkable"),
        JobError::Elsewhere { id, queue, wanted } => {
            format!("Parent job {id} belongs to queue {queue}, not {wanted}")
        }
        JobError::Taken { id, owner } => format!("Child job {id} already belongs to parent {owner}"),
        JobError::OwnParent => "A flow job cannot be its own parent".to_owned(),
        JobError::Parentless(id) => format!("Job {id} has no parent"),
        JobError::GroupFull { name, max } => format!("Group {name} has reached its maximum size of {max}"),
        JobError::Needed(id) => {
            format!("Cannot replace deduplicated job {id} because live jobs depend on it")
        }
        JobError::Unknown(id) if op == Op::RemoveChildDependency => format!("Job not found: {id}"),
        JobError::WrongState { .. } | JobError::Unknown(_) if op == Op::MoveToWaitingChildren => {
            "Job is not active".to_owned()
        }
        _ => return None,
    })
}
