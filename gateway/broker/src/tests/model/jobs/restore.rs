//! Jobs and schedules from another store: they stand here as they stood there, and nobody hears of it.

use std::sync::Arc;

use super::flows::Need;
use super::push::envelope_of;
use super::{Done, Model, Ties};
use crate::schedule::Schedule;
use crate::types::ids::ConnectionId;
use crate::types::job::{JobId, JobPhase};
use crate::types::job_group::JobGroup;
use crate::types::request::{JobReply, RestoredJob};

impl Model {
    /// Those that are known stay as they are.
    pub(super) fn restore_jobs(&mut self, connection: ConnectionId, jobs: &[RestoredJob]) -> Done {
        for restored in jobs {
            self.home_of(connection, &restored.job.queue)?;
        }
        let mut known = Vec::new();
        for (at, restored) in jobs.iter().enumerate() {
            if self.world.jobs.all.contains_key(&restored.job.id) {
                known.push(at);
                self.met("a restored job that is known");
            } else {
                self.restore_job(restored);
            }
        }
        Ok(JobReply::Ignored(known))
    }

    fn restore_job(&mut self, restored: &RestoredJob) {
        let (mut job, id) = (restored.job.clone(), &restored.job.id);
        let (queue, phase) = (job.queue.clone(), job.phase);
        if let Some(unique) = job.terms.unique.as_mut().filter(|_| phase.is_open())
            && self.holder(&queue, &unique.key).is_some()
        {
            unique.until_ms = Some(0);
        }
        let group = restored.group.as_ref().map(|group| JobGroup::named(group));
        let envelope = envelope_of(&job, group, self.now.wall_ms);
        self.put_job(job, envelope, &restored.frame);
        let mut is_news = false;
        if restored.parent.is_some() || !restored.needs.is_empty() {
            let needs = restored.needs.iter().map(|need| {
                let here = self.need_of(&need.id);
                is_news |= here.is_over && !need.is_over;
                let end = need.end.clone().or(here.end).filter(|_| phase.is_open());
                let (is_child, is_awaited) = (need.is_child, need.is_awaited);
                let is_over = need.is_over || here.is_over;
                (JobId::clone(&need.id), Need { is_child, is_awaited, is_over, end })
            });
            let (parent, on_death, needs) = (restored.parent.clone(), restored.on_death, needs.collect());
            *self.ties_mut(id) = Ties { parent, authorized_queue: None, on_death, is_changed: false, needs };
        }
        match phase {
            JobPhase::Queued => self.met("a queued job was restored"),
            JobPhase::Dependent => {
                if is_news {
                    self.release_dependent(id);
                }
                self.met("a dependent job was restored");
            }
            JobPhase::Completed => self.met("a completed job was restored"),
            JobPhase::Failed => {
                self.one_more_dead(&queue);
                self.met("a dead job was restored");
            }
        }
    }

    /// One that is known stays as it is.
    pub(super) fn restore_schedule(&mut self, schedule: &Schedule) -> JobReply {
        if self.world.jobs.schedules.contains_key(&schedule.name) {
            return JobReply::Ignored(vec![0]);
        }
        self.job_written();
        // the broker numbers it, and says so when somebody asks
        let schedule = Schedule { number: 0, ..schedule.clone() };
        self.jobs_mut().schedules.insert(Arc::clone(&schedule.name), schedule);
        self.tick_schedules(true);
        self.met("a schedule was restored");
        JobReply::Ignored(Vec::new())
    }

    /// The broker shows schedules: those that were restored have got their numbers.
    pub(super) fn learn_numbers(&mut self) {
        let Some(JobReply::Schedules(said)) = self.said.clone() else { return };
        for schedule in self.jobs_mut().schedules.values_mut().filter(|known| known.number == 0) {
            if let Some(said) = said.iter().find(|said| said.name == schedule.name) {
                schedule.number = said.number;
            }
        }
    }
}
