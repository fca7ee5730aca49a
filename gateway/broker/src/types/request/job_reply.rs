//! Replies, errors and events of the job API.
//!
//! A *watch* is a subscription to job events.

use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::Frame;

use super::job_stats::{DlqStats, JobHistory, JobStats};
use super::jobs::JobWorker;
use crate::types::flow::{ChildEnd, JobDependencies};
use crate::types::ids::Token;
use crate::types::job::{Job, JobId, JobQueuePolicy, JobRate, JobReason, JobState};
use crate::types::job_group::JobGroupInfo;
use crate::types::name::Name;
use crate::types::schedule::{PatternError, Schedule};

/// The reply to a job request.
#[derive(Debug, Clone)]
pub enum JobReply {
    /// The ids of the pushed jobs, in request order.
    Pushed(Vec<JobId>),
    /// The pulled jobs.
    Pulled(Vec<JobInfo>),
    /// The requested jobs.
    Jobs(Vec<JobInfo>),
    /// A job's metadata and state, or `None` if it does not exist.
    Job(Option<Box<(Job, JobState)>>),
    /// The indices of request entries that were skipped because they had already finished or already existed.
    Ignored(Vec<usize>),
    /// A count whose meaning depends on the request.
    Count(u64),
    /// The outcomes of a job's dependencies, in order.
    Children(Vec<ChildEnd>),
    /// The status of a job group.
    Group(JobGroupInfo),
    /// Job counts by state.
    Counts(JobCounts),
    /// A queue's rate and concurrency limits.
    Limits(JobLimits),
    /// A queue's stall and dead-letter settings.
    QueuePolicy(JobQueuePolicy),
    /// Job counts by priority.
    Priorities(Vec<(i32, u64)>),
    /// Statistics for all queues.
    Stats(Box<JobStats>),
    /// Per-minute counts of finished jobs.
    History(JobHistory),
    /// Statistics for a dead-letter queue.
    DlqStats(DlqStats),
    /// The job that holds a deduplication key.
    DeduplicationKeyOwner(Option<JobId>),
    /// Registered workers.
    Workers(Vec<JobWorker>),
    /// The requested schedules.
    Schedules(Vec<Arc<Schedule>>),
    /// Queue names.
    Queues(Vec<Name>),
    /// The ids of the removed jobs.
    Removed(Vec<JobId>),
    /// The reply to `JobRequest::Wait`: `None` if the wait timed out, and otherwise the completed job's
    /// result, which may itself be absent.
    Waited(Option<Option<Bytes>>),
    /// The reply to `JobRequest::WaitOutcome` for a failed job, with the error of its last attempt.
    Failed(Option<Arc<str>>),
    /// The request succeeded.
    Done,
    /// An event in a watched queue. Any number of these arrive under the id of the `Watch` request.
    Event(Arc<JobEvent>),
}

/// The status of a queue's rate and concurrency limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobLimits {
    /// The rate limit.
    pub rate: Option<JobRate>,
    /// The time until the rate limit expires.
    pub rate_ends_in_ms: Option<u64>,
    /// The maximum number of active jobs.
    pub concurrency: Option<u32>,
    /// Whether the concurrency limit has been reached.
    pub is_maxed: bool,
}

/// A job with its message.
#[derive(Debug, Clone)]
pub struct JobInfo {
    /// The job's metadata.
    pub job: Job,
    /// The client-visible state.
    pub state: JobState,
    /// When the current attempt started, in Unix milliseconds.
    pub active_ms: Option<u64>,
    /// The time of the last heartbeat, in Unix milliseconds.
    pub heartbeat_ms: Option<u64>,
    /// The queue's stall and dead-letter settings.
    pub queue_policy: JobQueuePolicy,
    /// The lock token. Set only in the reply to a pull.
    pub token: Option<Token>,
    /// The job's parent, children and dependencies, if any.
    pub dependencies: Option<Box<JobDependencies>>,
    /// The job's message.
    pub frame: Frame,
}

impl JobInfo {
    /// Returns the bytes that a pulled job counts against the connection's delivery window: the frame plus a
    /// fixed allowance for its metadata.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        self.frame.as_bytes().len() + 128
    }
}

/// A queue's job counts by state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobCounts {
    /// Ready jobs without a positive priority.
    pub waiting: u64,
    /// Ready jobs with a priority above 0.
    pub prioritized: u64,
    /// Delayed jobs.
    pub delayed: u64,
    /// Jobs being processed.
    pub active: u64,
    /// Retained completed jobs.
    pub completed: u64,
    /// Permanently failed jobs.
    pub failed: u64,
    /// Jobs waiting for dependencies.
    pub dependent: u64,
    /// Whether the queue is paused.
    pub is_paused: bool,
}

/// The reason a job request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// The job does not exist.
    #[error("job '{0}' not found")]
    Unknown(JobId),
    /// The operation is not valid in the job's current state.
    #[error("job '{id}' is {state:?}")]
    WrongState {
        /// The job id.
        id: JobId,
        /// The current state.
        state: JobState,
    },
    /// The job is locked and the request has no token.
    #[error("job '{0}' is locked and requires a token")]
    TokenRequired(JobId),
    /// The token does not match the job's lock.
    #[error("wrong token for job '{0}'")]
    WrongToken(JobId),
    /// The deduplication key belongs to an active job and cannot be extended.
    #[error("deduplication key is held by an active job")]
    KeyHeld,
    /// The job cannot be replaced because other jobs depend on it.
    #[error("other jobs depend on job '{0}'")]
    Needed(JobId),
    /// A dependency of a new job does not exist.
    #[error("dependency '{id}' of job {at} in the request not found")]
    NoNeed {
        /// The index of the new job in the request.
        at: usize,
        /// The missing dependency.
        id: JobId,
    },
    /// A job in the flow already exists.
    #[error("job '{0}' exists")]
    Exists(JobId),
    /// The parent does not exist.
    #[error("parent job '{0}' not found")]
    NoParent(JobId),
    /// The child does not exist.
    #[error("child job '{0}' not found")]
    NoChild(JobId),
    /// The parent is active or has finished.
    #[error("cannot add children to active or finished job '{0}'")]
    NotLinkable(JobId),
    /// The parent is not in the specified queue.
    #[error("job '{id}' is in queue '{queue}'")]
    Elsewhere {
        /// The parent's id.
        id: JobId,
        /// The parent's actual queue.
        queue: Name,
        /// The queue named in the request.
        wanted: Name,
    },
    /// The child already has a different parent.
    #[error("job '{id}' is a child of job '{owner}'")]
    Taken {
        /// The child's id.
        id: JobId,
        /// The current parent.
        owner: JobId,
    },
    /// The job has no parent.
    #[error("job '{0}' has no parent")]
    Parentless(JobId),
    /// A job cannot be its own parent.
    #[error("a job cannot be its own parent")]
    OwnParent,
    /// The job's group has reached its size limit.
    #[error("group '{name}' has reached its limit of {max} jobs")]
    GroupFull {
        /// The group name.
        name: Arc<str>,
        /// The size limit.
        max: u64,
    },
    /// A field or batch exceeds its limit.
    #[error("{what} too large: {size} {unit}, maximum is {max}")]
    TooLarge {
        /// The field or batch.
        what: &'static str,
        /// The actual size.
        size: usize,
        /// The unit of `size` and `max`.
        unit: &'static str,
        /// The limit.
        max: usize,
    },
    /// The schedule's timing is invalid.
    #[error("cron expression: {0}")]
    Pattern(PatternError),
}

/// An event in a watched job queue.
#[derive(Debug, Clone)]
pub struct JobEvent {
    /// A sequence number that keeps increasing across restarts. At most 2^53.
    pub number: u64,
    /// The event type and its data.
    pub kind: JobEventKind,
    /// The queue name.
    pub queue: Name,
    /// The job, or `None` for an event about the whole queue.
    pub id: Option<JobId>,
    /// The time of the event, in Unix milliseconds.
    pub at_ms: u64,
    /// The job's message, for failures. See also [`Self::removes_completed_job`].
    pub frame: Option<Frame>,
}

impl JobEvent {
    /// Returns whether this is the `Removed` event of a job that had completed. Such an event has an empty
    /// frame of the type [`JOB_COMPLETED_TYPE`](crate::JOB_COMPLETED_TYPE).
    #[must_use]
    pub fn removes_completed_job(&self) -> bool {
        matches!(self.kind, JobEventKind::Removed) && self.frame.is_some()
    }

    /// Returns the bytes that count against the connection's delivery window: the frame, the result or text,
    /// and a fixed allowance for the other fields.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        let result = match &self.kind {
            JobEventKind::Completed(result) => result.as_ref().map_or(0, Bytes::len),
            JobEventKind::Failed { error: text, .. }
            | JobEventKind::Progress(_, text)
            | JobEventKind::Notification(JobNotification::ChildDied(_, text)) => {
                text.as_deref().map_or(0, str::len)
            }
            _ => 0,
        };
        self.frame.as_ref().map_or(0, |frame| frame.as_bytes().len()) + result + 128
    }
}

/// The type of a job event.
#[derive(Debug, Clone)]
pub enum JobEventKind {
    /// The job was created.
    Pushed,
    /// The job was delivered to a worker.
    Pulled,
    /// The job completed, with an optional result.
    Completed(Option<Bytes>),
    /// An attempt failed.
    Failed {
        /// The error message.
        error: Option<Arc<str>>,
        /// Whether this was the last attempt.
        is_final: bool,
    },
    /// The job will be retried.
    Retried,
    /// The worker reported progress, with an optional message.
    Progress(f64, Option<Arc<str>>),
    /// The job stalled.
    Stalled {
        /// The number of stalls so far.
        count: u32,
        /// Whether the job will be retried.
        goes_on: bool,
    },
    /// The job was removed.
    Removed,
    /// An active job started waiting for its children.
    Dependent,
    /// An active job was delayed by this many milliseconds.
    Delayed(u64),
    /// A push was deduplicated.
    Duplicated,
    /// The queue was paused.
    Paused,
    /// The queue was resumed.
    Resumed,
    /// A notification that only watchers of all queues receive.
    Notification(JobNotification),
}

/// A supplementary job event, for dashboards.
#[derive(Debug, Clone)]
pub enum JobNotification {
    /// The job was moved to the dead-letter queue.
    DeadLettered(JobReason),
    /// The job failed permanently. Carries its parent's id and the error.
    ChildDied(JobId, Option<Arc<str>>),
    /// All of the job's children have completed. Carries their number.
    ChildrenDone(usize),
    /// The job expired. Carries its TTL and its age, in milliseconds.
    Expired(u64, u64),
    /// The job's lock expired.
    LockOver,
    /// The job was retried automatically from the dead-letter queue.
    AutoRetried,
    /// The named schedule fired.
    Due(Arc<str>, ScheduleOutcome),
}

/// The result of firing a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScheduleOutcome {
    /// A job was created, or an equivalent one already exists.
    Made,
    /// The run was skipped because the queue has no worker.
    Unserved,
    /// Creating the job failed with this error.
    Refused(String),
}
