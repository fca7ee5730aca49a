//! Dead jobs of a queue, as they are asked for.

use crate::shard::{AnswerTo, Shard};
use crate::state::JobEntry;
use crate::types::ids::QueueId;
use crate::types::job::{Job, JobPhase, JobReason};
use crate::types::name::Name;
use crate::types::request::{DeadFigures, DeadFilter, DeadList, JobReply, Reply};

/// Why a job is dead.
fn reason(job: &Job) -> JobReason {
    job.failures.last().map_or(JobReason::Discarded, |failure| failure.reason)
}

impl Shard {
    /// A dead job passes a filter.
    pub(super) fn is_meant(&self, entry: &JobEntry, filter: &DeadFilter) -> bool {
        let job = &entry.job;
        let died_ms = job.finished_ms.unwrap_or(job.created_ms);
        let care = self.durable.jobs.care(entry.home);
        let has_come = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= self.now.wall_ms);
        filter.reason.is_none_or(|wanted| wanted == reason(job))
            && filter.from_ms.is_none_or(|from_ms| died_ms >= from_ms)
            && filter.until_ms.is_none_or(|until_ms| died_ms <= until_ms)
            && (!filter.is_due || has_come(care.revival_ms(job)))
            && (!filter.is_expired || has_come(care.removal_ms(job)))
    }

    fn dead_of(&self, queue: QueueId) -> impl Iterator<Item = JobEntry> {
        let all = self.durable.jobs.ended(queue, JobPhase::Failed, None);
        all.filter_map(move |one| self.durable.jobs.listed(queue, one))
    }

    /// Shows dead jobs. Looks at those that are kept, which are `JobCare::dead_max` at most.
    pub(super) fn list_dead(&mut self, to: AnswerTo, vhost: &Name, list: &DeadList) {
        let Some(queue) = self.job_queue(vhost, &list.queue) else {
            return self.answer(to, framegate_storage::Lsn(0), Ok(Reply::Job(JobReply::Jobs(Vec::new()))));
        };
        let meant = self.dead_of(queue).filter(|entry| self.is_meant(entry, &list.filter));
        let page = self.take_page(meant.skip(list.offset as usize), list.max);
        self.show_jobs(to, page);
    }

    /// Dead jobs of a queue in numbers.
    pub(super) fn dead_figures(&self, vhost: &Name, queue: &Name) -> JobReply {
        let mut figures = DeadFigures::default();
        let Some(queue) = self.job_queue(vhost, queue) else { return JobReply::DeadFigures(figures) };
        let care = self.durable.jobs.care(queue);
        for JobEntry { job, .. } in self.dead_of(queue) {
            figures.total += 1;
            let reason = reason(&job);
            match figures.by_reason.iter_mut().find(|(known, _)| *known == reason) {
                Some((_, count)) => *count += 1,
                None => figures.by_reason.push((reason, 1)),
            }
            figures.reviving += u64::from(care.revival_ms(&job).is_some());
            figures.expired +=
                u64::from(care.removal_ms(&job).is_some_and(|at_ms| at_ms <= self.now.wall_ms));
            let died_ms = job.finished_ms.unwrap_or(job.created_ms);
            let (first, last) = figures.times_ms.unwrap_or((died_ms, died_ms));
            figures.times_ms = Some((first.min(died_ms), last.max(died_ms)));
        }
        JobReply::DeadFigures(figures)
    }
}
