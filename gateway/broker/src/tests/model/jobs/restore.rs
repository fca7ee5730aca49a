//! Models the import of jobs and schedules, which keep their state and emit no events.

use std::sync::Arc;

use super::flows::Link;
use super::push::envelope_of;
use super::{JobResult, Links, Model};
use crate::schedule::Schedule;
use crate::types::ids::ConnectionId;
use crate::types::job::{JobId, JobPhase};
use crate::types::job_group::JobGroup;
use crate::types::request::{JobReply, RestoredJob};

impl Model {
    /// Imports jobs, skipping those whose id exists.
    pub(super) fn restore_jobs(&mut self, connection: ConnectionId, jobs: &[RestoredJob]) -> JobResult {
        for restored in jobs {
            self.ensure_job_queue(connection, &restored.job.queue)?;
        }
        let mut existing = Vec::new();
        for (index, restored) in jobs.iter().enumerate() {
            if self.state.jobs.all.contains_key(&restored.job.id) {
                existing.push(index);
                self.record_coverage("existing job not imported");
            } else {
                self.restore_job(restored);
            }
        }
        Ok(JobReply::Ignored(existing))
    }

    fn restore_job(&mut self, restored: &RestoredJob) {
        let mut job = restored.job.clone();
        let id = &restored.job.id;
        let queue = job.queue.clone();
        let phase = job.phase;
        if let Some(unique) = job.options.unique.as_mut().filter(|_| phase.is_unfinished())
            && self.last_key_holder(&queue, &unique.key).is_some()
        {
            // Another job holds the deduplication key, so mark this job's key as taken over.
            unique.until_ms = Some(0);
        }
        let group = restored.group.as_ref().map(|group| JobGroup::named(group));
        let envelope = envelope_of(&job, group, self.now.wall_ms);
        self.put_job(job, envelope, &restored.frame);
        let mut completed_locally = false;
        if restored.parent.is_some() || !restored.needs.is_empty() {
            let dependencies = restored.needs.iter().map(|link| {
                let local = self.resolve_link(&link.id);
                completed_locally |= local.is_resolved && !link.is_over;
                let outcome = link.end.clone().or(local.outcome).filter(|_| phase.is_unfinished());
                let is_child = link.is_child;
                let is_awaited = link.is_awaited;
                let is_resolved = link.is_over || local.is_resolved;
                (JobId::clone(&link.id), Link { is_child, is_awaited, is_resolved, outcome })
            });
            let parent = restored.parent.clone();
            let failure_policy = restored.on_death;
            let dependencies = dependencies.collect();
            *self.links_mut(id) =
                Links { parent, authorized_queue: None, failure_policy, is_changed: false, dependencies };
        }
        match phase {
            JobPhase::Queued => self.record_coverage("queued job restored"),
            JobPhase::Dependent => {
                if completed_locally {
                    self.resume_if_ready(id);
                }
                self.record_coverage("dependent job restored");
            }
            JobPhase::Completed => self.record_coverage("completed job restored"),
            JobPhase::Failed => {
                self.enforce_dlq_limit(&queue);
                self.record_coverage("failed job restored");
            }
        }
    }

    /// Imports a schedule unless its name exists.
    pub(super) fn restore_schedule(&mut self, schedule: &Schedule) -> JobReply {
        if self.state.jobs.schedules.contains_key(&schedule.name) {
            return JobReply::Ignored(vec![0]);
        }
        self.record_job_write();
        // The broker assigns the number, and the model learns it from a later query.
        let schedule = Schedule { number: 0, ..schedule.clone() };
        self.jobs_mut().schedules.insert(Arc::clone(&schedule.name), schedule);
        self.run_due_schedules(true);
        self.record_coverage("schedule restored");
        JobReply::Ignored(Vec::new())
    }

    /// Takes the numbers of imported schedules from the broker's reply.
    pub(super) fn adopt_schedule_numbers(&mut self) {
        let Some(JobReply::Schedules(actual)) = self.shard_reply.clone() else { return };
        for schedule in self.jobs_mut().schedules.values_mut().filter(|existing| existing.number == 0) {
            if let Some(actual) = actual.iter().find(|actual| actual.name == schedule.name) {
                schedule.number = actual.number;
            }
        }
    }
}
