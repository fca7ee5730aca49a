//! Job statistics and dead-letter queue (DLQ) queries.

use std::sync::Arc;

use crate::types::job::JobReason;
use crate::types::name::Name;
use crate::types::request::{JobCounts, JobWorker};
use crate::types::schedule::Schedule;

/// Job statistics for the queues of a vhost that the user may read.
#[derive(Debug, Clone, Default)]
pub struct JobStats {
    /// The broker's uptime.
    pub uptime_ms: u64,
    /// Totals since startup.
    pub totals: JobTotals,
    /// Recent rates, in hundredths of a job per second.
    pub per_second: JobTotals,
    /// The queues that have or had jobs, sorted by name.
    pub queues: Vec<JobQueueStats>,
    /// The registered workers.
    pub workers: Vec<JobWorker>,
    /// The schedules.
    pub schedules: Vec<Arc<Schedule>>,
    /// The number of held locks.
    pub locks: u64,
    /// When the disk became full, in Unix milliseconds, if it is full.
    pub full_since_ms: Option<u64>,
}

/// Job counts by operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobTotals {
    /// Jobs created.
    pub pushed: u64,
    /// Jobs delivered to workers.
    pub pulled: u64,
    /// Jobs completed.
    pub completed: u64,
    /// Attempts that failed.
    pub failed: u64,
}

/// Job statistics for one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobQueueStats {
    /// The queue name.
    pub name: Name,
    /// The current job counts by state.
    pub counts: JobCounts,
    /// The number of jobs created since startup.
    pub pushed: u64,
    /// The lifetime counts of completed and failed jobs, in that order. Both survive a restart.
    pub ended: [u64; 2],
}

/// Per-minute counts of a queue's completed or failed jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobHistory {
    /// The lifetime total, including minutes that are no longer retained.
    pub total: u64,
    /// When the last job finished, in Unix milliseconds, or 0 if none has. The time is rounded down to the
    /// minute once that minute has ended or the broker has restarted.
    pub last_ms: u64,
    /// The counts from the minute of `last_ms` backwards, up to `limits::JOB_MINUTES_MAX` entries.
    pub minutes: Vec<u64>,
}

/// Selects jobs in the dead-letter queue. A job must meet every condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DlqFilter {
    /// The failure reason.
    pub reason: Option<JobReason>,
    /// The earliest failure time, in Unix milliseconds, inclusive.
    pub from_ms: Option<u64>,
    /// The latest failure time, in Unix milliseconds, inclusive.
    pub until_ms: Option<u64>,
    /// Selects only jobs that are due for an automatic retry.
    pub is_due: bool,
    /// Selects only jobs that are past their retention.
    pub is_expired: bool,
}

/// A query for jobs in the dead-letter queue, in order of failure.
#[derive(Debug, Clone)]
pub struct DlqList {
    /// The queue name.
    pub queue: Name,
    /// The jobs to include.
    pub filter: DlqFilter,
    /// The number of matching jobs to skip.
    pub offset: u32,
    /// The page size, capped at `limits::JOB_LIST_MAX`.
    pub max: u32,
}

/// Statistics for a dead-letter queue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DlqStats {
    /// The number of failed jobs.
    pub total: u64,
    /// The non-zero counts by failure reason.
    pub by_reason: Vec<(JobReason, u64)>,
    /// The number of jobs with a pending automatic retry.
    pub pending_auto_retries: u64,
    /// The number of jobs past their retention.
    pub expired: u64,
    /// The oldest and newest failure times, in Unix milliseconds.
    pub times_ms: Option<(u64, u64)>,
}
