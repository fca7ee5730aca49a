//! Models filters and statistics of the dead-letter queue.

use super::timers::{auto_retry_ms, dlq_expiry_ms};
use super::{Model, ModelJob};
use crate::types::job::{Job, JobReason};
use crate::types::name::Name;
use crate::types::request::{DlqFilter, DlqStats};

/// Returns the reason for a job's last failure. A job without recorded failures counts as discarded.
fn reason(job: &Job) -> JobReason {
    job.failures.last().map_or(JobReason::Discarded, |failure| failure.reason)
}

impl Model {
    pub(super) fn matches_filter(&self, entry: &ModelJob, filter: &DlqFilter) -> bool {
        let policy = self.settings_of(&entry.job.queue).policy;
        let wall_ms = self.now.wall_ms;
        let has_passed = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= wall_ms);
        filter.reason.is_none_or(|expected| expected == reason(&entry.job))
            && filter.from_ms.is_none_or(|from| entry.job.finished_ms >= Some(from))
            && filter.until_ms.is_none_or(|until| entry.job.finished_ms <= Some(until))
            && (!filter.is_due || has_passed(auto_retry_ms(&policy, entry)))
            && (!filter.is_expired || has_passed(dlq_expiry_ms(&policy, entry)))
    }

    pub(super) fn dlq_stats(&self, queue: &Name) -> DlqStats {
        let policy = self.settings_of(queue).policy;
        let dead: Vec<_> = self.dlq_jobs(queue).iter().map(|id| &self.state.jobs.all[id]).collect();
        let mut by_reason: Vec<(JobReason, u64)> = Vec::new();
        for reason in dead.iter().map(|entry| reason(&entry.job)) {
            if by_reason.iter().all(|(existing, _)| *existing != reason) {
                let count = dead.iter().filter(|entry| self::reason(&entry.job) == reason).count();
                by_reason.push((reason, count as u64));
            }
        }
        let times = dead.iter().filter_map(|entry| entry.job.finished_ms);
        DlqStats {
            total: dead.len() as u64,
            by_reason,
            pending_auto_retries: dead.iter().filter(|entry| auto_retry_ms(&policy, entry).is_some()).count()
                as u64,
            expired: dead
                .iter()
                .filter(|entry| dlq_expiry_ms(&policy, entry).is_some_and(|at_ms| at_ms <= self.now.wall_ms))
                .count() as u64,
            times_ms: times.clone().min().zip(times.max()),
        }
    }
}
