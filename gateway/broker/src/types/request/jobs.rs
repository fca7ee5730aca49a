//! What a session asks of the job engine. Plain data. A job's data and result are bytes that the engine never looks into; ids and texts
//! are the client's.

use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::Frame;

use super::job_figures::{DeadFilter, DeadList};
use super::restored::RestoredJob;
use crate::schedule::{NewSchedule, Schedule};
use crate::types::flow::NewTies;
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{JobId, JobRate, JobState, JobTerms};
use crate::types::job_group::{JobChoice, JobGroup, JobGroupChange, NewGroup};
use crate::types::name::Name;

/// A request to the job engine. Requests of a batch are decided in order.
#[derive(Debug, Clone)]
pub enum JobRequest {
    /// Make jobs. Answered with `JobReply::Pushed` when they are durable.
    Push(Vec<NewJob>),
    /// Make all of these jobs or none; their ids are new, and they need nobody but each other. Answered with `JobReply::Jobs` when
    /// they are durable.
    PushFlow(Vec<NewJob>),
    /// Put jobs down as they stood in another store, all or none. Answered with `JobReply::Ignored` when they are durable: those
    /// whose ids are known, which stay as they are.
    Restore(Vec<RestoredJob>),
    /// Take jobs. Answered with `JobReply::Pulled`.
    Pull(JobPull),
    /// Complete jobs. A wrong token refuses all; those that ended meanwhile are ignored, as are unknown ones beside others.
    /// Answered with `JobReply::Ignored` when durable.
    Ack(Vec<JobAck>),
    /// Fail an attempt. Answered with `JobReply::Ignored` when durable.
    Fail(JobFail),
    /// Keep jobs for longer. Answered with `JobReply::Count`: those that were.
    Extend(Vec<JobExtend>),
    /// Note how far an active job is.
    Progress {
        /// Which.
        id: JobId,
        /// 0 to 100, or not a number.
        progress: f64,
        /// Text with it; None: as before.
        message: Option<Arc<str>>,
    },
    /// Add a line to a job's log.
    Log {
        /// Which.
        id: JobId,
        /// 0 info, 1 warn, 2 error.
        level: u8,
        /// The line.
        text: Arc<str>,
    },
    /// Remove lines of a job's log, but so many of the newest.
    ClearLog {
        /// Which.
        id: JobId,
        /// Lines that stay.
        keep: u32,
    },
    /// One job. Answered with `JobReply::Jobs`.
    Get(JobId),
    /// What is known of a job but its message. Answered with `JobReply::Job`.
    Peek(JobId),
    /// Jobs of a queue in these states by creation. Answered with `JobReply::Jobs`.
    List(JobList),
    /// Jobs of a queue by state. Answered with `JobReply::Counts`.
    Counts(Name),
    /// Queues that have jobs. Answered with `JobReply::Queues`.
    Queues,
    /// Hold a queue back (true) or let it go on.
    Pause(Name, bool),
    /// Hand jobs of a queue out at a rate; None: as fast as they are wanted. The rate says until when it holds.
    SetRate(Name, Option<JobRate>),
    /// Let so many jobs of a queue be worked on at once; None: any number.
    SetConcurrency(Name, Option<u32>),
    /// Change what becomes of jobs of a queue whose workers are silent, and of dead ones.
    SetCare(Name, JobCareChange),
    /// The same as it is. Answered with `JobReply::Care`.
    Care(Name),
    /// What limits a queue. Answered with `JobReply::Limits`.
    Limits(Name),
    /// Remove queued jobs of a queue. Answered with `JobReply::Count`.
    Drain(Name),
    /// Remove everything of a queue.
    Obliterate(Name),
    /// Remove jobs of a queue that are older than so many ms. Answered with `JobReply::Removed`.
    Clean {
        /// The queue.
        queue: Name,
        /// Age in ms.
        grace_ms: u64,
        /// Those in this state; None: queued ones.
        state: Option<JobState>,
        /// At most so many.
        max: u32,
    },
    /// What became of what a job needs. Answered with `JobReply::Children`.
    Children(JobId),
    /// A job is a child of another one from now on.
    Adopt {
        /// Which.
        child: JobId,
        /// Whose.
        parent: JobId,
    },
    /// A job that has not ended is nobody's child any more. Answered with `JobReply::Count`: 0 when nobody waited for it.
    Disown(JobId),
    /// Remove children of a job that nobody has begun with.
    RemoveChildren(JobId),
    /// Change what holds a group of a queue back. Answered with `JobReply::Count`: 0 when that was so before.
    ChangeGroup(Name, JobGroup, JobGroupChange),
    /// A group of a queue. Answered with `JobReply::Group`.
    Group(Name, JobGroup),
    /// Queued jobs of a queue that are in groups. Answered with `JobReply::Count`.
    CountGrouped(Name),
    /// Change one job.
    Change(JobId, Option<Token>, JobChange),
    /// Let dead jobs run again. Answered with `JobReply::Count`.
    RetryDead {
        /// The queue.
        queue: Name,
        /// Only this one.
        id: Option<JobId>,
        /// Only those.
        filter: DeadFilter,
        /// At most so many, oldest first.
        max: u32,
    },
    /// Dead jobs of a queue. Answered with `JobReply::Jobs`.
    Dead(DeadList),
    /// The same in numbers. Answered with `JobReply::DeadFigures`.
    DeadFigures(Name),
    /// Let completed jobs run again. Answered with `JobReply::Count`.
    RetryCompleted {
        /// The queue.
        queue: Name,
        /// Only this one.
        id: Option<JobId>,
        /// Only those that were completed by then.
        until_ms: Option<u64>,
        /// At most so many, oldest first.
        max: u32,
    },
    /// Let delayed jobs of a queue be ready at once, so many, oldest first. Answered with `JobReply::Count`.
    PromoteAll(Name, u32),
    /// Queued jobs of a queue by priority, active ones aside. Answered with `JobReply::Priorities`.
    Priorities(Name),
    /// The job that holds a key of a queue. Answered with `JobReply::Holder`.
    KeyHolder(Name, Arc<str>),
    /// Let go of a key of a queue. Answered with `JobReply::Count`.
    FreeKey(Name, Arc<str>),
    /// Let go of the key that a job holds. Answered with `JobReply::Count`: 0 when it holds none.
    FreeKeyOf(JobId),
    /// A worker is there, as long as the connection and as it says so again within `limits::JOB_WORKER_MS`. Answered with
    /// `JobReply::Workers`: it alone.
    Register(JobWorker),
    /// A worker says that it is there: what it works on, has done and has failed. Answered with `JobReply::Count`: 0 when it is unknown.
    Beat(Arc<str>, Option<[u64; 3]>),
    /// A worker leaves. Answered with `JobReply::Count`: 0 when it is unknown.
    Unregister(Arc<str>),
    /// Workers of the vhost. Answered with `JobReply::Workers`.
    Workers,
    /// Make jobs by the clock from now on, or by another one, or others. Answered with `JobReply::Schedules`: it alone.
    Schedule {
        /// Its name, unique in the vhost.
        name: Arc<str>,
        /// What it makes, and when.
        what: Box<NewSchedule>,
        /// A new one makes its first job at once.
        at_once: bool,
    },
    /// Put a schedule down as it stood in another store; its number is made here. Answered with `JobReply::Ignored`: 0 when its name is
    /// known, and it stays as it is.
    RestoreSchedule(Box<Schedule>),
    /// Schedules of the vhost in the order in which they were made, or the one with this name, if there is one. Answered with
    /// `JobReply::Schedules`.
    Schedules(Option<Arc<str>>),
    /// Make no more jobs by the clock. Answered with `JobReply::Count`: 0 when there is no such schedule.
    Unschedule(Arc<str>),
    /// Remove dead jobs. Answered with `JobReply::Count`.
    PurgeDead {
        /// The queue.
        queue: Name,
        /// Only this one.
        id: Option<JobId>,
    },
    /// Wait until a job is completed, so many ms. Answered with `JobReply::Waited`.
    Wait(JobId, u64),
    /// Hear of what happens to jobs, in place of what was asked for before; None: of nothing.
    Watch(Option<JobWatch>),
    /// Forget events of a queue that are kept for those who come again, but so many of the newest. Answered with `JobReply::Count`.
    TrimEvents(Name, u64),
    /// Figures of all queues. Answered with `JobReply::Figures`.
    Figures,
    /// How many jobs of a queue were completed (true) or died in which minute. Answered with `JobReply::History`.
    History(Name, bool),
    /// Give back memory that jobs took before.
    Compact,
}

/// A change of what becomes of silent and dead jobs; None: as before. What has to be at least 1 is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobCareChange {
    /// See `JobCare`.
    pub watches_silence: Option<bool>,
    /// ms.
    pub silence_ms: Option<u64>,
    /// ms.
    pub grace_ms: Option<u64>,
    /// How many.
    pub stalls_max: Option<u32>,
    /// See `JobCare`.
    pub revives: Option<bool>,
    /// ms.
    pub revive_ms: Option<u64>,
    /// How often.
    pub revivals_max: Option<u32>,
    /// ms; None in it: never.
    pub dead_ms: Option<Option<u64>>,
    /// How many.
    pub dead_max: Option<u32>,
}

/// A change of one job.
#[derive(Debug, Clone)]
pub enum JobChange {
    /// Remove it, unless somebody works on it or it has ended.
    Cancel,
    /// Ready at once, if it is delayed.
    Promote,
    /// Ready at once, whatever it is.
    Requeue,
    /// Ready in so many ms; an active one goes back.
    Delay(u64),
    /// Dead.
    Discard,
    /// An active one waits until its children have ended, or the next one that it gets.
    AwaitChildren,
    /// Another place in the order; queued ones only.
    Priority {
        /// Its priority.
        priority: i32,
        /// Before others of its priority; None: as before.
        newest_first: Option<bool>,
    },
    /// Another message; not for those that have ended.
    Message(Frame),
}

/// What is watched.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobWatch {
    /// Jobs of this queue; None: of all that may be read.
    pub queue: Option<Name>,
    /// Kept events behind this number come first; None: only what happens from now on.
    pub after: Option<u64>,
}

/// A job to make.
#[derive(Debug, Clone)]
pub struct NewJob {
    /// Its queue, which is made when it is missing.
    pub queue: Name,
    /// Its id; None: one is made. An id that is queued or active already is answered, and nothing is made.
    pub id: Option<JobId>,
    /// Its message.
    pub frame: Frame,
    /// ms before it is ready.
    pub delay_ms: u64,
    /// When it says that it was created, ms since 1970.
    pub created_ms: Option<u64>,
    /// How it is ordered, retried and removed.
    pub terms: JobTerms,
    /// Whose child it is, and what it waits for.
    pub ties: NewTies,
    /// The group that it is in.
    pub group: Option<NewGroup>,
}

/// A pull of jobs.
#[derive(Debug, Clone)]
pub struct JobPull {
    /// Who holds them.
    pub consumer: ConsumerId,
    /// From where.
    pub queue: Name,
    /// At most so many, at least 1.
    pub max: u32,
    /// How long to wait for the first, ms; 0: not at all.
    pub wait_ms: u64,
    /// How long each is held before it counts as stalled, ms; None: until the connection ends, and no token is asked for.
    pub lock_ms: Option<u64>,
    /// They stay held when the connection ends.
    pub detach: bool,
    /// Of which groups.
    pub choice: JobChoice,
}

/// Jobs to list.
#[derive(Debug, Clone)]
pub struct JobList {
    /// Their queue.
    pub queue: Name,
    /// In these states; empty: in any.
    pub states: Vec<JobState>,
    /// Ready ones of a queue that is held back, which are otherwise listed only when any state will do.
    pub held_back: bool,
    /// Passed over.
    pub offset: u32,
    /// At most so many.
    pub max: u32,
    /// Newest first.
    pub descending: bool,
}

/// A completion.
#[derive(Debug, Clone)]
pub struct JobAck {
    /// Which.
    pub id: JobId,
    /// Token of its lock.
    pub token: Option<Token>,
    /// Its result, if there is one.
    pub result: Option<Bytes>,
    /// In place of the job's own option.
    pub remove: Option<bool>,
}

/// A failed attempt.
#[derive(Debug, Clone)]
pub struct JobFail {
    /// Which.
    pub id: JobId,
    /// Token of its lock.
    pub token: Option<Token>,
    /// Why.
    pub error: Option<Arc<str>>,
    /// Stack trace.
    pub stack: Vec<Arc<str>>,
    /// No further attempt.
    pub is_final: bool,
    /// In place of the job's own option.
    pub remove: Option<bool>,
}

/// A renewal.
#[derive(Debug, Clone)]
pub struct JobExtend {
    /// Which.
    pub id: JobId,
    /// Token of its lock. Without one the job is only marked as alive, unless `needs_lock` is set.
    pub token: Option<Token>,
    /// New time from now, ms; None: the lock's own.
    pub lock_ms: Option<u64>,
    /// Whoever knows the job renews its lock; one without a lock is not touched.
    pub needs_lock: bool,
}

/// Somebody who says that it works on jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobWorker {
    /// Its id.
    pub id: Arc<str>,
    /// Its name.
    pub name: Arc<str>,
    /// Queues that it serves.
    pub queues: Vec<Arc<str>>,
    /// Jobs at once.
    pub concurrency: u64,
    /// Where it runs.
    pub host: Option<Arc<str>>,
    /// Its process.
    pub process: u64,
    /// Since when, ms since 1970.
    pub since_ms: u64,
    /// When it was heard last.
    pub seen_ms: u64,
    /// Jobs that it works on, has done and has failed, as it says.
    pub counts: [u64; 3],
}
