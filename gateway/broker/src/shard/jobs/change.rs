//! Changes of one job.

use framegate_storage::StoredBody;

use super::Answered;
use super::place::note_attempt;
use crate::shard::Shard;
use crate::state::JobEntry;
use crate::types::error::BrokerError;
use crate::types::ids::Token;
use crate::types::job::{Job, JobFailure, JobId, JobPhase, JobReason, JobState};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobChange, JobError, JobEventKind, JobReply};

impl Shard {
    /// The job as it is when its worker, if it has one, has it no more.
    fn taken_back(&mut self, entry: &JobEntry) -> Job {
        let mut job = entry.job.clone();
        if let Some(active) = self.jobs.active.get(&(entry.place.0, entry.place.1.0)) {
            note_attempt(&mut job, Some(active.began_ms));
            job.heartbeat_ms = active.heartbeat_ms;
        }
        self.release_job(entry);
        job
    }

    /// Changes a job. An active one that goes back needs its token, if it has one.
    pub(super) fn change_job(
        &mut self,
        vhost: &Name,
        id: &JobId,
        token: Option<Token>,
        change: JobChange,
        stored: &[Option<StoredBody>],
    ) -> Answered {
        let mut entry = self.find_job(vhost, id)?;
        if matches!(change, JobChange::Message(_)) {
            entry = self.still_to_run(entry);
        }
        let state = self.job_state(&entry);
        let wrong = || Err(BrokerError::Job(JobError::WrongState { id: JobId::clone(id), state }));
        let queue = entry.job.queue.clone();
        let needs_token = matches!(
            change,
            JobChange::Requeue | JobChange::Delay(_) | JobChange::Discard | JobChange::AwaitChildren
        );
        let own = self.jobs.active.get(&(entry.place.0, entry.place.1.0)).and_then(|active| active.token);
        match (own, token) {
            (Some(_), None) if needs_token => {
                return Err(BrokerError::Job(JobError::TokenRequired(JobId::clone(id))));
            }
            (Some(own), Some(given)) if needs_token && own != given => {
                return Err(BrokerError::Job(JobError::WrongToken(JobId::clone(id))));
            }
            _ => {}
        }
        let now_ms = self.now.wall_ms;
        let is_waiting = matches!(state, JobState::Waiting | JobState::Prioritized);
        match change {
            JobChange::Cancel if self.is_free(&entry) => {
                self.remove_job(&entry, RemovalReason::JobDeleted);
                self.tell_job(vhost, &queue, Some(id), JobEventKind::Removed, None);
            }
            JobChange::Promote if state == JobState::Delayed => {
                self.queue_job(&entry, entry.job.clone(), now_ms);
            }
            JobChange::Requeue if is_waiting => {}
            JobChange::Requeue if state == JobState::Failed => self.run_again(&entry),
            JobChange::Requeue if entry.job.phase == JobPhase::Queued => {
                let job = self.taken_back(&entry);
                self.queue_job(&entry, job, now_ms);
            }
            JobChange::Delay(ms) if entry.job.phase == JobPhase::Queued => {
                let was_active = state == JobState::Active;
                let job = self.taken_back(&entry);
                self.queue_job(&entry, job, now_ms.saturating_add(ms));
                if was_active {
                    self.tell_job(vhost, &queue, Some(id), JobEventKind::Delayed(ms), None);
                }
            }
            JobChange::Discard if entry.job.phase == JobPhase::Queued => {
                let began_ms = self.began(&entry);
                let mut job = self.taken_back(&entry);
                let attempt = job.attempts;
                let failure = JobFailure {
                    attempt,
                    started_ms: began_ms.unwrap_or(now_ms),
                    failed_ms: now_ms,
                    reason: JobReason::Discarded,
                    error: None,
                };
                job.failures.push(failure);
                self.bury(&entry, job, began_ms, false);
            }
            JobChange::Priority { priority, newest_first } if is_waiting || state == JobState::Delayed => {
                let mut job = entry.job.clone();
                job.terms.priority = priority;
                job.terms.newest_first = newest_first.unwrap_or(job.terms.newest_first);
                let run_ms = job.run_ms;
                self.queue_job(&entry, job, run_ms);
            }
            JobChange::AwaitChildren if state == JobState::Active => {
                let job = self.taken_back(&entry);
                self.make_dependent(&entry, job);
                self.tell_job(vhost, &queue, Some(id), JobEventKind::Dependent, None);
            }
            JobChange::Message(frame) if entry.job.phase.is_open() => {
                let body = self.stored_body(stored.first().and_then(Option::as_ref));
                self.rewrite_job(&entry, &frame, body);
            }
            _ => return wrong(),
        }
        Ok((self.newest(), JobReply::Done))
    }
}
