//! Runs bulk operations on the jobs of a queue, one batch per pass. The reply follows the last batch.
//!
//! An operation visits the jobs of one phase after another, and then the *plain messages*: those that were
//! published to the queue and have no job entry.

use super::dlq::rerun_job;
use super::locks::release_job;
use super::messages::convert_to_job;
use super::query::job_state;
use super::queues::find_queue;
use super::response::respond;
use super::settings::reset_settings;
use super::storage::{remove_job, requeue_job};
use crate::limits::WORK_BATCH_MAX;
use crate::record::SeqSet;
use crate::shard::handlers::{Shard, lifecycle};
use crate::shard::ids::{AnswerTo, is_volatile};
use crate::shard::job::BulkOperation;
use crate::shard::job::bulk::{BulkAction, BulkSpec};
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// Starts a bulk operation and runs its first batch.
pub(super) fn start_bulk(shard: &mut Shard, to: AnswerTo, vhost: &Name, name: &Name, spec: BulkSpec) {
    let Some(queue) = find_queue(shard, vhost, name) else {
        return respond(shard, to, spec.reply(0, Vec::new()));
    };
    let end_seq = shard.log.queue(queue).map_or(0, |state| state.slots.next());
    let operation = BulkOperation::new(to, queue, spec, end_seq);
    if operation.action() == BulkAction::Obliterate {
        reset_settings(shard, queue);
        shard.jobs.removed_results.remove_queue(queue);
        shard.jobs.stats.obliterate(queue, &mut shard.log);
    }
    continue_bulk(shard, operation);
}

/// Runs the next batch, then either replies or schedules the rest.
pub(crate) fn continue_bulk(shard: &mut Shard, mut operation: BulkOperation) {
    let mut is_done = run_batch(shard, &mut operation);
    // The next phase starts in the same pass, so that its jobs are not delivered in between.
    while is_done && operation.next_phase(shard.log.logged()) {
        is_done = run_batch(shard, &mut operation);
    }
    let purge_end = operation.purges_below().filter(|_| is_done && is_volatile(operation.queue()));
    let purged = purge_end.map_or(0, |end_seq| purge_volatile(shard, operation.queue(), end_seq));
    // Each batch may be in a different block, and the reply confirms all of them.
    shard.log.request_sync();
    if is_done {
        let (to, reply) = operation.finish(purged);
        respond(shard, to, reply);
    } else {
        shard.work.push_bulk(operation);
    }
}

/// Applies the action to the next batch of jobs. Returns whether the current phase is finished.
fn run_batch(shard: &mut Shard, operation: &mut BulkOperation) -> bool {
    let action = operation.action();
    let now = shard.ctx.now;
    let keys = operation.next_batch(shard.log.logged());
    for (index, &key) in keys.iter().enumerate() {
        // Stop early if the block is full. Only requeueing can fill it, because it rewrites job records.
        if index > 0 && matches!(action, BulkAction::Promote | BulkAction::Retry) && shard.log.is_pass_full()
        {
            return false;
        }
        if !operation.advance(key) {
            return true;
        }
        let Some(entry) = operation.entry(shard.log.logged(), key) else { continue };
        if !operation.select(shard.log.logged(), &entry, job_state(shard, &entry), now) {
            continue;
        }
        match action {
            BulkAction::Remove | BulkAction::Obliterate if operation.visits_messages() => {
                remove_job(shard, &entry, RemovalReason::Purged);
            }
            BulkAction::Promote if operation.visits_messages() => {
                if let Some(entry) = convert_to_job(shard, entry.location) {
                    requeue_job(shard, &entry, entry.job.clone(), now.wall_ms);
                }
            }
            BulkAction::Remove => remove_job(shard, &entry, RemovalReason::JobDeleted),
            BulkAction::Obliterate => {
                release_job(shard, &entry);
                remove_job(shard, &entry, RemovalReason::JobDeleted);
            }
            BulkAction::Promote => requeue_job(shard, &entry, entry.job.clone(), now.wall_ms),
            BulkAction::Retry => rerun_job(shard, &entry, 0),
        }
    }
    keys.len() < WORK_BATCH_MAX
}

/// Removes and counts the ready messages below `end_seq` of a volatile queue, which has no jobs.
fn purge_volatile(shard: &mut Shard, id: QueueId, end_seq: u64) -> u64 {
    let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) else { return 0 };
    let mut seqs = SeqSet::default();
    for seq in
        queue.ready().all(state).iter().filter(|seq| seq.0 < end_seq && state.slots.get(seq.0).is_some())
    {
        queue.remove_ready(seq.0, state.delivery_attrs(seq));
        seqs.push(seq);
    }
    shard.queues.mark_dirty(id);
    lifecycle::remove(shard, id, &seqs, RemovalReason::Purged);
    seqs.len()
}
