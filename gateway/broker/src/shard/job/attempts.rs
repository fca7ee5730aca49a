//! Running job attempts, with their locks and heartbeats.
//!
//! An attempt *stalls* if its lock expires or its heartbeats stop. An attempt that outlives its worker's
//! connection is *detached*: it moves to the `DETACHED` pseudo-connection.
//!
//! Attempts end in batches. They are *released* when their leases end, and then *settled* one by one, which
//! completes, fails or requeues each job.

use super::Location;
use super::recent::RecentSet;
use crate::shard::context::Context;
use crate::shard::ids::{ConsumerKey, DETACHED, IdMap};
use crate::shard::queue::Queues;
use crate::state::{JobEntry, State};
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Seq, Token};
use crate::types::job::{JobId, JobLock, JobPhase, JobState};
use crate::types::job_group::JobGroup;
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::request::{JobError, JobExtend, JobPull};

/// The token of a stored lock that stands for an attempt without a lock. No generated token is zero.
const NO_TOKEN: Token = Token(0);

/// One execution of a job by a worker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    /// The consumer that holds the lease.
    pub(crate) holder: ConsumerKey,
    pub(crate) token: Option<Token>,
    pub(crate) group: Option<JobGroup>,
    pub(crate) lock_ms: Option<u64>,
    /// The start, in broker time. Timers use it to distinguish the attempts of one job.
    pub(crate) started_ms: u64,
    pub(crate) heartbeat_ms: u64,
    /// The service time from which the timeout and the grace period run.
    pub(crate) timed_from_ms: u64,
    /// The service time from which the next heartbeat is awaited.
    silent_from_ms: u64,
    /// Whether missed heartbeats stall the job. This applies only to jobs pulled without a lock.
    may_stall: bool,
    /// Set once the lock has been renewed, or if the pull asked to detach.
    outlives_connection: bool,
    /// Whether a quota refused the attempt's result or other data. It then does not count, and its lock is not
    /// logged, because a restart would count it.
    pub(crate) is_refused: bool,
}

impl Attempt {
    /// Creates the attempt that a delivery starts.
    pub(crate) fn new(
        connection: ConnectionId,
        delivery: &Delivery,
        lock_ms: Option<u64>,
        ctx: &Context,
    ) -> Self {
        let now = ctx.now;
        let served = ctx.served();
        Self {
            holder: (connection, delivery.consumer),
            token: delivery.token,
            group: delivery.envelope.job_group,
            lock_ms,
            started_ms: now.wall_ms,
            heartbeat_ms: now.wall_ms,
            timed_from_ms: served.wall_ms,
            silent_from_ms: served.wall_ms,
            may_stall: false,
            outlives_connection: false,
            is_refused: false,
        }
    }

    /// Recreates an attempt from a stored lock. `consumer` belongs to the detached connection. The
    /// attempt's deadlines run from `takeover_ms`, if that is set.
    pub(crate) fn recovered(
        consumer: ConsumerId,
        lock: JobLock,
        group: Option<JobGroup>,
        takeover_ms: Option<u64>,
    ) -> Self {
        let token = Self::stored_token(&lock);
        Self {
            holder: (DETACHED, consumer),
            token,
            group,
            lock_ms: token.map(|_| lock.lock_ms),
            started_ms: lock.started_ms,
            heartbeat_ms: lock.renewed_ms,
            timed_from_ms: takeover_ms.unwrap_or(lock.started_ms),
            silent_from_ms: takeover_ms.unwrap_or(lock.renewed_ms),
            may_stall: token.is_none(),
            outlives_connection: true,
            is_refused: false,
        }
    }

    /// Returns the token of a stored lock, or `None` if its job was pulled without a lock.
    pub(crate) fn stored_token(lock: &JobLock) -> Option<Token> {
        Some(lock.token).filter(|token| *token != NO_TOKEN)
    }

    /// Whether the worker can report the outcome over another connection, by the token or the job's id.
    pub(crate) fn is_resumable(&self) -> bool {
        self.may_stall || self.lock().is_some()
    }

    /// Returns the lock that carries a resumable attempt across a graceful stop.
    pub(crate) fn lock_for_restart(&self, stall_ms: u64) -> Option<JobLock> {
        let started_ms = self.started_ms;
        let renewed_ms = self.heartbeat_ms;
        let placeholder = JobLock { token: NO_TOKEN, started_ms, renewed_ms, lock_ms: stall_ms };
        self.lock().or(self.may_stall.then_some(placeholder))
    }

    /// Returns the lock to store, if the attempt has one.
    pub(crate) fn lock(&self) -> Option<JobLock> {
        Some(JobLock {
            token: self.token?,
            started_ms: self.started_ms,
            renewed_ms: self.heartbeat_ms,
            lock_ms: self.lock_ms?,
        })
    }

    /// Returns the attempt with its start and heartbeat moved forward by the outages since then.
    pub(crate) fn postponed(self, ctx: &Context) -> Self {
        let outage_ms = ctx.timers.outage_ms;
        Self {
            started_ms: self.timed_from_ms + outage_ms,
            heartbeat_ms: self.silent_from_ms + outage_ms,
            ..self
        }
    }

    fn record_heartbeat(&mut self, ctx: &Context) {
        self.heartbeat_ms = ctx.now.wall_ms;
        self.silent_from_ms = ctx.served().wall_ms;
    }

    /// Checks a client's token. An attempt without a token accepts any.
    pub(crate) fn check_token(&self, id: &JobId, token: Option<Token>) -> Result<(), JobError> {
        match (self.token, token) {
            (Some(expected), Some(actual)) if expected != actual => {
                Err(JobError::WrongToken(JobId::clone(id)))
            }
            (Some(_), None) => Err(JobError::TokenRequired(JobId::clone(id))),
            _ => Ok(()),
        }
    }

    /// Returns the service time at which the attempt stalls, or `None` if stall detection does not apply.
    pub(crate) fn stall_deadline(&self, state: &State, (queue, seq): Location) -> Option<u64> {
        if !self.may_stall {
            return None;
        }
        let entry = state.jobs.at(queue, seq.0)?;
        let policy = state.jobs.policy(entry.home);
        let interval_ms = entry.job.options.stall_ms.unwrap_or(policy.heartbeat_timeout_ms);
        let heartbeat_due_ms = self.silent_from_ms.saturating_add(interval_ms);
        let grace_end_ms = self.timed_from_ms.saturating_add(policy.grace_ms);
        policy.detects_stalls.then(|| heartbeat_due_ms.max(grace_end_ms) + 1)
    }
}

/// An accepted request to extend a job.
pub(crate) struct Renewal {
    pub(crate) attempt: Attempt,
    /// The new lease duration, or `None` if the request was only a heartbeat.
    pub(crate) lease_ms: Option<u64>,
}

/// The attempts of all active jobs.
#[derive(Default)]
pub(crate) struct Attempts {
    active: IdMap<Location, Attempt>,
    /// The attempts that the most recent lease release ended, until their outcome is known.
    released: IdMap<Location, Attempt>,
    /// The rest of the released batch while it is settled job by job. These jobs still count as held.
    settling: IdMap<Location, Attempt>,
    /// Tokens of attempts that ended while their worker may still report an outcome.
    retired_tokens: RecentSet<Token>,
    is_stopping: bool,
}

impl Attempts {
    pub(super) fn start(&mut self, location: Location, attempt: Attempt) {
        self.active.insert(location, attempt);
    }

    pub(super) fn end(&mut self, location: Location) -> Option<Attempt> {
        self.active.remove(&location)
    }

    pub(super) fn remove_queue(&mut self, queue: QueueId) {
        self.active.retain(|(id, _), _| *id != queue);
    }

    pub(crate) fn get(&self, location: Location) -> Option<Attempt> {
        self.active.get(&location).copied()
    }

    /// Returns the job's attempt only if it is the one that started at `started_ms`.
    pub(crate) fn started_at(&self, location: Location, started_ms: u64) -> Option<Attempt> {
        self.get(location).filter(|attempt| attempt.started_ms == started_ms)
    }

    /// Returns a job's state as clients see it. `priority` is called only for a ready job.
    pub(crate) fn job_state(
        &self,
        queues: &Queues,
        phase: JobPhase,
        (id, seq): Location,
        priority: impl FnOnce() -> i32,
    ) -> JobState {
        match phase {
            JobPhase::Completed => JobState::Completed,
            JobPhase::Failed => JobState::Failed,
            JobPhase::Dependent => JobState::Dependent,
            JobPhase::Queued if self.is_active((id, seq)) => JobState::Active,
            JobPhase::Queued if queues.get(id).is_some_and(|queue| queue.ready().is_delayed(seq.0)) => {
                JobState::Delayed
            }
            JobPhase::Queued if priority() > 0 => JobState::Prioritized,
            JobPhase::Queued => JobState::Waiting,
        }
    }

    fn is_active(&self, location: Location) -> bool {
        self.active.contains_key(&location)
    }

    /// Whether a job is unfinished and not held by a worker.
    pub(crate) fn is_pending(&self, entry: &JobEntry) -> bool {
        entry.job.phase.is_unfinished()
            && !self.is_active(entry.location)
            && !self.settling.contains_key(&entry.location)
    }

    /// Returns the active jobs of a queue, in no particular order.
    pub(crate) fn in_queue(&self, queue: QueueId) -> Vec<Seq> {
        self.active.keys().filter(|(id, _)| *id == queue).map(|(_, seq)| *seq).collect()
    }

    /// Finds the attempt that a worker reports an outcome for, and checks its token. Returns `None` for a
    /// late report, whose attempt has already ended.
    pub(crate) fn validate_lock(
        &self,
        state: &State,
        vhost: &Name,
        id: &JobId,
        token: Option<Token>,
    ) -> Result<Option<(Location, Attempt)>, JobError> {
        let is_retired = || token.is_some_and(|token| self.retired_tokens.contains(&token));
        let current =
            state.jobs.find(vhost, id).and_then(|(location, _)| Some((location, self.get(location)?)));
        match current {
            Some((_, attempt)) if attempt.token != token && is_retired() => Ok(None),
            Some((_, attempt)) => attempt.check_token(id, token).map(|()| current),
            None if is_retired() => Ok(None),
            None => Err(JobError::Unknown(JobId::clone(id))),
        }
    }

    /// Remembers the token of an ended attempt, so that a late report is ignored instead of refused.
    pub(crate) fn retire_token(&mut self, attempt: Option<Attempt>) {
        if let Some(token) = attempt.and_then(|attempt| attempt.token) {
            self.retired_tokens.insert(token);
        }
    }

    /// Applies the options of the job pull that received the job, and returns the updated attempt.
    pub(crate) fn mark_pulled(&mut self, location: Location, pull: &JobPull) -> Option<Attempt> {
        let attempt = self.active.get_mut(&location)?;
        attempt.outlives_connection |= pull.detach;
        attempt.may_stall = attempt.token.is_none();
        Some(*attempt)
    }

    /// Marks an attempt as refused, and returns the consumer that holds it.
    pub(crate) fn mark_refused(&mut self, location: Location) -> Option<ConsumerKey> {
        let attempt = self.active.get_mut(&location)?;
        attempt.is_refused = true;
        Some(attempt.holder)
    }

    pub(crate) fn heartbeat(&mut self, location: Location, ctx: &Context) {
        if let Some(attempt) = self.active.get_mut(&location) {
            attempt.record_heartbeat(ctx);
        }
    }

    /// Records a heartbeat, and renews the lock if the request refers to it. Returns `None` if the job is not
    /// active or the request does not match its lock.
    pub(crate) fn renew(
        &mut self,
        location: Location,
        request: &JobExtend,
        ctx: &Context,
    ) -> Option<Renewal> {
        let attempt = self.active.get_mut(&location)?;
        let renews_lock = request.needs_lock || request.token.is_some();
        if renews_lock {
            let expected = attempt.token?;
            if request.token.is_some_and(|token| token != expected) {
                return None;
            }
            attempt.outlives_connection = true;
            attempt.lock_ms = request.lock_ms.or(attempt.lock_ms);
        }
        attempt.record_heartbeat(ctx);
        Some(Renewal { attempt: *attempt, lease_ms: attempt.lock_ms.filter(|_| renews_lock) })
    }

    /// Whether the job stays active when its worker disconnects. During a stop, or if the connection
    /// `is_draining`, the server is what closes it, so the worker is still running the job.
    pub(crate) fn outlives_connection(&self, location: Location, is_draining: bool) -> bool {
        let is_stopping = self.is_stopping || is_draining;
        let outlives =
            |attempt: &Attempt| attempt.outlives_connection || (is_stopping && attempt.is_resumable());
        self.active.get(&location).is_some_and(outlives)
    }

    /// Begins a graceful stop. Returns the number of attempts that would end with their connection.
    pub(crate) fn stop(&mut self) -> usize {
        self.is_stopping = true;
        self.active.values().filter(|attempt| !attempt.is_resumable()).count()
    }

    /// Whether a graceful stop has begun, so that no attempt may start.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Location, &Attempt)> {
        self.active.iter().map(|(location, attempt)| (*location, attempt))
    }

    /// Transfers an attempt to a consumer of the detached connection.
    pub(crate) fn detach(&mut self, location: Location, consumer: ConsumerId) {
        if let Some(attempt) = self.active.get_mut(&location) {
            attempt.holder = (DETACHED, consumer);
        }
    }

    /// Starts a new batch of released attempts.
    pub(crate) fn begin_release(&mut self) {
        self.released.clear();
    }

    pub(crate) fn add_released(&mut self, location: Location, attempt: Attempt) {
        self.released.insert(location, attempt);
    }

    /// Moves the released batch to `settling`, because settling a job may release further leases.
    pub(crate) fn begin_settling(&mut self) {
        self.settling = std::mem::take(&mut self.released);
    }

    /// Returns the attempt to settle. It is still active if the delivery was acknowledged automatically.
    pub(crate) fn take_settling(&mut self, location: Location) -> Option<Attempt> {
        let released = self.settling.remove(&location);
        self.get(location).or(released)
    }

    pub(crate) fn finish_settling(&mut self) {
        self.settling.clear();
    }
}
