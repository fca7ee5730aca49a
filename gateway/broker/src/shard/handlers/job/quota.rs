//! Keeps the job data that does not arrive as a publish, such as results and logs, within the store's quota.
//!
//! A request that does not fit is refused instead of waiting, because its connection may go on to free space.

use super::locks::clear_locks;
use crate::record::SeqSet;
use crate::shard::handlers::Shard;
use crate::shard::job::Attempt;
use crate::shard::job::flows::links_of;
use crate::types::blocking::BlockedReason;
use crate::types::error::BrokerError;
use crate::types::ids::Token;
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{JobAck, JobChange, JobRequest};

/// Charges the data that a request adds. Requests without such data always pass.
pub(super) fn admit_request(
    shard: &mut Shard,
    vhost: &Name,
    request: &JobRequest,
) -> Result<(), BrokerError> {
    if !shard.ctx.shared.space.has_quota() {
        return Ok(());
    }
    // A worker reports a refusal as the job's failure. The job runs again when its lock expires.
    if let JobRequest::Fail(failure) = request
        && find_attempt(shard, vhost, &failure.id, failure.token).is_some_and(|attempt| attempt.is_refused)
    {
        return Err(BrokerError::Blocked { reason: BlockedReason::DiskLow });
    }
    let bytes: usize = match request {
        JobRequest::Ack(acks) => acks.iter().map(|ack| stored_result_bytes(shard, vhost, ack)).sum(),
        JobRequest::Fail(failure) => failure.error.iter().chain(&failure.stack).map(|text| text.len()).sum(),
        JobRequest::Progress { message: Some(text), .. } | JobRequest::Log { text, .. } => text.len(),
        JobRequest::Change(_, _, JobChange::Message(frame)) => frame.as_bytes().len(),
        JobRequest::Schedule { what, .. } => what.frame.as_bytes().len(),
        JobRequest::RestoreSchedule(schedule) => schedule.what.frame.as_bytes().len(),
        _ => 0,
    };
    let admitted = admit_bytes(shard, bytes);
    match request {
        _ if admitted.is_ok() => {}
        JobRequest::Ack(acks) => {
            for ack in acks {
                if find_attempt(shard, vhost, &ack.id, ack.token).is_some() {
                    mark_uncounted(shard, vhost, &ack.id);
                }
            }
        }
        JobRequest::Progress { id, .. } | JobRequest::Log { id, .. } | JobRequest::Change(id, ..) => {
            mark_uncounted(shard, vhost, id);
        }
        _ => {}
    }
    admitted
}

fn find_attempt(shard: &Shard, vhost: &Name, id: &JobId, token: Option<Token>) -> Option<Attempt> {
    Some(shard.jobs.attempts.validate_lock(shard.log.logged(), vhost, id, token).ok()??.1)
}

/// Lets a job's current attempt end without counting, because its worker may give up after a refusal.
fn mark_uncounted(shard: &mut Shard, vhost: &Name, id: &JobId) {
    let Some(((queue, seq), _)) = shard.log.logged().jobs.find(vhost, id) else { return };
    if let Some(holder) = shard.jobs.attempts.mark_refused((queue, seq)) {
        shard.consumers.set_uncounted(holder, seq, true);
        clear_locks(shard, queue, &SeqSet::one(seq));
    }
}

/// Charges `bytes` of new job data, unless they would use the space that removals and snapshots need.
pub(super) fn admit_bytes(shard: &mut Shard, bytes: usize) -> Result<(), BrokerError> {
    if bytes == 0 || shard.ctx.shared.space.try_grow(bytes as u64, 0) {
        return Ok(());
    }
    // Snapshots end the earlier charges.
    shard.compactor.on_low_disk(&shard.log, &mut shard.ctx);
    Err(BrokerError::Blocked { reason: BlockedReason::DiskLow })
}

/// Returns the size of an acknowledgement's result, or 0 if the result is removed with its job.
fn stored_result_bytes(shard: &Shard, vhost: &Name, ack: &JobAck) -> usize {
    let Some(result) = &ack.result else { return 0 };
    let state = shard.log.logged();
    let Some(entry) = state.jobs.get(vhost, &ack.id) else { return 0 };
    let is_removed = ack.remove.unwrap_or(entry.job.options.remove_on_complete || entry.job.is_plain_message);
    // A parent or a reply keeps a copy.
    let has_parent = links_of(state, vhost, &ack.id).is_some_and(|links| links.parent.is_some());
    if is_removed && !has_parent && entry.reply_to.is_none() { 0 } else { result.len() }
}
