//! Completes jobs, replies to the clients that wait for them, and evicts old results.
//!
//! Completing a job moves its message to the archive, the vhost's hidden queue for finished jobs. The
//! *vacated* locations that such moves leave behind are removed together afterwards.

use bytes::Bytes;

use super::dedup::expire_key_if_held;
use super::events::{emit, emit_pushed};
use super::flows::resolve_dependents;
use super::locks::{release_attempts, release_job, settle_released};
use super::response::{JobResult, respond, send_error};
use super::results::send_reply;
use super::storage::{JobMessage, archive_job, insert_job, new_job_id, remove_job, remove_vacated};
use crate::access::{Action, Principal};
use crate::record::SeqSet;
use crate::shard::handlers::{self, Shard, reply};
use crate::shard::ids::AnswerTo;
use crate::shard::job::flows::job_key;
use crate::shard::job::{Attempt, CompletionWait, Location, RemovedResult, flows, lifecycle, repeat};
use crate::shard::timers::Timer;
use crate::state::JobEntry;
use crate::types::error::{Access, BrokerError};
use crate::types::ids::QueueId;
use crate::types::job::{Job, JobId, JobPhase};
use crate::types::job_message::JobOutcome;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobAck, JobError, JobEventKind, JobReply, Reply};

/// Completes the jobs that are still active. A wrong token fails the whole batch; an unknown job fails it
/// only if no other job in the batch can be completed.
pub(super) fn ack_jobs(
    shard: &mut Shard,
    vhost: &Name,
    acks: Vec<JobAck>,
    principal: &Principal,
) -> JobResult {
    let mut attempts = Vec::with_capacity(acks.len());
    let mut unknown = None;
    for ack in &acks {
        attempts.push(
            match shard.jobs.attempts.validate_lock(shard.log.logged(), vhost, &ack.id, ack.token) {
                Err(error @ JobError::Unknown(_)) => {
                    unknown.get_or_insert(error);
                    None
                }
                result => result?,
            },
        );
    }
    if let Some(error) = unknown.filter(|_| attempts.iter().all(Option::is_none)) {
        return Err(error.into());
    }

    release_attempts(shard, attempts.iter().flatten());
    let mut replies = Vec::new();
    let mut ignored = Vec::new();
    let mut vacated = Vec::with_capacity(attempts.len());
    for (index, (ack, attempt)) in acks.into_iter().zip(attempts).enumerate() {
        let Some(((queue, seq), attempt)) = attempt else {
            ignored.push(index);
            continue;
        };
        // A job that appears twice in the batch has already moved.
        if let Some(entry) = &mut shard.log.logged().jobs.at(queue, seq.0) {
            shard.queues.count_acked(queue, 1, &shard.ctx);
            replies.extend(entry.reply_to.clone().and_then(|to| Some((to, ack.result.clone()?))));
            vacated.extend(complete(shard, entry, Some(attempt), ack.result, ack.remove));
        }
    }
    remove_vacated(shard, &vacated);
    trim_completed(shard, vhost);
    // A reply can dispatch a queue, so every released job must have been settled first.
    for (to, result) in replies {
        send_reply(shard, vhost, principal, &to, JobOutcome::Completed(&result));
    }
    Ok(JobReply::Ignored(ignored))
}

/// Completes the jobs among messages that a consumer acknowledged. Returns the other messages.
pub(crate) fn on_acked(shard: &mut Shard, queue: QueueId, seqs: SeqSet) -> SeqSet {
    if !shard.log.logged().jobs.has_queue(queue) {
        return seqs;
    }
    let mut vacated = Vec::new();
    let plain = settle_released(shard, queue, seqs, |shard, mut entry, attempt| {
        release_job(shard, &entry);
        vacated.extend(complete(shard, &mut entry, attempt, None, None));
    });
    remove_vacated(shard, &vacated);
    if let Some(vhost) = shard.log.queue(queue).map(|state| state.vhost.clone()) {
        trim_completed(shard, &vhost);
    }
    plain
}

/// Completes a released job. `remove` overrides its `remove_on_complete` option. Returns the job's old
/// location if it was moved to the archive.
fn complete(
    shard: &mut Shard,
    entry: &mut JobEntry,
    attempt: Option<Attempt>,
    result: Option<Bytes>,
    remove: Option<bool>,
) -> Option<Location> {
    let successor = prepare_successor(shard, entry);
    lifecycle::record_completion(&mut entry.job, attempt, result, shard.ctx.now.wall_ms);
    if let (Some((next, _)), Some(series)) = (&successor, &mut entry.job.options.repeat) {
        series.successor = Some(JobId::clone(&next.id));
    }

    // A job that was published as a plain message (`is_plain_message`) is removed by default.
    let remove = remove.unwrap_or(entry.job.options.remove_on_complete || entry.job.is_plain_message);
    // Keep a child whose parent has not been pushed yet, so that the parent finds it completed.
    let vacated = if remove && !flows::awaits_parent(shard.log.logged(), entry) {
        remove_job(shard, entry, RemovalReason::Acked);
        shard.jobs.dependencies.record_removed(job_key(entry));
        retain_result(shard, entry);
        None
    } else {
        archive_job(shard, entry, &entry.job)
    };

    if let Some((job, message)) = successor {
        push_successor(shard, entry, job, message);
    }
    resolve_dependents(shard, entry);
    emit(shard, entry, JobEventKind::Completed(entry.job.result.clone()));
    let waits = shard.jobs.waits.take_for_job(entry);
    reply_to_waits(shard, entry, waits, || JobReply::Waited(Some(entry.job.result.clone())));
    vacated
}

/// Keeps the result of a removed job for late waits. The publisher of a plain message has no id to wait for.
fn retain_result(shard: &mut Shard, entry: &JobEntry) {
    if entry.job.is_plain_message {
        return;
    }
    let value =
        RemovedResult { home: entry.home, queue: entry.job.queue.clone(), result: entry.job.result.clone() };
    shard.jobs.removed_results.insert(job_key(entry), value, shard.ctx.now.mono_ms, &mut shard.ctx.timers);
}

pub(crate) fn on_removed_results_timer(shard: &mut Shard) {
    shard.jobs.removed_results.on_timer(shard.ctx.now.mono_ms, &mut shard.ctx.timers);
}

/// Builds the next job of a repeating series. This must happen before the current job's message is removed.
fn prepare_successor(shard: &mut Shard, entry: &JobEntry) -> Option<(Job, JobMessage)> {
    let now_ms = shard.ctx.now.wall_ms;
    let run_ms = repeat::next_run_ms(&entry.job, now_ms, shard.ctx.calendar_offset())?;
    let mut message = JobMessage::existing(shard, entry.location, JobPhase::Queued)?;
    message.envelope.deliver_at_ms = run_ms;
    message.envelope.attempts = 0;
    message.envelope.time_ms = now_ms;
    message.envelope.expires_at_ms = lifecycle::expires_at_ms(&entry.job.options, now_ms);
    Some((repeat::successor(&entry.job, new_job_id(&mut shard.ctx), run_ms, now_ms), message))
}

fn push_successor(shard: &mut Shard, previous: &JobEntry, mut job: Job, mut message: JobMessage) {
    let queue = previous.home;
    expire_key_if_held(shard.log.logged(), queue, &mut job);
    let location = message.enqueue(shard, queue);
    let vhost = previous.vhost.clone();
    let max_backoff = previous.max_backoff;
    let entry = JobEntry { vhost, home: queue, location, job, reply_to: None, max_backoff };
    insert_job(&mut shard.log, &entry);
    emit_pushed(shard, &entry);
}

/// Removes the oldest completed jobs of a vhost that has too many.
pub(super) fn evict_excess_completed(shard: &mut Shard, vhost: &Name) {
    if let Some((archive, seqs)) = shard.jobs.archive.excess(shard.log.logged(), vhost) {
        handlers::lifecycle::remove(shard, archive, &seqs, RemovalReason::JobRetention);
    }
}

/// Applies the count limit and the memory budget for completed jobs.
pub(super) fn trim_completed(shard: &mut Shard, vhost: &Name) {
    evict_excess_completed(shard, vhost);
    let index_bytes_max = shard.ctx.shared.limits.index_bytes_max;
    while let Some((archive, seq)) = shard.jobs.archive.next_eviction(shard.log.logged(), index_bytes_max) {
        handlers::lifecycle::remove(shard, archive, &SeqSet::one(seq), RemovalReason::JobRetention);
    }
}

/// Replies when a job completes, or after `timeout_ms`. With `ends_at_failure`, also when it fails for good.
pub(super) fn wait_for_job(
    shard: &mut Shard,
    to: AnswerTo,
    vhost: &Name,
    id: JobId,
    timeout_ms: u64,
    ends_at_failure: bool,
    principal: &Principal,
) {
    let Some(entry) = shard.log.logged().jobs.get(vhost, &id) else {
        return match removed_result(shard, vhost, id, principal) {
            Ok(result) => respond(shard, to, JobReply::Waited(Some(result))),
            Err(error) => send_error(shard, to, error),
        };
    };
    if entry.job.phase == JobPhase::Completed {
        return respond(shard, to, JobReply::Waited(Some(entry.job.result)));
    }
    if ends_at_failure && entry.job.phase == JobPhase::Failed {
        return respond(shard, to, JobReply::Failed(lifecycle::last_error(&entry.job)));
    }
    let wait = CompletionWait { to, job: (vhost.clone(), id), principal: principal.clone(), ends_at_failure };
    let deadline_ms = shard.ctx.now.mono_ms.saturating_add(timeout_ms);
    match shard.jobs.waits.insert(wait, shard.ctx.shared.limits.waiters_max) {
        Ok(wait_id) => shard.ctx.timers.add(deadline_ms, Timer::JobWait(wait_id)),
        Err(error) => send_error(shard, to, error),
    }
}

fn removed_result(
    shard: &Shard,
    vhost: &Name,
    id: JobId,
    principal: &Principal,
) -> Result<Option<Bytes>, BrokerError> {
    let key = (vhost.clone(), JobId::clone(&id));
    let removed = shard.jobs.removed_results.get(&key, shard.ctx.now.mono_ms).ok_or(JobError::Unknown(id))?;
    principal.authorize(Action::UseUnnamedQueue(Access::Read, &removed.queue), vhost)?;
    Ok(removed.result.clone())
}

/// Sends a finished job's outcome to the clients that wait for it.
pub(super) fn reply_to_waits(
    shard: &mut Shard,
    entry: &JobEntry,
    waits: Vec<CompletionWait>,
    outcome: impl Fn() -> JobReply,
) {
    // A removal alone is not synced, and a later query may report this outcome even without a waiter now.
    shard.log.request_sync();
    for wait in waits {
        // The id may have been reused in another queue since the wait began.
        let allowed =
            wait.principal.authorize(Action::UseUnnamedQueue(Access::Read, &entry.job.queue), &entry.vhost);
        let result = allowed.map(|()| Reply::Job(outcome()));
        reply::gated(shard, wait.to, result);
    }
}

/// Sends an empty reply to a wait that is still pending at its deadline.
pub(crate) fn on_wait_timeout(shard: &mut Shard, wait_id: u64) {
    if let Some(wait) = shard.jobs.waits.remove(wait_id) {
        // A timeout reports no state, and must not depend on the disk.
        reply::ungated(shard, wait.to, Ok(Reply::Job(JobReply::Waited(None))));
    }
}
