//! What makes jobs by the clock.

use std::sync::Arc;

use super::take::DETACHED;
use super::{Done, Model};
use crate::schedule::{NewSchedule, Schedule};
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{JobReply, NewJob};

impl Model {
    /// A schedule is this from now on; one that was there keeps its runs, and its next time while its clock is the same.
    pub(super) fn schedule(&mut self, name: &Arc<str>, what: &NewSchedule, at_once: bool) -> Done {
        let now_ms = self.now.wall_ms;
        let clock = what.timing.clock().map_err(|_| "pattern")?;
        self.learn_numbers();
        let known = self.world.jobs.schedules.get(name).cloned();
        let next_ms = match &known {
            Some(known) if known.what.timing == what.timing => known.next_ms,
            None if at_once => now_ms,
            _ => clock.first(now_ms).ok_or("pattern")?,
        };
        self.job_written();
        let newest = self.world.jobs.schedules.values().map(|schedule| schedule.number).max();
        let said = match &self.said {
            Some(JobReply::Schedules(said)) => said.first().map(|schedule| schedule.number),
            _ => None,
        };
        // a new one has a higher number than those that are there
        let number = said.filter(|said| Some(*said) > newest).ok_or("no new number");
        let (number, runs) = match &known {
            Some(known) => (known.number, known.runs),
            None => (number?, 0),
        };
        let jobs = self.jobs_mut();
        let schedule = Schedule { name: Arc::clone(name), what: what.clone(), number, next_ms, runs };
        jobs.schedules.insert(Arc::clone(name), schedule.clone());
        Ok(JobReply::Schedules(vec![Arc::new(schedule)]))
    }

    /// When a schedule has its turn next, in wall ms.
    pub(crate) fn next_schedule(&self) -> Option<u64> {
        self.world.jobs.schedules.values().map(|schedule| schedule.next_ms).min()
    }

    /// Schedules whose time has come, in the order of their times. `after_start`: what was missed may be passed over.
    pub(crate) fn tick_schedules(&mut self, after_start: bool) {
        let now_ms = self.now.wall_ms;
        let all = self.world.jobs.schedules.values();
        let mut due: Vec<_> = all.filter(|s| s.next_ms <= now_ms).cloned().collect();
        due.sort_by(|a, b| (a.next_ms, &a.name).cmp(&(b.next_ms, &b.name)));
        for schedule in due {
            let Ok(clock) = schedule.what.timing.clock() else { continue };
            let next_ms = clock.next(schedule.next_ms, now_ms);
            let is_missed = after_start && schedule.next_ms < now_ms && schedule.what.skips_missed;
            let (mut runs, mut is_last) = (schedule.runs, false);
            let what = &schedule.what;
            if is_missed && clock.is_missed(schedule.next_ms, now_ms) {
                self.met("a missed time was passed over");
            } else if after_start {
                // it has its turn with the others
                continue;
            } else if !what.needs_worker || self.is_served(&what.queue) {
                let job = NewJob {
                    queue: what.queue.clone(),
                    id: None,
                    frame: what.frame.clone(),
                    delay_ms: what.delay_ms,
                    created_ms: None,
                    terms: what.terms.clone(),
                    ties: Default::default(),
                    group: None,
                };
                runs += u64::from(self.push_job(DETACHED, &job, None, false).is_ok());
                is_last = what.runs_max.is_some_and(|max| runs >= max);
                self.met("a schedule had its turn");
            }
            let jobs = self.jobs_mut();
            match next_ms.filter(|_| !is_last) {
                Some(next_ms) => {
                    if let Some(schedule) = jobs.schedules.get_mut(&schedule.name) {
                        (schedule.next_ms, schedule.runs) = (next_ms, runs);
                    }
                }
                None => drop(jobs.schedules.remove(&schedule.name)),
            }
            self.job_written();
        }
    }

    /// Stands for an id that the broker makes.
    pub(super) fn unnamed_id(&mut self) -> JobId {
        self.unnamed += 1;
        Arc::from(format!("unnamed {}", self.unnamed))
    }

    /// Jobs of a queue that the broker has named and nobody knows yet, in the order in which they came.
    pub(crate) fn unnamed_of(&self, queue: &Name) -> Vec<JobId> {
        let mut found: Vec<_> = self.world.jobs.all.iter().collect();
        found.retain(|(id, now)| id.starts_with("unnamed ") && now.job.queue == *queue);
        let number = |id: &JobId| id.trim_start_matches("unnamed ").parse::<u64>().unwrap_or_default();
        found.sort_by_key(|(id, _)| number(id));
        found.into_iter().map(|(id, _)| JobId::clone(id)).collect()
    }

    /// The broker has named a job.
    pub(crate) fn name_job(&mut self, unnamed: &JobId, id: &JobId) {
        let jobs = self.jobs_mut();
        if let Some(mut now) = jobs.all.remove(unnamed) {
            std::rc::Rc::make_mut(&mut now).job.id = JobId::clone(id);
            jobs.all.insert(JobId::clone(id), now);
        }
        self.name_next(unnamed, id);
        self.name_news(unnamed, id);
    }
}
