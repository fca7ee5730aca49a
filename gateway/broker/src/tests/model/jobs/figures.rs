//! Figures of jobs: what was done since the start, and how many ended in which minute.

use super::{Done, Model};
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobFigures, JobHistory, JobQueueFigures, JobReply};

const MINUTE_MS: u64 = 60_000;

/// What was done with the jobs of a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct Figures {
    /// Jobs that were made since the start.
    pushed: u64,
    /// Jobs that were completed, and that died.
    ended: [Ended; 2],
}

/// Jobs that ended one way.
#[derive(Debug, Clone, Default)]
struct Ended {
    /// The minute of each, of minutes that are over: those are written.
    minutes: Vec<u64>,
    /// The time of each in ms, of the one that is not.
    open_ms: Vec<u64>,
}

impl Ended {
    fn end_minute(&mut self) {
        self.minutes.extend(self.open_ms.drain(..).map(|at_ms| at_ms / MINUTE_MS));
    }

    fn history(&self) -> JobHistory {
        let open = self.open_ms.iter().map(|at_ms| at_ms / MINUTE_MS);
        let all: Vec<u64> = self.minutes.iter().copied().chain(open).collect();
        let (Some(first), Some(last)) = (all.iter().min(), all.iter().max()) else {
            return JobHistory::default();
        };
        JobHistory {
            total: all.len() as u64,
            last_ms: self.open_ms.last().copied().unwrap_or(last * MINUTE_MS),
            minutes: (*first..=*last)
                .rev()
                .map(|at| all.iter().filter(|m| **m == at).count() as u64)
                .collect(),
        }
    }
}

impl Model {
    /// Something happened to a job.
    pub(super) fn count_event(&mut self, queue: &Name, what: &JobEventKind) {
        let now_ms = self.now.wall_ms;
        let jobs = self.jobs_mut();
        let figures = jobs.figures.entry(queue.clone()).or_default();
        match what {
            JobEventKind::Pushed => {
                jobs.totals.pushed += 1;
                figures.pushed += 1;
            }
            JobEventKind::Pulled => jobs.totals.pulled += 1,
            JobEventKind::Completed(_) => {
                jobs.totals.completed += 1;
                figures.ended[0].open_ms.push(now_ms);
            }
            JobEventKind::Failed { is_final, .. } => {
                jobs.totals.failed += 1;
                figures.ended[1].open_ms.extend(is_final.then_some(now_ms));
            }
            _ => {}
        }
    }

    /// Minutes that are over are written.
    pub(crate) fn tick_minutes(&mut self) {
        let minute = self.now.wall_ms / MINUTE_MS;
        let is_over = |ended: &Ended| ended.open_ms.last().is_some_and(|at_ms| at_ms / MINUTE_MS < minute);
        if self.world.jobs.figures.values().flat_map(|figures| &figures.ended).any(is_over) {
            let all = self.jobs_mut().figures.values_mut().flat_map(|figures| &mut figures.ended);
            all.filter(|ended| is_over(ended)).for_each(Ended::end_minute);
            self.met("a minute of jobs was over");
        }
    }

    /// What a restart leaves of it: an orderly end writes the minute that is not over.
    pub(super) fn restart_figures(&mut self, clean: bool) {
        let jobs = self.jobs_mut();
        jobs.totals = Default::default();
        for figures in jobs.figures.values_mut() {
            figures.pushed = 0;
            for ended in &mut figures.ended {
                if clean {
                    ended.end_minute();
                }
                ended.open_ms.clear();
            }
        }
    }

    /// Everything of a queue was removed, and what is known of its jobs that ended with it.
    pub(super) fn forget_history(&mut self, queue: &Name) {
        if let Some(figures) = self.jobs_mut().figures.get_mut(queue) {
            figures.ended = Default::default();
        }
    }

    pub(super) fn history(&self, queue: &Name, completed: bool) -> JobHistory {
        let figures = self.world.jobs.figures.get(queue);
        figures.map(|figures| figures.ended[usize::from(!completed)].history()).unwrap_or_default()
    }

    /// How fast it went lately has a test of its own.
    pub(super) fn figures(&mut self) -> Done {
        let Some(JobReply::Figures(said)) = self.said.clone() else { return Err("no figures") };
        let names: Vec<Name> = said.queues.iter().map(|queue| queue.name.clone()).collect();
        self.are_job_queues(&names)?;
        let queue = |name: Name| JobQueueFigures {
            counts: self.count_jobs(&name),
            pushed: self.world.jobs.figures.get(&name).map_or(0, |figures| figures.pushed),
            ended: [true, false].map(|completed| self.history(&name, completed).total),
            name,
        };
        let figures = JobFigures {
            uptime_ms: self.now.mono_ms,
            totals: self.world.jobs.totals,
            queues: names.into_iter().map(queue).collect(),
            locks: self.world.jobs.all.values().filter(|now| now.lock.is_some()).count() as u64,
            ..*said
        };
        self.met("figures of jobs");
        Ok(JobReply::Figures(Box::new(figures)))
    }
}
