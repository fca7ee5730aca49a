//! Renews, releases and recovers the leases and locks of jobs.
//!
//! Locks are logged, so a worker that outlives a server crash keeps its job: it can renew the lock and settle
//! with its token, and no other worker receives the job until the lock expires. A lock is written before the
//! job is sent, but not synced, so it may not survive a power loss. A job pulled without a lock is ready
//! again after a crash. A graceful stop logs it like a locked job.
//!
//! A stored lock has the times from which its deadlines run, and an outage postpones them. The job's own record then
//! keeps the real start and heartbeat, which clients see, until the attempt ends.

use std::collections::BTreeMap;

use framegate_storage::Lsn;

use super::fail::arm_timeout;
use super::stalls::arm_stall_timer;
use super::storage::update_job;
use crate::clock::Now;
use crate::record::{Record, SeqSet};
use crate::shard::consumer::{LeaseEntry, Leases};
use crate::shard::handlers::{Shard, consume, settle};
use crate::shard::ids::{ConsumerKey, DETACHED};
use crate::shard::job::{Attempt, Location, lifecycle};
use crate::shard::log::ShardLog;
use crate::state::JobEntry;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Seq};
use crate::types::job::{Job, JobLock};
use crate::types::name::Name;
use crate::types::request::{JobExtend, JobReply};

/// Logs an attempt's lock. Returns its LSN, or 0 if the attempt has no lock.
pub(super) fn write_lock(log: &mut ShardLog, (queue, seq): Location, attempt: &Attempt) -> Lsn {
    let lock = attempt.lock().filter(|_| !attempt.is_refused);
    lock.map_or(Lsn(0), |lock| log.append(Record::JobLock { queue, seq, lock: Some(lock) }))
}

/// Stores the real start and heartbeat of an attempt in its job, if its stored lock has been postponed.
fn save_reported_times(log: &mut ShardLog, (queue, seq): Location, attempt: &Attempt) {
    let jobs = &log.logged().jobs;
    let times = (Some(attempt.started_ms), attempt.heartbeat_ms);
    if jobs.lock_of(queue, seq.0).is_some_and(|lock| lock.started_ms != attempt.started_ms)
        && let Some(entry) = jobs.at(queue, seq.0)
        && (entry.job.started_ms, entry.job.heartbeat_ms) != times
    {
        update_job(log, &entry, |job| (job.started_ms, job.heartbeat_ms) = times);
    }
}

/// Returns the start and heartbeat that `save_reported_times` stored. A start that precedes the job's due time
/// belongs to an earlier attempt, as in an imported job.
fn reported_times(job: &Job) -> Option<(u64, u64)> {
    Some((job.started_ms.filter(|started_ms| *started_ms >= job.run_ms)?, job.heartbeat_ms))
}

/// Removes the stored locks of messages that return to their queue without moving.
pub(crate) fn clear_locks(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    if !shard.log.logged().jobs.has_queue(queue) {
        return;
    }
    for seq in seqs.iter() {
        if shard.log.logged().jobs.lock_of(queue, seq.0).is_some() {
            shard.log.append(Record::JobLock { queue, seq, lock: None });
            let entry = shard.log.logged().jobs.at(queue, seq.0);
            if let Some(entry) = entry.filter(|entry| entry.job.started_ms.is_some()) {
                update_job(&mut shard.log, &entry, |job| job.started_ms = None);
            }
        }
    }
}

/// Records heartbeats and renews locks. The reply is the number of accepted requests.
pub(super) fn renew_locks(shard: &mut Shard, vhost: &Name, requests: &[JobExtend]) -> JobReply {
    let mut count = 0;
    for request in requests {
        let Some((location, _)) = shard.log.logged().jobs.find(vhost, &request.id) else { continue };
        let Some(renewal) = shard.jobs.attempts.renew(location, request, &shard.ctx) else { continue };
        count += 1;
        if let Some(lease_ms) = renewal.lease_ms {
            shard.consumers.extend_leases(renewal.attempt.holder, &[location.1], lease_ms, &mut shard.ctx);
            let attempt = for_next_start(shard, renewal.attempt);
            write_lock(&mut shard.log, location, &attempt);
            save_reported_times(&mut shard.log, location, &renewal.attempt);
        }
        // A worker that sends a heartbeat has received the job.
        shard.consumers.set_uncounted(renewal.attempt.holder, location.1, renewal.attempt.is_refused);
    }
    JobReply::Count(count)
}

/// Ends a job's lease, if it has one, and returns the attempt. The caller then decides the job's next state.
pub(super) fn release_job(shard: &mut Shard, entry: &JobEntry) -> Option<Attempt> {
    let attempt = shard.jobs.attempts.get(entry.location)?;
    release_leases(shard, attempt.holder, vec![entry.location.1]);
    Some(attempt)
}

/// Like `release_job` for many attempts, with one release per consumer.
pub(super) fn release_attempts<'a>(
    shard: &mut Shard,
    attempts: impl Iterator<Item = &'a (Location, Attempt)>,
) {
    let mut by_holder: BTreeMap<_, Vec<Seq>> = BTreeMap::new();
    for ((_, seq), attempt) in attempts {
        by_holder.entry(attempt.holder).or_default().push(*seq);
    }
    for (holder, seqs) in by_holder {
        release_leases(shard, holder, seqs);
    }
}

fn release_leases(shard: &mut Shard, holder: ConsumerKey, seqs: Vec<Seq>) {
    if settle::release(shard, holder, seqs).is_some() {
        consume::wake(shard, holder);
        shard.consumers.remove_if_idle(holder);
    }
}

/// Ends the attempts of released messages, and schedules dispatch if that frees a concurrency slot.
pub(crate) fn on_leases_released(shard: &mut Shard, queue: QueueId, seqs: &[Seq]) {
    if shard.log.logged().jobs.rules(queue).is_some_and(|rules| rules.concurrency.is_some()) {
        shard.queues.mark_dirty(queue);
    }
    shard.jobs.attempts.begin_release();
    for &seq in seqs {
        if let Some(attempt) = end_attempt(shard, queue, seq) {
            shard.jobs.attempts.add_released((queue, seq), attempt);
        }
    }
}

/// Ends the attempt on a message, if it is an active job.
pub(crate) fn end_attempt(shard: &mut Shard, queue: QueueId, seq: Seq) -> Option<Attempt> {
    let attempt = shard.jobs.end_attempt((queue, seq), shard.ctx.now)?;
    if attempt.group.is_some() {
        // A pull may be waiting for the group's concurrency slot.
        shard.queues.mark_dirty(queue);
    }
    Some(attempt)
}

/// Calls `settle_job` for each job among messages that were just released. Returns the other messages.
pub(super) fn settle_released(
    shard: &mut Shard,
    queue: QueueId,
    seqs: SeqSet,
    mut settle_job: impl FnMut(&mut Shard, JobEntry, Option<Attempt>),
) -> SeqSet {
    if !shard.log.logged().jobs.has_queue(queue) {
        return seqs;
    }
    let mut plain = SeqSet::default();
    shard.jobs.attempts.begin_settling();
    for seq in seqs.iter() {
        let attempt = shard.jobs.attempts.take_settling((queue, seq));
        if let Some(entry) = shard.log.logged().jobs.at(queue, seq.0) {
            settle_job(shard, entry, attempt);
        } else {
            plain.push(seq);
        }
    }
    shard.jobs.attempts.finish_settling();
    plain
}

/// Retires the tokens of jobs that were just released, so that a late report is ignored instead of refused.
pub(crate) fn retire_tokens(shard: &mut Shard, queue: QueueId, seqs: SeqSet) {
    settle_released(shard, queue, seqs, |shard, _, attempt| shard.jobs.attempts.retire_token(attempt));
}

/// Ends the attempts that a closed connection abandoned, and adds them to the timelines of their jobs.
pub(crate) fn on_returned(shard: &mut Shard, queue: QueueId, seqs: impl Iterator<Item = u64>) {
    if !shard.log.logged().jobs.has_queue(queue) {
        return;
    }
    for seq in seqs {
        let attempt = end_attempt(shard, queue, Seq(seq));
        let Some(entry) = shard.log.logged().jobs.at(queue, seq) else { continue };
        update_job(&mut shard.log, &entry, |job| {
            lifecycle::record_attempt(job, attempt);
            job.heartbeat_ms = shard.ctx.now.wall_ms;
        });
    }
}

/// Moves the leases that outlive a closing connection to the `DETACHED` pseudo-connection. Returns the other
/// leases.
pub(crate) fn detach_leases(
    shard: &mut Shard,
    connection: ConnectionId,
    queue: QueueId,
    mut leases: Leases,
) -> Leases {
    let is_draining = shard.consumers.is_draining(connection);
    let attempts = &mut shard.jobs.attempts;
    let seqs: Vec<u64> = leases
        .keys()
        .copied()
        .filter(|seq| attempts.outlives_connection((queue, Seq(*seq)), is_draining))
        .collect();
    if !seqs.is_empty() {
        let detached = seqs.iter().filter_map(|seq| leases.remove_entry(seq)).collect();
        let consumer = shard.consumers.adopt_leases(queue, detached, &mut shard.ctx);
        // A failed node may not have forwarded the reply to the pull.
        let is_uncounted = shard.consumers.is_node_lost(connection);
        for seq in seqs {
            attempts.detach((queue, Seq(seq)), consumer);
            if is_uncounted {
                shard.consumers.set_uncounted((DETACHED, consumer), Seq(seq), true);
            }
        }
    }
    leases
}

/// Logs the attempts that a graceful stop interrupts, so that their workers can settle them after the restart.
pub(crate) fn save_attempts(shard: &mut Shard) {
    if !shard.jobs.attempts.is_stopping() {
        return;
    }
    for ((queue, seq), attempt) in shard.jobs.attempts.iter() {
        let jobs = &shard.log.logged().jobs;
        let lock = for_next_start(shard, *attempt).lock_for_restart(jobs.policy(queue).heartbeat_timeout_ms);
        if lock.is_some() && !attempt.is_refused && lock != jobs.lock_of(queue, seq.0).copied() {
            shard.log.append(Record::JobLock { queue, seq, lock });
            save_reported_times(&mut shard.log, (queue, seq), attempt);
        }
    }
}

/// Logs the stored locks again after an outage, so that a restart does not count it.
pub(crate) fn postpone_stored_locks(shard: &mut Shard) {
    if shard.log.store().caps().shared {
        return;
    }
    for ((queue, seq), attempt) in shard.jobs.attempts.iter() {
        if let Some(stored) = shard.log.logged().jobs.lock_of(queue, seq.0).copied() {
            let lock = attempt.postponed(&shard.ctx).lock_for_restart(stored.lock_ms);
            shard.log.append(Record::JobLock { queue, seq, lock: lock.or(Some(stored)) });
            save_reported_times(&mut shard.log, (queue, seq), attempt);
        }
    }
}

/// Returns an attempt as it must be stored. A restart runs its periods from the stored times, unlike a takeover.
fn for_next_start(shard: &Shard, attempt: Attempt) -> Attempt {
    if shard.log.store().caps().shared { attempt } else { attempt.postponed(&shard.ctx) }
}

/// Turns stored locks into leases of the detached connection, which last until they are settled or expire.
///
/// After a takeover, their periods start again, because the log does not say when the outage began.
pub(crate) fn recover_locks(shard: &mut Shard) {
    let now = shard.ctx.now;
    let takeover_ms = shard.log.store().caps().shared.then_some(now.wall_ms);
    let locks: Vec<_> = shard.log.logged().jobs.locks().collect();
    for run in locks.chunk_by(|((a, _), _), ((b, _), _)| a == b) {
        let ((queue, _), _) = run[0];
        let leases = run.iter().map(|((_, seq), lock)| {
            let token = Attempt::stored_token(lock);
            let renewed_ms = takeover_ms.unwrap_or(lock.renewed_ms);
            let deadline_ms = token.map_or(0, |_| monotonic_deadline(renewed_ms, lock.lock_ms, now));
            let since_ms = now.mono_ms;
            (*seq, LeaseEntry { since_ms, deadline_ms, token, is_provisional: false, is_uncounted: false })
        });
        let consumer = shard.consumers.adopt_leases(queue, leases.into_iter().collect(), &mut shard.ctx);
        for ((_, seq), lock) in run {
            recover_attempt(shard, (queue, Seq(*seq)), *lock, consumer, takeover_ms);
        }
    }
}

fn recover_attempt(
    shard: &mut Shard,
    (id, seq): Location,
    lock: JobLock,
    consumer: ConsumerId,
    takeover_ms: Option<u64>,
) {
    let now = shard.ctx.now;
    if let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) {
        queue.restore_lease(state, seq.0);
    }
    let job = shard.log.logged().jobs.at(id, seq.0).map(|entry| entry.job);
    let mut attempt =
        Attempt::recovered(consumer, lock, shard.log.delivery_attrs(id, seq).group, takeover_ms);
    if let Some(times) = job.as_ref().and_then(reported_times) {
        (attempt.started_ms, attempt.heartbeat_ms) = times;
    }
    shard.jobs.start_attempt((id, seq), attempt, now);
    arm_stall_timer(shard, (id, seq), &attempt);
    if let Some(timeout_ms) = job.and_then(|job| job.options.timeout_ms) {
        let due_ms = monotonic_deadline(attempt.timed_from_ms, timeout_ms, now);
        arm_timeout(shard, (id, seq), attempt.started_ms, due_ms);
    }
}

/// Returns the monotonic end of a period that began at the broker time `start_ms`.
fn monotonic_deadline(start_ms: u64, duration_ms: u64, now: Now) -> u64 {
    let remaining_ms = start_ms.saturating_add(duration_ms).saturating_sub(now.wall_ms).min(duration_ms);
    now.mono_ms.saturating_add(remaining_ms).max(1)
}
