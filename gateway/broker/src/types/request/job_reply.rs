//! What a session hears from the job engine: answers, refusals, and what happens to jobs that it watches. Plain data.

use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::Frame;

use super::job_figures::{DeadFigures, JobFigures, JobHistory};
use super::jobs::JobWorker;
use crate::schedule::{PatternError, Schedule};
use crate::types::flow::{ChildEnd, JobTies};
use crate::types::ids::Token;
use crate::types::job::{Job, JobCare, JobId, JobRate, JobReason, JobState};
use crate::types::job_group::JobGroupInfo;
use crate::types::name::Name;

/// An answer of the job engine.
#[derive(Debug, Clone)]
pub enum JobReply {
    /// Ids, in the order in which jobs were given.
    Pushed(Vec<JobId>),
    /// Jobs that were taken.
    Pulled(Vec<JobInfo>),
    /// Jobs.
    Jobs(Vec<JobInfo>),
    /// A job without its message; None: there is none.
    Job(Option<Box<(Job, JobState)>>),
    /// Places in the request of those that were passed over: they had ended already, or were known.
    Ignored(Vec<usize>),
    /// How many.
    Count(u64),
    /// What became of jobs that another one needs, in their order.
    Children(Vec<ChildEnd>),
    /// A group.
    Group(JobGroupInfo),
    /// How many, by state.
    Counts(JobCounts),
    /// What limits a queue.
    Limits(JobLimits),
    /// What becomes of silent and dead ones.
    Care(JobCare),
    /// How many, by priority.
    Priorities(Vec<(i32, u64)>),
    /// Figures of all queues.
    Figures(Box<JobFigures>),
    /// How many ended in which minute.
    History(JobHistory),
    /// Dead jobs in numbers.
    DeadFigures(DeadFigures),
    /// Who holds a key.
    Holder(Option<JobId>),
    /// Workers.
    Workers(Vec<JobWorker>),
    /// Schedules.
    Schedules(Vec<Arc<Schedule>>),
    /// Names.
    Queues(Vec<Name>),
    /// Those that were removed.
    Removed(Vec<JobId>),
    /// Its result, when it is completed.
    Waited(Option<Option<Bytes>>),
    /// Done.
    Done,
    /// Something happened to a job of the queue that the connection watches: comes under the id of that request, any number of
    /// times.
    Event(Arc<JobEvent>),
}

/// What limits a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobLimits {
    /// At most so many in a time.
    pub rate: Option<JobRate>,
    /// When the rate holds no more, in ms from now.
    pub rate_ends_in_ms: Option<u64>,
    /// At most so many at once.
    pub concurrency: Option<u32>,
    /// So many are worked on.
    pub is_maxed: bool,
}

/// A job with its message.
#[derive(Debug, Clone)]
pub struct JobInfo {
    /// What is known of it.
    pub job: Job,
    /// As clients see it.
    pub state: JobState,
    /// When the attempt that is going on began, ms since 1970.
    pub active_ms: Option<u64>,
    /// When somebody last said that it is alive.
    pub heartbeat_ms: Option<u64>,
    /// What becomes of it when it is dead.
    pub care: JobCare,
    /// Token of its lock, for whoever pulled it.
    pub token: Option<Token>,
    /// What it is tied to, if it is to anything.
    pub ties: Option<Box<JobTies>>,
    /// Its message.
    pub frame: Frame,
}

impl JobInfo {
    /// Bytes that count against the connection's window, for whoever pulled it.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        self.frame.as_bytes().len() + 128
    }
}

/// Jobs of a queue by state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobCounts {
    /// Ready.
    pub waiting: u64,
    /// Ready, with a priority above 0.
    pub prioritized: u64,
    /// Not ready yet.
    pub delayed: u64,
    /// Being worked on.
    pub active: u64,
    /// Done and kept.
    pub completed: u64,
    /// Dead.
    pub failed: u64,
    /// Waiting for other jobs.
    pub dependent: u64,
    /// The queue is held back.
    pub is_paused: bool,
}

/// Why the job engine refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// No such job.
    #[error("no job '{0}'")]
    Unknown(JobId),
    /// It is in another state than the request needs.
    #[error("job '{id}' is {state:?}")]
    WrongState {
        /// Which.
        id: JobId,
        /// What it is.
        state: JobState,
    },
    /// It is locked, and no token was given.
    #[error("job '{0}' needs its token")]
    TokenRequired(JobId),
    /// Another token than its lock's.
    #[error("wrong token for job '{0}'")]
    WrongToken(JobId),
    /// Its key is held by an active job, and cannot be held for longer.
    #[error("key of an active job")]
    KeyHeld,
    /// It cannot take the place of a job that others need.
    #[error("job '{0}' is needed by others")]
    Needed(JobId),
    /// A new job needs one that is not there.
    #[error("no job '{id}', which job {at} of the request needs")]
    NoNeed {
        /// Its place in the request.
        at: usize,
        /// What it needs.
        id: JobId,
    },
    /// A job of a flow is there already.
    #[error("job '{0}' exists")]
    Exists(JobId),
    /// No such parent.
    #[error("no parent '{0}'")]
    NoParent(JobId),
    /// No such child.
    #[error("no child '{0}'")]
    NoChild(JobId),
    /// A parent has ended, or somebody works on it.
    #[error("job '{0}' can get no children")]
    NotLinkable(JobId),
    /// A parent is in another queue.
    #[error("job '{id}' is in queue '{queue}'")]
    Elsewhere {
        /// Which.
        id: JobId,
        /// Where it is.
        queue: Name,
        /// Where it was said to be.
        wanted: Name,
    },
    /// A child has another parent.
    #[error("job '{id}' is a child of job '{owner}'")]
    Taken {
        /// Which.
        id: JobId,
        /// Whose.
        owner: JobId,
    },
    /// It has no parent.
    #[error("job '{0}' has no parent")]
    Parentless(JobId),
    /// A job cannot be its own parent.
    #[error("a job cannot be its own parent")]
    OwnParent,
    /// As many jobs of its group are queued as may be.
    #[error("group '{name}' has {max} jobs, which is its limit")]
    GroupFull {
        /// Its name.
        name: Arc<str>,
        /// Its limit.
        max: u64,
    },
    /// A field or batch exceeds its limit.
    #[error("{what} too large: {size} {unit}, maximum is {max}")]
    TooLarge {
        /// The field or batch.
        what: &'static str,
        /// Its size.
        size: usize,
        /// What `size` and `max` count.
        unit: &'static str,
        /// The limit.
        max: usize,
    },
    /// A schedule's time says nothing.
    #[error("cron expression: {0}")]
    Pattern(PatternError),
}

/// Something that happened to a job of a queue that is watched.
#[derive(Debug, Clone)]
pub struct JobEvent {
    /// Later ones have higher numbers, over restarts too; at most 2^53.
    pub number: u64,
    /// What.
    pub kind: JobEventKind,
    /// Where.
    pub queue: Name,
    /// Which; None: the queue as a whole.
    pub id: Option<JobId>,
    /// When, ms since 1970.
    pub at_ms: u64,
    /// The job's message, for failures.
    pub frame: Option<Frame>,
}

impl JobEvent {
    /// Bytes that count against the connection's window.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        let result = match &self.kind {
            JobEventKind::Completed(result) => result.as_ref().map_or(0, Bytes::len),
            JobEventKind::Failed { error: text, .. }
            | JobEventKind::Progress(_, text)
            | JobEventKind::Aside(JobAside::ChildDied(_, text)) => text.as_deref().map_or(0, str::len),
            _ => 0,
        };
        self.frame.as_ref().map_or(0, |frame| frame.as_bytes().len()) + result + 128
    }
}

/// What happened.
#[derive(Debug, Clone)]
pub enum JobEventKind {
    /// It was made.
    Pushed,
    /// It was handed out.
    Pulled,
    /// It was completed.
    Completed(Option<Bytes>),
    /// An attempt failed.
    Failed {
        /// Why.
        error: Option<Arc<str>>,
        /// For the last time.
        is_final: bool,
    },
    /// It will be tried again.
    Retried,
    /// It is so far.
    Progress(f64, Option<Arc<str>>),
    /// Its lock ran out, so often.
    Stalled {
        /// So often.
        count: u32,
        /// It goes on.
        goes_on: bool,
    },
    /// It was removed.
    Removed,
    /// An active one waits for its children.
    Dependent,
    /// An active one waits, so many ms.
    Delayed(u64),
    /// Another one had its key.
    Duplicated,
    /// Its queue is held back.
    Paused,
    /// Its queue goes on.
    Resumed,
    /// Told only to those who watch all queues.
    Aside(JobAside),
}

/// What is told beside what happens to a job.
#[derive(Debug, Clone)]
pub enum JobAside {
    /// It is kept as dead, for this reason.
    Dead(JobReason),
    /// It is dead, and was a child of this job.
    ChildDied(JobId, Option<Arc<str>>),
    /// All of its children are done, so many.
    ChildrenDone(usize),
    /// Its time to live was over, so many ms; it was so many ms old.
    Expired(u64, u64),
    /// Its lock ran out.
    LockOver,
    /// Its queue tries dead jobs again.
    Revived,
    /// The time of the schedule with this name came.
    Due(Arc<str>, JobDue),
}

/// What came of a schedule's time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobDue {
    /// A job, or one that it was to make is there already.
    Made,
    /// Nothing: nobody serves its queue.
    Unserved,
    /// Nothing, because of this.
    Refused(String),
}
