//! Flow commands: PUSHF, parent-child links and child results.

use framegate_adaptor_api::Outbound;
use framegate_broker::{ChildEnd, ChildOutcome, JobError, JobInfo, JobRequest};

use super::consume::id;
use super::produce::new_job;
use super::{Beside, Call, Conversation, Waiting};
use crate::codec::put_list_head;
use crate::commands::{Op, Refusal, flow};
use crate::job::{With, put_job};
use crate::reply::{ReqId, put_data, put_ok};

impl Conversation {
    pub(super) fn push_flow(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let flow = flow(call.fields)?;
        let mut jobs = Vec::with_capacity(flow.len());
        for job in &flow {
            let mut new = new_job(&job.queue, &job.input, &job.fields)?;
            new.id = Some(id(job.id));
            jobs.push(new);
        }
        self.ask(call, Beside::Nothing, false, JobRequest::PushFlow(jobs));
        Ok(())
    }

    pub(super) fn flow_pushed(&self, req_id: &ReqId, jobs: &[JobInfo], out: &mut Outbound) {
        put_data(req_id, out, |map| {
            let buffer = map.name("jobs");
            put_list_head(buffer, jobs.len());
            jobs.iter().for_each(|job| put_job(buffer, job, With::Nothing, self.is_legacy));
        });
    }

    pub(super) fn family(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let request = match call.op {
            Op::UpdateParent => JobRequest::Adopt {
                child: id(&fields.need_key("childId")?),
                parent: id(&fields.need_key("parentId")?),
            },
            Op::RemoveChildDependency => JobRequest::Disown(id(&fields.need_key("id")?)),
            Op::RemoveUnprocessedChildren => JobRequest::RemoveChildren(id(&fields.need_key("id")?)),
            _ => JobRequest::Children(id(&fields.need_key("id")?)),
        };
        self.ask(call, Beside::Nothing, false, request);
        Ok(())
    }

    /// Replies with the results or errors of a job's children, keyed by `queue:id`.
    pub(super) fn children(req_id: &ReqId, waiting: &Waiting, ends: &[ChildEnd], out: &mut Outbound) {
        let put = |map: &mut crate::codec::MapWriter<'_>| {
            let mut values = map.map("values");
            for end in ends {
                let name = format!("{}:{}", end.queue, end.id);
                match (waiting.op, &end.outcome) {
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
        match waiting.op {
            Op::GetChildrenValues => put_data(req_id, out, put),
            _ => put_ok(req_id, out, put),
        }
    }
}

/// Returns bunqueue's message for a dependency or group error, or `None` for other errors.
pub(super) fn wrong_ties(error: &JobError, op: Op) -> Option<String> {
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
