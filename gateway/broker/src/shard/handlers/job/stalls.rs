//! Stalled jobs, whose lock expired, or whose worker stopped sending heartbeats or lost its connection.
//!
//! Missed heartbeats never stall a locked job, so a job cannot run twice while its lock is valid.
//!
//! After a graceful stop or a handover, a worker keeps the jobs that it pulled. After a crash, it keeps only
//! the locked ones. Consumers of other protocols get half of a stop's grace period to settle their jobs.

use super::events::{emit, notify};
use super::fail::{fail_permanently, requeue_with_backoff};
use super::locks::{release_job, settle_released};
use super::messages::convert_routed;
use super::storage::requeue_job;
use crate::invariant::Invariant as _;
use crate::record::SeqSet;
use crate::shard::handlers::{Shard, settle, trace};
use crate::shard::job::lifecycle::Failure;
use crate::shard::job::{Attempt, Location, lifecycle};
use crate::shard::timers::Timer;
use crate::state::JobEntry;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::job::{Job, JobReason};
use crate::types::request::{JobEventKind, JobNotification};

/// Schedules the heartbeat check of an attempt, if stall detection applies to it.
pub(super) fn arm_stall_timer(shard: &mut Shard, (queue, seq): Location, attempt: &Attempt) {
    let Some(deadline_ms) = attempt.stall_deadline(shard.log.logged(), (queue, seq)) else { return };
    let now = shard.ctx.served();
    let due_ms = now.mono_ms.saturating_add(deadline_ms.saturating_sub(now.wall_ms)).max(1);
    shard.ctx.timers.add(due_ms, Timer::JobStall(queue, seq.0, attempt.started_ms));
}

/// Stalls the attempt that began at `started_ms`, unless a heartbeat has moved its deadline.
pub(crate) fn on_stall_timer(shard: &mut Shard, queue: QueueId, seq: u64, started_ms: u64) {
    let location = (queue, Seq(seq));
    let Some(attempt) = shard.jobs.attempts.started_at(location, started_ms) else { return };
    let Some(deadline_ms) = attempt.stall_deadline(shard.log.logged(), location) else { return };
    if deadline_ms > shard.ctx.served().wall_ms {
        return arm_stall_timer(shard, location, &attempt);
    }
    if shard.consumers.is_uncounted(attempt.holder, Seq(seq)) {
        return settle::requeue_uncounted(shard, attempt.holder, vec![Seq(seq)]);
    }
    let Some(entry) = shard.log.logged().jobs.at(queue, seq).invariant("an attempt has a job") else {
        return;
    };
    release_job(shard, &entry);
    let mut job = entry.job.clone();
    if count_stall(shard, &entry, &mut job, Some(attempt)) {
        return requeue_with_backoff(shard, &entry, job);
    }
    let failure = Failure::new(JobReason::Stalled, format!("Job stalled {} times", job.stalls));
    fail_stalled(shard, &entry, job, failure, Some(started_ms));
}

/// Stalls the jobs among messages whose leases expired. They are retried without a backoff. Returns the other
/// messages.
pub(crate) fn on_leases_expired(shard: &mut Shard, queue: QueueId, seqs: SeqSet) -> SeqSet {
    convert_routed(shard, queue, &seqs);
    settle_released(shard, queue, seqs, |shard, entry, attempt| {
        shard.jobs.attempts.retire_token(attempt);
        notify(shard, &entry, JobNotification::LockOver);
        let mut job = entry.job.clone();
        if count_stall(shard, &entry, &mut job, attempt) {
            return requeue_job(shard, &entry, job, shard.ctx.now.wall_ms);
        }
        let failure = if job.attempts >= job.options.max_attempts {
            Failure::new(JobReason::Attempts, format!("Lock expired at max attempts ({})", job.attempts))
        } else {
            Failure::new(JobReason::Stalled, "Job stalled")
        };
        fail_stalled(shard, &entry, job, failure, None);
    })
}

/// Stalls the jobs of a lost connection, so that a job that kills its worker runs out of attempts. They are retried
/// without a backoff. A job whose lock outlives the connection stalls when that lock expires.
pub(crate) fn on_connection_lost(shard: &mut Shard, connection: ConnectionId) {
    for key in shard.consumers.keys(connection) {
        let Some(queue) = shard.consumers.queue_of(key) else { continue };
        let counted =
            shard.consumers.leases(key).filter(|(_, lease)| !lease.is_provisional && !lease.is_uncounted);
        let counted = SeqSet::from_unsorted(counted.map(|(seq, _)| Seq(*seq)).collect());
        convert_routed(shard, queue, &counted);
        let stalls = |seq: &Seq| {
            shard.log.logged().jobs.is_job(queue, seq.0)
                && !shard.jobs.attempts.outlives_connection((queue, *seq), false)
        };
        let stalled: Vec<Seq> = counted.iter().filter(stalls).collect();
        if !stalled.is_empty()
            && let Some((queue, seqs)) = settle::release(shard, key, stalled)
        {
            trace::on_failed(shard, queue, &seqs, "abandoned");
            settle_released(shard, queue, seqs, |shard, entry, attempt| stall_lost(shard, &entry, attempt));
        }
    }
}

fn stall_lost(shard: &mut Shard, entry: &JobEntry, attempt: Option<Attempt>) {
    let mut job = entry.job.clone();
    if count_stall(shard, entry, &mut job, attempt) {
        return requeue_job(shard, entry, job, shard.ctx.now.wall_ms);
    }
    let failure = Failure::new(JobReason::Stalled, "Job stalled: the connection to its worker was lost");
    fail_stalled(shard, entry, job, failure, None);
}

/// Records a stall in `job` and emits the event. Returns whether the job may be retried.
fn count_stall(shard: &mut Shard, entry: &JobEntry, job: &mut Job, attempt: Option<Attempt>) -> bool {
    let policy = shard.log.logged().jobs.policy(entry.home);
    let will_retry = lifecycle::record_stall(job, attempt, &policy, shard.ctx.now.wall_ms);
    emit(shard, entry, JobEventKind::Stalled { count: job.stalls, goes_on: will_retry });
    will_retry
}

fn fail_stalled(
    shard: &mut Shard,
    entry: &JobEntry,
    mut job: Job,
    failure: Failure,
    started_ms: Option<u64>,
) {
    lifecycle::record_failure(&mut job, &failure, started_ms, shard.ctx.now.wall_ms);
    job.started_ms = None;
    fail_permanently(shard, entry, job, failure);
}
