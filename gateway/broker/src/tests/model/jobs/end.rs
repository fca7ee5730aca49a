//! The end of attempts, and what workers say meanwhile.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::{Body, Done, JobNow, JobWait, Model, note, note_with};
use crate::limits::{JOB_BACKOFF_MS_MAX, JOB_LOG_LINES_MAX, JOB_STEPS_MAX};
use crate::tests::model::{Answered, Gate, What};
use crate::types::ids::{ConnectionId, RequestId, Token};
use crate::types::job::{
    Job, JobFailure, JobGrowth, JobId, JobLogLine, JobPhase, JobReason, JobState, JobStep,
};
use crate::types::message::{DeathReason, Envelope};
use crate::types::request::{JobAck, JobEventKind, JobFail, JobReply};

/// What an attempt came to.
pub(super) struct Failure {
    pub(super) reason: JobReason,
    pub(super) error: Option<Arc<str>>,
    pub(super) stack: Vec<Arc<str>>,
    pub(super) is_final: bool,
    pub(super) remove: Option<bool>,
}

impl Failure {
    pub(super) fn of(reason: JobReason, error: &str) -> Self {
        Self { reason, error: Some(Arc::from(error)), stack: Vec::new(), is_final: false, remove: None }
    }
}

impl Model {
    /// Whether a job can be settled with this token; false: its attempt ended meanwhile.
    fn judge(&self, id: &JobId, token: Option<Token>) -> Result<bool, &'static str> {
        let has_ended = token.is_some_and(|token| self.recent.ended.contains(&token));
        let attempt = self.world.jobs.all.get(id).and_then(|now| now.attempt.as_ref());
        match (attempt.map(|attempt| attempt.token), token) {
            (None, _) if has_ended => Ok(false),
            (None, _) => Err("unknown job"),
            (Some(own), Some(_)) if own != token && has_ended => Ok(false),
            (Some(Some(own)), Some(given)) if own != given => Err("wrong token"),
            (Some(Some(_)), None) => Err("token required"),
            _ => Ok(true),
        }
    }

    pub(super) fn ack_jobs(&mut self, acks: &[JobAck]) -> Done {
        let (mut ignored, mut is_unknown) = (Vec::new(), false);
        for (at, ack) in acks.iter().enumerate() {
            match self.judge(&ack.id, ack.token) {
                Ok(true) => continue,
                Err("unknown job") => is_unknown = true,
                Err(why) => return Err(why),
                Ok(false) => {}
            }
            ignored.push(at);
        }
        if is_unknown && ignored.len() == acks.len() {
            return Err("unknown job");
        }
        for ack in acks {
            // one that is named twice is completed once
            if self.judge(&ack.id, ack.token) == Ok(true) {
                self.complete_job(&ack.id, ack.result.clone(), ack.remove);
            }
        }
        Ok(JobReply::Ignored(ignored))
    }

    pub(super) fn fail_job(&mut self, fail: &JobFail) -> Done {
        if !self.judge(&fail.id, fail.token)? {
            return Ok(JobReply::Ignored(vec![0]));
        }
        let failure = Failure {
            reason: JobReason::Attempts,
            error: fail.error.clone(),
            stack: fail.stack.clone(),
            is_final: fail.is_final,
            remove: fail.remove,
        };
        self.fail_attempt(&fail.id, failure);
        Ok(JobReply::Ignored(Vec::new()))
    }

    /// The token of the attempt that is going on.
    pub(super) fn token_of(&self, id: &JobId) -> Option<Token> {
        self.world.jobs.all.get(id)?.attempt.as_ref()?.token
    }

    /// Nobody works on it any more. Gives when the attempt began.
    pub(super) fn release_job(&mut self, id: &JobId) -> Option<u64> {
        let now = self.job_now(id)?;
        now.lock = None;
        let attempt = now.attempt.take()?;
        now.job.heartbeat_ms = attempt.heartbeat_ms;
        Some(attempt.began_ms)
    }

    /// A job is done, as its worker says, or a consumer that acked its message.
    pub(crate) fn complete_job(&mut self, id: &JobId, result: Option<Bytes>, remove: Option<bool>) {
        let now_ms = self.now.wall_ms;
        let began_ms = self.release_job(id);
        let Some(now) = self.job_now(id) else { return };
        now.job.phase = JobPhase::Completed;
        (now.job.started_ms, now.job.finished_ms) = (began_ms, Some(now_ms));
        now.job.result = result.clone();
        if let Some(began_ms) = began_ms {
            note(&mut now.job, JobState::Active, began_ms);
        }
        note(&mut now.job, JobState::Completed, now_ms);
        let remove = remove.unwrap_or(now.job.terms.remove_on_complete || now.job.is_passing);
        let queue = now.job.queue.clone();
        let (remove, writes) = (remove && !self.is_early(id), self.writes);
        let next = self.next_of(id);
        self.end_job(id, remove);
        if remove {
            self.recent.gone.insert(JobId::clone(id));
        }
        if let Some(next) = next {
            self.follow(id, next);
        }
        self.need_met(id, &queue, result.as_ref());
        self.news(&queue, Some(id), &JobEventKind::Completed(result.clone()));
        self.met("a job was completed");
        self.completed.push((JobId::clone(id), result, self.writes > writes));
    }

    /// Those who wait for jobs that were completed hear of it.
    pub(crate) fn tell_waits(&mut self) {
        for (id, result, is_written) in std::mem::take(&mut self.completed) {
            let (told, others) = std::mem::take(&mut self.job_waits).into_iter().partition(|w| w.id == id);
            self.job_waits = others;
            for JobWait { connection, request, .. } in told {
                let answer = Answered::Job(format!("{:?}", JobReply::Waited(Some(result.clone()))));
                let (pass, group) = (self.pass(), self.uid());
                let gate = if is_written { Gate::Logged(pass) } else { Gate::Upto(pass) };
                self.expect_in(connection, gate, group, What::Reply(request, answer, None));
                self.met("a wait for a job");
            }
        }
    }

    /// A consumer rejected its message.
    pub(crate) fn reject_job(&mut self, id: &JobId) {
        self.fail_attempt(id, Failure::of(JobReason::Attempts, "rejected"));
    }

    /// It is with nobody any more, and nothing is written of its attempt.
    pub(crate) fn forget_attempt(&mut self, id: &JobId) {
        if let Some(now) = self.job_now(id) {
            (now.attempt, now.lock) = (None, None);
        }
    }

    /// An attempt failed: another one follows, or the job is dead.
    pub(super) fn fail_attempt(&mut self, id: &JobId, failure: Failure) {
        let now_ms = self.now.wall_ms;
        let token = self.token_of(id);
        let began_ms = self.release_job(id);
        let Some(now) = self.job_now(id) else { return };
        now.job.attempts += 1;
        let goes_on = !failure.is_final && now.job.attempts < now.job.terms.max_attempts;
        let queue = now.job.queue.clone();
        note_failure(&mut now.job, &failure, began_ms, goes_on, now_ms);
        if goes_on {
            now.job.started_ms = None;
            let (state, attempt) = (JobState::Waiting, Some(now.job.attempts + 1));
            note_with(&mut now.job, JobStep { state, at_ms: now_ms, error: None, attempt });
            let (least, most) = backoff(&now.job);
            self.queue_job(id, now_ms);
            self.choose(id, now_ms + least, now_ms + most);
            self.news(&queue, Some(id), &JobEventKind::Failed { error: failure.error, is_final: false });
            self.news(&queue, Some(id), &JobEventKind::Retried);
            self.recent.ended.extend(token);
            self.met("an attempt failed");
        } else {
            let remove = failure.remove.unwrap_or(now.job.terms.remove_on_fail);
            self.bury_job(id, began_ms, remove);
            self.news(&queue, Some(id), &JobEventKind::Failed { error: failure.error, is_final: true });
        }
    }

    /// The broker chooses when it goes on.
    pub(super) fn choose(&mut self, id: &JobId, least_ms: u64, most_ms: u64) {
        if let Some(now) = self.job_now(id) {
            now.chosen = Some((least_ms, most_ms));
        }
    }

    /// A job is dead, whoever needs it.
    pub(super) fn bury_alone(&mut self, id: &JobId, began_ms: Option<u64>, remove: bool) {
        let now_ms = self.now.wall_ms;
        let Some(now) = self.job_now(id) else { return };
        if let (true, false, Body::Queued(uid)) = (now.job.is_passing, remove, &now.body) {
            let (queue, uid) = (now.job.queue.clone(), *uid);
            let spec = self.world.queues.get(&queue).map(|queue| &queue.spec);
            if spec.is_some_and(|spec| spec.properties.dead_letter_exchange.is_some()) {
                self.met("a message that was a job is a dead letter");
                return self.dead_letter(&queue, &[uid], DeathReason::Rejected);
            }
        }
        let Some(now) = self.job_now(id) else { return };
        now.job.phase = JobPhase::Failed;
        (now.job.started_ms, now.job.finished_ms) = (began_ms, Some(now_ms));
        self.end_job(id, remove);
        self.met("a job died");
    }

    /// The message of a job, taken out of wherever it is.
    pub(super) fn take_body(&mut self, id: &JobId) -> Option<(Envelope, framegate_frame::Frame)> {
        let now = self.world.jobs.all.get(id)?;
        let (queue, body) = (now.job.queue.clone(), now.body.clone());
        let uid = match body {
            Body::Kept(envelope, frame, _) => return Some(((*envelope).clone(), frame)),
            Body::Queued(uid) => uid,
        };
        let queue = self.queue_mut(&queue)?;
        let at = queue.messages.iter().position(|m| m.uid == uid)?;
        let message = queue.messages.remove(at);
        Some(((*message.envelope).clone(), message.frame))
    }

    /// A job that has ended is kept, or gone.
    fn end_job(&mut self, id: &JobId, remove: bool) {
        let Some((mut envelope, frame)) = self.take_body(id) else { return };
        // the log does not know that one that no restart keeps has gone
        if !remove || envelope.persistent {
            self.job_written();
        }
        if remove {
            self.forget_job(id);
            self.met("a job was removed at its end");
            return;
        }
        let number = self.uid();
        let Some(now) = self.job_now(id) else { return };
        set_place(&mut envelope, &now.job, 0);
        (envelope.expires_at_ms, envelope.ttl_ms) = (0, None);
        now.body = Body::Kept(Rc::new(envelope), frame, number);
        let (queue, is_dead) = (now.job.queue.clone(), now.job.phase == JobPhase::Failed);
        self.forget_ends(id);
        if is_dead {
            self.one_more_dead(&queue);
        }
    }

    /// A job that nobody has is queued again, ready from a wall time on.
    pub(super) fn queue_job(&mut self, id: &JobId, run_ms: u64) {
        self.job_written();
        let now_ms = self.now.wall_ms;
        let Some((mut envelope, frame)) = self.take_body(id) else { return };
        let Some(now) = self.job_now(id) else { return };
        if now.job.phase == JobPhase::Dependent {
            // its time to live went on while it waited for others
            let ttl_ms = now.job.terms.ttl_ms;
            envelope.expires_at_ms = ttl_ms.map_or(0, |ttl| now.job.created_ms + ttl);
            envelope.ttl_ms = ttl_ms;
        }
        (now.job.phase, now.job.run_ms) = (JobPhase::Queued, run_ms);
        set_place(&mut envelope, &now.job, if run_ms > now_ms { run_ms } else { 0 });
        let queue = now.job.queue.clone();
        let uid = self.enqueue(&queue, envelope, &frame);
        if let (Some(now), Some(uid)) = (self.job_now(id), uid) {
            now.body = Body::Queued(uid);
        }
    }

    /// A job is gone.
    pub(super) fn remove_job(&mut self, id: &JobId) {
        self.job_written();
        self.take_body(id);
        self.forget_job(id);
    }

    fn forget_job(&mut self, id: &JobId) {
        let jobs = self.jobs_mut();
        jobs.all.remove(id);
        jobs.ties.remove(id);
    }

    pub(super) fn progress(&mut self, id: &JobId, progress: f64, message: Option<&Arc<str>>) -> Done {
        let now_ms = self.now.wall_ms;
        let now = self.job_now(id).ok_or("unknown job")?;
        let attempt = now.attempt.as_mut().ok_or("wrong state")?;
        attempt.heartbeat_ms = now_ms;
        now.job.progress = progress;
        now.job.progress_message = message.cloned().or(now.job.progress_message.take());
        let queue = now.job.queue.clone();
        self.news(&queue, Some(id), &JobEventKind::Progress(progress, message.cloned()));
        self.job_written();
        Ok(JobReply::Done)
    }

    pub(super) fn log_line(&mut self, id: &JobId, level: u8, text: &Arc<str>) -> Done {
        let at_ms = self.now.wall_ms;
        let now = self.job_now(id).ok_or("unknown job")?;
        now.job.logs.push(JobLogLine { at_ms, level, text: Arc::clone(text) });
        if now.job.logs.len() > JOB_LOG_LINES_MAX {
            now.job.logs.remove(0);
        }
        self.job_written();
        self.forget_ends(id);
        Ok(JobReply::Done)
    }

    pub(super) fn clear_log(&mut self, id: &JobId, keep: u32) -> Done {
        if let Some(now) = self.job_now(id) {
            let gone = now.job.logs.len().saturating_sub(keep as usize);
            now.job.logs.drain(..gone);
            self.job_written();
            self.forget_ends(id);
        }
        Ok(JobReply::Done)
    }

    pub(super) fn wait_for_job(&mut self, id: ConnectionId, request: RequestId, job: &JobId, ms: u64) {
        let answer = match self.world.jobs.all.get(job).map(|now| &now.job) {
            None => Answered::Because("unknown job"),
            Some(job) if job.phase == JobPhase::Completed => {
                Answered::Job(format!("{:?}", JobReply::Waited(Some(job.result.clone()))))
            }
            Some(_) => {
                let (connection, id, deadline_ms) = (id, JobId::clone(job), self.now.mono_ms + ms);
                return self.job_waits.push(JobWait { connection, request, id, deadline_ms });
            }
        };
        self.expect(id, Gate::Free, What::Reply(request, answer, None));
    }
}

/// The envelope of a job's message in another place.
pub(super) fn set_place(envelope: &mut Envelope, job: &Job, deliver_at_ms: u64) {
    envelope.priority = Some(job.terms.priority).filter(|priority| *priority != 0);
    envelope.newest_first = job.terms.newest_first;
    envelope.deliver_at_ms = deliver_at_ms;
    envelope.attempts = 0;
}

/// Writes down that an attempt failed.
pub(super) fn note_failure(
    job: &mut Job,
    failure: &Failure,
    began_ms: Option<u64>,
    goes_on: bool,
    now_ms: u64,
) {
    if let Some(began_ms) = began_ms {
        note(job, JobState::Active, began_ms);
    }
    let (error, attempt) = (failure.error.clone(), job.attempts);
    note_with(
        job,
        JobStep { state: JobState::Failed, at_ms: now_ms, error: error.clone(), attempt: Some(attempt) },
    );
    let is_explicit = failure.reason == JobReason::Attempts && goes_on;
    job.failures.push(JobFailure {
        attempt,
        started_ms: began_ms.unwrap_or(now_ms),
        failed_ms: now_ms,
        reason: if is_explicit { JobReason::Explicit } else { failure.reason },
        error,
    });
    if job.failures.len() > JOB_STEPS_MAX {
        job.failures.remove(0);
    }
    if !failure.stack.is_empty() {
        let lines = failure.stack.iter().map(|line| line.trim()).filter(|line| !line.is_empty());
        job.stack = Some(lines.take(job.terms.stack_lines_max as usize).map(Arc::from).collect());
    }
}

/// How long the next attempt waits, at least and at most.
pub(super) fn backoff(job: &Job) -> (u64, u64) {
    let delay = job.terms.backoff.delay_ms as f64;
    let (least, most) = match job.terms.backoff.growth {
        JobGrowth::Fixed => (delay * 0.8, delay * 1.2),
        _ => {
            let grown = delay * f64::from(1 << job.attempts.min(30));
            (grown * 0.5, grown * 1.5)
        }
    };
    let bound = |ms: f64| (ms as u64).min(JOB_BACKOFF_MS_MAX);
    (bound(least), bound(most))
}

impl JobNow {
    /// Of its message; it grows with each place that one comes to.
    pub(crate) fn number(&self) -> u64 {
        match self.body {
            Body::Queued(number) | Body::Kept(_, _, number) => number,
        }
    }

    /// What a restart leaves of it; false: nothing.
    pub(super) fn restart(&mut self) -> bool {
        (self.attempt, self.chosen) = (None, None);
        match &self.body {
            Body::Kept(envelope, ..) => envelope.persistent,
            Body::Queued(_) => true,
        }
    }
}
