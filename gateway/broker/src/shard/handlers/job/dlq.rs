//! The dead-letter queue (DLQ) of a job queue: its length limit, expiry and automatic retries.

use super::dedup::expire_key_if_held;
use super::events::notify;
use super::storage::{archive_job, remove_job, remove_vacated, requeue_job};
use crate::limits::{JOB_DLQ_CHECK_MS, WORK_BATCH_MAX};
use crate::record::SeqSet;
use crate::shard::handlers::{self, Shard};
use crate::shard::job::{dlq, lifecycle};
use crate::state::{JobEntry, QueueState};
use crate::types::ids::QueueId;
use crate::types::job::{Job, JobPhase, JobQueuePolicy};
use crate::types::message::DeathReason;
use crate::types::removal::RemovalReason;
use crate::types::request::JobNotification;

/// Stores a failed job in the DLQ. A job that was published as a plain message (`is_plain_message`) goes to its
/// queue's dead-letter exchange instead, if there is one.
pub(super) fn move_to_dlq(shard: &mut Shard, entry: &JobEntry, job: &Job) {
    let (queue, seq) = entry.location;
    let has_exchange = |state: &QueueState| state.properties().dead_letter_exchange.is_some();
    if job.is_plain_message && shard.log.queue(queue).is_some_and(has_exchange) {
        shard.queues.withdraw(queue, seq, &shard.log);
        handlers::lifecycle::dead_letter(shard, queue, &SeqSet::one(seq), DeathReason::Rejected);
    } else if let Some(vacated) = archive_job(shard, entry, job) {
        shard.traces.on_dead_lettered(vacated, Some("failed"), &shard.ctx);
        on_dlq_insert(shard, entry.home);
        remove_vacated(shard, &[vacated]);
    }
}

/// Evicts the oldest job if the DLQ is too long, and schedules the scan that will retry or expire the new
/// one.
pub(super) fn on_dlq_insert(shard: &mut Shard, queue: QueueId) {
    let state = shard.log.logged();
    let policy = state.jobs.policy(queue);
    let is_full = state.jobs.count(queue, JobPhase::Failed) > policy.dlq_capacity.into();
    let oldest = if is_full { dlq::entries(state, queue).next() } else { None };
    if let Some(oldest) = oldest {
        remove_job(shard, &oldest, RemovalReason::JobRetention);
    }
    if let Some(delay_ms) = retry_interval_ms(&policy).into_iter().chain(policy.dlq_retention_ms).min() {
        shard.jobs.dlq.schedule(queue, delay_ms, &mut shard.ctx);
    }
}

/// Starts the retention of completed and failed jobs after recovery.
pub(crate) fn start_retention(shard: &mut Shard) {
    let state = shard.log.logged();
    shard.jobs.archive.allow_stored_results(state);
    for queue in state.jobs.queues().filter(|queue| state.jobs.count(*queue, JobPhase::Failed) > 0) {
        shard.jobs.dlq.schedule(queue, 0, &mut shard.ctx);
    }
}

/// Scans one batch of a DLQ, removing excess and expired jobs and retrying those that are due.
pub(crate) fn on_dlq_timer(shard: &mut Shard, queue: QueueId) {
    let Some(scan) = shard.jobs.dlq.due(queue, shard.ctx.now) else { return };
    let jobs = &shard.log.logged().jobs;
    let now_ms = shard.ctx.now.wall_ms;
    let policy = jobs.policy(queue);
    let mut excess = jobs.count(queue, JobPhase::Failed).saturating_sub(policy.dlq_capacity.into());
    let batch: Vec<_> =
        jobs.list_finished(queue, JobPhase::Failed, scan.resume_after).take(WORK_BATCH_MAX).collect();

    let mut next_due_ms = u64::MAX;
    let mut interrupted_at = None;
    for key in &batch {
        let Some(entry) = shard.log.logged().jobs.get_by_list_key(queue, *key) else { continue };
        let expiry_ms = policy.removal_ms(&entry.job).unwrap_or(u64::MAX);
        let retry_ms = policy.auto_retry_ms(&entry.job).unwrap_or(u64::MAX);
        if excess > 0 || expiry_ms <= now_ms {
            excess = excess.saturating_sub(1);
            remove_job(shard, &entry, RemovalReason::JobRetention);
        } else if retry_ms <= now_ms {
            rerun_job(shard, &entry, entry.job.auto_retries.saturating_add(1));
            notify(shard, &entry, JobNotification::AutoRetried);
            if shard.log.is_pass_full() {
                interrupted_at = Some(*key);
                break;
            }
        } else {
            next_due_ms = next_due_ms.min(expiry_ms).min(retry_ms);
            if !policy.auto_retry {
                // The remaining jobs failed later, so they also expire later.
                break;
            }
        }
    }

    let has_deadline = next_due_ms != u64::MAX;
    let is_last_batch = batch.len() < WORK_BATCH_MAX || (!policy.auto_retry && has_deadline);
    let resume_after = interrupted_at.or(batch.last().copied().filter(|_| !is_last_batch));
    shard.jobs.dlq.finish_batch(queue, resume_after);
    if resume_after.is_some() {
        // The delay lets the shard handle commands between batches.
        shard.jobs.dlq.schedule(queue, 1, &mut shard.ctx);
    } else if has_deadline
        || (policy.auto_retry && shard.log.logged().jobs.count(queue, JobPhase::Failed) > 0)
    {
        // The retry times seen in earlier batches are not remembered, so the scan repeats periodically.
        let interval_ms = retry_interval_ms(&policy).unwrap_or(u64::MAX);
        let delay_ms = next_due_ms.saturating_sub(now_ms).clamp(1, interval_ms);
        shard.jobs.dlq.schedule(queue, delay_ms, &mut shard.ctx);
    }
}

/// Returns the time between scans if automatic retries are enabled.
fn retry_interval_ms(policy: &JobQueuePolicy) -> Option<u64> {
    policy.auto_retry.then_some(policy.auto_retry_delay_ms.clamp(1, JOB_DLQ_CHECK_MS))
}

/// Queues a finished job again with all of its attempts. `auto_retries` is 0 for a manual retry.
pub(super) fn rerun_job(shard: &mut Shard, entry: &JobEntry, auto_retries: u32) {
    let now_ms = shard.ctx.now.wall_ms;
    let mut job = entry.job.clone();
    lifecycle::reset(&mut job, auto_retries, now_ms);
    expire_key_if_held(shard.log.logged(), entry.home, &mut job);
    requeue_job(shard, entry, job, now_ms);
}
