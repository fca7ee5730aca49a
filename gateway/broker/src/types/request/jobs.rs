//! Requests of the job API. Job data, results and strings are opaque to the broker.

use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::Frame;

use super::job_stats::{DlqFilter, DlqList};
use super::restored::RestoredJob;
use crate::types::flow::NewDependencies;
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{JobId, JobOptions, JobRate, JobState};
use crate::types::job_group::{JobGroup, JobGroupChange, JobSelector, NewGroup};
use crate::types::message::Dedup;
use crate::types::name::Name;
use crate::types::schedule::{NewSchedule, Schedule};

/// A job request. The requests of a batch are processed in order.
#[derive(Debug, Clone)]
pub enum JobRequest {
    /// Creates jobs. Replies with `JobReply::Pushed` once they are durable.
    Push(Vec<NewJob>),
    /// Creates jobs atomically. They must have new ids and depend only on each other. Replies with
    /// `JobReply::Jobs` once they are durable, or with `JobReply::Ignored` if [`NewJob::dedup`] marks a retry.
    PushFlow(Vec<NewJob>),
    /// Imports jobs atomically, preserving their state. Once they are durable, replies with
    /// `JobReply::Ignored`, which lists the jobs skipped because their ids exist.
    Restore(Vec<RestoredJob>),
    /// Pulls jobs. Replies with `JobReply::Pulled`.
    Pull(JobPull),
    /// Completes jobs. A wrong token fails the whole request. Finished jobs are ignored, as are unknown jobs
    /// in a batch of several. Replies with `JobReply::Ignored` once durable.
    Ack(Vec<JobAck>),
    /// Fails an attempt. Replies with `JobReply::Ignored` once durable.
    Fail(JobFail),
    /// Extends locks. Replies with the `JobReply::Count` of extended jobs.
    Extend(Vec<JobExtend>),
    /// Updates the progress of an active job.
    Progress {
        /// The job id.
        id: JobId,
        /// The progress from 0 to 100, or NaN.
        progress: f64,
        /// A progress message, or `None` to keep the current one.
        message: Option<Arc<str>>,
    },
    /// Appends a line to a job's log.
    Log {
        /// The job id.
        id: JobId,
        /// The severity: 0 for info, 1 for warning, 2 for error.
        level: u8,
        /// The line.
        text: Arc<str>,
    },
    /// Truncates a job's log.
    ClearLog {
        /// The job id.
        id: JobId,
        /// The number of newest lines to keep.
        keep: u32,
    },
    /// Gets a job with its message. Replies with `JobReply::Jobs`.
    Get(JobId),
    /// Gets a job's metadata. Replies with `JobReply::Job`.
    Peek(JobId),
    /// Lists a queue's jobs in creation order. Replies with `JobReply::Jobs`.
    List(JobList),
    /// Counts a queue's jobs by state. Replies with `JobReply::Counts`.
    Counts(Name),
    /// Lists the queues that have jobs. Replies with `JobReply::Queues`.
    Queues,
    /// Pauses (`true`) or resumes (`false`) a queue.
    Pause(Name, bool),
    /// Sets or clears a queue's rate limit.
    SetRate(Name, Option<JobRate>),
    /// Sets or clears a queue's concurrency limit.
    SetConcurrency(Name, Option<u32>),
    /// Updates a queue's stall and dead-letter settings.
    SetQueuePolicy(Name, JobQueuePolicyChange),
    /// Gets a queue's stall and dead-letter settings. Replies with `JobReply::QueuePolicy`.
    QueuePolicy(Name),
    /// Gets a queue's limits. Replies with `JobReply::Limits`.
    Limits(Name),
    /// Removes a queue's queued jobs. Replies with `JobReply::Count`.
    Drain(Name),
    /// Removes all of a queue's jobs and job state.
    Obliterate(Name),
    /// Removes old jobs. Replies with `JobReply::Removed`.
    Clean {
        /// The queue.
        queue: Name,
        /// The age above which jobs are removed.
        grace_ms: u64,
        /// The state to clean, or `None` for queued jobs.
        state: Option<JobState>,
        /// The maximum number of jobs to remove.
        max: u32,
    },
    /// Gets the outcomes of a job's dependencies. Replies with `JobReply::Children`.
    Children(JobId),
    /// Makes one job the child of another.
    SetParent {
        /// The child's id.
        child: JobId,
        /// The parent's id.
        parent: JobId,
    },
    /// Detaches an unfinished job from its parent. Replies with a `JobReply::Count` of 0 if no parent was
    /// waiting for it.
    RemoveParent(JobId),
    /// Removes a job's unstarted children.
    RemoveChildren(JobId),
    /// Updates a job group's limits. Replies with a `JobReply::Count` of 0 if nothing changed.
    ChangeGroup(Name, JobGroup, JobGroupChange),
    /// Gets the status of a job group. Replies with `JobReply::Group`.
    Group(Name, JobGroup),
    /// Counts the queued jobs that belong to a group. Replies with `JobReply::Count`.
    CountGrouped(Name),
    /// Modifies one job. Requeueing, delaying, discarding or suspending a locked job requires its lock token.
    Change(JobId, Option<Token>, JobChange),
    /// Retries jobs from the dead-letter queue. Replies with `JobReply::Count`.
    RetryDlq {
        /// The queue.
        queue: Name,
        /// Restricts the request to one job.
        id: Option<JobId>,
        /// Restricts the request to matching jobs.
        filter: DlqFilter,
        /// The maximum number of jobs to retry, oldest first.
        max: u32,
    },
    /// Lists a dead-letter queue. Replies with `JobReply::Jobs`.
    ListDlq(DlqList),
    /// Gets statistics for a dead-letter queue. Replies with `JobReply::DlqStats`.
    DlqStats(Name),
    /// Requeues completed jobs. Replies with `JobReply::Count`.
    RetryCompleted {
        /// The queue.
        queue: Name,
        /// Restricts the request to one job.
        id: Option<JobId>,
        /// The latest completion time to include, in Unix milliseconds.
        until_ms: Option<u64>,
        /// The maximum number of jobs to requeue, oldest first.
        max: u32,
    },
    /// Makes up to this many delayed jobs ready, oldest first. Replies with `JobReply::Count`.
    PromoteAll(Name, u32),
    /// Counts queued jobs by priority, excluding active ones. Replies with `JobReply::Priorities`.
    Priorities(Name),
    /// Finds the job that holds a deduplication key. Replies with `JobReply::DeduplicationKeyOwner`.
    FindDeduplicationKey(Name, Arc<str>),
    /// Releases a deduplication key. Replies with `JobReply::Count`.
    ReleaseDeduplicationKey(Name, Arc<str>),
    /// Releases a job's deduplication key. Replies with a `JobReply::Count` of 0 if it holds none.
    ReleaseDeduplicationKeyOf(JobId),
    /// Registers a worker until its connection closes or it sends no heartbeat for `limits::JOB_WORKER_MS`.
    /// Replies with that worker in `JobReply::Workers`.
    Register(JobWorker),
    /// Records a worker heartbeat, optionally with its active, completed and failed counts. Replies with a
    /// `JobReply::Count` of 0 for an unknown worker.
    WorkerHeartbeat(Arc<str>, Option<[u64; 3]>),
    /// Unregisters a worker. Replies with a `JobReply::Count` of 0 for an unknown worker.
    Unregister(Arc<str>),
    /// Lists the vhost's workers. Replies with `JobReply::Workers`.
    Workers,
    /// Creates or replaces a schedule. Replies with that schedule in `JobReply::Schedules`.
    Schedule {
        /// The schedule name, unique within the vhost.
        name: Arc<str>,
        /// The job template and timing.
        what: Box<NewSchedule>,
        /// Whether a new schedule fires immediately.
        at_once: bool,
    },
    /// Imports a schedule and assigns it a new number. Replies with `JobReply::Ignored`, which contains 0 if
    /// the name exists and the import was skipped.
    RestoreSchedule(Box<Schedule>),
    /// Lists all schedules in creation order, or only the named one. Replies with `JobReply::Schedules`.
    Schedules(Option<Arc<str>>),
    /// Deletes a schedule. Replies with a `JobReply::Count` of 0 if it does not exist.
    DeleteSchedule(Arc<str>),
    /// Removes jobs from the dead-letter queue. Replies with `JobReply::Count`.
    PurgeDlq {
        /// The queue.
        queue: Name,
        /// Restricts the request to one job.
        id: Option<JobId>,
    },
    /// Waits up to this many milliseconds for a job to complete. Replies with `JobReply::Waited`. A job that
    /// was removed on completion is still found for up to a minute.
    Wait(JobId, u64),
    /// Like `Wait`, but a job that fails for good also ends the wait, with `JobReply::Failed`.
    WaitOutcome(JobId, u64),
    /// Replaces the connection's job event subscription. `None` unsubscribes.
    Watch(Option<JobWatch>),
    /// Trims a queue's retained events to this many. Replies with `JobReply::Count`.
    TrimEvents(Name, u64),
    /// Gets statistics for all queues. Replies with `JobReply::Stats`.
    Stats,
    /// Gets per-minute counts of completed (`true`) or failed (`false`) jobs. Replies with
    /// `JobReply::History`.
    History(Name, bool),
    /// Releases unused memory in the job tables.
    Compact,
}

/// A partial update of a `JobQueuePolicy`. `None` leaves a field unchanged, and values below a field's
/// minimum are raised to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobQueuePolicyChange {
    /// Enables or disables stall detection.
    pub detects_stalls: Option<bool>,
    /// The heartbeat timeout.
    pub heartbeat_timeout_ms: Option<u64>,
    /// The grace period at the start of an attempt.
    pub grace_ms: Option<u64>,
    /// The maximum number of stalls.
    pub stalls_max: Option<u32>,
    /// Enables or disables automatic retries from the dead-letter queue.
    pub auto_retry: Option<bool>,
    /// The delay before the first automatic retry.
    pub auto_retry_delay_ms: Option<u64>,
    /// The maximum number of automatic retries.
    pub auto_retries_max: Option<u32>,
    /// The retention of failed jobs. `Some(None)` removes the limit.
    pub dlq_retention_ms: Option<Option<u64>>,
    /// The capacity of the dead-letter queue.
    pub dlq_capacity: Option<u32>,
}

/// A modification of one job.
#[derive(Debug, Clone)]
pub enum JobChange {
    /// Removes the job unless it is active or has failed. Other jobs may still depend on a completed one.
    Cancel,
    /// Removes a job that is waiting for an attempt.
    CancelPending,
    /// Makes a waiting or delayed job due at this calendar time, in Unix milliseconds.
    Reschedule(u64),
    /// Makes a delayed job ready.
    Promote,
    /// Makes the job ready, whatever its state.
    Requeue,
    /// Delays the job by this many milliseconds. An active job returns to its queue.
    Delay(u64),
    /// Moves the job to the dead-letter queue.
    Discard,
    /// Suspends an active job until its children finish. A job without children waits for the next one added.
    AwaitChildren,
    /// Changes the priority of a queued job.
    Priority {
        /// The new priority.
        priority: i32,
        /// Whether the job goes to the front of its priority level, or `None` to keep the setting.
        newest_first: Option<bool>,
    },
    /// Replaces the message of an unfinished job.
    Message(Frame),
}

/// A subscription to job events.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobWatch {
    /// The queue to watch, or `None` for all readable queues.
    pub queue: Option<Name>,
    /// Replays the retained events after this number. With `None`, only new events are sent.
    pub after: Option<u64>,
}

/// A job to create.
#[derive(Debug, Clone)]
pub struct NewJob {
    /// The queue, which is created if it does not exist.
    pub queue: Name,
    /// The job id, or `None` to generate one. If a queued or active job has this id, the id is returned and
    /// nothing is created.
    pub id: Option<JobId>,
    /// The job's message.
    pub frame: Frame,
    /// The delay before the job becomes ready.
    pub delay_ms: u64,
    /// Overrides the creation time, in Unix milliseconds.
    pub created_ms: Option<u64>,
    /// The ordering, retry and removal options.
    pub options: JobOptions,
    /// The parent, children and dependencies.
    pub dependencies: NewDependencies,
    /// The job group.
    pub group: Option<NewGroup>,
    /// Whether a job of `PushFlow` has a custom id, which may be that of a finished job. `Push` treats every id so.
    pub has_custom_id: bool,
    /// Identifies a `PushFlow` request, so that a retry creates nothing. Only its last job may have this, because
    /// the others are removed again if a later one is refused.
    pub dedup: Option<Dedup>,
    /// The job's position in a `PushFlow`. If it is set, a refusal that this job causes is `BrokerError::InBatch`.
    pub position: Option<usize>,
}

impl NewJob {
    /// Returns a job with a generated id and the default options.
    #[must_use]
    pub fn new(queue: Name, frame: Frame) -> Self {
        Self {
            queue,
            id: None,
            frame,
            delay_ms: 0,
            created_ms: None,
            options: JobOptions::default(),
            dependencies: NewDependencies::default(),
            group: None,
            has_custom_id: false,
            position: None,
            dedup: None,
        }
    }
}

/// A request to pull jobs.
#[derive(Debug, Clone)]
pub struct JobPull {
    /// The consumer that will hold the jobs.
    pub consumer: ConsumerId,
    /// The queue to pull from.
    pub queue: Name,
    /// The maximum number of jobs. At least 1.
    pub max: u32,
    /// How long to wait for the first job. Zero replies immediately.
    pub wait_ms: u64,
    /// The lock duration, after which a job stalls. With `None`, jobs need no token and are held until the
    /// connection closes.
    pub lock_ms: Option<u64>,
    /// Whether the jobs stay active after the connection closes.
    pub detach: bool,
    /// The eligible groups and their limits.
    pub selector: JobSelector,
}

/// A query for a page of jobs.
#[derive(Debug, Clone)]
pub struct JobList {
    /// The queue name.
    pub queue: Name,
    /// The states to include. An empty list includes all.
    pub states: Vec<JobState>,
    /// Whether to include the ready jobs of a paused queue, which otherwise appear only if `states` is empty.
    pub include_paused: bool,
    /// The number of matching jobs to skip.
    pub offset: u32,
    /// The page size.
    pub max: u32,
    /// Whether to list the newest jobs first.
    pub descending: bool,
}

/// A request to complete a job.
#[derive(Debug, Clone)]
pub struct JobAck {
    /// The job id.
    pub id: JobId,
    /// The lock token.
    pub token: Option<Token>,
    /// The result, if any.
    pub result: Option<Bytes>,
    /// Overrides the job's `remove_on_complete`.
    pub remove: Option<bool>,
}

/// A request to fail a job's current attempt.
#[derive(Debug, Clone)]
pub struct JobFail {
    /// The job id.
    pub id: JobId,
    /// The lock token.
    pub token: Option<Token>,
    /// The error message.
    pub error: Option<Arc<str>>,
    /// The stack trace lines.
    pub stack: Vec<Arc<str>>,
    /// Whether to skip the remaining attempts.
    pub is_final: bool,
    /// Overrides the job's `remove_on_fail`.
    pub remove: Option<bool>,
}

/// A job heartbeat or lock extension.
#[derive(Debug, Clone)]
pub struct JobExtend {
    /// The job id.
    pub id: JobId,
    /// The lock token. Without one, only a heartbeat is recorded, unless `needs_lock` is set.
    pub token: Option<Token>,
    /// The new lock duration from now, or `None` to reuse the current duration.
    pub lock_ms: Option<u64>,
    /// Whether to extend the lock even without a token. Jobs without a lock are then left unchanged.
    pub needs_lock: bool,
}

/// A registered worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobWorker {
    /// The worker id.
    pub id: Arc<str>,
    /// The display name.
    pub name: Arc<str>,
    /// The queues that the worker serves.
    pub queues: Vec<Arc<str>>,
    /// The number of jobs that the worker can process concurrently.
    pub concurrency: u64,
    /// The host name.
    pub host: Option<Arc<str>>,
    /// The process id.
    pub process: u64,
    /// When the worker started, in Unix milliseconds.
    pub since_ms: u64,
    /// The time of the last heartbeat, in Unix milliseconds.
    pub seen_ms: u64,
    /// The active, completed and failed job counts reported by the worker.
    pub counts: [u64; 3],
}

impl JobRequest {
    /// Retries one job of a dead-letter queue.
    #[must_use]
    pub fn retry_dlq_job(queue: Name, id: JobId) -> Self {
        Self::RetryDlq { queue, id: Some(id), filter: DlqFilter::default(), max: 1 }
    }
}
