//! Figures of jobs: what there is, what was done since the start, and how much of it in which minute. Plain data.

use std::sync::Arc;

use crate::schedule::Schedule;
use crate::types::job::JobReason;
use crate::types::name::Name;
use crate::types::request::{JobCounts, JobWorker};

/// Everything of a vhost that the principal may read.
#[derive(Debug, Clone, Default)]
pub struct JobFigures {
    /// How long the process runs, in ms.
    pub uptime_ms: u64,
    /// Since then.
    pub totals: JobTotals,
    /// The same for each second of the last few, in hundredths.
    pub per_second: JobTotals,
    /// Queues that have jobs, or had some, by name.
    pub queues: Vec<JobQueueFigures>,
    /// Workers that say that they are there.
    pub workers: Vec<JobWorker>,
    /// What makes jobs by the clock.
    pub schedules: Vec<Arc<Schedule>>,
    /// Locks that somebody has.
    pub locks: u64,
    /// The disk is full since then, ms since 1970.
    pub full_since_ms: Option<u64>,
}

/// How many jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobTotals {
    /// Were made.
    pub pushed: u64,
    /// Were handed out.
    pub pulled: u64,
    /// Were completed.
    pub completed: u64,
    /// Attempts that failed.
    pub failed: u64,
}

/// One queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobQueueFigures {
    /// Which.
    pub name: Name,
    /// Its jobs by state.
    pub counts: JobCounts,
    /// Jobs that were made since the process started.
    pub pushed: u64,
    /// Jobs that were completed, and that died, since its first one. Both survive a restart.
    pub ended: [u64; 2],
}

/// Jobs of a queue that ended one way, by minute.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobHistory {
    /// All of them, those of minutes that are no longer kept too.
    pub total: u64,
    /// When the last one did, ms since 1970; of a minute that is over, or of before a restart, its beginning. 0: none did.
    pub last_ms: u64,
    /// How many in each minute from that one back to the first that is kept, at most `limits::JOB_MINUTES_MAX`.
    pub minutes: Vec<u64>,
}

/// Which dead jobs are meant: all conditions hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeadFilter {
    /// Died for this reason.
    pub reason: Option<JobReason>,
    /// Died then or later, ms since 1970.
    pub from_ms: Option<u64>,
    /// Died then or before.
    pub until_ms: Option<u64>,
    /// Are due to be queued again by themselves.
    pub is_due: bool,
    /// Are due to be removed.
    pub is_expired: bool,
}

/// Dead jobs to list, in the order in which they died.
#[derive(Debug, Clone)]
pub struct DeadList {
    /// Their queue.
    pub queue: Name,
    /// Only those.
    pub filter: DeadFilter,
    /// Passed over.
    pub offset: u32,
    /// At most so many, and at most `limits::JOB_LIST_MAX`.
    pub max: u32,
}

/// Dead jobs of a queue in numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeadFigures {
    /// All.
    pub total: u64,
    /// By reason, those that there are.
    pub by_reason: Vec<(JobReason, u64)>,
    /// Will be queued again by themselves.
    pub reviving: u64,
    /// Are due to be removed.
    pub expired: u64,
    /// When the first and the last of them died, ms since 1970.
    pub times_ms: Option<(u64, u64)>,
}
