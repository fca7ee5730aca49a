//! Models job pulls and locks.

use std::rc::Rc;

use super::{Attempt, Body, Model, ModelJob, record_state};
use crate::tests::model::broker_events::{field, is_event};
use crate::tests::model::consumer::Waiter;
use crate::tests::model::{ExpectedEffect, ExpectedReply, Gate, Lease, MessageStatus};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::job::{Job, JobId, JobLock, JobOptions, JobState};
use crate::types::name::Name;
use crate::types::request::{Fetch, JobEventKind, JobExtend, JobInfo, JobPull};

/// The connection id that owns leases after their own connection has closed.
pub(super) const DETACHED: ConnectionId = ConnectionId(0);

impl Model {
    pub(super) fn pull_jobs(&mut self, id: ConnectionId, request: RequestId, pull: &JobPull) {
        if let Err(error) = self.ensure_job_queue(id, &pull.queue) {
            return self.expect(
                id,
                Gate::Immediate,
                ExpectedEffect::Reply(request, ExpectedReply::Error(error), None),
            );
        }
        let fetch = Fetch {
            consumer: pull.consumer,
            queue: pull.queue.clone(),
            max: pull.max,
            wait_ms: pull.wait_ms,
            auto_ack: false,
            lease_ms: pull.lock_ms,
            tokens: pull.lock_ms.is_some(),
        };
        let instance_id = self.state.queues[&pull.queue].instance_id;
        self.touch(&pull.queue);
        if self.start_pull(id, request, &fetch, instance_id) {
            if let Some(waiter) = self.waiters.last_mut() {
                waiter.jobs = Some(pull.clone());
            }
            self.expire(&pull.queue);
        }
    }

    pub(crate) fn failed_attempts(&self, id: &JobId) -> u32 {
        self.state.jobs.all[id].job.attempts
    }

    /// Starts an attempt if a delivered message is a job.
    pub(crate) fn start_attempt(&mut self, uid: u64, lease: &Lease, lock_ms: Option<u64>) {
        let Some(id) = self.job_of(uid) else { return };
        let token = lease.token;
        let now_ms = self.now.wall_ms;
        if let Some(entry) = self.job_mut(&id) {
            let started_ms = now_ms;
            let heartbeat_ms = now_ms;
            let outlives_connection = false;
            let may_stall = false;
            entry.attempt = Some(Attempt {
                token,
                lock_ms,
                started_ms,
                timed_from_ms: now_ms,
                heartbeat_ms,
                outlives_connection,
                may_stall,
            });
            let queue = entry.job.queue.clone();
            self.expect_job_event(&queue, Some(&id), &JobEventKind::Pulled);
        }
    }

    /// Checks and applies the jobs that the broker selected for a pull. `is_uncached` means that bodies may
    /// have to be read first, so the reply may omit ready jobs.
    pub(crate) fn accept_jobs(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        jobs: &[JobInfo],
        is_uncached: bool,
    ) -> Result<(), String> {
        let index = self.waiters.iter().position(|waiter| waiter.connection == id && waiter.id == request);
        let waiter = self.waiters[index.ok_or("no such pending pull")?].clone();
        let pull = waiter.jobs.clone().ok_or("expected a job pull")?;
        if waiter.source_deleted && !jobs.is_empty() {
            return Err("jobs delivered from a deleted queue".to_owned());
        }
        if jobs.is_empty() && !waiter.source_deleted && waiter.deadline_ms > self.now.mono_ms {
            return Err("empty reply before the deadline".to_owned());
        }
        let savepoint = self.savepoint();
        for info in jobs {
            if let Err(error) = self.accept_job(id, &pull, info) {
                self.roll_back(savepoint);
                return Err(error);
            }
        }
        let timed_out = jobs.is_empty() && waiter.deadline_ms < self.now.mono_ms;
        let may_have_more = jobs.len() < pull.max as usize && !timed_out && (jobs.is_empty() || !is_uncached);
        if let Some(queue) =
            self.state.queues.get(&pull.queue).filter(|_| !waiter.source_deleted && may_have_more)
            && queue.ready_before(self.pass()) > 0
            && self.must_deliver_for(queue, &pull.selector)
        {
            self.roll_back(savepoint);
            return Err("the pull omitted ready jobs".to_owned());
        }
        self.record_coverage(if jobs.is_empty() { "empty job pull" } else { "jobs pulled" });
        self.end_pull(&waiter);
        let pass = self.pass();
        let ids = jobs.iter().map(|info| JobId::clone(&info.job.id)).collect();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.pulled.insert(request, (pass, ids));
        }
        self.remove_idle_consumers();
        Ok(())
    }

    fn end_pull(&mut self, waiter: &Waiter) {
        self.waiters.retain(|other| other.connection != waiter.connection || other.id != waiter.id);
        if !waiter.source_deleted {
            self.touch(&waiter.fetch.queue);
        }
    }

    /// Checks that a pulled job is next in its queue and has the expected content, then leases it.
    fn accept_job(&mut self, id: ConnectionId, pull: &JobPull, info: &JobInfo) -> Result<(), String> {
        let now = self.now;
        let queue = self.state.queues.get(&pull.queue).ok_or("the queue does not exist")?;
        if !self.limits_allow_delivery(queue) {
            return Err("delivery exceeds the queue's limits".to_owned());
        }
        let index = self.find_next(queue, &pull.selector, &info.frame)?;
        let message = queue.messages[index].clone();
        let group_usage = self.usage_after(queue, index, &pull.selector)?;
        let is_grouped = queue.group_of(&message).is_some();
        if info.token.is_some() != pull.lock_ms.is_some() {
            return Err(format!("unexpected token {:?}", info.token));
        }
        if self.job_of(message.uid).is_none() {
            self.convert_to_job(&pull.queue, message.uid, &info.job.id)?;
        }
        let lease = Lease {
            connection: id,
            consumer: pull.consumer,
            deadline_ms: pull.lock_ms.map(|lock| now.mono_ms + lock),
            token: info.token,
        };
        if is_grouped {
            self.record_coverage("grouped job delivered");
        }
        let Some(queue) = self.queue_mut(&pull.queue) else { return Ok(()) };
        queue.group_usage = group_usage;
        queue.messages[index].status = MessageStatus::Leased(lease.clone());
        queue.messages[index].delivered_ms.get_or_insert(now.wall_ms);
        queue.used_ms = now.mono_ms;
        self.count_delivery(&pull.queue);
        if !is_event(&message.envelope) {
            let fields = [field("queue", pull.queue.as_str()), field("consumer", pull.consumer.0)];
            self.expect_event(EventKind::MessageDelivered, "", &fields);
        }
        self.start_attempt(message.uid, &lease, pull.lock_ms);
        let job =
            self.job_of(message.uid).and_then(|id| self.job_mut(&id)).ok_or("the message is not a job")?;
        if let Some(attempt) = &mut job.attempt {
            attempt.outlives_connection |= pull.detach;
            attempt.may_stall = attempt.token.is_none();
        }
        job.write_lock();
        let actual = (info.state, info.active_ms, info.heartbeat_ms);
        if job.job != info.job || actual != (JobState::Active, Some(now.wall_ms), Some(now.wall_ms)) {
            return Err(format!("job {info:?}, expected {:?}", job.job));
        }
        self.expire(&pull.queue);
        Ok(())
    }

    /// Turns a message from another protocol into a job.
    pub(super) fn convert_to_job(&mut self, queue: &Name, uid: u64, id: &JobId) -> Result<(), String> {
        if self.state.jobs.all.contains_key(id) {
            return Err(format!("another job has the id {id}"));
        }
        let message = self
            .state
            .queues
            .get(queue)
            .and_then(|queue| queue.messages.iter().find(|message| message.uid == uid));
        let envelope = Rc::clone(&message.ok_or("no such message")?.envelope);
        let options = JobOptions {
            priority: envelope.priority.unwrap_or(0),
            ttl_ms: envelope.ttl_ms,
            ..JobOptions::default()
        };
        let mut job =
            Job { is_plain_message: true, ..super::push::initial_job(id, queue, &options, envelope.time_ms) };
        job.run_ms = job.run_ms.max(envelope.deliver_at_ms);
        record_state(&mut job, JobState::Waiting, envelope.time_ms);
        let entry = ModelJob { job, body: Body::Queued(uid), attempt: None, lock: None, retry_range: None };
        let jobs = self.jobs_mut();
        jobs.queues.entry(queue.clone()).or_default();
        jobs.all.insert(JobId::clone(id), Rc::new(entry));
        self.record_coverage("message converted to a job");
        Ok(())
    }

    /// Checks that a pull's reply arrives in order and has the jobs that were selected.
    pub(crate) fn accept_pulled(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        jobs: &[JobInfo],
    ) -> Result<(), String> {
        let connection = self.connections.get_mut(&id).ok_or("unknown connection")?;
        let (pass, ids) = connection.pulled.get(&request).ok_or("reply to a pull that was not served")?;
        if let Some(front) = connection.expected.front().filter(|e| e.pass < *pass) {
            return Err(format!("the reply overtook {front:?}"));
        }
        if !jobs.iter().map(|info| &info.job.id).eq(ids) {
            return Err(format!("expected jobs {ids:?}"));
        }
        connection.pulled.remove(&request);
        Ok(())
    }

    /// Records heartbeats and renews locks. Returns the number of accepted requests.
    pub(super) fn extend_jobs(&mut self, extends: &[JobExtend]) -> u64 {
        let now = self.now;
        let mut count = 0;
        for extend in extends {
            let Some(job) = self.job_mut(&extend.id) else { continue };
            let Some(attempt) = &mut job.attempt else { continue };
            let is_valid = match extend.token {
                Some(token) => attempt.token == Some(token),
                None => !extend.needs_lock || attempt.token.is_some(),
            };
            if !is_valid {
                continue;
            }
            count += 1;
            attempt.heartbeat_ms = now.wall_ms;
            if extend.token.is_none() && !extend.needs_lock {
                continue;
            }
            attempt.outlives_connection = true;
            attempt.lock_ms = extend.lock_ms.or(attempt.lock_ms);
            let lock_ms = attempt.lock_ms;
            job.write_lock();
            let queue = job.job.queue.clone();
            let body = job.body.clone();
            let Body::Queued(uid) = body else { continue };
            let message = self
                .queue_mut(&queue)
                .and_then(|queue| queue.messages.iter_mut().find(|message| message.uid == uid));
            if let (Some(message), Some(lock_ms)) = (message, lock_ms)
                && let MessageStatus::Leased(lease) = &mut message.status
            {
                lease.deadline_ms = Some(now.mono_ms + lock_ms);
            }
            self.record_coverage("lock renewed");
        }
        count
    }

    /// Applies a disconnect. Jobs with a renewed lock stay active, and the others return to their queue.
    pub(crate) fn disconnect_worker(&mut self, id: ConnectionId) {
        let held = self.held_jobs(|lease| lease.connection == id);
        let mut holder = None;
        for (job, (_, consumer, _)) in held {
            let now_ms = self.now.wall_ms;
            let Some(entry) = self.job_mut(&job) else { continue };
            if !entry.attempt.as_ref().is_some_and(|attempt| attempt.outlives_connection) {
                entry.abandon_attempt(now_ms);
                continue;
            }
            let queue = entry.job.queue.clone();
            let body = entry.body.clone();
            if holder.as_ref() != Some(&(queue.clone(), consumer)) {
                holder = Some((queue.clone(), consumer));
                self.last_detached_consumer += 1;
            }
            let detached_consumer = ConsumerId(self.last_detached_consumer);
            let message = self.queue_mut(&queue).and_then(|queue| {
                queue
                    .messages
                    .iter_mut()
                    .find(|message| matches!(body, Body::Queued(uid) if uid == message.uid))
            });
            if let Some(MessageStatus::Leased(lease)) = message.map(|message| &mut message.status) {
                lease.connection = DETACHED;
                lease.consumer = detached_consumer;
            }
            self.record_coverage("job lease detached");
        }
    }

    /// Returns the jobs whose lease matches, ordered by connection, consumer and uid.
    pub(super) fn held_jobs(
        &self,
        is_selected: impl Fn(&Lease) -> bool,
    ) -> Vec<(JobId, (ConnectionId, ConsumerId, u64))> {
        let mut held = Vec::new();
        for (id, entry) in &self.state.jobs.all {
            let Body::Queued(uid) = entry.body else { continue };
            if let Some(MessageStatus::Leased(lease)) = self.job_message_state(entry)
                && is_selected(lease)
            {
                held.push((JobId::clone(id), (lease.connection, lease.consumer, uid)));
            }
        }
        held.sort_by_key(|(_, order)| *order);
        held
    }
}

impl ModelJob {
    /// Records the part of the attempt that survives a restart.
    fn write_lock(&mut self) {
        let attempt = self.attempt.as_ref();
        let lock = attempt.and_then(|a| Some((a.token?, a.lock_ms?, a.started_ms, a.heartbeat_ms)));
        if let Some((token, lock_ms, started_ms, heartbeat_ms)) = lock {
            self.lock = Some(JobLock { token, started_ms, renewed_ms: heartbeat_ms, lock_ms });
        }
    }

    /// Ends the attempt because its worker has disconnected.
    fn abandon_attempt(&mut self, now_ms: u64) {
        if let Some(attempt) = self.attempt.take() {
            record_state(&mut self.job, JobState::Active, attempt.started_ms);
        }
        self.job.heartbeat_ms = now_ms;
        self.lock = None;
    }
}
