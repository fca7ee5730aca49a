//! Generates imported jobs in every phase, including duplicates and references to missing jobs.

use std::sync::Arc;

use super::super::Model;
use super::super::jobs::initial_job;
use super::jobs::JobCommand;
use crate::types::flow::ChildOutcome;
use crate::types::job::{Job, JobFailure, JobId, JobPhase, JobReason};
use crate::types::request::{NewJob, RestoredDependency, RestoredJob};

const PHASES: [JobPhase; 5] =
    [JobPhase::Queued, JobPhase::Dependent, JobPhase::Dependent, JobPhase::Completed, JobPhase::Failed];

impl JobCommand {
    /// Generates a job to import. `message` makes its body unique, and `remaining` jobs follow it in the
    /// request.
    pub(super) fn restored_job(&self, model: &Model, message: u64, remaining: u64) -> RestoredJob {
        // Derive a different number for each job of the request.
        let random = self.number / (remaining + 3);
        let NewJob { queue, frame, mut options, group, .. } = self.new_job(model, message, remaining);
        let now_ms = model.now.wall_ms;
        let age_ms = random % 5000;
        // The job must not have expired before it is imported.
        options.ttl_ms = options.ttl_ms.map(|ttl_ms| ttl_ms + age_ms);
        let id: JobId = Arc::from(format!("job {}", random % 30));
        let phase = PHASES[((self.job + remaining) % 5) as usize];
        // A completed job could evict one that later entries refer to, so only the last may be completed.
        let phase = if phase == JobPhase::Completed && remaining > 0 { JobPhase::Queued } else { phase };
        let ended_ms = (!phase.is_unfinished()).then_some(now_ms - age_ms / 2);
        let failure = JobFailure {
            attempt: 1,
            started_ms: now_ms - age_ms,
            failed_ms: now_ms - age_ms / 2,
            reason: JobReason::Attempts,
            error: Some(Arc::from("error")),
        };
        let job = Job {
            phase,
            is_named: true,
            run_ms: if self.one_in(3, 1) { now_ms + random % 900 } else { now_ms - age_ms },
            started_ms: ended_ms,
            finished_ms: ended_ms,
            attempts: 1,
            auto_retries: (random % 2) as u32,
            result: (phase == JobPhase::Completed && self.one_in(2, 2)).then(|| "result".into()),
            failures: vec![failure],
            ..initial_job(&id, &queue, &options, now_ms - age_ms)
        };
        let (parent, _) = self.pick(model, remaining, |entry| entry.job.phase.is_unfinished());
        let parent_queue = model.state.jobs.all.get(&parent).map(|entry| entry.job.queue.clone());
        RestoredJob {
            needs: if phase == JobPhase::Dependent {
                self.restored_dependencies(model, &job)
            } else {
                Vec::new()
            },
            parent: self.one_in(3, 3).then_some((parent, parent_queue)),
            on_death: self.failure_policy(remaining),
            group: group.map(|group| group.name),
            job,
            frame,
        }
    }

    /// Generates dependencies: one that may exist, one that is resolved, and possibly a future one.
    fn restored_dependencies(&self, model: &Model, job: &Job) -> Vec<RestoredDependency> {
        let dependency = |id, is_over| RestoredDependency {
            id,
            is_child: self.one_in(2, 4),
            is_awaited: true,
            is_over,
            end: None,
        };
        let end = Some((job.queue.clone(), ChildOutcome::Result("result".into())));
        let mut needs = vec![
            dependency(self.pick_id(model, 0, |_| true), false),
            RestoredDependency { end, ..dependency(Arc::from("missing"), true) },
        ];
        if self.one_in(2, 5) {
            needs.push(dependency(Arc::from(format!("job {}", self.flags % 30)), false));
        }
        needs.retain(|dependency| dependency.id != job.id);
        needs.sort_by(|a, b| a.id.cmp(&b.id));
        needs.dedup_by(|a, b| a.id == b.id);
        needs
    }
}
