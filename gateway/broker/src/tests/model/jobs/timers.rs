//! Models job timers: lock expiry, timeouts, missed heartbeats, and the expiry and retry of failed jobs.

use std::rc::Rc;

use super::outcomes::{Failure, record_failure};
use super::pull::DETACHED;
use super::{Attempt, Body, COMPLETED_MAX, JobResult, JobWait, Model, ModelJob, ready_state, record_state};
use crate::tests::model::{ExpectedEffect, ExpectedReply, Gate, Lease, MessageStatus};
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::job::{JobId, JobPhase, JobQueuePolicy, JobReason, JobState};
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobQueuePolicyChange, JobReply};

/// Kinds of timer, in the order in which they fire within one millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TimerKind {
    Lock,
    Timeout,
    Heartbeat,
    Dlq,
}

/// A pending timer. The field order determines the firing order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobTimer {
    wall_ms: u64,
    kind: TimerKind,
    /// The worker that holds the lock, for a lock timer. Other timers all use the same placeholder.
    holder: (ConnectionId, ConsumerId),
    /// Breaks ties: the time at which the job finished, if it has, and then `ModelJob::number`.
    order: (Option<u64>, u64),
    id: JobId,
}

impl Model {
    /// Returns all pending job timers.
    fn job_timers(&self) -> Vec<JobTimer> {
        let now = self.now;
        let mut all = Vec::new();
        for (id, job) in &self.state.jobs.all {
            let mut add = |at_ms: Option<u64>, kind, holder, order| {
                // A timer that is overdue at startup fires at the time of startup.
                all.extend(at_ms.map(|at_ms| JobTimer {
                    wall_ms: at_ms.max(now.wall_ms),
                    kind,
                    holder,
                    order,
                    id: JobId::clone(id),
                }));
            };
            let policy = self.settings_of(&job.job.queue).policy;
            match &job.body {
                Body::Archived(_, _, number) => {
                    let order = (job.job.finished_ms, *number);
                    let has_failed = job.job.phase == JobPhase::Failed;
                    let due = [dlq_expiry_ms(&policy, job), auto_retry_ms(&policy, job)]
                        .into_iter()
                        .flatten()
                        .min();
                    add(due.filter(|_| has_failed), TimerKind::Dlq, (DETACHED, ConsumerId(0)), order);
                }
                Body::Queued(uid) => {
                    let Some(MessageStatus::Leased(lease)) = self.job_message_state(job) else { continue };
                    let holder = (lease.connection, lease.consumer);
                    let no_holder = (DETACHED, ConsumerId(0));
                    let order = (None, *uid);
                    let lock =
                        lease.deadline_ms.map(|at_ms| (at_ms + now.wall_ms).saturating_sub(now.mono_ms));
                    add(lock, TimerKind::Lock, holder, order);
                    let Some(attempt) = &job.attempt else { continue };
                    let timeout = job.job.options.timeout_ms.map(|ms| attempt.timed_from_ms + ms);
                    add(timeout, TimerKind::Timeout, no_holder, order);
                    let heartbeat_timeout_ms =
                        job.job.options.stall_ms.unwrap_or(policy.heartbeat_timeout_ms);
                    let stall_ms = (attempt.heartbeat_ms + heartbeat_timeout_ms)
                        .max(attempt.started_ms + policy.grace_ms)
                        + 1;
                    let may_stall = attempt.may_stall && policy.detects_stalls;
                    add(may_stall.then_some(stall_ms), TimerKind::Heartbeat, no_holder, order);
                }
            }
        }
        all
    }

    /// Returns the monotonic time of the next job timer, schedule run or wait timeout.
    pub(crate) fn next_job_due(&self) -> Option<u64> {
        let now = self.now;
        let upcoming = self
            .job_timers()
            .into_iter()
            .map(|timer| timer.wall_ms)
            .filter(|at_ms| *at_ms > now.wall_ms)
            .min();
        let waits = self.job_waits.iter().map(|wait| wait.deadline_ms).filter(|at_ms| *at_ms > now.mono_ms);
        let upcoming = upcoming.into_iter().chain(self.next_schedule().filter(|at_ms| *at_ms > now.wall_ms));
        upcoming.map(|at_ms| now.mono_ms + at_ms - now.wall_ms).chain(waits).min()
    }

    /// Fires the due job timers in order, then times out waits.
    pub(crate) fn fire_job_timers(&mut self) {
        while let Some(JobTimer { kind, id, .. }) =
            self.job_timers().into_iter().filter(|timer| timer.wall_ms <= self.now.wall_ms).min()
        {
            match kind {
                TimerKind::Lock => self.on_lock_expired(&id),
                TimerKind::Timeout => {
                    self.recent.retired_tokens.extend(self.token_of(&id));
                    self.fail_attempt(&id, Failure::new(JobReason::Timeout, "Job timeout exceeded"));
                    self.record_coverage("job timed out");
                }
                TimerKind::Heartbeat => self.on_missed_heartbeat(&id),
                TimerKind::Dlq => self.on_dlq_timer(&id),
            }
        }
        let mono_ms = self.now.mono_ms;
        let (expired, others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.job_waits).into_iter().partition(|wait| wait.deadline_ms <= mono_ms);
        self.job_waits = others;
        for JobWait { connection, request, .. } in expired {
            let reply = ExpectedReply::Job(format!("{:?}", JobReply::Waited(None)));
            self.expect(connection, Gate::Immediate, ExpectedEffect::Reply(request, reply, None));
            self.record_coverage("job wait timed out");
        }
    }

    /// Handles an expired lock. The job is requeued immediately or fails permanently.
    fn on_lock_expired(&mut self, id: &JobId) {
        self.recent.retired_tokens.extend(self.token_of(id));
        if self.stall_without_backoff(id) {
            return self.record_coverage("lock expired");
        }
        let job = &self.state.jobs.all[id].job;
        let failure = match job.attempts >= job.options.max_attempts {
            true => {
                let error = format!("Lock expired at max attempts ({})", job.attempts);
                Failure::new(JobReason::Attempts, &error)
            }
            false => Failure::new(JobReason::Stalled, "Job stalled"),
        };
        self.fail_stalled(id, failure);
        self.record_coverage("lock expired on the last attempt");
    }

    /// Stalls the jobs of a connection that is about to end without a clean close, unless they outlive it.
    pub(crate) fn lose_worker(&mut self, connection: ConnectionId) {
        for (id, _) in self.held_jobs(|lease| lease.connection == connection) {
            let attempt = self.state.jobs.all[&id].attempt.as_ref();
            if attempt.is_some_and(|attempt| attempt.outlives_connection) {
                continue;
            }
            if !self.stall_without_backoff(&id) {
                let error = "Job stalled: the connection to its worker was lost";
                self.fail_stalled(&id, Failure::new(JobReason::Stalled, error));
            }
            self.record_coverage("worker lost");
        }
    }

    /// Counts a stall, and requeues the job if it may run again. Returns whether it did.
    fn stall_without_backoff(&mut self, id: &JobId) -> bool {
        let now_ms = self.now.wall_ms;
        let started_ms = self.release_job(id);
        let stalls_max = self.policy_of(id).stalls_max;
        let entry = self.job_mut(id).expect("a stalled job exists");
        entry.job.attempts += 1;
        entry.job.stalls += 1;
        if let Some(started_ms) = started_ms {
            record_state(&mut entry.job, JobState::Active, started_ms);
        }
        entry.job.heartbeat_ms = now_ms;
        let queue = entry.job.queue.clone();
        let count = entry.job.stalls;
        let will_retry = entry.job.attempts < entry.job.options.max_attempts && count < stalls_max;
        self.expect_job_event(&queue, Some(id), &JobEventKind::Stalled { count, goes_on: will_retry });
        if will_retry {
            self.queue_job(id, now_ms);
        }
        will_retry
    }

    fn fail_stalled(&mut self, id: &JobId, failure: Failure) {
        let now_ms = self.now.wall_ms;
        let Some(entry) = self.job_mut(id) else { return };
        record_failure(&mut entry.job, &failure, None, false, now_ms);
        let queue = entry.job.queue.clone();
        let remove = entry.job.options.remove_on_fail;
        self.fail_permanently(id, None, remove);
        self.expect_job_event(
            &queue,
            Some(id),
            &JobEventKind::Failed { error: failure.error, is_final: true },
        );
    }

    /// Handles missed heartbeats. The job is requeued after a backoff or fails permanently.
    fn on_missed_heartbeat(&mut self, id: &JobId) {
        let now_ms = self.now.wall_ms;
        let started_ms = self.release_job(id);
        let stalls_max = self.policy_of(id).stalls_max;
        let Some(entry) = self.job_mut(id) else { return };
        entry.job.attempts += 1;
        entry.job.stalls += 1;
        entry.job.heartbeat_ms = now_ms;
        let queue = entry.job.queue.clone();
        let count = entry.job.stalls;
        let will_retry = entry.job.attempts < entry.job.options.max_attempts && count < stalls_max;
        self.expect_job_event(&queue, Some(id), &JobEventKind::Stalled { count, goes_on: will_retry });
        self.record_coverage("heartbeat missed");
        let Some(entry) = self.job_mut(id) else { return };
        if will_retry {
            if let Some(started_ms) = started_ms {
                record_state(&mut entry.job, JobState::Active, started_ms);
            }
            let (min, max) = self.backoff(id);
            self.queue_job(id, now_ms);
            return self.expect_retry_between(id, now_ms + min, now_ms + max);
        }
        let failure = Failure::new(JobReason::Stalled, &format!("Job stalled {count} times"));
        record_failure(&mut entry.job, &failure, started_ms, false, now_ms);
        let remove = entry.job.options.remove_on_fail;
        self.fail_permanently(id, None, remove);
        self.expect_job_event(
            &queue,
            Some(id),
            &JobEventKind::Failed { error: failure.error, is_final: true },
        );
    }

    fn policy_of(&self, id: &JobId) -> JobQueuePolicy {
        self.state.jobs.all.get(id).map(|entry| self.settings_of(&entry.job.queue).policy).unwrap_or_default()
    }

    /// Removes or retries a failed job whose timer has fired.
    fn on_dlq_timer(&mut self, id: &JobId) {
        let policy = self.policy_of(id);
        let now_ms = self.now.wall_ms;
        let job = Rc::clone(&self.state.jobs.all[id]);
        if dlq_expiry_ms(&policy, &job).is_some_and(|at_ms| at_ms <= now_ms) {
            self.remove_job(id);
            self.record_coverage("DLQ job expired");
        } else {
            self.rerun_job(id, job.job.auto_retries + 1);
            self.record_coverage("DLQ job retried");
        }
    }

    /// Queues a finished job again. `auto_retries` is the number of automatic retries since the last manual one,
    /// and is 0 for a manual retry.
    pub(super) fn rerun_job(&mut self, id: &JobId, auto_retries: u32) {
        let now_ms = self.now.wall_ms;
        let key_holder = self.state.jobs.all.get(id).and_then(|entry| {
            let unique = entry.job.options.unique.as_ref()?;
            self.last_key_holder(&entry.job.queue, &unique.key)
        });
        if key_holder.is_some() {
            self.expire_key(id);
        }
        let Some(entry) = self.job_mut(id) else { return };
        let job = &mut entry.job;
        job.auto_retries = auto_retries;
        job.auto_retried_ms = (auto_retries > 0).then_some(now_ms);
        job.attempts = 0;
        job.stalls = 0;
        if job.phase == JobPhase::Completed {
            job.progress = 0.0;
            job.progress_message = None;
        }
        job.failures.clear();
        job.started_ms = None;
        job.finished_ms = None;
        job.result = None;
        job.heartbeat_ms = now_ms;
        let state = ready_state(job);
        record_state(job, state, now_ms);
        self.queue_job(id, now_ms);
    }

    /// Evicts the oldest failed job if the dead-letter queue is too long.
    pub(super) fn enforce_dlq_limit(&mut self, queue: &Name) {
        let failed = self.dlq_jobs(queue);
        if failed.len() > self.settings_of(queue).policy.dlq_capacity as usize {
            self.remove_job(&failed[0]);
            self.record_coverage("DLQ overflowed");
        }
    }

    /// Checks that the broker evicted the oldest completed jobs, and accepts its choice among equally old
    /// ones.
    pub(crate) fn reconcile_evictions(&mut self, exists: impl Fn(&JobId) -> bool) -> Result<(), String> {
        let completed = self.state.jobs.all.values().filter(|entry| entry.job.phase == JobPhase::Completed);
        let mut completed: Vec<_> =
            completed.map(|entry| (entry.job.finished_ms, JobId::clone(&entry.job.id))).collect();
        completed.sort();
        for _ in COMPLETED_MAX..completed.len() {
            let (oldest_ms, _) = completed[0];
            let oldest = completed.iter().take_while(|(finished_ms, _)| *finished_ms == oldest_ms);
            let evicted = oldest.enumerate().find(|(_, (_, id))| !exists(id)).map(|(index, _)| index);
            let (_, id) = completed.remove(evicted.ok_or("the oldest completed job was not evicted")?);
            self.remove_job(&id);
            self.record_coverage("completed job evicted");
        }
        Ok(())
    }

    /// Returns a queue's failed jobs, oldest failure first.
    pub(super) fn dlq_jobs(&self, queue: &Name) -> Vec<JobId> {
        self.finished_jobs(queue, JobPhase::Failed)
    }

    /// Returns a queue's finished jobs in `phase`, ordered by finish time.
    pub(super) fn finished_jobs(&self, queue: &Name, phase: JobPhase) -> Vec<JobId> {
        let matches = |entry: &&Rc<ModelJob>| entry.job.queue == *queue && entry.job.phase == phase;
        let mut finished: Vec<_> = self.state.jobs.all.values().filter(matches).collect();
        finished.sort_by_key(|entry| (entry.job.finished_ms, entry.number()));
        finished.into_iter().map(|entry| JobId::clone(&entry.job.id)).collect()
    }

    pub(super) fn update_policy(
        &mut self,
        id: ConnectionId,
        queue: &Name,
        change: &JobQueuePolicyChange,
    ) -> JobResult {
        self.ensure_job_queue(id, queue)?;
        let old = self.settings_of(queue).policy;
        let policy = JobQueuePolicy {
            detects_stalls: change.detects_stalls.unwrap_or(old.detects_stalls),
            heartbeat_timeout_ms: change.heartbeat_timeout_ms.unwrap_or(old.heartbeat_timeout_ms),
            grace_ms: change.grace_ms.unwrap_or(old.grace_ms),
            stalls_max: change.stalls_max.unwrap_or(old.stalls_max).max(1),
            auto_retry: change.auto_retry.unwrap_or(old.auto_retry),
            auto_retry_delay_ms: change.auto_retry_delay_ms.unwrap_or(old.auto_retry_delay_ms),
            auto_retries_max: change.auto_retries_max.unwrap_or(old.auto_retries_max),
            dlq_retention_ms: change.dlq_retention_ms.unwrap_or(old.dlq_retention_ms),
            dlq_capacity: change.dlq_capacity.unwrap_or(old.dlq_capacity).max(1),
        };
        if policy != old {
            self.record_job_write();
            self.jobs_mut().queues.entry(queue.clone()).or_default().policy = policy;
            let failed = self.dlq_jobs(queue);
            let excess = failed.len().saturating_sub(policy.dlq_capacity as usize);
            failed[..excess].iter().for_each(|id| self.remove_job(id));
        }
        Ok(JobReply::Done)
    }

    /// Applies a restart. Locked jobs stay active, and a takeover starts their periods again.
    pub(crate) fn restart_jobs(&mut self, clean: bool, is_takeover: bool) {
        self.restart_stats(clean);
        let now = self.now;
        let queues = &self.state.queues;
        let exists = |job: &ModelJob| match &job.body {
            Body::Queued(uid) => queues
                .get(&job.job.queue)
                .is_some_and(|queue| queue.messages.iter().any(|message| message.uid == *uid)),
            Body::Archived(..) => queues.contains_key(&job.job.queue),
        };
        let jobs = Rc::make_mut(&mut self.state.jobs);
        jobs.all.retain(|_, job| exists(job) && Rc::make_mut(job).restart());
        // Drop the links of the removed jobs.
        jobs.retain(|_| true);
        let mut locked = Vec::new();
        for (id, job) in &self.state.jobs.all {
            if let (Some(lock), Body::Queued(uid)) = (job.lock, &job.body) {
                let queue = &self.state.queues[&job.job.queue];
                locked.push((queue.instance_id, *uid, JobId::clone(id), lock));
            }
        }
        locked.sort_by_key(|(queue, uid, ..)| (*queue, *uid));
        let mut previous_queue = None;
        for (instance_id, uid, id, lock) in locked {
            if previous_queue.replace(instance_id) != Some(instance_id) {
                self.last_detached_consumer += 1;
            }
            let from = |stored_ms| if is_takeover { now.wall_ms } else { stored_ms };
            let remaining_ms =
                (from(lock.renewed_ms) + lock.lock_ms).saturating_sub(now.wall_ms).min(lock.lock_ms);
            let lease = Lease {
                connection: DETACHED,
                consumer: ConsumerId(self.last_detached_consumer),
                deadline_ms: Some(now.mono_ms + remaining_ms),
                token: Some(lock.token),
            };
            let Some(job) = self.job_mut(&id) else { continue };
            job.attempt = Some(Attempt {
                token: Some(lock.token),
                lock_ms: Some(lock.lock_ms),
                started_ms: lock.started_ms,
                timed_from_ms: from(lock.started_ms),
                heartbeat_ms: lock.renewed_ms,
                outlives_connection: true,
                may_stall: false,
            });
            let queue = job.job.queue.clone();
            let message = self
                .queue_mut(&queue)
                .and_then(|queue| queue.messages.iter_mut().find(|message| message.uid == uid));
            if let Some(message) = message {
                message.status = MessageStatus::Leased(lease);
            }
            self.record_coverage("lock recovered");
        }
    }
}

/// Returns when a failed job is retried automatically.
pub(super) fn auto_retry_ms(policy: &JobQueuePolicy, entry: &ModelJob) -> Option<u64> {
    let may_retry = policy.auto_retry && entry.job.auto_retries < policy.auto_retries_max;
    entry
        .job
        .finished_ms
        .filter(|_| may_retry)
        .map(|at_ms| at_ms + (policy.auto_retry_delay_ms << entry.job.auto_retries))
}

/// Returns when a failed job expires.
pub(super) fn dlq_expiry_ms(policy: &JobQueuePolicy, entry: &ModelJob) -> Option<u64> {
    Some(entry.job.finished_ms? + policy.dlq_retention_ms?)
}
