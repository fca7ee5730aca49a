//! Moves a job to another queue for a route or an operator, with its id, options, history and dependents.

use super::dedup::expire_key_if_held;
use super::storage::{JobMessage, remove_vacated, update_job};
use crate::invariant::Invariant as _;
use crate::shard::handlers::Shard;
use crate::shard::job::flows::{awaits_parent, job_key};
use crate::shard::job::{Location, lifecycle};
use crate::state::JobEntry;
use crate::types::ids::QueueId;
use crate::types::job::{JobId, JobPhase};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// Returns the id of the job at `location` if another job waits for it.
pub(crate) fn awaited_id(shard: &Shard, (queue, seq): Location) -> Option<JobId> {
    let state = shard.log.logged();
    let entry = state.jobs.at(queue, seq.0)?;
    let is_awaited =
        awaits_parent(state, &entry) || !state.jobs.flows.dependents_of(&job_key(&entry)).is_empty();
    is_awaited.then_some(entry.job.id)
}

/// Moves a released job to the tail of the job queue `target`, which is called `name`. `envelope` is what a
/// plain message would get there.
pub(crate) fn transfer(
    shard: &mut Shard,
    mut entry: JobEntry,
    target: QueueId,
    name: &Name,
    envelope: Envelope,
) {
    let source = entry.location;
    let message = JobMessage::existing(shard, source, JobPhase::Queued);
    let Some(mut message) = message.invariant("a job that was leased has a message") else { return };
    message.envelope = Envelope {
        newest_first: message.envelope.newest_first,
        job_group: message.envelope.job_group,
        expires_at_ms: lifecycle::expires_at_ms(&entry.job.options, entry.job.created_ms),
        ..envelope
    };
    expire_key_if_held(shard.log.logged(), target, &mut entry.job);
    shard.queues.withdraw(source.0, source.1, &shard.log);
    entry.home = target;
    entry.location = message.enqueue(shard, target);
    update_job(&mut shard.log, &entry, |job| job.queue = name.clone());
    remove_vacated(shard, &[source]);
}
