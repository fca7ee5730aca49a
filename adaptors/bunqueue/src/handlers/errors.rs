//! Translates broker errors to the messages that bunqueue clients expect.

use framegate_adaptor_api::Outbound;
use framegate_broker::{BrokerError, JobError, JobState};

use super::{Pending, ReplyContext, flows, schedules};
use crate::commands::Op;
use crate::reply::job::state_name;
use crate::reply::{ReqId, put_error};

pub(super) fn reply_error(req_id: &ReqId, pending: &Pending, error: &BrokerError, out: &mut Outbound) {
    let op = pending.op;
    let id = match (&pending.context, error) {
        (
            _,
            BrokerError::Job(JobError::Unknown(id) | JobError::TokenRequired(id) | JobError::WrongToken(id)),
        ) => id,
        (ReplyContext::Id(id), _) => &**id,
        _ => "",
    };
    let in_state = |state: Option<JobState>| {
        format!("Job is not active (current state: {})", state.map_or("unknown", state_name))
    };
    let state = match error {
        BrokerError::Job(JobError::WrongState { state, .. }) => Some(*state),
        _ => None,
    };
    if let BrokerError::Job(error) = error
        && let Some(text) = flows::dependency_error(error, op)
    {
        return put_error(req_id, &text, out);
    }
    let text = match (error, op) {
        (BrokerError::Job(JobError::TokenRequired(_)), _) => format!("Lock token required for job {id}"),
        (BrokerError::Job(JobError::WrongToken(_)), _) => {
            format!("Invalid or expired lock token for job {id}")
        }
        (BrokerError::Job(JobError::TooLarge { .. }), _) => error.to_string(),
        (BrokerError::Job(JobError::Pattern(error)), _) => schedules::pattern_error(error),
        (BrokerError::Job(JobError::KeyHeld), _) => "Duplicate unique_key (extended TTL)".to_owned(),
        (BrokerError::Job(_), Op::Ack | Op::AckBatch | Op::Fail) => {
            format!("Job not found or not in processing state: {id}")
        }
        // Clients treat any message that contains "not found" as a missing job.
        (BrokerError::Job(JobError::WrongState { state, .. }), Op::Cancel) => {
            format!("Job cannot be cancelled: not in queue (current state: {})", state_name(*state))
        }
        (BrokerError::Job(_), Op::Cancel) => "Job not found or cannot be cancelled".to_owned(),
        (BrokerError::Job(_), Op::Promote) => "Job not found or not delayed".to_owned(),
        (BrokerError::Job(_), Op::Update) => "Job not found or cannot be updated".to_owned(),
        (BrokerError::Job(_), Op::ChangePriority) => "Job not found or not in queue".to_owned(),
        (BrokerError::Job(_), Op::ChangeDelay) => "Job not found or cannot change delay".to_owned(),
        (BrokerError::Job(_), Op::MoveToWait) => {
            format!("Cannot move job from state '{}' to waiting", state.map_or("unknown", state_name))
        }
        (
            BrokerError::Job(JobError::WrongState { .. }),
            Op::Progress | Op::GetProgress | Op::MoveToDelayed,
        ) => in_state(state),
        (BrokerError::Job(_), _) => "Job not found".to_owned(),
        (error, _) => error.to_string(),
    };
    put_error(req_id, &text, out);
}
