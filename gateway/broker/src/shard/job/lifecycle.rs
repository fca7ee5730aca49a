//! Pure functions that create a job and update it as it changes state.

use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::Frame;

use super::attempts::Attempt;
use crate::limits::{JOB_BACKOFF_MS_MAX, JOB_LOG_LINES_MAX, JOB_STEPS_MAX};
use crate::types::job::{
    BackoffStrategy, Job, JobFailure, JobId, JobOptions, JobPhase, JobQueuePolicy, JobReason, JobState,
    JobStep,
};
use crate::types::job_group::JobGroup;
use crate::types::job_message::{JOB_MAX_BACKOFF_ATTRIBUTE, JOB_OVERDUE_ATTRIBUTE, MaxBackoff};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// Why an attempt failed.
pub(crate) struct Failure {
    pub(crate) reason: JobReason,
    pub(crate) error: Option<Arc<str>>,
    pub(crate) stack: Option<Vec<Arc<str>>>,
    /// Prevents a retry even if attempts remain.
    pub(crate) is_final: bool,
    /// Overrides the job's `remove_on_fail` option.
    pub(crate) remove: Option<bool>,
}

impl Failure {
    /// Creates a failure that the broker detected, as opposed to one that a worker reported.
    pub(crate) fn new(reason: JobReason, error: impl Into<Arc<str>>) -> Self {
        Self { reason, error: Some(error.into()), stack: None, is_final: false, remove: None }
    }
}

/// Creates a queued job that is ready at `created_ms`.
pub(crate) fn new_job(
    id: JobId,
    queue: Name,
    options: JobOptions,
    created_ms: u64,
    first_step: JobStep,
) -> Job {
    Job {
        id,
        queue,
        phase: JobPhase::Queued,
        is_named: false,
        is_plain_message: false,
        options,
        created_ms,
        run_ms: created_ms,
        started_ms: None,
        finished_ms: None,
        attempts: 0,
        stalls: 0,
        auto_retries: 0,
        auto_retried_ms: None,
        heartbeat_ms: created_ms,
        progress: 0.0,
        progress_message: None,
        stack: None,
        result: None,
        steps: vec![first_step],
        failures: Vec::new(),
        logs: Vec::new(),
    }
}

/// Creates a job with default options for a message that another protocol published.
pub(crate) fn from_message(id: JobId, queue: Name, envelope: &Envelope) -> Job {
    let options = JobOptions {
        priority: envelope.priority.unwrap_or(0),
        newest_first: envelope.newest_first,
        ttl_ms: envelope.ttl_ms,
        ..JobOptions::default()
    };
    let first_step = step(JobState::Waiting, envelope.time_ms);
    let run_ms = envelope.time_ms.max(envelope.deliver_at_ms);
    Job { is_plain_message: true, run_ms, ..new_job(id, queue, options, envelope.time_ms, first_step) }
}

/// Builds the envelope of a queued job that becomes ready at `run_ms`.
pub(crate) fn envelope(
    queue: &Name,
    options: &JobOptions,
    group: Option<JobGroup>,
    created_ms: u64,
    run_ms: u64,
    now_ms: u64,
) -> Envelope {
    Envelope {
        keys: smallvec::smallvec![queue.clone()],
        persistent: true,
        priority: Some(options.priority).filter(|priority| *priority != 0),
        newest_first: options.newest_first,
        job_group: group,
        deliver_at_ms: if run_ms > now_ms { run_ms } else { 0 },
        expires_at_ms: expires_at_ms(options, created_ms),
        ttl_ms: options.ttl_ms,
        time_ms: now_ms,
        ..Envelope::default()
    }
}

/// Returns when a job's TTL ends, or 0 if it has none.
pub(crate) fn expires_at_ms(options: &JobOptions, created_ms: u64) -> u64 {
    options.ttl_ms.map_or(0, |ttl_ms| created_ms.saturating_add(ttl_ms).max(1))
}

/// Returns the state that clients see for a ready job.
pub(crate) fn ready_state(priority: i32) -> JobState {
    if priority > 0 { JobState::Prioritized } else { JobState::Waiting }
}

/// Creates a timeline entry.
pub(crate) fn step(state: JobState, at_ms: u64) -> JobStep {
    JobStep { state, at_ms, error: None, attempt: None }
}

/// Appends to the job's timeline, dropping the oldest entry if it is full.
pub(crate) fn record_step(job: &mut Job, step: JobStep) {
    if job.steps.len() >= JOB_STEPS_MAX {
        job.steps.remove(0);
    }
    job.steps.push(step);
}

/// Adds an ended attempt to the timeline, and clears the start that an outage may have stored for it.
pub(crate) fn record_attempt(job: &mut Job, attempt: Option<Attempt>) {
    if let Some(attempt) = attempt {
        record_step(job, step(JobState::Active, attempt.started_ms));
        job.started_ms = None;
        job.heartbeat_ms = attempt.heartbeat_ms;
    }
}

pub(crate) fn record_completion(job: &mut Job, attempt: Option<Attempt>, result: Option<Bytes>, now_ms: u64) {
    job.phase = JobPhase::Completed;
    job.finished_ms = Some(now_ms);
    // A consumer of another protocol replies before it acknowledges.
    job.result = result.or(job.result.take());
    record_attempt(job, attempt);
    job.started_ms = attempt.map(|attempt| attempt.started_ms);
    record_step(job, step(JobState::Completed, now_ms));
}

/// Counts a stalled attempt. Returns whether the job may be retried.
pub(crate) fn record_stall(
    job: &mut Job,
    attempt: Option<Attempt>,
    policy: &JobQueuePolicy,
    now_ms: u64,
) -> bool {
    job.attempts = job.attempts.saturating_add(1);
    job.stalls = job.stalls.saturating_add(1);
    record_attempt(job, attempt);
    job.heartbeat_ms = now_ms;
    job.attempts < job.options.max_attempts && job.stalls < policy.stalls_max
}

/// Adds a failure to the job's timeline and failure history.
pub(crate) fn record_failure(job: &mut Job, failure: &Failure, started_ms: Option<u64>, now_ms: u64) {
    let attempt = job.attempts;
    let error = failure.error.clone();
    job.result = None;
    record_step(
        job,
        JobStep { error: error.clone(), attempt: Some(attempt), ..step(JobState::Failed, now_ms) },
    );
    if job.failures.len() >= JOB_STEPS_MAX {
        job.failures.remove(0);
    }
    let started_ms = started_ms.unwrap_or(now_ms);
    job.failures.push(JobFailure { attempt, started_ms, failed_ms: now_ms, reason: failure.reason, error });
    if let Some(stack) = &failure.stack {
        let lines = stack.iter().map(|line| line.trim()).filter(|line| !line.is_empty());
        job.stack = Some(lines.take(job.options.stack_lines_max as usize).map(Arc::from).collect());
    }
}

pub(crate) fn last_error(job: &Job) -> Option<Arc<str>> {
    job.failures.last()?.error.clone()
}

/// Resets a finished job to run again. `auto_retries` counts automatic retries since the last manual one.
pub(crate) fn reset(job: &mut Job, auto_retries: u32, now_ms: u64) {
    job.auto_retries = auto_retries;
    job.auto_retried_ms = (auto_retries > 0).then_some(now_ms);
    job.attempts = 0;
    job.stalls = 0;
    if job.phase == JobPhase::Completed {
        job.progress = 0.0;
        job.progress_message = None;
    }
    job.failures.clear();
    job.started_ms = None;
    job.finished_ms = None;
    job.result = None;
    job.heartbeat_ms = now_ms;
    record_step(job, step(ready_state(job.options.priority), now_ms));
}

/// Trims the timeline, failures and log of an imported job to their limits, keeping the newest entries.
pub(crate) fn trim_history(job: &mut Job) {
    fn keep_last<T>(list: &mut Vec<T>, max: usize) {
        list.drain(..list.len().saturating_sub(max));
    }
    keep_last(&mut job.steps, JOB_STEPS_MAX);
    keep_last(&mut job.failures, JOB_STEPS_MAX);
    keep_last(&mut job.logs, JOB_LOG_LINES_MAX);
}

/// Returns the maximum backoff that a job's frame sets.
pub(crate) fn max_backoff(frame: &Frame) -> Option<MaxBackoff> {
    frame.attr(JOB_MAX_BACKOFF_ATTRIBUTE)?.parse().ok().map(MaxBackoff::new)
}

/// Returns how far a new job's frame moves its due time into the past.
pub(crate) fn overdue_ms(frame: &Frame) -> u64 {
    frame.attr(JOB_OVERDUE_ATTRIBUTE).and_then(|ms| ms.parse().ok()).unwrap_or(0)
}

/// Returns the delay before the next attempt. Jitter keeps jobs that failed together from retrying together.
/// A fixed delay varies by 20% either way, and an exponential one by 50%.
pub(crate) fn backoff_ms(job: &Job, max_ms: Option<u32>, random: u64) -> u64 {
    let backoff = job.options.backoff;
    let jitter = (random % 10_000) as f64 / 10_000.0;
    let base = backoff.delay_ms as f64;
    let delay = match backoff.growth {
        BackoffStrategy::Fixed => base * (0.8 + 0.4 * jitter),
        BackoffStrategy::Plain | BackoffStrategy::Exponential => {
            base * 2_f64.powi(job.attempts.min(64).cast_signed()) * (0.5 + jitter)
        }
    };
    (delay as u64).min(max_ms.map_or(JOB_BACKOFF_MS_MAX, u64::from))
}
