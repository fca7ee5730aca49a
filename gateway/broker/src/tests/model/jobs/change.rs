//! Changes of one job.

use std::rc::Rc;

use super::{Body, Done, Model, note};
use crate::types::ids::Token;
use crate::types::job::{JobFailure, JobId, JobPhase, JobReason, JobState};
use crate::types::request::{JobChange, JobEventKind, JobReply};

impl Model {
    /// Nobody works on it any more, though it has not ended.
    fn take_back(&mut self, id: &JobId) -> Option<u64> {
        let began_ms = self.release_job(id);
        if let (Some(now), Some(began_ms)) = (self.job_now(id), began_ms) {
            note(&mut now.job, JobState::Active, began_ms);
        }
        began_ms
    }

    pub(super) fn change_job(&mut self, id: &JobId, token: Option<Token>, change: &JobChange) -> Done {
        let next = self.still_to_run(id);
        let id = if matches!(change, JobChange::Message(_)) { &next } else { id };
        let job = Rc::clone(self.world.jobs.all.get(id).ok_or("unknown job")?);
        let (state, now_ms) = (self.job_state(&job), self.now.wall_ms);
        let own = job.attempt.as_ref().and_then(|attempt| attempt.token);
        let needs_token = matches!(
            change,
            JobChange::Requeue | JobChange::Delay(_) | JobChange::Discard | JobChange::AwaitChildren
        );
        if needs_token {
            match (own, token) {
                (Some(_), None) => return Err("token required"),
                (Some(own), Some(given)) if own != given => return Err("wrong token"),
                _ => {}
            }
        }
        let is_waiting = matches!(state, JobState::Waiting | JobState::Prioritized);
        let is_queued = job.job.phase == JobPhase::Queued;
        match change {
            JobChange::Cancel if job.is_free() => {
                self.remove_job(id);
                self.news(&job.job.queue, Some(id), &JobEventKind::Removed);
            }
            JobChange::Promote if state == JobState::Delayed => self.queue_job(id, now_ms),
            JobChange::Requeue if is_waiting => {}
            JobChange::Requeue if state == JobState::Failed => self.revive(id, 0),
            JobChange::Requeue if is_queued => {
                self.take_back(id);
                self.queue_job(id, now_ms);
            }
            JobChange::Delay(ms) if is_queued => {
                self.take_back(id);
                self.queue_job(id, now_ms + ms);
                if state == JobState::Active {
                    self.news(&job.job.queue, Some(id), &JobEventKind::Delayed(*ms));
                }
            }
            JobChange::Discard if is_queued => {
                let began_ms = self.take_back(id);
                if let Some(now) = self.job_now(id) {
                    now.job.failures.push(JobFailure {
                        attempt: now.job.attempts,
                        started_ms: began_ms.unwrap_or(now_ms),
                        failed_ms: now_ms,
                        reason: JobReason::Discarded,
                        error: None,
                    });
                }
                self.bury_job(id, began_ms, false);
            }
            JobChange::Priority { priority, newest_first } if is_waiting || state == JobState::Delayed => {
                let Some(now) = self.job_now(id) else { return Err("unknown job") };
                now.job.terms.priority = *priority;
                now.job.terms.newest_first = newest_first.unwrap_or(now.job.terms.newest_first);
                self.queue_job(id, job.job.run_ms);
            }
            JobChange::AwaitChildren if state == JobState::Active => {
                self.take_back(id);
                self.make_dependent(id);
                self.news(&job.job.queue, Some(id), &JobEventKind::Dependent);
            }
            JobChange::Message(frame) if job.job.phase == JobPhase::Dependent => {
                self.job_written();
                if let Some(Body::Kept(_, kept, _)) = self.job_now(id).map(|now| &mut now.body) {
                    *kept = frame.clone();
                }
            }
            JobChange::Message(frame) if is_queued => {
                self.job_written();
                let queue = self.queue_mut(&job.job.queue).ok_or("its queue is gone")?;
                let is_its = |uid: u64| matches!(job.body, Body::Queued(its) if its == uid);
                if let Some(message) = queue.messages.iter_mut().find(|m| is_its(m.uid)) {
                    message.frame = frame.clone();
                }
            }
            _ => return Err("wrong state"),
        }
        self.met(match change {
            JobChange::Cancel => "a job was cancelled",
            JobChange::Promote => "a job was promoted",
            JobChange::Requeue => "a job was queued again",
            JobChange::Delay(_) => "a job was delayed",
            JobChange::Discard => "a job was discarded",
            JobChange::Priority { .. } => "a job got another priority",
            JobChange::Message(_) => "a job got another message",
            JobChange::AwaitChildren => "a job waits for others",
        });
        Ok(JobReply::Done)
    }
}
