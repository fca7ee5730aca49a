//! Job metadata and queue policies.
//!
//! A job is a queue message with a lifecycle. A job that fails permanently is *dead* and stays in its queue's
//! dead-letter queue (DLQ). All timestamps are in milliseconds since the Unix epoch.

use std::sync::Arc;

use bytes::Bytes;

use crate::types::ids::Token;
use crate::types::name::Name;
use crate::types::schedule::Timing;

/// A job id, either supplied by the client or generated as a version 7 UUID.
pub type JobId = Arc<str>;

/// A job's metadata, without its message. Results and strings are opaque to the broker, and timestamps are in
/// Unix milliseconds.
#[derive(Debug, Clone, PartialEq)]
pub struct Job {
    /// The job id, unique within the vhost.
    pub id: JobId,
    /// The job's queue.
    pub queue: Name,
    /// The durable lifecycle phase.
    pub phase: JobPhase,
    /// Whether the client supplied the id.
    pub is_named: bool,
    /// Whether the job is only passing through: it was published as a plain message rather than pushed as a
    /// job. Such a job is removed on completion unless its worker overrides that.
    pub is_plain_message: bool,
    /// The job's options, which control ordering, retries and removal.
    pub options: JobOptions,
    /// The creation time, which the client may override.
    pub created_ms: u64,
    /// When the job becomes or became ready.
    pub run_ms: u64,
    /// When the most recent finished attempt started. After an outage, it may be the start of the running attempt.
    pub started_ms: Option<u64>,
    /// When the job completed or failed permanently.
    pub finished_ms: Option<u64>,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The number of attempts that failed through lock expiry or missed heartbeats.
    pub stalls: u32,
    /// The number of automatic retries from the dead-letter queue (DLQ) since the last manual retry.
    pub auto_retries: u32,
    /// The time of the last automatic DLQ retry.
    pub auto_retried_ms: Option<u64>,
    /// The time of the last heartbeat or requeue.
    pub heartbeat_ms: u64,
    /// The progress from 0 to 100, or NaN.
    pub progress: f64,
    /// The message reported with the progress.
    pub progress_message: Option<Arc<str>>,
    /// Stack trace of the last failure.
    pub stack: Option<Vec<Arc<str>>>,
    /// The result, if any.
    pub result: Option<Bytes>,
    /// The state transitions, oldest first, up to `limits::JOB_STEPS_MAX`.
    pub steps: Vec<JobStep>,
    /// The failed attempts, oldest first, up to `limits::JOB_STEPS_MAX`.
    pub failures: Vec<JobFailure>,
    /// The log lines, oldest first, up to `limits::JOB_LOG_LINES_MAX`.
    pub logs: Vec<JobLogLine>,
}

/// Options that control how a job is ordered, retried and removed.
///
/// # Examples
///
/// ```
/// use framegate_broker::{BackoffStrategy, JobBackoff, JobOptions};
///
/// // Try five times, about 30 seconds apart.
/// let options = JobOptions {
///     max_attempts: 5,
///     backoff: JobBackoff { delay_ms: 30_000, growth: BackoffStrategy::Fixed },
///     ..JobOptions::default()
/// };
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobOptions {
    /// Jobs with a higher priority run first.
    pub priority: i32,
    /// Whether the job goes to the front of its priority level (LIFO).
    pub newest_first: bool,
    /// The number of attempts before the job fails permanently. At least 1.
    pub max_attempts: u32,
    /// The delay between attempts.
    pub backoff: JobBackoff,
    /// The job is removed if it has not been pulled within this time of its creation.
    pub ttl_ms: Option<u64>,
    /// The time limit for one attempt.
    pub timeout_ms: Option<u64>,
    /// The heartbeat timeout for an attempt without a lock, or `None` for the queue's setting.
    pub stall_ms: Option<u64>,
    /// Whether to remove the job when it completes.
    pub remove_on_complete: bool,
    /// Whether to remove the job when it fails permanently.
    pub remove_on_fail: bool,
    /// The maximum number of stack trace lines to store.
    pub stack_lines_max: u32,
    /// A deduplication key, unique among the queue's queued and active jobs.
    pub unique: Option<JobUnique>,
    /// The rule for creating a successor when the job completes.
    pub repeat: Option<Box<JobRepeat>>,
}

impl Default for JobOptions {
    /// Returns three attempts with an exponential backoff based on one second.
    fn default() -> Self {
        Self {
            priority: 0,
            newest_first: false,
            max_attempts: 3,
            backoff: JobBackoff { delay_ms: 1000, growth: BackoffStrategy::Plain },
            ttl_ms: None,
            timeout_ms: None,
            stall_ms: None,
            remove_on_complete: false,
            remove_on_fail: false,
            stack_lines_max: 10,
            unique: None,
            repeat: None,
        }
    }
}

/// The recurrence of a repeating job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRepeat {
    /// The interval or cron expression.
    pub timing: Timing,
    /// The number of earlier occurrences.
    pub count: u64,
    /// The maximum number of repetitions, or `None` for no limit.
    pub max: Option<u64>,
    /// The earliest time of an occurrence, in Unix milliseconds.
    pub from_ms: Option<u64>,
    /// The latest time of an occurrence, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// A delay added to every occurrence.
    pub offset_ms: u64,
    /// The scheduled time of this occurrence, in Unix milliseconds.
    pub last_ms: Option<u64>,
    /// The next occurrence, once it has been created.
    pub successor: Option<JobId>,
}

/// A job's deduplication key and conflict policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobUnique {
    /// The key.
    pub key: Arc<str>,
    /// When the key expires, in Unix milliseconds. `None` holds it until the job finishes, and 0 means that
    /// another job has taken it over.
    pub until_ms: Option<u64>,
    /// The TTL with which the key was set.
    pub ttl_ms: Option<u64>,
    /// Whether a duplicate restarts the TTL.
    pub extend: bool,
    /// Whether a duplicate replaces the existing job.
    pub replace: bool,
}

impl JobUnique {
    /// Returns the key that keeps the runs of a schedule from overlapping, because a job holds it until it finishes.
    #[must_use]
    pub fn for_schedule(name: &str) -> Self {
        Self {
            key: format!("cron:{name}").into(),
            until_ms: None,
            ttl_ms: None,
            extend: false,
            replace: false,
        }
    }
}

/// The delay between the attempts of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobBackoff {
    /// The base delay.
    pub delay_ms: u64,
    /// How the delay grows.
    pub growth: BackoffStrategy,
}

/// How a backoff grows with the attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackoffStrategy {
    /// The client gave only a delay. Behaves like `Exponential`.
    Plain,
    /// The delay is constant.
    Fixed,
    /// The delay doubles with each attempt.
    Exponential,
}

/// The lifecycle phase stored in the log. Unlike [`JobState`], it does not distinguish active jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum JobPhase {
    /// Waiting, delayed or active.
    Queued,
    /// Completed successfully.
    Completed,
    /// Failed permanently.
    Failed,
    /// Waiting for other jobs.
    Dependent,
}

impl JobPhase {
    /// Returns whether the job has neither completed nor failed permanently.
    pub(crate) fn is_unfinished(self) -> bool {
        matches!(self, Self::Queued | Self::Dependent)
    }
}

/// A job's state as clients see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum JobState {
    /// Ready to run.
    Waiting,
    /// Ready, with a priority above 0.
    Prioritized,
    /// Waiting for its delay to elapse.
    Delayed,
    /// Being processed by a worker.
    Active,
    /// Completed successfully.
    Completed,
    /// Failed permanently.
    Failed,
    /// Waiting for other jobs.
    Dependent,
}

/// A state transition in a job's timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobStep {
    /// The new state.
    pub state: JobState,
    /// The time of the transition, in Unix milliseconds.
    pub at_ms: u64,
    /// The error, if an attempt failed.
    pub error: Option<Arc<str>>,
    /// The attempt number, if an attempt failed.
    pub attempt: Option<u32>,
}

/// An attempt that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobFailure {
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// When the attempt started, in Unix milliseconds.
    pub started_ms: u64,
    /// When the attempt failed, in Unix milliseconds.
    pub failed_ms: u64,
    /// The cause of the failure.
    pub reason: JobReason,
    /// The error reported by the worker.
    pub error: Option<Arc<str>>,
}

/// The cause of a job failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobReason {
    /// The worker reported a failure, and the job will be retried.
    Explicit,
    /// The worker reported a failure on the final attempt.
    Attempts,
    /// The attempt timed out.
    Timeout,
    /// The job stalled.
    Stalled,
    /// A client discarded the job.
    Discarded,
}

/// The rate and concurrency limits of a job queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobRules {
    /// The rate limit.
    pub rate: Option<JobRate>,
    /// The maximum number of active jobs across all workers. At least 1.
    pub concurrency: Option<u32>,
}

/// A job queue's settings for stall detection and for its dead-letter queue (DLQ).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobQueuePolicy {
    /// Whether stall detection is enabled for attempts without a lock.
    pub detects_stalls: bool,
    /// The time without a heartbeat after which a job is stalled.
    pub heartbeat_timeout_ms: u64,
    /// The period at the start of an attempt during which it cannot stall.
    pub grace_ms: u64,
    /// The number of stalls after which a job fails permanently. At least 1.
    pub stalls_max: u32,
    /// Whether jobs in the DLQ are retried automatically.
    pub auto_retry: bool,
    /// The delay before the first automatic retry. It doubles with each retry.
    pub auto_retry_delay_ms: u64,
    /// The maximum number of automatic retries.
    pub auto_retries_max: u32,
    /// How long jobs stay in the DLQ, or `None` for no limit.
    pub dlq_retention_ms: Option<u64>,
    /// The capacity of the DLQ, at least 1. The oldest jobs are evicted first.
    pub dlq_capacity: u32,
}

impl Default for JobQueuePolicy {
    fn default() -> Self {
        Self {
            detects_stalls: true,
            heartbeat_timeout_ms: 30_000,
            grace_ms: 5000,
            stalls_max: 3,
            auto_retry: false,
            auto_retry_delay_ms: 3_600_000,
            auto_retries_max: 3,
            dlq_retention_ms: Some(7 * 86_400_000),
            dlq_capacity: 10_000,
        }
    }
}

impl JobQueuePolicy {
    /// Returns when a failed job will be retried automatically, in Unix milliseconds.
    #[must_use]
    pub fn auto_retry_ms(&self, job: &Job) -> Option<u64> {
        let can_retry = self.auto_retry && job.auto_retries < self.auto_retries_max;
        let wait_ms = self.auto_retry_delay_ms.saturating_mul(1 << job.auto_retries.min(32));
        job.finished_ms.filter(|_| can_retry).map(|at| at.saturating_add(wait_ms))
    }

    /// Returns when a failed job expires from the DLQ, in Unix milliseconds.
    #[must_use]
    pub fn removal_ms(&self, job: &Job) -> Option<u64> {
        Some(job.finished_ms?.saturating_add(self.dlq_retention_ms?))
    }
}

/// A token-bucket rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobRate {
    /// The number of jobs per period. At least 1.
    pub max: u32,
    /// The length of the period. At least 1.
    pub per_ms: u64,
    /// When the limit expires, in Unix milliseconds, or `None` if it does not.
    pub until_ms: Option<u64>,
}

/// The number of jobs that finished in a queue during one minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct JobMinute {
    /// Minutes since the Unix epoch.
    pub(crate) minute: u64,
    /// The completed and failed counts, in that order.
    pub(crate) finished: [u32; 2],
}

/// A line of a job's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobLogLine {
    /// When the line was written, in Unix milliseconds.
    pub at_ms: u64,
    /// The severity: 0 for info, 1 for warning, 2 for error.
    pub level: u8,
    /// The line.
    pub text: Arc<str>,
}

/// A worker's lock on a job. It is logged, so the token remains valid across a broker restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobLock {
    pub(crate) token: Token,
    /// When the attempt started, plus the outages since then.
    pub(crate) started_ms: u64,
    /// When the lock was last renewed, plus the outages since then.
    pub(crate) renewed_ms: u64,
    /// The lock duration, measured from the last renewal.
    pub(crate) lock_ms: u64,
}
