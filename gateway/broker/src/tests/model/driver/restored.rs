//! Jobs from another store in the driver: of every phase, some of them known here, and tied to others that are there, or not yet.

use std::sync::Arc;

use super::super::Model;
use super::super::jobs::fresh;
use super::jobs::JobCommand;
use crate::types::flow::ChildOutcome;
use crate::types::job::{Job, JobFailure, JobId, JobPhase, JobReason};
use crate::types::request::{NewJob, RestoredJob, RestoredNeed};

const PHASES: [JobPhase; 5] =
    [JobPhase::Queued, JobPhase::Dependent, JobPhase::Dependent, JobPhase::Completed, JobPhase::Failed];

impl JobCommand {
    /// `message`: makes its text unlike any other. `left`: so many come behind it.
    pub(super) fn stood(&self, model: &Model, message: u64, left: u64) -> RestoredJob {
        let n = self.number / (left + 3);
        let NewJob { queue, frame, mut terms, group, .. } = self.new_job(model, message, left);
        let (now_ms, age_ms) = (model.now.wall_ms, n % 5000);
        // nothing is over before it is here
        terms.ttl_ms = terms.ttl_ms.map(|ttl_ms| ttl_ms + age_ms);
        let id: JobId = Arc::from(format!("job {}", n % 30));
        let phase = PHASES[((self.job + left) % 5) as usize];
        // one more completed job may be the end of another one, which those behind it would still find
        let phase = if phase == JobPhase::Completed && left > 0 { JobPhase::Queued } else { phase };
        let ended_ms = (!phase.is_open()).then_some(now_ms - age_ms / 2);
        let failure = JobFailure {
            attempt: 1,
            started_ms: now_ms - age_ms,
            failed_ms: now_ms - age_ms / 2,
            reason: JobReason::Attempts,
            error: Some(Arc::from("there")),
        };
        let job = Job {
            phase,
            is_named: true,
            run_ms: if self.is(3, 1) { now_ms + n % 900 } else { now_ms - age_ms },
            started_ms: ended_ms,
            finished_ms: ended_ms,
            attempts: 1,
            revivals: (n % 2) as u32,
            result: (phase == JobPhase::Completed && self.is(2, 2)).then(|| "there".into()),
            failures: vec![failure],
            ..fresh(&id, &queue, &terms, now_ms - age_ms)
        };
        let (parent, _) = self.pick(model, left, |now| now.job.phase.is_open());
        let parent_queue = model.world.jobs.all.get(&parent).map(|now| now.job.queue.clone());
        RestoredJob {
            needs: if phase == JobPhase::Dependent { self.needs(model, &job) } else { Vec::new() },
            parent: self.is(3, 3).then_some((parent, parent_queue)),
            on_death: self.on_death(left),
            group: group.map(|group| group.name),
            job,
            frame,
        }
    }

    /// One that may be there, one that may come, and one that is over.
    fn needs(&self, model: &Model, job: &Job) -> Vec<RestoredNeed> {
        let need =
            |id, is_over| RestoredNeed { id, is_child: self.is(2, 4), is_awaited: true, is_over, end: None };
        let end = Some((job.queue.clone(), ChildOutcome::Result("over".into())));
        let mut needs = vec![
            need(self.pick(model, 0, |_| true).0, false),
            RestoredNeed { end, ..need(Arc::from("long gone"), true) },
        ];
        if self.is(2, 5) {
            needs.push(need(Arc::from(format!("job {}", self.flags % 30)), false));
        }
        needs.retain(|need| need.id != job.id);
        needs.sort_by(|a, b| a.id.cmp(&b.id));
        needs.dedup_by(|a, b| a.id == b.id);
        needs
    }
}
