//! Dead jobs as they are asked for: why they died, and what becomes of them.

use super::care::{removal_ms, revival_ms};
use super::{JobNow, Model};
use crate::types::job::{Job, JobReason};
use crate::types::name::Name;
use crate::types::request::{DeadFigures, DeadFilter};

fn reason(job: &Job) -> JobReason {
    job.failures.last().map_or(JobReason::Discarded, |failure| failure.reason)
}

impl Model {
    /// A dead job passes a filter.
    pub(super) fn is_meant(&self, now: &JobNow, filter: &DeadFilter) -> bool {
        let (care, wall_ms) = (self.rules_of(&now.job.queue).care, self.now.wall_ms);
        let is_over = |at: Option<u64>| at.is_some_and(|at| at <= wall_ms);
        filter.reason.is_none_or(|wanted| wanted == reason(&now.job))
            && filter.from_ms.is_none_or(|from| now.job.finished_ms >= Some(from))
            && filter.until_ms.is_none_or(|until| now.job.finished_ms <= Some(until))
            && (!filter.is_due || is_over(revival_ms(&care, now)))
            && (!filter.is_expired || is_over(removal_ms(&care, now)))
    }

    pub(super) fn dead_figures(&self, queue: &Name) -> DeadFigures {
        let care = self.rules_of(queue).care;
        let dead: Vec<_> = self.dead_of(queue).iter().map(|id| &self.world.jobs.all[id]).collect();
        let mut by_reason: Vec<(JobReason, u64)> = Vec::new();
        for reason in dead.iter().map(|now| reason(&now.job)) {
            if by_reason.iter().all(|(known, _)| *known != reason) {
                let count = dead.iter().filter(|now| self::reason(&now.job) == reason).count();
                by_reason.push((reason, count as u64));
            }
        }
        let times = dead.iter().filter_map(|now| now.job.finished_ms);
        DeadFigures {
            total: dead.len() as u64,
            by_reason,
            reviving: dead.iter().filter(|now| revival_ms(&care, now).is_some()).count() as u64,
            expired: dead
                .iter()
                .filter(|now| removal_ms(&care, now).is_some_and(|at| at <= self.now.wall_ms))
                .count() as u64,
            times_ms: times.clone().min().zip(times.max()),
        }
    }
}
