//! Keeps the job data that does not arrive as a publish, such as results and logs, within the store's quota.
//!
//! A request that does not fit is refused instead of waiting, because its connection may go on to free space.

use crate::shard::handlers::Shard;
use crate::shard::job::flows::links_of;
use crate::types::blocking::BlockedReason;
use crate::types::error::BrokerError;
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
    let bytes: usize = match request {
        JobRequest::Ack(acks) => acks.iter().map(|ack| stored_result_bytes(shard, vhost, ack)).sum(),
        JobRequest::Fail(failure) => failure.error.iter().chain(&failure.stack).map(|text| text.len()).sum(),
        JobRequest::Progress { message: Some(text), .. } | JobRequest::Log { text, .. } => text.len(),
        JobRequest::Change(_, _, JobChange::Message(frame)) => frame.as_bytes().len(),
        JobRequest::Schedule { what, .. } => what.frame.as_bytes().len(),
        JobRequest::RestoreSchedule(schedule) => schedule.what.frame.as_bytes().len(),
        _ => 0,
    };
    admit_bytes(shard, bytes)
}

/// Charges `bytes` of new job data, unless they would use the space that removals and snapshots need.
pub(super) fn admit_bytes(shard: &mut Shard, bytes: usize) -> Result<(), BrokerError> {
    if bytes == 0 || shard.ctx.shared.space.try_grow_state(bytes as u64) {
        return Ok(());
    }
    // Snapshots end the earlier charges.
    shard.compactor.on_low_disk(&shard.log, &mut shard.ctx);
    Err(BrokerError::Held { hold: BlockedReason::DiskLow })
}

/// Returns the size of an acknowledgement's result, or 0 if the result is removed with its job.
fn stored_result_bytes(shard: &Shard, vhost: &Name, ack: &JobAck) -> usize {
    let Some(result) = &ack.result else { return 0 };
    let state = shard.log.logged();
    let Some(entry) = state.jobs.get(vhost, &ack.id) else { return 0 };
    let is_removed = ack.remove.unwrap_or(entry.job.terms.remove_on_complete || entry.job.is_passing);
    // A parent or a reply keeps a copy.
    let has_parent = links_of(state, vhost, &ack.id).is_some_and(|links| links.parent.is_some());
    if is_removed && !has_parent && entry.reply_to.is_none() { 0 } else { result.len() }
}
