//! Handing out jobs, and keeping them held.

use std::rc::Rc;

use super::{Attempt, Body, JobNow, Model, note};
use crate::tests::model::consumer::Waiter;
use crate::tests::model::told::{field, is_event};
use crate::tests::model::{Answered, Gate, Lease, Place, What};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::job::{Job, JobId, JobLock, JobState, JobTerms};
use crate::types::name::Name;
use crate::types::request::{Fetch, JobEventKind, JobExtend, JobInfo, JobPull};

/// Whoever has jobs that outlive their connection.
pub(super) const DETACHED: ConnectionId = ConnectionId(0);

impl Model {
    pub(super) fn pull_jobs(&mut self, id: ConnectionId, request: RequestId, pull: &JobPull) {
        if let Err(why) = self.home_of(id, &pull.queue) {
            return self.expect(id, Gate::Free, What::Reply(request, Answered::Because(why), None));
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
        let incarnation = self.world.queues[&pull.queue].incarnation;
        self.touch(&pull.queue);
        if self.start_pull(id, request, &fetch, incarnation) {
            if let Some(waiter) = self.waiters.last_mut() {
                waiter.jobs = Some(pull.clone());
            }
            self.expire(&pull.queue);
        }
    }

    /// A message was handed out: if it is a job, an attempt begins.
    pub(crate) fn job_taken(&mut self, uid: u64, lease: &Lease, lock_ms: Option<u64>) {
        let Some(id) = self.job_of(uid) else { return };
        let (token, now_ms) = (lease.token, self.now.wall_ms);
        if let Some(now) = self.job_now(&id) {
            let (began_ms, heartbeat_ms) = (now_ms, now_ms);
            let (stays, may_stall) = (false, false);
            now.attempt = Some(Attempt { token, lock_ms, began_ms, heartbeat_ms, stays, may_stall });
            let queue = now.job.queue.clone();
            self.news(&queue, Some(&id), &JobEventKind::Pulled);
        }
    }

    /// A pull of jobs is decided.
    pub(crate) fn accept_jobs(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        jobs: &[JobInfo],
        is_cold: bool,
    ) -> Result<(), String> {
        let found = self.waiters.iter().position(|w| w.connection == id && w.id == request);
        let waiter = self.waiters[found.ok_or("a pull that does not wait")?].clone();
        let pull = waiter.jobs.clone().ok_or("a pull of messages")?;
        if waiter.orphan && !jobs.is_empty() {
            return Err("jobs of a queue that is gone".to_owned());
        }
        if jobs.is_empty() && !waiter.orphan && waiter.deadline_ms > self.now.mono_ms {
            return Err("an empty answer before its time".to_owned());
        }
        let before = self.before();
        for info in jobs {
            if let Err(why) = self.give_job(id, &pull, info) {
                self.undo(before);
                return Err(why);
            }
        }
        let was_over = jobs.is_empty() && waiter.deadline_ms < self.now.mono_ms;
        let may_have_more = jobs.len() < pull.max as usize && !was_over && (jobs.is_empty() || !is_cold);
        if let Some(queue) = self.world.queues.get(&pull.queue).filter(|_| !waiter.orphan && may_have_more)
            && queue.ready_before(self.pass()) > 0
            && self.must_give(queue, &pull.choice)
        {
            self.undo(before);
            return Err("it was given fewer than there are".to_owned());
        }
        self.met(if jobs.is_empty() { "an empty pull of jobs" } else { "jobs pulled" });
        self.end_pull(&waiter);
        let pass = self.pass();
        let ids = jobs.iter().map(|info| JobId::clone(&info.job.id)).collect();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.pulled.insert(request, (pass, ids));
        }
        self.forget_holders();
        Ok(())
    }

    /// A pull waits no more.
    fn end_pull(&mut self, waiter: &Waiter) {
        self.waiters.retain(|w| w.connection != waiter.connection || w.id != waiter.id);
        if !waiter.orphan {
            self.touch(&waiter.fetch.queue);
        }
    }

    /// The next message of a queue is a job that somebody gets: is it this one, and as it must be?
    fn give_job(&mut self, id: ConnectionId, pull: &JobPull, info: &JobInfo) -> Result<(), String> {
        let now = self.now;
        let queue = self.world.queues.get(&pull.queue).ok_or("its queue is gone")?;
        if !self.may_hand_out(queue) {
            return Err("none may be handed out now".to_owned());
        }
        let at = self.next_like(queue, &pull.choice, &info.frame)?;
        let message = queue.messages[at].clone();
        let turns = self.turns_after(queue, at, &pull.choice)?;
        let is_turn = queue.group_of(&message).is_some();
        if info.token.is_some() != pull.lock_ms.is_some() {
            return Err(format!("token {:?}", info.token));
        }
        if self.job_of(message.uid).is_none() {
            self.adopt_message(&pull.queue, message.uid, &info.job.id)?;
        }
        let lease = Lease {
            connection: id,
            consumer: pull.consumer,
            deadline_ms: pull.lock_ms.map(|lock| now.mono_ms + lock),
            token: info.token,
        };
        if is_turn {
            self.met("a group had its turn");
        }
        let Some(queue) = self.queue_mut(&pull.queue) else { return Ok(()) };
        queue.turns = turns;
        queue.messages[at].place = Place::Leased(lease.clone());
        queue.messages[at].given_ms.get_or_insert(now.wall_ms);
        queue.used_ms = now.mono_ms;
        self.handed_out(&pull.queue);
        if !is_event(&message.envelope) {
            let fields = [field("queue", pull.queue.as_str()), field("consumer", pull.consumer.0)];
            self.tell(EventKind::MessageDelivered, "", &fields);
        }
        self.job_taken(message.uid, &lease, pull.lock_ms);
        let job = self.job_of(message.uid).and_then(|id| self.job_now(&id)).ok_or("it is no job")?;
        if let Some(attempt) = &mut job.attempt {
            attempt.stays |= pull.detach;
            attempt.may_stall = attempt.token.is_none();
        }
        job.write_lock();
        let seen = (info.state, info.active_ms, info.heartbeat_ms);
        if job.job != info.job || seen != (JobState::Active, Some(now.wall_ms), Some(now.wall_ms)) {
            return Err(format!("job {info:?}, not {:?}", job.job));
        }
        self.expire(&pull.queue);
        Ok(())
    }

    /// A message of another protocol is a job from now on.
    fn adopt_message(&mut self, queue: &Name, uid: u64, id: &JobId) -> Result<(), String> {
        if self.world.jobs.all.contains_key(id) {
            return Err(format!("another job has the id {id}"));
        }
        let message = self.world.queues.get(queue).and_then(|q| q.messages.iter().find(|m| m.uid == uid));
        let envelope = Rc::clone(&message.ok_or("no such message")?.envelope);
        let terms = JobTerms {
            priority: envelope.priority.unwrap_or(0),
            ttl_ms: envelope.ttl_ms,
            ..JobTerms::default()
        };
        let mut job = Job { is_passing: true, ..super::push::fresh(id, queue, &terms, envelope.time_ms) };
        note(&mut job, JobState::Waiting, envelope.time_ms);
        let now = JobNow { job, body: Body::Queued(uid), attempt: None, lock: None, chosen: None };
        let jobs = self.jobs_mut();
        jobs.queues.entry(queue.clone()).or_default();
        jobs.all.insert(JobId::clone(id), Rc::new(now));
        self.met("a message became a job");
        Ok(())
    }

    /// The answer of a decided pull, in its turn.
    pub(crate) fn accept_pulled(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        jobs: &[JobInfo],
    ) -> Result<(), String> {
        let connection = self.connections.get_mut(&id).ok_or("a connection that is gone")?;
        let (pass, ids) = connection.pulled.get(&request).ok_or("a pull that is not decided")?;
        if let Some(front) = connection.expected.front().filter(|e| e.pass < *pass) {
            return Err(format!("it came before {front:?}"));
        }
        if !jobs.iter().map(|info| &info.job.id).eq(ids) {
            return Err(format!("it was decided to give {ids:?}"));
        }
        connection.pulled.remove(&request);
        Ok(())
    }

    /// Renews locks; how many were.
    pub(super) fn extend_jobs(&mut self, extends: &[JobExtend]) -> u64 {
        let now = self.now;
        let mut count = 0;
        for extend in extends {
            let Some(job) = self.job_now(&extend.id) else { continue };
            let Some(attempt) = &mut job.attempt else { continue };
            let is_right = match extend.token {
                Some(token) => attempt.token == Some(token),
                None => !extend.needs_lock || attempt.token.is_some(),
            };
            if !is_right {
                continue;
            }
            count += 1;
            attempt.heartbeat_ms = now.wall_ms;
            if extend.token.is_none() && !extend.needs_lock {
                continue;
            }
            attempt.stays = true;
            attempt.lock_ms = extend.lock_ms.or(attempt.lock_ms);
            let lock_ms = attempt.lock_ms;
            job.write_lock();
            let (queue, body) = (job.job.queue.clone(), job.body.clone());
            let Body::Queued(uid) = body else { continue };
            let message = self.queue_mut(&queue).and_then(|q| q.messages.iter_mut().find(|m| m.uid == uid));
            if let (Some(message), Some(lock_ms)) = (message, lock_ms)
                && let Place::Leased(lease) = &mut message.place
            {
                lease.deadline_ms = Some(now.mono_ms + lock_ms);
            }
            self.met("a lock was renewed");
        }
        count
    }

    /// A connection ends: jobs whose lock was renewed stay held, by nobody in particular; the others are given back.
    pub(crate) fn part_with_jobs(&mut self, id: ConnectionId) {
        let held = self.held_jobs(|lease| lease.connection == id);
        let mut holder = None;
        for (job, (_, consumer, _)) in held {
            let now_ms = self.now.wall_ms;
            let Some(now) = self.job_now(&job) else { continue };
            if !now.attempt.as_ref().is_some_and(|attempt| attempt.stays) {
                now.give_back(now_ms);
                continue;
            }
            let (queue, body) = (now.job.queue.clone(), now.body.clone());
            if holder.as_ref() != Some(&(queue.clone(), consumer)) {
                holder = Some((queue.clone(), consumer));
                self.next_holder += 1;
            }
            let new = ConsumerId(self.next_holder);
            let message = self.queue_mut(&queue).and_then(|q| {
                q.messages.iter_mut().find(|m| matches!(body, Body::Queued(uid) if uid == m.uid))
            });
            if let Some(Place::Leased(lease)) = message.map(|m| &mut m.place) {
                (lease.connection, lease.consumer) = (DETACHED, new);
            }
            self.met("a job outlived its connection");
        }
    }

    /// Jobs that somebody has, with connection, consumer and place of each, in that order.
    pub(super) fn held_jobs(
        &self,
        is_meant: impl Fn(&Lease) -> bool,
    ) -> Vec<(JobId, (ConnectionId, ConsumerId, u64))> {
        let mut held = Vec::new();
        for (id, now) in &self.world.jobs.all {
            let Body::Queued(uid) = now.body else { continue };
            if let Some(Place::Leased(lease)) = self.place_of_job(now)
                && is_meant(lease)
            {
                held.push((JobId::clone(id), (lease.connection, lease.consumer, uid)));
            }
        }
        held.sort_by_key(|(_, whose)| *whose);
        held
    }
}

impl JobNow {
    /// What a restart will know of the attempt.
    fn write_lock(&mut self) {
        let attempt = self.attempt.as_ref();
        let lock = attempt.and_then(|a| Some((a.token?, a.lock_ms?, a.began_ms, a.heartbeat_ms)));
        if let Some((token, lock_ms, began_ms, heard_ms)) = lock {
            self.lock = Some(JobLock { token, began_ms, heard_ms, lock_ms });
        }
    }

    /// Its worker's connection is gone.
    fn give_back(&mut self, now_ms: u64) {
        if let Some(attempt) = self.attempt.take() {
            note(&mut self.job, JobState::Active, attempt.began_ms);
        }
        self.job.heartbeat_ms = now_ms;
        self.lock = None;
    }
}
