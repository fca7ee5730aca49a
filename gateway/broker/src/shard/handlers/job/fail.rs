//! Failed attempts. The job is retried after a backoff, or moves to the dead-letter queue (DLQ).
//!
//! A job is *released* once its lease has ended. A *flow* is a tree of parent and child jobs.

use super::complete::reply_to_waits;
use super::dlq::move_to_dlq;
use super::events::{emit, emit_with_frame, frame_if_watched, notify};
use super::flows::{ParentFailure, on_child_failed};
use super::locks::{release_job, settle_released};
use super::messages::convert_routed;
use super::response::JobResult;
use super::results::send_reply;
use super::storage::{remove_job, requeue_job};
use crate::access::Principal;
use crate::invariant::Invariant as _;
use crate::record::SeqSet;
use crate::shard::handlers::{Shard, settle, trace};
use crate::shard::job::flows::{hides_error, job_key};
use crate::shard::job::lifecycle::Failure;
use crate::shard::job::{Attempt, Location, dlq, lifecycle};
use crate::shard::timers::Timer;
use crate::state::JobEntry;
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{Job, JobFailure, JobId, JobPhase, JobReason, JobState, JobStep};
use crate::types::job_message::{JobOutcome, MaxBackoff};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobEventKind, JobFail, JobNotification, JobReply};

/// A timer stays in memory after its attempt has ended, so a longer timeout uses several in turn.
const TIMEOUT_TIMER_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// What a parent quotes instead of an error that its readers may not be allowed to see.
const HIDDEN_ERROR: &str = "see that job for its error";

/// Fails an attempt at its worker's request.
pub(super) fn fail_job(
    shard: &mut Shard,
    vhost: &Name,
    request: JobFail,
    principal: &Principal,
) -> JobResult {
    let state = shard.log.logged();
    let current = shard.jobs.attempts.validate_lock(state, vhost, &request.id, request.token)?;
    let Some(entry) = current.and_then(|((queue, seq), _)| state.jobs.at(queue, seq.0)) else {
        // The attempt has already ended. The reply lists the ignored jobs by their index in the request.
        return Ok(JobReply::Ignored(vec![0]));
    };
    let JobFail { error, stack, is_final, remove, .. } = request;
    let stack = Some(stack).filter(|lines| !lines.is_empty());
    let failure = Failure { reason: JobReason::Attempts, error: error.clone(), stack, is_final, remove };
    let reply_to = entry.reply_to.as_deref().filter(|_| !allows_retry(&entry.job, &failure));
    fail_attempt(shard, &entry, current.map(|(_, attempt)| attempt), failure);
    if let Some(to) = reply_to {
        send_reply(shard, vhost, principal, to, JobOutcome::Failed(error.as_deref().unwrap_or("job failed")));
    }
    Ok(JobReply::Ignored(Vec::new()))
}

/// Fails the jobs among messages that a consumer rejected. Returns the other messages.
pub(crate) fn on_rejected(shard: &mut Shard, queue: QueueId, seqs: SeqSet) -> SeqSet {
    convert_routed(shard, queue, &seqs);
    settle_released(shard, queue, seqs, |shard, entry, attempt| {
        fail_attempt(shard, &entry, attempt, Failure::new(JobReason::Attempts, "rejected"));
    })
}

/// Sets the timer of an attempt that times out at the service time `due_ms`.
pub(super) fn arm_timeout(shard: &mut Shard, (queue, seq): Location, started_ms: u64, due_ms: u64) {
    let due_ms = due_ms.min(shard.ctx.served().mono_ms.saturating_add(TIMEOUT_TIMER_MS_MAX));
    shard.ctx.timers.add(due_ms, Timer::JobTimeout(queue, seq.0, started_ms));
}

/// Fails the attempt that began at `started_ms` if it is still running and its time is up.
pub(crate) fn on_timeout(shard: &mut Shard, queue: QueueId, seq: u64, started_ms: u64) {
    let Some(attempt) = shard.jobs.attempts.started_at((queue, Seq(seq)), started_ms) else { return };
    let Some(entry) = shard.log.logged().jobs.at(queue, seq).invariant("an attempt has a job") else {
        return;
    };
    let long_timeout_ms = entry.job.options.timeout_ms.filter(|ms| *ms > TIMEOUT_TIMER_MS_MAX);
    let now = shard.ctx.served();
    let remaining_ms =
        long_timeout_ms.map_or(0, |ms| attempt.timed_from_ms.saturating_add(ms).saturating_sub(now.wall_ms));
    if remaining_ms > 0 {
        let due_ms = now.mono_ms.saturating_add(remaining_ms);
        return arm_timeout(shard, entry.location, started_ms, due_ms);
    }
    if shard.consumers.is_uncounted(attempt.holder, Seq(seq)) {
        return settle::requeue_uncounted(shard, attempt.holder, vec![Seq(seq)]);
    }
    shard.jobs.attempts.retire_token(Some(attempt));
    fail_attempt(shard, &entry, Some(attempt), Failure::new(JobReason::Timeout, "Job timeout exceeded"));
}

fn allows_retry(job: &Job, failure: &Failure) -> bool {
    !failure.is_final && job.attempts.saturating_add(1) < job.options.max_attempts
}

/// Releases a job and records the failure. Then retries the job, or fails it permanently.
pub(super) fn fail_attempt(
    shard: &mut Shard,
    entry: &JobEntry,
    attempt: Option<Attempt>,
    mut failure: Failure,
) {
    let error = if failure.reason == JobReason::Timeout { "timeout" } else { "failed" };
    trace::on_failed(shard, entry.location.0, &SeqSet::one(entry.location.1), error);
    release_job(shard, entry);
    let now_ms = shard.ctx.now.wall_ms;
    let started_ms = attempt.map(|attempt| attempt.started_ms);
    let mut job = entry.job.clone();
    job.attempts = job.attempts.saturating_add(1);
    let will_retry = allows_retry(&entry.job, &failure);
    if will_retry && failure.reason == JobReason::Attempts {
        failure.reason = JobReason::Explicit;
    }
    lifecycle::record_attempt(&mut job, attempt);
    lifecycle::record_failure(&mut job, &failure, started_ms, now_ms);
    if !will_retry {
        job.started_ms = started_ms;
        return fail_permanently(shard, entry, job, failure);
    }

    let frame = frame_if_watched(shard, entry);
    shard.jobs.attempts.retire_token(attempt);
    job.started_ms = None;
    let waiting = JobStep { attempt: Some(job.attempts + 1), ..lifecycle::step(JobState::Waiting, now_ms) };
    lifecycle::record_step(&mut job, waiting);
    requeue_with_backoff(shard, entry, job);
    emit_with_frame(shard, entry, JobEventKind::Failed { error: failure.error, is_final: false }, frame);
    emit(shard, entry, JobEventKind::Retried);
}

pub(super) fn requeue_with_backoff(shard: &mut Shard, entry: &JobEntry, job: Job) {
    let delay_ms =
        lifecycle::backoff_ms(&job, entry.max_backoff.map(MaxBackoff::ms), shard.ctx.ids.next_u64());
    requeue_job(shard, entry, job, shard.ctx.now.wall_ms.saturating_add(delay_ms));
}

/// Finishes a released job whose last failure has been recorded, and emits its `Failed` event.
pub(super) fn fail_permanently(shard: &mut Shard, entry: &JobEntry, job: Job, failure: Failure) {
    let frame = frame_if_watched(shard, entry);
    let remove = failure.remove.unwrap_or(job.options.remove_on_fail);
    let parent = finish_failed(shard, entry, job, remove);
    fail_ancestors(shard, parent);
    emit_with_frame(shard, entry, JobEventKind::Failed { error: failure.error, is_final: true }, frame);
}

/// Moves a queued or active job to the DLQ, regardless of its remaining attempts and of `remove_on_fail`.
pub(super) fn discard_job(shard: &mut Shard, entry: &JobEntry) {
    let now_ms = shard.ctx.now.wall_ms;
    let attempt = release_job(shard, entry);
    let mut job = entry.job.clone();
    lifecycle::record_attempt(&mut job, attempt);
    job.started_ms = attempt.map(|attempt| attempt.started_ms);
    job.failures.push(JobFailure {
        attempt: job.attempts,
        started_ms: job.started_ms.unwrap_or(now_ms),
        failed_ms: now_ms,
        reason: JobReason::Discarded,
        error: None,
    });
    let parent = finish_failed(shard, entry, job, false);
    fail_ancestors(shard, parent);
}

/// Propagates a failure up a flow. This is a loop because flows can be arbitrarily deep.
pub(super) fn fail_ancestors(shard: &mut Shard, mut next: Option<ParentFailure>) {
    while let Some(ParentFailure { parent, failure }) = next {
        let mut job = Job { started_ms: None, ..parent.job.clone() };
        lifecycle::record_failure(&mut job, &failure, None, shard.ctx.now.wall_ms);
        let frame = frame_if_watched(shard, &parent);
        next = finish_failed(shard, &parent, job, parent.job.options.remove_on_fail);
        emit_with_frame(shard, &parent, JobEventKind::Failed { error: failure.error, is_final: true }, frame);
    }
}

/// Removes a failed job or moves it to the DLQ. Returns its parent if that has to fail too.
fn finish_failed(shard: &mut Shard, entry: &JobEntry, mut job: Job, remove: bool) -> Option<ParentFailure> {
    // Removing the job also removes its links.
    let links = shard.log.logged().jobs.flows.get(&job_key(entry)).cloned();
    let is_hidden = links.as_ref().is_some_and(|links| hides_error(shard.log.logged(), entry, links));
    job.phase = JobPhase::Failed;
    job.finished_ms = Some(shard.ctx.now.wall_ms);
    if remove {
        remove_job(shard, entry, RemovalReason::Rejected);
    } else {
        move_to_dlq(shard, entry, &job);
        notify(shard, entry, JobNotification::DeadLettered(dlq::failure_reason(&job)));
    }
    let error = lifecycle::last_error(&job);
    let waits = shard.jobs.waits.take_for_failed_job(entry);
    reply_to_waits(shard, entry, waits, || JobReply::Failed(error.clone()));
    let links = links?;
    if let Some((parent, _)) = &links.parent {
        notify(shard, entry, JobNotification::ChildDied(JobId::clone(parent), error.clone()));
    }
    on_child_failed(shard, entry, &links, if is_hidden { Some(HIDDEN_ERROR) } else { error.as_deref() })
}
