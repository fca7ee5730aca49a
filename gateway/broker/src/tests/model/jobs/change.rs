//! Models requests that change one job.

use std::rc::Rc;

use super::{Body, JobResult, Model, record_state};
use crate::types::ids::Token;
use crate::types::job::{JobFailure, JobId, JobPhase, JobReason, JobState};
use crate::types::request::{JobChange, JobEventKind, JobReply};

impl Model {
    /// Ends a job's attempt without an outcome, and returns when the attempt started.
    fn interrupt_job(&mut self, id: &JobId) -> Option<u64> {
        let started_ms = self.release_job(id);
        if let (Some(entry), Some(started_ms)) = (self.job_mut(id), started_ms) {
            record_state(&mut entry.job, JobState::Active, started_ms);
        }
        started_ms
    }

    pub(super) fn change_job(&mut self, id: &JobId, token: Option<Token>, change: &JobChange) -> JobResult {
        let update_target = self.update_target(id);
        let id = if matches!(change, JobChange::Message(_)) { &update_target } else { id };
        if matches!(change, JobChange::Cancel) {
            self.recent.results.remove(id);
        }
        let job = Rc::clone(self.state.jobs.all.get(id).ok_or("unknown job")?);
        let state = self.job_state(&job);
        let now_ms = self.now.wall_ms;
        let lock_token = job.attempt.as_ref().and_then(|attempt| attempt.token);
        let needs_token = matches!(
            change,
            JobChange::Requeue | JobChange::Delay(_) | JobChange::Discard | JobChange::AwaitChildren
        );
        if needs_token {
            match (lock_token, token) {
                (Some(_), None) => return Err("token required"),
                (Some(lock_token), Some(provided)) if lock_token != provided => return Err("wrong token"),
                _ => {}
            }
        }
        let is_waiting = matches!(state, JobState::Waiting | JobState::Prioritized);
        let is_queued = job.job.phase == JobPhase::Queued;
        match change {
            JobChange::CancelPending if !job.is_pending() => return Err("wrong state"),
            JobChange::Cancel | JobChange::CancelPending
                if job.is_pending() || state == JobState::Completed =>
            {
                if state == JobState::Completed {
                    self.recent.removed.insert(JobId::clone(id));
                }
                self.remove_job(id);
                self.expect_job_event(&job.job.queue, Some(id), &JobEventKind::Removed);
                if matches!(change, JobChange::CancelPending) {
                    let reply = JobReply::Waited(None);
                    self.completed.push(super::CompletedJob {
                        id: JobId::clone(id),
                        reply,
                        pass: self.pass(),
                    });
                }
            }
            JobChange::Promote if state == JobState::Delayed => self.queue_job(id, now_ms),
            JobChange::Reschedule(at_ms) if is_waiting || state == JobState::Delayed => {
                self.queue_job(id, now_ms.max(*at_ms));
            }
            JobChange::Requeue if is_waiting => {}
            JobChange::Requeue if state == JobState::Failed => self.rerun_job(id, 0),
            JobChange::Requeue if is_queued => {
                self.interrupt_job(id);
                self.queue_job(id, now_ms);
            }
            JobChange::Delay(ms) if is_queued => {
                self.interrupt_job(id);
                self.queue_job(id, now_ms + ms);
                if state == JobState::Active {
                    self.expect_job_event(&job.job.queue, Some(id), &JobEventKind::Delayed(*ms));
                }
            }
            JobChange::Discard if is_queued => {
                let started_ms = self.interrupt_job(id);
                if let Some(entry) = self.job_mut(id) {
                    entry.job.failures.push(JobFailure {
                        attempt: entry.job.attempts,
                        started_ms: started_ms.unwrap_or(now_ms),
                        failed_ms: now_ms,
                        reason: JobReason::Discarded,
                        error: None,
                    });
                }
                self.fail_permanently(id, started_ms, false);
            }
            JobChange::Priority { priority, newest_first } if is_waiting || state == JobState::Delayed => {
                let Some(entry) = self.job_mut(id) else { return Err("unknown job") };
                entry.job.options.priority = *priority;
                entry.job.options.newest_first = newest_first.unwrap_or(entry.job.options.newest_first);
                self.queue_job(id, job.job.run_ms);
            }
            JobChange::AwaitChildren if state == JobState::Active => {
                self.interrupt_job(id);
                self.suspend_job(id);
                self.expect_job_event(&job.job.queue, Some(id), &JobEventKind::Dependent);
            }
            JobChange::Message(frame) if job.job.phase == JobPhase::Dependent => {
                self.record_job_write();
                if let Some(Body::Archived(_, stored, _)) = self.job_mut(id).map(|entry| &mut entry.body) {
                    *stored = frame.clone();
                }
            }
            JobChange::Message(frame) if is_queued => {
                self.record_job_write();
                let queue = self.queue_mut(&job.job.queue).ok_or("the queue does not exist")?;
                let is_match = |uid: u64| matches!(job.body, Body::Queued(other) if other == uid);
                if let Some(message) = queue.messages.iter_mut().find(|message| is_match(message.uid)) {
                    message.frame = frame.clone();
                }
            }
            _ => return Err("wrong state"),
        }
        self.record_coverage(match change {
            JobChange::Cancel | JobChange::CancelPending => "job cancelled",
            JobChange::Promote => "job promoted",
            JobChange::Requeue => "job requeued",
            JobChange::Delay(_) | JobChange::Reschedule(_) => "job delayed",
            JobChange::Discard => "job discarded",
            JobChange::Priority { .. } => "job priority changed",
            JobChange::Message(_) => "job data changed",
            JobChange::AwaitChildren => "job suspended",
        });
        Ok(JobReply::Done)
    }
}
