//! The end of attempts: completed, failed, stalled, too slow; and what workers say meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use framegate_storage::Lsn;

use super::flows::key_of;
use super::place::{note, note_attempt};
use super::{Active, Answered, Attempt};
use crate::limits::{JOB_BACKOFF_MS_MAX, JOB_STEPS_MAX};
use crate::record::SeqSet;
use crate::shard::Shard;
use crate::state::JobEntry;
use crate::types::error::BrokerError;
use crate::types::ids::{QueueId, Seq, Token};
use crate::types::job::{Job, JobFailure, JobGrowth, JobId, JobPhase, JobReason, JobState, JobStep};
use crate::types::name::Name;
use crate::types::request::{JobAck, JobAside, JobError, JobEventKind, JobFail, JobReply};

/// What an attempt came to.
pub(super) struct Failure {
    pub(super) reason: JobReason,
    pub(super) error: Option<Arc<str>>,
    pub(super) stack: Option<Vec<Arc<str>>>,
    pub(super) is_final: bool,
    pub(super) remove: Option<bool>,
}

impl Shard {
    /// Where the job of an outcome is and who works on it, if the token is right; None: that attempt ended meanwhile.
    fn judge(&self, vhost: &Name, id: &JobId, token: Option<Token>) -> Result<Option<Attempt>, BrokerError> {
        let not_active = || match self.has_ended(token) {
            true => Ok(None),
            false => Err(BrokerError::Job(JobError::Unknown(JobId::clone(id)))),
        };
        let Some((place, _)) = self.durable.jobs.find(vhost, id) else { return not_active() };
        let Some(active) = self.jobs.active.get(&(place.0, place.1.0)) else { return not_active() };
        match (active.token, token) {
            (own, Some(_)) if own != token && self.has_ended(token) => Ok(None),
            (Some(own), Some(given)) if own != given => {
                Err(BrokerError::Job(JobError::WrongToken(JobId::clone(id))))
            }
            (Some(_), None) => Err(BrokerError::Job(JobError::TokenRequired(JobId::clone(id)))),
            _ => Ok(Some((place, *active))),
        }
    }

    /// Completes jobs, those that are still active. A wrong token refuses all.
    pub(super) fn ack_jobs(&mut self, vhost: &Name, acks: Vec<JobAck>) -> Answered {
        let (mut judged, mut unknown) = (Vec::with_capacity(acks.len()), None);
        for ack in &acks {
            judged.push(match self.judge(vhost, &ack.id, ack.token) {
                // one that is gone does not cost the others their completion
                Err(error @ BrokerError::Job(JobError::Unknown(_))) => {
                    unknown.get_or_insert(error);
                    None
                }
                judged => judged?,
            });
        }
        if let Some(error) = unknown.filter(|_| judged.iter().all(Option::is_none)) {
            return Err(error);
        }
        self.release_attempts(judged.iter().flatten());
        let (mut ignored, mut left) = (Vec::new(), Vec::with_capacity(judged.len()));
        for (index, (ack, attempt)) in acks.into_iter().zip(judged).enumerate() {
            let Some(((queue, seq), attempt)) = attempt else {
                ignored.push(index);
                continue;
            };
            // one that is named twice is completed once
            if let Some(entry) = self.durable.jobs.at(queue, seq.0) {
                self.complete_job(entry, Some(attempt), ack.result, ack.remove, &mut left);
            }
        }
        self.remove_left(&left);
        self.trim_completed(vhost);
        Ok((self.newest(), JobReply::Ignored(ignored)))
    }

    /// Completes a job that nobody has any more. `left`: see `end_job`.
    fn complete_job(
        &mut self,
        mut entry: JobEntry,
        attempt: Option<Active>,
        result: Option<Bytes>,
        remove: Option<bool>,
        left: &mut Vec<(QueueId, Seq)>,
    ) {
        let now_ms = self.now.wall_ms;
        let began_ms = attempt.map(|attempt| attempt.began_ms);
        let next = self.successor_of(&entry);
        let job = &mut entry.job;
        job.phase = JobPhase::Completed;
        job.heartbeat_ms = attempt.map_or(job.heartbeat_ms, |attempt| attempt.heartbeat_ms);
        job.started_ms = began_ms;
        job.finished_ms = Some(now_ms);
        job.result = result.clone();
        note_attempt(job, began_ms);
        note(job, JobStep { state: JobState::Completed, at_ms: now_ms, error: None, attempt: None });
        if let (Some(next), Some(repeat)) = (&next, &mut job.terms.repeat) {
            repeat.successor = Some(next.id());
        }
        // a parent that is yet to come finds it done
        let flows = &self.durable.jobs.flows;
        let parent = flows.get(&key_of(&entry)).and_then(|ties| ties.parent.as_ref());
        let is_early = parent
            .is_some_and(|(id, queue)| queue.is_none() && self.durable.jobs.find(&entry.vhost, id).is_none());
        let own = entry.job.terms.remove_on_complete || entry.job.is_passing;
        let remove = remove.unwrap_or(own) && !is_early;
        self.end_job(&entry, &entry.job, remove, left);
        if remove {
            self.jobs.done.add(key_of(&entry));
        }
        if let Some(next) = next {
            self.add_successor(&entry, next);
        }
        self.need_met(&entry, result.clone());
        let kind = JobEventKind::Completed(result.clone());
        self.tell_job(&entry.vhost, &entry.job.queue, Some(&entry.job.id), kind, None);
        self.job_completed(&entry.vhost, &entry.job.queue, &entry.job.id, result);
    }

    /// The attempt that is going on.
    fn attempt(&self, entry: &JobEntry) -> Option<Active> {
        self.jobs.active.get(&(entry.place.0, entry.place.1.0)).copied()
    }

    /// When it began.
    pub(super) fn began(&self, entry: &JobEntry) -> Option<u64> {
        self.attempt(entry).map(|attempt| attempt.began_ms)
    }

    /// Completes those of these messages, which were just released, that are jobs; gives the others.
    pub(in crate::shard) fn complete_jobs(&mut self, queue: QueueId, seqs: SeqSet) -> SeqSet {
        if !self.durable.jobs.has(queue) {
            return seqs;
        }
        let mut left = Vec::new();
        let others = self.each_job(queue, seqs, |core, entry, attempt| {
            core.release_job(&entry);
            core.complete_job(entry, attempt, None, None, &mut left);
        });
        self.remove_left(&left);
        if let Some(vhost) = self.durable.queue(queue).map(|state| state.vhost.clone()) {
            self.trim_completed(&vhost);
        }
        others
    }

    /// Fails those that are jobs; gives the others.
    pub(in crate::shard) fn reject_jobs(&mut self, queue: QueueId, seqs: SeqSet) -> SeqSet {
        self.each_job(queue, seqs, |core, entry, attempt| {
            let error = Some(Arc::from("rejected"));
            core.fail_attempt(
                &entry,
                attempt,
                Failure { reason: JobReason::Attempts, error, stack: None, is_final: false, remove: None },
            );
        })
    }

    /// Locks ran out: those that are jobs are tried again or dead; gives the others.
    pub(in crate::shard) fn stall_jobs(&mut self, queue: QueueId, seqs: SeqSet) -> SeqSet {
        self.each_job(queue, seqs, |core, entry, attempt| core.stall_job(&entry, attempt))
    }

    /// A connection gave jobs back: what nobody else would know is written down.
    pub(in crate::shard) fn jobs_given_back(&mut self, queue: QueueId, seqs: impl Iterator<Item = u64>) {
        if !self.durable.jobs.has(queue) {
            return;
        }
        let now_ms = self.now.wall_ms;
        for seq in seqs {
            let began_ms = self.end_active(queue, Seq(seq)).map(|attempt| attempt.began_ms);
            if let Some(entry) = self.durable.jobs.at(queue, seq) {
                self.change_entry(&entry, |job| {
                    note_attempt(job, began_ms);
                    job.heartbeat_ms = now_ms;
                });
            }
        }
    }

    /// Does something with those that are jobs, and the attempts that have just ended, or are about to; gives the others.
    fn each_job(
        &mut self,
        queue: QueueId,
        seqs: SeqSet,
        mut act: impl FnMut(&mut Self, JobEntry, Option<Active>),
    ) -> SeqSet {
        if !self.durable.jobs.has(queue) {
            return seqs;
        }
        self.jobs.ending = std::mem::take(&mut self.jobs.released);
        let mut others = SeqSet::default();
        for seq in seqs.iter() {
            let ended = self.jobs.ending.remove(&(queue, seq.0));
            match self.durable.jobs.at(queue, seq.0) {
                Some(entry) => {
                    let attempt = self.attempt(&entry).or(ended);
                    act(self, entry, attempt);
                }
                None => {
                    others.push(seq);
                }
            }
        }
        self.jobs.ending.clear();
        others
    }

    /// Fails an attempt, as its worker says.
    pub(super) fn fail_job(&mut self, vhost: &Name, fail: JobFail) -> Answered {
        let place = self.judge(vhost, &fail.id, fail.token)?;
        let Some(entry) = place.and_then(|((queue, seq), _)| self.durable.jobs.at(queue, seq.0)) else {
            return Ok((Lsn(0), JobReply::Ignored(vec![0])));
        };
        let stack = Some(fail.stack).filter(|lines| !lines.is_empty());
        let (is_final, error, remove) = (fail.is_final, fail.error, fail.remove);
        let failure = Failure { reason: JobReason::Attempts, error, stack, is_final, remove };
        self.fail_attempt(&entry, self.attempt(&entry), failure);
        Ok((self.newest(), JobReply::Ignored(Vec::new())))
    }

    /// An attempt failed: another one follows, or the job is dead.
    fn fail_attempt(&mut self, entry: &JobEntry, attempt: Option<Active>, failure: Failure) {
        self.release_job(entry);
        let now_ms = self.now.wall_ms;
        let began_ms = attempt.map(|attempt| attempt.began_ms);
        let mut job = entry.job.clone();
        job.heartbeat_ms = attempt.map_or(job.heartbeat_ms, |attempt| attempt.heartbeat_ms);
        job.attempts = job.attempts.saturating_add(1);
        let goes_on = !failure.is_final && job.attempts < job.terms.max_attempts;
        self.note_failure(&mut job, &failure, began_ms, goes_on);
        let frame = self.watched_frame(entry);
        if goes_on {
            self.note_ended(attempt.and_then(|attempt| attempt.token));
            let delay_ms = backoff_ms(&job, self.chance.draw());
            job.started_ms = None;
            let (state, attempt) = (JobState::Waiting, Some(job.attempts + 1));
            note(&mut job, JobStep { state, at_ms: now_ms, error: None, attempt });
            self.queue_job(entry, job, now_ms.saturating_add(delay_ms));
        } else {
            let remove = failure.remove.unwrap_or(job.terms.remove_on_fail);
            self.bury(entry, job, began_ms, remove);
        }
        let (vhost, queue, id) = (&entry.vhost, &entry.job.queue, Some(&entry.job.id));
        let kind = JobEventKind::Failed { error: failure.error, is_final: !goes_on };
        self.tell_job(vhost, queue, id, kind, frame);
        if goes_on {
            self.tell_job(vhost, queue, id, JobEventKind::Retried, None);
        }
    }

    pub(super) fn note_failure(
        &self,
        job: &mut Job,
        failure: &Failure,
        began_ms: Option<u64>,
        goes_on: bool,
    ) {
        let now_ms = self.now.wall_ms;
        note_attempt(job, began_ms);
        let error = failure.error.clone();
        note(job, JobStep { state: JobState::Failed, at_ms: now_ms, error, attempt: Some(job.attempts) });
        let reason = match failure.reason {
            JobReason::Attempts if goes_on => JobReason::Explicit,
            reason => reason,
        };
        if job.failures.len() >= JOB_STEPS_MAX {
            job.failures.remove(0);
        }
        job.failures.push(JobFailure {
            attempt: job.attempts,
            started_ms: began_ms.unwrap_or(now_ms),
            failed_ms: now_ms,
            reason,
            error: failure.error.clone(),
        });
        if let Some(stack) = &failure.stack {
            let lines = stack.iter().filter(|line| !line.trim().is_empty());
            let lines = lines.take(job.terms.stack_lines_max as usize).map(|line| Arc::from(line.trim()));
            job.stack = Some(lines.collect());
        }
    }

    /// A job that nobody has is dead, and with it its parent and the parent of that one, if its terms say so.
    pub(super) fn bury(&mut self, entry: &JobEntry, job: Job, began_ms: Option<u64>, remove: bool) {
        let parent = self.bury_alone(entry, job, began_ms, remove);
        self.bury_parents(parent);
    }

    /// A job that nobody has is dead. Gives its parent when that one is to die of it.
    pub(super) fn bury_alone(
        &mut self,
        entry: &JobEntry,
        mut job: Job,
        began_ms: Option<u64>,
        remove: bool,
    ) -> Option<(JobEntry, Job)> {
        let key = key_of(entry);
        let ties = self.durable.jobs.flows.get(&key).cloned();
        let error = job.failures.last().and_then(|failure| failure.error.clone());
        job.phase = JobPhase::Failed;
        job.started_ms = began_ms;
        job.finished_ms = Some(self.now.wall_ms);
        let reason = job.failures.last().map_or(JobReason::Discarded, |failure| failure.reason);
        let mut left = Vec::new();
        self.end_job(entry, &job, remove, &mut left);
        self.remove_left(&left);
        if !remove {
            self.tell_aside(entry, JobAside::Dead(reason));
        }
        let ties = ties?;
        if let Some((parent, _)) = &ties.parent {
            self.tell_aside(entry, JobAside::ChildDied(JobId::clone(parent), error.clone()));
        }
        self.child_died(&key, &entry.job.queue, &ties, error.as_deref())
    }

    /// Its lock ran out, and nobody has it any more: at once again, or dead after the last attempt.
    fn stall_job(&mut self, entry: &JobEntry, attempt: Option<Active>) {
        self.note_ended(attempt.and_then(|attempt| attempt.token));
        let mut job = entry.job.clone();
        job.attempts = job.attempts.saturating_add(1);
        job.stalls = job.stalls.saturating_add(1);
        note_attempt(&mut job, attempt.map(|attempt| attempt.began_ms));
        job.heartbeat_ms = self.now.wall_ms;
        let is_last = job.attempts >= job.terms.max_attempts;
        let goes_on = !is_last && job.stalls < self.durable.jobs.care(entry.home).stalls_max;
        let error: Option<Arc<str>> = match (goes_on, is_last) {
            (true, _) => None,
            (false, true) => Some(Arc::from(format!("Lock expired at max attempts ({})", job.attempts))),
            (false, false) => Some(Arc::from("Job stalled")),
        };
        let count = job.stalls;
        let (vhost, queue, id) = (&entry.vhost, &entry.job.queue, Some(&entry.job.id));
        self.tell_aside(entry, JobAside::LockOver);
        self.tell_job(vhost, queue, id, JobEventKind::Stalled { count, goes_on }, None);
        if goes_on {
            self.queue_job(entry, job, self.now.wall_ms);
            return;
        }
        let reason = if is_last { JobReason::Attempts } else { JobReason::Stalled };
        let failure = Failure { reason, error: error.clone(), stack: None, is_final: true, remove: None };
        self.note_failure(&mut job, &failure, None, false);
        let frame = self.watched_frame(entry);
        let remove = job.terms.remove_on_fail;
        self.bury(entry, job, None, remove);
        self.tell_job(vhost, queue, id, JobEventKind::Failed { error, is_final: true }, frame);
    }

    /// The time of an attempt is over.
    pub(in crate::shard) fn job_timeout(&mut self, queue: QueueId, seq: u64, began_ms: u64) {
        let is_own = self.jobs.active.get(&(queue, seq)).filter(|active| active.began_ms == began_ms);
        let Some(active) = is_own.copied() else { return };
        let Some(entry) = self.durable.jobs.at(queue, Seq(seq).0) else { return };
        self.note_ended(active.token);
        let error = Some(Arc::from("Job timeout exceeded"));
        self.fail_attempt(
            &entry,
            Some(active),
            Failure { reason: JobReason::Timeout, error, stack: None, is_final: false, remove: None },
        );
    }

    /// Notes how far an active job is.
    pub(super) fn job_progress(
        &mut self,
        vhost: &Name,
        id: &JobId,
        progress: f64,
        message: Option<Arc<str>>,
    ) -> Answered {
        let entry = self.find_job(vhost, id)?;
        let state = self.job_state(&entry);
        if state != JobState::Active {
            return Err(BrokerError::Job(JobError::WrongState { id: JobId::clone(id), state }));
        }
        let now_ms = self.now.wall_ms;
        if let Some(active) = self.jobs.active.get_mut(&(entry.place.0, entry.place.1.0)) {
            active.heartbeat_ms = now_ms;
        }
        let told = message.clone();
        self.change_entry(&entry, |job| {
            job.progress = progress;
            job.progress_message = message.or(job.progress_message.take());
        });
        let kind = JobEventKind::Progress(progress, told);
        self.tell_job(vhost, &entry.job.queue, Some(id), kind, None);
        Ok((self.newest(), JobReply::Done))
    }
}

/// How long the next attempt waits, with chance in it, so that jobs that failed together do not come together again.
pub(super) fn backoff_ms(job: &Job, chance: u64) -> u64 {
    let backoff = job.terms.backoff;
    let chance = (chance % 10_000) as f64 / 10_000.0;
    let delay = backoff.delay_ms as f64;
    let wanted = match backoff.growth {
        JobGrowth::Fixed => delay * (0.8 + 0.4 * chance),
        JobGrowth::Plain | JobGrowth::Exponential => {
            delay * 2_f64.powi(i32::try_from(job.attempts.min(64)).unwrap_or(64)) * (0.5 + chance)
        }
    };
    (wanted as u64).min(JOB_BACKOFF_MS_MAX)
}
