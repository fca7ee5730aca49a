//! Models job counters and the per-minute history.

use super::{JobResult, Model};
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobHistory, JobQueueStats, JobReply, JobStats};

const MINUTE_MS: u64 = 60_000;
/// Indices into `QueueStats::finished`.
const COMPLETED: usize = 0;
const FAILED: usize = 1;

/// The statistics of one queue.
#[derive(Debug, Clone, Default)]
pub(super) struct QueueStats {
    /// Jobs pushed since startup.
    pushed: u64,
    /// The histories of completed and of failed jobs.
    finished: [FinishTimes; 2],
}

/// The finish times of the jobs with one outcome.
#[derive(Debug, Clone, Default)]
struct FinishTimes {
    /// The minute of each job that finished in a past minute. These are logged.
    minutes: Vec<u64>,
    /// The time of each job that finished in the current minute.
    current_minute_ms: Vec<u64>,
}

impl FinishTimes {
    /// Moves the finish times of the current minute into `minutes`.
    fn end_minute(&mut self) {
        self.minutes.extend(self.current_minute_ms.drain(..).map(|at_ms| at_ms / MINUTE_MS));
    }

    fn history(&self) -> JobHistory {
        let open = self.current_minute_ms.iter().map(|at_ms| at_ms / MINUTE_MS);
        let all: Vec<u64> = self.minutes.iter().copied().chain(open).collect();
        let (Some(first), Some(last)) = (all.iter().min(), all.iter().max()) else {
            return JobHistory::default();
        };
        JobHistory {
            total: all.len() as u64,
            last_ms: self.current_minute_ms.last().copied().unwrap_or(last * MINUTE_MS),
            minutes: (*first..=*last)
                .rev()
                .map(|minute| all.iter().filter(|other| **other == minute).count() as u64)
                .collect(),
        }
    }
}

impl Model {
    /// Updates the counters for a job event.
    pub(super) fn count_event(&mut self, queue: &Name, kind: &JobEventKind) {
        let now_ms = self.now.wall_ms;
        let jobs = self.jobs_mut();
        let stats = jobs.stats.entry(queue.clone()).or_default();
        match kind {
            JobEventKind::Pushed => {
                jobs.totals.pushed += 1;
                stats.pushed += 1;
            }
            JobEventKind::Pulled => jobs.totals.pulled += 1,
            JobEventKind::Completed(_) => {
                jobs.totals.completed += 1;
                stats.finished[COMPLETED].current_minute_ms.push(now_ms);
            }
            JobEventKind::Failed { is_final, .. } => {
                jobs.totals.failed += 1;
                stats.finished[FAILED].current_minute_ms.extend(is_final.then_some(now_ms));
            }
            _ => {}
        }
    }

    /// Counts a plain message that a consumer acknowledged, if its queue is a job queue.
    pub(crate) fn count_acked_message(&mut self, name: &Name) {
        let queue = self.state.queues.get(name);
        if queue.is_some_and(|queue| queue.is_stored() && queue.spec.properties.is_job_queue) {
            let now_ms = self.now.wall_ms;
            let stats = self.jobs_mut().stats.entry(name.clone()).or_default();
            stats.finished[COMPLETED].current_minute_ms.push(now_ms);
        }
    }

    /// Moves the counts of past minutes into the logged history.
    pub(crate) fn close_past_minutes(&mut self) {
        let minute = self.now.wall_ms / MINUTE_MS;
        let has_elapsed = |finished: &FinishTimes| {
            finished.current_minute_ms.last().is_some_and(|at_ms| at_ms / MINUTE_MS < minute)
        };
        if self.state.jobs.stats.values().flat_map(|stats| &stats.finished).any(has_elapsed) {
            let all = self.jobs_mut().stats.values_mut().flat_map(|stats| &mut stats.finished);
            all.filter(|finished| has_elapsed(finished)).for_each(FinishTimes::end_minute);
            self.record_coverage("history minute closed");
        }
    }

    /// Applies a restart. Only a clean shutdown preserves the current minute.
    pub(super) fn restart_stats(&mut self, clean: bool) {
        let jobs = self.jobs_mut();
        jobs.totals = Default::default();
        for stats in jobs.stats.values_mut() {
            stats.pushed = 0;
            for finished in &mut stats.finished {
                if clean {
                    finished.end_minute();
                }
                finished.current_minute_ms.clear();
            }
        }
    }

    /// Clears the history of an obliterated queue.
    pub(super) fn clear_history(&mut self, queue: &Name) {
        if let Some(stats) = self.jobs_mut().stats.get_mut(queue) {
            stats.finished = Default::default();
        }
    }

    /// Returns a queue's history of completed jobs, or of failed jobs if `completed` is `false`.
    pub(super) fn history(&self, queue: &Name, completed: bool) -> JobHistory {
        let stats = self.state.jobs.stats.get(queue);
        stats
            .map(|stats| stats.finished[if completed { COMPLETED } else { FAILED }].history())
            .unwrap_or_default()
    }

    /// Checks a statistics reply, except for the rates, which have their own test.
    pub(super) fn check_job_stats(&mut self) -> JobResult {
        let Some(JobReply::Stats(actual)) = self.shard_reply.clone() else {
            return Err("expected a statistics reply");
        };
        let names: Vec<Name> = actual.queues.iter().map(|queue| queue.name.clone()).collect();
        self.check_job_queues(&names)?;
        let queue = |name: Name| JobQueueStats {
            counts: self.count_jobs(&name),
            pushed: self.state.jobs.stats.get(&name).map_or(0, |stats| stats.pushed),
            ended: [true, false].map(|completed| self.history(&name, completed).total),
            name,
        };
        let stats = JobStats {
            uptime_ms: self.now.mono_ms,
            totals: self.state.jobs.totals,
            queues: names.into_iter().map(queue).collect(),
            locks: self.state.jobs.all.values().filter(|entry| entry.lock.is_some()).count() as u64,
            ..*actual
        };
        self.record_coverage("job statistics queried");
        Ok(JobReply::Stats(Box::new(stats)))
    }
}
