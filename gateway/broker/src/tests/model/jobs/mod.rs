//! The reference model of jobs.
//!
//! A queued job is an ordinary message in one of the model's queues. The messages of finished jobs, and of
//! jobs that are *suspended* until their dependencies finish, are stored here, in the *archive*. A *uid* is
//! the model's own id for a message.

mod change;
mod children;
mod dlq;
mod events;
mod flows;
mod groups;
mod limits;
mod outcomes;
mod pull;
mod push;
mod queries;
mod repeat;
mod restore;
mod schedules;
mod stats;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use framegate_frame::Frame;

pub(crate) use events::ExpectedJobEvent;
pub(crate) use flows::DroppedJob;
pub(crate) use flows::Links;
pub(crate) use groups::GroupUsage;
pub(crate) use limits::TokenBucket;
pub(crate) use push::{initial_job, job_queue};
use stats::QueueStats;

use super::{ExpectedEffect, ExpectedReply, Gate, MessageStatus, Model};
use crate::limits::JOB_STEPS_MAX;
use crate::schedule::Schedule;
use crate::types::ids::{ConnectionId, RequestId, Token};
use crate::types::job::{Job, JobId, JobLock, JobPhase, JobQueuePolicy, JobRules, JobState, JobStep};
use crate::types::job_group::{JobGroup, JobGroupRules};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{JobReply, JobRequest, JobTotals};

/// The number of completed jobs retained in model runs.
pub(crate) const COMPLETED_MAX: usize = 12;

/// Where a job's message is stored.
#[derive(Debug, Clone)]
pub(crate) enum Body {
    /// In the job's queue, with this uid.
    Queued(u64),
    /// In the archive. The number increases with each archived job.
    Archived(Rc<Envelope>, Frame, u64),
}

/// Recently ended attempts and removed jobs, which a late request may still refer to. Lost on restart.
#[derive(Debug, Default)]
pub(crate) struct RecentJobs {
    /// Tokens of attempts that ended while their worker may still report an outcome.
    retired_tokens: BTreeSet<Token>,
    /// Jobs that were removed on completion.
    removed: BTreeSet<JobId>,
    /// The results of those jobs that a wait can still get.
    results: BTreeMap<JobId, RemovedResult>,
}

#[derive(Debug)]
struct RemovedResult {
    queue: Name,
    result: Option<bytes::Bytes>,
    /// In monotonic time.
    expires_ms: u64,
}

/// A running attempt. The message's lease identifies the worker.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) token: Option<Token>,
    lock_ms: Option<u64>,
    started_ms: u64,
    /// The start of the timeout.
    timed_from_ms: u64,
    heartbeat_ms: u64,
    /// Whether the attempt continues after its worker disconnects.
    outlives_connection: bool,
    /// Whether missed heartbeats end the attempt.
    may_stall: bool,
}

/// The expected state of one job.
#[derive(Debug, Clone)]
pub(crate) struct ModelJob {
    pub(crate) job: Job,
    pub(crate) body: Body,
    pub(crate) attempt: Option<Attempt>,
    /// The part of the attempt that survives a restart.
    lock: Option<JobLock>,
    /// The range within which the broker must schedule the pending retry.
    pub(crate) retry_range: Option<(u64, u64)>,
}

/// The settings of a job queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueSettings {
    pub(crate) paused: bool,
    rules: JobRules,
    policy: JobQueuePolicy,
    groups: BTreeMap<JobGroup, JobGroupRules>,
}

/// All jobs, schedules and job queue settings.
#[derive(Debug, Clone, Default)]
pub(crate) struct Jobs {
    pub(crate) all: BTreeMap<JobId, Rc<ModelJob>>,
    /// Only jobs with links have an entry.
    links: BTreeMap<JobId, Rc<Links>>,
    pub(crate) queues: BTreeMap<Name, QueueSettings>,
    pub(crate) schedules: BTreeMap<Arc<str>, Schedule>,
    /// Counters since startup.
    totals: JobTotals,
    stats: BTreeMap<Name, QueueStats>,
}

impl Jobs {
    /// Removes the jobs that do not match, and their links.
    fn retain(&mut self, predicate: impl Fn(&ModelJob) -> bool) {
        self.all.retain(|_, entry| predicate(entry));
        let all = &self.all;
        self.links.retain(|id, _| all.contains_key(id));
    }
}

/// A client that waits for a job to finish.
#[derive(Debug, Clone)]
pub(crate) struct JobWait {
    connection: ConnectionId,
    request: RequestId,
    id: JobId,
    deadline_ms: u64,
    ends_at_failure: bool,
}

/// A completed or failed job whose waiters have not been notified.
pub(crate) struct CompletedJob {
    id: JobId,
    /// The reply to its waits.
    reply: JobReply,
    /// The pass in which the job finished.
    pass: usize,
}

/// The expected reply, or the name of the expected error.
pub(super) type JobResult = Result<JobReply, &'static str>;

impl Model {
    /// Returns the id of the job whose message has this uid, or `None` for a plain message.
    pub(crate) fn job_of(&self, uid: u64) -> Option<JobId> {
        let is_match =
            |(_, entry): &(&JobId, &Rc<ModelJob>)| matches!(entry.body, Body::Queued(other) if other == uid);
        self.state.jobs.all.iter().find(is_match).map(|(id, _)| JobId::clone(id))
    }

    fn jobs_mut(&mut self) -> &mut Jobs {
        Rc::make_mut(&mut self.state.jobs)
    }

    pub(crate) fn job_mut(&mut self, id: &str) -> Option<&mut ModelJob> {
        self.jobs_mut().all.get_mut(id).map(Rc::make_mut)
    }

    /// Records that the current request writes to the log.
    fn record_job_write(&mut self) {
        self.writes += 1;
    }

    /// Returns the settings of a job queue.
    pub(crate) fn settings_of(&self, queue: &Name) -> QueueSettings {
        self.state.jobs.queues.get(queue).cloned().unwrap_or_default()
    }

    /// Returns the delivery state of a queued job's message.
    fn job_message_state(&self, entry: &ModelJob) -> Option<&MessageStatus> {
        let Body::Queued(uid) = entry.body else { return None };
        let queue = self.state.queues.get(&entry.job.queue)?;
        queue.messages.iter().find(|message| message.uid == uid).map(|message| &message.status)
    }

    pub(crate) fn frame_of(&self, entry: &ModelJob) -> Option<Frame> {
        let uid = match &entry.body {
            Body::Archived(_, frame, _) => return Some(frame.clone()),
            Body::Queued(uid) => *uid,
        };
        let queue = self.state.queues.get(&entry.job.queue)?;
        queue.messages.iter().find(|message| message.uid == uid).map(|message| message.frame.clone())
    }

    /// Returns a job's state as clients see it.
    pub(crate) fn job_state(&self, entry: &ModelJob) -> JobState {
        match (entry.job.phase, &entry.attempt, self.job_message_state(entry)) {
            (JobPhase::Completed, ..) => JobState::Completed,
            (JobPhase::Failed, ..) => JobState::Failed,
            (JobPhase::Dependent, ..) => JobState::Dependent,
            (_, Some(_), _) => JobState::Active,
            (_, _, Some(MessageStatus::Delayed(_))) => JobState::Delayed,
            _ if entry.job.options.priority > 0 => JobState::Prioritized,
            _ => JobState::Waiting,
        }
    }

    /// Applies a job request. Values that the broker may choose are taken from its actual reply.
    pub(super) fn job(&mut self, id: ConnectionId, request_id: RequestId, request: &JobRequest) {
        let writes = self.writes;
        let result = match request {
            JobRequest::Pull(pull) => return self.pull_jobs(id, request_id, pull),
            JobRequest::Wait(job, ms) => return self.wait_for_job(id, request_id, job, *ms, false),
            JobRequest::WaitOutcome(job, ms) => return self.wait_for_job(id, request_id, job, *ms, true),
            request => self.apply_job_request(id, request),
        };
        // A request that wrote nothing requests no sync.
        let is_unlogged =
            writes == self.writes || result.is_err() || matches!(request, JobRequest::Extend(_));
        let reply = match result {
            Ok(reply) => ExpectedReply::Job(format!("{reply:?}")),
            Err(error) => ExpectedReply::Error(error),
        };
        let gate = match request {
            JobRequest::Stats => Gate::Immediate,
            _ if is_unlogged => self.read_gate(&reply),
            _ => Gate::Logged(self.pass()),
        };
        self.expect(id, gate, ExpectedEffect::Reply(request_id, reply, None));
        self.remove_idle_consumers();
    }

    /// Applies a job request that is answered without waiting, and returns the expected reply.
    fn apply_job_request(&mut self, id: ConnectionId, request: &JobRequest) -> JobResult {
        match request {
            JobRequest::Push(jobs) => self.push_jobs(id, jobs),
            JobRequest::Restore(jobs) => self.restore_jobs(id, jobs),
            JobRequest::RestoreSchedule(schedule) => Ok(self.restore_schedule(schedule)),
            JobRequest::PushFlow(jobs) => self.push_flow(id, jobs),
            JobRequest::Children(id) => self.children(id),
            JobRequest::SetParent { child, parent } => self.attach_child(child, parent),
            JobRequest::RemoveParent(child) => self.detach_child(child),
            JobRequest::RemoveChildren(parent) => self.remove_children(parent),
            JobRequest::ChangeGroup(queue, group, change) => self.change_group(id, queue, *group, *change),
            JobRequest::Group(queue, group) => Ok(JobReply::Group(self.group_info(queue, *group))),
            JobRequest::CountGrouped(queue) => Ok(JobReply::Count(self.count_grouped(queue))),
            JobRequest::Ack(acks) => self.ack_jobs(acks),
            JobRequest::Fail(fail) => self.fail_job(fail),
            JobRequest::Extend(extends) => Ok(JobReply::Count(self.extend_jobs(extends))),
            JobRequest::Progress { id, progress, message } => self.progress(id, *progress, message.as_ref()),
            JobRequest::Log { id, level, text } => self.log_line(id, *level, text),
            JobRequest::ClearLog { id, keep } => self.clear_log(id, *keep),
            JobRequest::Change(id, token, change) => self.change_job(id, *token, change),
            JobRequest::Pause(queue, paused) => self.pause(id, queue, *paused),
            JobRequest::SetRate(queue, rate) => self.update_limits(id, queue, |rules| rules.rate = *rate),
            JobRequest::SetConcurrency(queue, max) => {
                self.update_limits(id, queue, |rules| rules.concurrency = *max)
            }
            JobRequest::SetQueuePolicy(queue, change) => self.update_policy(id, queue, change),
            JobRequest::Schedule { name, what: spec, at_once } => self.schedule(name, spec, *at_once),
            JobRequest::Register(worker) => self.register(id, worker),
            JobRequest::DeleteSchedule(name) => {
                let removed = self.jobs_mut().schedules.remove(name);
                self.writes += u64::from(removed.is_some());
                Ok(JobReply::Count(u64::from(removed.is_some())))
            }
            request => self.query_or_bulk(request),
        }
    }

    /// Removes the jobs of messages that have left their queue.
    pub(super) fn remove_jobs_of(&mut self, uids: &[u64]) {
        let is_match = |entry: &ModelJob| matches!(entry.body, Body::Queued(uid) if uids.contains(&uid));
        if self.state.jobs.all.values().any(|entry| is_match(entry)) {
            self.jobs_mut().retain(|entry| !is_match(entry));
        }
    }

    /// Removes the jobs and settings of a deleted queue.
    pub(super) fn on_job_queue_deleted(&mut self, queue: &Name) {
        self.recent.results.retain(|_, removed| removed.queue != *queue);
        let jobs = &self.state.jobs;
        if jobs.queues.contains_key(queue)
            || jobs.stats.contains_key(queue)
            || jobs.all.values().any(|entry| entry.job.queue == *queue)
        {
            let jobs = self.jobs_mut();
            jobs.queues.remove(queue);
            jobs.stats.remove(queue);
            jobs.retain(|entry| entry.job.queue != *queue);
        }
    }

    /// Checks and accepts the retry time that the broker chose.
    pub(crate) fn reconcile_retry_time(&mut self, id: &JobId, run_ms: u64) -> Result<(), String> {
        let now = self.now;
        let Some(job) = self.job_mut(id) else { return Ok(()) };
        let Some((min, max)) = job.retry_range.take() else { return Ok(()) };
        if !(min..=max).contains(&run_ms) {
            return Err(format!("job {id} runs at {run_ms}, expected between {min} and {max}"));
        }
        job.job.run_ms = run_ms;
        let queue = job.job.queue.clone();
        let body = job.body.clone();
        let Body::Queued(uid) = body else { return Ok(()) };
        let message = self
            .queue_mut(&queue)
            .and_then(|queue| queue.messages.iter_mut().find(|message| message.uid == uid));
        if let Some(message) = message.filter(|_| run_ms > now.wall_ms) {
            Rc::make_mut(&mut message.envelope).deliver_at_ms = run_ms;
            message.status = MessageStatus::Delayed(now.mono_ms + run_ms - now.wall_ms);
        }
        Ok(())
    }
}

/// Appends to the job's timeline, dropping the oldest entry if it is full.
fn record_state(job: &mut Job, state: JobState, at_ms: u64) {
    record_step(job, JobStep { state, at_ms, error: None, attempt: None });
}

fn record_step(job: &mut Job, step: JobStep) {
    job.steps.push(step);
    if job.steps.len() > JOB_STEPS_MAX {
        job.steps.remove(0);
    }
}

/// Returns the state that clients see for a ready job.
fn ready_state(job: &Job) -> JobState {
    if job.options.priority > 0 { JobState::Prioritized } else { JobState::Waiting }
}
