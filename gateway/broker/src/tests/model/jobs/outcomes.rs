//! Models the completion and failure of attempts, and the progress and logs that workers report.
//!
//! The *archive* holds the messages of finished jobs and of jobs that wait for their dependencies.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::{
    Body, CompletedJob, JobResult, JobWait, Model, ModelJob, RemovedResult, record_state, record_step,
};
use crate::limits::{JOB_BACKOFF_MS_MAX, JOB_LOG_LINES_MAX, JOB_STEPS_MAX};
use crate::tests::model::{ExpectedEffect, ExpectedReply, Gate};
use crate::types::ids::{ConnectionId, RequestId, Token};
use crate::types::job::{
    BackoffStrategy, Job, JobFailure, JobId, JobLogLine, JobPhase, JobReason, JobState, JobStep,
};
use crate::types::job_message::JOB_MAX_BACKOFF_ATTRIBUTE;
use crate::types::message::{DeathReason, Envelope};
use crate::types::request::{JobAck, JobEventKind, JobFail, JobReply};

/// Why an attempt failed.
pub(super) struct Failure {
    pub(super) reason: JobReason,
    pub(super) error: Option<Arc<str>>,
    pub(super) stack: Vec<Arc<str>>,
    /// Whether to skip the remaining attempts.
    pub(super) is_final: bool,
    /// Overrides the job's `remove_on_fail`.
    pub(super) remove: Option<bool>,
}

impl Failure {
    pub(super) fn new(reason: JobReason, error: &str) -> Self {
        Self { reason, error: Some(Arc::from(error)), stack: Vec::new(), is_final: false, remove: None }
    }
}

impl Model {
    /// Checks a worker's token. Returns `true` if the worker may report an outcome, and `false` if its
    /// attempt has already ended, so that the report is ignored.
    fn validate_lock(&self, id: &JobId, token: Option<Token>) -> Result<bool, &'static str> {
        let has_ended = token.is_some_and(|token| self.recent.retired_tokens.contains(&token));
        let attempt = self.state.jobs.all.get(id).and_then(|entry| entry.attempt.as_ref());
        match (attempt.map(|attempt| attempt.token), token) {
            (None, _) if has_ended => Ok(false),
            (None, _) => Err("unknown job"),
            (Some(expected), Some(_)) if expected != token && has_ended => Ok(false),
            (Some(Some(expected)), Some(provided)) if expected != provided => Err("wrong token"),
            (Some(Some(_)), None) => Err("token required"),
            _ => Ok(true),
        }
    }

    pub(super) fn ack_jobs(&mut self, acks: &[JobAck]) -> JobResult {
        let mut ignored = Vec::new();
        let mut is_unknown = false;
        for (index, ack) in acks.iter().enumerate() {
            match self.validate_lock(&ack.id, ack.token) {
                Ok(true) => continue,
                Err("unknown job") => is_unknown = true,
                Err(error) => return Err(error),
                Ok(false) => {}
            }
            ignored.push(index);
        }
        if is_unknown && ignored.len() == acks.len() {
            return Err("unknown job");
        }
        for ack in acks {
            // A job that appears twice in the batch is completed once.
            if self.validate_lock(&ack.id, ack.token) == Ok(true) {
                self.complete_job(&ack.id, ack.result.clone(), ack.remove);
            }
        }
        Ok(JobReply::Ignored(ignored))
    }

    pub(super) fn fail_job(&mut self, fail: &JobFail) -> JobResult {
        if !self.validate_lock(&fail.id, fail.token)? {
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

    /// Returns the token of the running attempt.
    pub(super) fn token_of(&self, id: &JobId) -> Option<Token> {
        self.state.jobs.all.get(id)?.attempt.as_ref()?.token
    }

    /// Ends a job's attempt and returns when it started.
    pub(super) fn release_job(&mut self, id: &JobId) -> Option<u64> {
        let entry = self.job_mut(id)?;
        entry.lock = None;
        let attempt = entry.attempt.take()?;
        entry.job.heartbeat_ms = attempt.heartbeat_ms;
        Some(attempt.started_ms)
    }

    /// Completes a job that a worker or consumer acknowledged.
    pub(crate) fn complete_job(&mut self, id: &JobId, result: Option<Bytes>, remove: Option<bool>) {
        let now_ms = self.now.wall_ms;
        let started_ms = self.release_job(id);
        let Some(entry) = self.job_mut(id) else { return };
        entry.job.phase = JobPhase::Completed;
        entry.job.started_ms = started_ms;
        entry.job.finished_ms = Some(now_ms);
        entry.job.result = result.clone();
        if let Some(started_ms) = started_ms {
            record_state(&mut entry.job, JobState::Active, started_ms);
        }
        record_state(&mut entry.job, JobState::Completed, now_ms);
        let remove = remove.unwrap_or(entry.job.options.remove_on_complete || entry.job.is_plain_message);
        let queue = entry.job.queue.clone();
        let is_pushed = !entry.job.is_plain_message;
        let remove = remove && !self.awaits_parent(id);
        let successor = self.successor_of(id);
        self.archive_or_remove(id, remove);
        if remove {
            self.recent.removed.insert(JobId::clone(id));
        }
        if remove && is_pushed {
            let queue = queue.clone();
            let result = result.clone();
            let expires_ms = self.now.mono_ms + 60_000;
            self.recent.results.insert(JobId::clone(id), RemovedResult { queue, result, expires_ms });
        }
        if let Some(successor) = successor {
            self.push_successor(id, successor);
        }
        self.resolve_dependents(id, &queue, result.as_ref());
        self.expect_job_event(&queue, Some(id), &JobEventKind::Completed(result.clone()));
        self.record_coverage("job completed");
        let reply = JobReply::Waited(Some(result));
        self.completed.push(CompletedJob { id: JobId::clone(id), reply, pass: self.pass() });
    }

    /// Expects a reply for each wait on a job that has just completed or failed.
    pub(crate) fn resolve_job_waits(&mut self) {
        for CompletedJob { id, reply, pass } in std::mem::take(&mut self.completed) {
            let has_failed = !matches!(reply, JobReply::Waited(Some(_)));
            let (resolved, others) = std::mem::take(&mut self.job_waits)
                .into_iter()
                .partition(|wait| wait.id == id && (wait.ends_at_failure || !has_failed));
            self.job_waits = others;
            for JobWait { connection, request, .. } in resolved {
                let reply = ExpectedReply::Job(format!("{reply:?}"));
                let group = self.allocate_uid();
                self.expect_in(
                    connection,
                    Gate::Logged(pass),
                    group,
                    ExpectedEffect::Reply(request, reply, None),
                );
                self.record_coverage("job wait resolved");
            }
        }
    }

    /// Fails a job whose message a consumer rejected.
    pub(crate) fn reject_job(&mut self, id: &JobId) {
        self.fail_attempt(id, Failure::new(JobReason::Attempts, "rejected"));
    }

    /// Ends a job's attempt without adding it to the timeline.
    pub(crate) fn forget_attempt(&mut self, id: &JobId) {
        if let Some(entry) = self.job_mut(id) {
            entry.attempt = None;
            entry.lock = None;
        }
    }

    /// Fails an attempt. The job is retried or fails permanently.
    pub(super) fn fail_attempt(&mut self, id: &JobId, failure: Failure) {
        let now_ms = self.now.wall_ms;
        let token = self.token_of(id);
        let started_ms = self.release_job(id);
        let Some(entry) = self.job_mut(id) else { return };
        entry.job.attempts += 1;
        let will_retry = !failure.is_final && entry.job.attempts < entry.job.options.max_attempts;
        let queue = entry.job.queue.clone();
        record_failure(&mut entry.job, &failure, started_ms, will_retry, now_ms);
        if will_retry {
            entry.job.started_ms = None;
            let state = JobState::Waiting;
            let attempt = Some(entry.job.attempts + 1);
            record_step(&mut entry.job, JobStep { state, at_ms: now_ms, error: None, attempt });
            let (min, max) = self.backoff(id);
            self.queue_job(id, now_ms);
            self.expect_retry_between(id, now_ms + min, now_ms + max);
            self.expect_job_event(
                &queue,
                Some(id),
                &JobEventKind::Failed { error: failure.error, is_final: false },
            );
            self.expect_job_event(&queue, Some(id), &JobEventKind::Retried);
            self.recent.retired_tokens.extend(token);
            self.record_coverage("attempt failed");
        } else {
            let remove = failure.remove.unwrap_or(entry.job.options.remove_on_fail);
            self.fail_permanently(id, started_ms, remove);
            self.expect_job_event(
                &queue,
                Some(id),
                &JobEventKind::Failed { error: failure.error, is_final: true },
            );
        }
    }

    /// Returns the minimum and maximum delay before a job's next attempt.
    pub(super) fn backoff(&self, id: &JobId) -> (u64, u64) {
        let entry = &self.state.jobs.all[id];
        let frame = self.frame_of(entry).filter(|_| !entry.job.is_plain_message);
        let max_ms = frame.and_then(|frame| frame.attr(JOB_MAX_BACKOFF_ATTRIBUTE)?.parse().ok());
        backoff(&entry.job, max_ms.unwrap_or(JOB_BACKOFF_MS_MAX))
    }

    /// Records the range within which the broker must schedule the retry.
    pub(super) fn expect_retry_between(&mut self, id: &JobId, earliest_ms: u64, latest_ms: u64) {
        if let Some(entry) = self.job_mut(id) {
            entry.retry_range = Some((earliest_ms, latest_ms));
        }
    }

    /// Fails a job permanently, without affecting its parent.
    pub(super) fn finish_failed(&mut self, id: &JobId, started_ms: Option<u64>, remove: bool) {
        let now_ms = self.now.wall_ms;
        let Some(entry) = self.job_mut(id) else { return };
        if let (true, false, Body::Queued(uid)) = (entry.job.is_plain_message, remove, &entry.body) {
            let queue = entry.job.queue.clone();
            let uid = *uid;
            let spec = self.state.queues.get(&queue).map(|queue| &queue.spec);
            if spec.is_some_and(|spec| spec.properties.dead_letter_exchange.is_some()) {
                self.record_coverage("converted job dead-lettered");
                return self.dead_letter(&queue, &[uid], DeathReason::Rejected);
            }
        }
        let Some(entry) = self.job_mut(id) else { return };
        entry.job.phase = JobPhase::Failed;
        entry.job.started_ms = started_ms;
        entry.job.finished_ms = Some(now_ms);
        self.archive_or_remove(id, remove);
        self.record_coverage("job failed permanently");
    }

    /// Takes a job's message out of its queue or the archive.
    pub(super) fn take_body(&mut self, id: &JobId) -> Option<(Envelope, framegate_frame::Frame)> {
        let entry = self.state.jobs.all.get(id)?;
        let queue = entry.job.queue.clone();
        let body = entry.body.clone();
        let uid = match body {
            Body::Archived(envelope, frame, _) => return Some(((*envelope).clone(), frame)),
            Body::Queued(uid) => uid,
        };
        let queue = self.queue_mut(&queue)?;
        let index = queue.messages.iter().position(|message| message.uid == uid)?;
        let message = queue.messages.remove(index);
        Some(((*message.envelope).clone(), message.frame))
    }

    /// Archives or removes a finished job.
    fn archive_or_remove(&mut self, id: &JobId, remove: bool) {
        let Some((mut envelope, frame)) = self.take_body(id) else { return };
        // Removing a transient message writes no record.
        if !remove || envelope.persistent {
            self.record_job_write();
        }
        if remove {
            self.forget_job(id);
            self.record_coverage("finished job removed");
            return;
        }
        let number = self.allocate_uid();
        let Some(entry) = self.job_mut(id) else { return };
        update_envelope(&mut envelope, &entry.job, 0);
        envelope.expires_at_ms = 0;
        envelope.ttl_ms = None;
        entry.body = Body::Archived(Rc::new(envelope), frame, number);
        let queue = entry.job.queue.clone();
        let has_failed = entry.job.phase == JobPhase::Failed;
        self.clear_child_outcomes(id);
        if has_failed {
            self.enforce_dlq_limit(&queue);
        }
    }

    /// Queues an unleased job again, ready at the wall time `run_ms`.
    pub(super) fn queue_job(&mut self, id: &JobId, run_ms: u64) {
        self.record_job_write();
        let now_ms = self.now.wall_ms;
        let Some((mut envelope, frame)) = self.take_body(id) else { return };
        let Some(entry) = self.job_mut(id) else { return };
        if entry.job.phase == JobPhase::Dependent {
            // The TTL kept running while the job waited for its dependencies.
            let ttl_ms = entry.job.options.ttl_ms;
            envelope.expires_at_ms = ttl_ms.map_or(0, |ttl| entry.job.created_ms + ttl);
            envelope.ttl_ms = ttl_ms;
        }
        entry.job.phase = JobPhase::Queued;
        entry.job.run_ms = run_ms;
        update_envelope(&mut envelope, &entry.job, run_ms.max(now_ms));
        let queue = entry.job.queue.clone();
        let uid = self.enqueue(&queue, envelope, &frame);
        if let (Some(entry), Some(uid)) = (self.job_mut(id), uid) {
            entry.body = Body::Queued(uid);
        }
    }

    pub(super) fn remove_job(&mut self, id: &JobId) {
        self.record_job_write();
        self.take_body(id);
        self.forget_job(id);
    }

    /// Removes a job's entry and links, but not its message.
    fn forget_job(&mut self, id: &JobId) {
        let jobs = self.jobs_mut();
        jobs.all.remove(id);
        jobs.links.remove(id);
    }

    pub(super) fn progress(&mut self, id: &JobId, progress: f64, message: Option<&Arc<str>>) -> JobResult {
        let now_ms = self.now.wall_ms;
        let entry = self.job_mut(id).ok_or("unknown job")?;
        let attempt = entry.attempt.as_mut().ok_or("wrong state")?;
        attempt.heartbeat_ms = now_ms;
        entry.job.progress = progress;
        entry.job.progress_message = message.cloned().or(entry.job.progress_message.take());
        let queue = entry.job.queue.clone();
        self.expect_job_event(&queue, Some(id), &JobEventKind::Progress(progress, message.cloned()));
        self.record_job_write();
        Ok(JobReply::Done)
    }

    pub(super) fn log_line(&mut self, id: &JobId, level: u8, text: &Arc<str>) -> JobResult {
        let at_ms = self.now.wall_ms;
        let entry = self.job_mut(id).ok_or("unknown job")?;
        entry.job.logs.push(JobLogLine { at_ms, level, text: Arc::clone(text) });
        if entry.job.logs.len() > JOB_LOG_LINES_MAX {
            entry.job.logs.remove(0);
        }
        self.record_job_write();
        self.clear_child_outcomes(id);
        Ok(JobReply::Done)
    }

    pub(super) fn clear_log(&mut self, id: &JobId, keep: u32) -> JobResult {
        if let Some(entry) = self.job_mut(id) {
            let excess = entry.job.logs.len().saturating_sub(keep as usize);
            entry.job.logs.drain(..excess);
            self.record_job_write();
            self.clear_child_outcomes(id);
        }
        Ok(JobReply::Done)
    }

    pub(super) fn wait_for_job(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        job: &JobId,
        ms: u64,
        ends_at_failure: bool,
    ) {
        let reply = match self.state.jobs.all.get(job).map(|entry| &entry.job) {
            None => {
                match self.recent.results.get(job).filter(|removed| self.now.mono_ms < removed.expires_ms) {
                    Some(removed) => {
                        ExpectedReply::Job(format!("{:?}", JobReply::Waited(Some(removed.result.clone()))))
                    }
                    None => ExpectedReply::Error("unknown job"),
                }
            }
            Some(job) if job.phase == JobPhase::Completed => {
                ExpectedReply::Job(format!("{:?}", JobReply::Waited(Some(job.result.clone()))))
            }
            Some(job) if ends_at_failure && job.phase == JobPhase::Failed => {
                let error = job.failures.last().and_then(|failure| failure.error.clone());
                ExpectedReply::Job(format!("{:?}", JobReply::Failed(error)))
            }
            Some(_) => {
                let connection = id;
                let id = JobId::clone(job);
                let deadline_ms = self.now.mono_ms + ms;
                return self.job_waits.push(JobWait {
                    connection,
                    request,
                    id,
                    deadline_ms,
                    ends_at_failure,
                });
            }
        };
        self.expect(id, Gate::Read(self.pass()), ExpectedEffect::Reply(request, reply, None));
    }
}

/// Updates the envelope of a job whose message moves.
pub(super) fn update_envelope(envelope: &mut Envelope, job: &Job, deliver_at_ms: u64) {
    envelope.priority = Some(job.options.priority).filter(|priority| *priority != 0);
    envelope.newest_first = job.options.newest_first;
    envelope.deliver_at_ms = deliver_at_ms;
    envelope.attempts = 0;
}

/// Adds a failure to the job's timeline and failure history.
pub(super) fn record_failure(
    job: &mut Job,
    failure: &Failure,
    started_ms: Option<u64>,
    will_retry: bool,
    now_ms: u64,
) {
    if let Some(started_ms) = started_ms {
        record_state(job, JobState::Active, started_ms);
    }
    let error = failure.error.clone();
    let attempt = job.attempts;
    record_step(
        job,
        JobStep { state: JobState::Failed, at_ms: now_ms, error: error.clone(), attempt: Some(attempt) },
    );
    let is_explicit = failure.reason == JobReason::Attempts && will_retry;
    job.failures.push(JobFailure {
        attempt,
        started_ms: started_ms.unwrap_or(now_ms),
        failed_ms: now_ms,
        reason: if is_explicit { JobReason::Explicit } else { failure.reason },
        error,
    });
    if job.failures.len() > JOB_STEPS_MAX {
        job.failures.remove(0);
    }
    if !failure.stack.is_empty() {
        let lines = failure.stack.iter().map(|line| line.trim()).filter(|line| !line.is_empty());
        job.stack = Some(lines.take(job.options.stack_lines_max as usize).map(Arc::from).collect());
    }
}

/// Returns the minimum and maximum delay before the next attempt. The jitter is 20% for a fixed backoff and
/// 50% for an exponential one.
fn backoff(job: &Job, max_ms: u64) -> (u64, u64) {
    let delay = job.options.backoff.delay_ms as f64;
    let (min, max) = match job.options.backoff.growth {
        BackoffStrategy::Fixed => (delay * 0.8, delay * 1.2),
        _ => {
            let scaled = delay * f64::from(1 << job.attempts.min(30));
            (scaled * 0.5, scaled * 1.5)
        }
    };
    let bound = |ms: f64| (ms as u64).min(max_ms);
    (bound(min), bound(max))
}

impl ModelJob {
    /// Returns the uid of the job's queued message or its archive number. Both come from one counter, so the
    /// value increases whenever the job moves.
    pub(crate) fn number(&self) -> u64 {
        match self.body {
            Body::Queued(number) | Body::Archived(_, _, number) => number,
        }
    }

    /// Applies a restart. Returns whether the job survives it.
    pub(super) fn restart(&mut self) -> bool {
        self.attempt = None;
        self.retry_range = None;
        match &self.body {
            Body::Archived(envelope, ..) => envelope.persistent,
            Body::Queued(_) => true,
        }
    }
}
