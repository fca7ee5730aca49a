//! Jobs as the contract describes them: what is known of each, and what becomes of it. Their messages are ordinary messages
//! of the model's queues; those of jobs that have ended stand here.

mod care;
mod change;
mod dead;
mod end;
mod family;
mod figures;
mod flows;
mod groups;
mod lists;
mod news;
mod push;
mod repeat;
mod restore;
mod rules;
mod schedules;
mod take;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use framegate_frame::Frame;

use figures::Figures;
pub(crate) use flows::Ties;
pub(crate) use groups::Turns;
pub(crate) use news::News;
pub(crate) use push::{fresh, job_queue};
pub(crate) use rules::Bucket;

use super::{Answered, Gate, Model, Place, What};
use crate::limits::JOB_STEPS_MAX;
use crate::schedule::Schedule;
use crate::types::ids::{ConnectionId, RequestId, Token};
use crate::types::job::{Job, JobCare, JobId, JobLock, JobPhase, JobRules, JobState, JobStep};
use crate::types::job_group::{JobGroup, JobGroupRules};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{JobReply, JobRequest, JobTotals};

/// Completed jobs that are kept.
pub(crate) const COMPLETED_MAX: usize = 12;

/// Where a job's message is.
#[derive(Debug, Clone)]
pub(crate) enum Body {
    /// In the job's queue.
    Queued(u64),
    /// Kept since the job has ended; the number grows with each.
    Kept(Rc<Envelope>, Frame, u64),
}

/// What happened since the start, for who asks late.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// Tokens of attempts that ended before their worker knew.
    ended: BTreeSet<Token>,
    /// Jobs that were removed when they were completed.
    gone: BTreeSet<JobId>,
}

/// An attempt that is going on. Who has the message says its lease.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) token: Option<Token>,
    lock_ms: Option<u64>,
    began_ms: u64,
    heartbeat_ms: u64,
    /// The end of its connection does not end it.
    stays: bool,
    /// It ends when its worker is silent.
    may_stall: bool,
}

/// A job.
#[derive(Debug, Clone)]
pub(crate) struct JobNow {
    pub(crate) job: Job,
    pub(crate) body: Body,
    pub(crate) attempt: Option<Attempt>,
    /// What a restart knows of the attempt.
    lock: Option<JobLock>,
    /// It waits until some time between these, which the broker has chosen.
    pub(crate) chosen: Option<(u64, u64)>,
}

/// What is said of the jobs of a queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueRules {
    pub(crate) paused: bool,
    rules: JobRules,
    care: JobCare,
    groups: BTreeMap<JobGroup, JobGroupRules>,
}

/// All of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Jobs {
    pub(crate) all: BTreeMap<JobId, Rc<JobNow>>,
    /// Of those that are tied to others.
    ties: BTreeMap<JobId, Rc<Ties>>,
    pub(crate) queues: BTreeMap<Name, QueueRules>,
    pub(crate) schedules: BTreeMap<Arc<str>, Schedule>,
    /// What was done since the start.
    totals: JobTotals,
    figures: BTreeMap<Name, Figures>,
}

impl Jobs {
    /// Only these stay.
    fn keep(&mut self, stays: impl Fn(&JobNow) -> bool) {
        self.all.retain(|_, now| stays(now));
        let all = &self.all;
        self.ties.retain(|id, _| all.contains_key(id));
    }
}

/// Somebody waits for the end of a job.
#[derive(Debug, Clone)]
pub(crate) struct JobWait {
    connection: ConnectionId,
    request: RequestId,
    id: JobId,
    deadline_ms: u64,
}

/// What a request comes to.
pub(super) type Done = Result<JobReply, &'static str>;

impl Model {
    pub(crate) fn job_of(&self, uid: u64) -> Option<JobId> {
        let is_its = |(_, now): &(&JobId, &Rc<JobNow>)| matches!(now.body, Body::Queued(its) if its == uid);
        self.world.jobs.all.iter().find(is_its).map(|(id, _)| JobId::clone(id))
    }

    fn jobs_mut(&mut self) -> &mut Jobs {
        Rc::make_mut(&mut self.world.jobs)
    }

    pub(crate) fn job_now(&mut self, id: &str) -> Option<&mut JobNow> {
        self.jobs_mut().all.get_mut(id).map(Rc::make_mut)
    }

    /// Something of it is written.
    fn job_written(&mut self) {
        self.writes += 1;
    }

    /// What is said of the jobs of a queue.
    pub(crate) fn rules_of(&self, queue: &Name) -> QueueRules {
        self.world.jobs.queues.get(queue).cloned().unwrap_or_default()
    }

    /// The place of a job's message in its queue.
    fn place_of_job(&self, now: &JobNow) -> Option<&Place> {
        let Body::Queued(uid) = now.body else { return None };
        let queue = self.world.queues.get(&now.job.queue)?;
        queue.messages.iter().find(|m| m.uid == uid).map(|m| &m.place)
    }

    /// A job's message.
    pub(crate) fn frame_of(&self, now: &JobNow) -> Option<Frame> {
        let uid = match &now.body {
            Body::Kept(_, frame, _) => return Some(frame.clone()),
            Body::Queued(uid) => *uid,
        };
        let queue = self.world.queues.get(&now.job.queue)?;
        queue.messages.iter().find(|m| m.uid == uid).map(|m| m.frame.clone())
    }

    /// A job's state as clients see it.
    pub(crate) fn job_state(&self, now: &JobNow) -> JobState {
        match (now.job.phase, &now.attempt, self.place_of_job(now)) {
            (JobPhase::Completed, ..) => JobState::Completed,
            (JobPhase::Failed, ..) => JobState::Failed,
            (JobPhase::Dependent, ..) => JobState::Dependent,
            (_, Some(_), _) => JobState::Active,
            (_, _, Some(Place::Delayed(_))) => JobState::Delayed,
            _ if now.job.terms.priority > 0 => JobState::Prioritized,
            _ => JobState::Waiting,
        }
    }

    /// A request to the job engine. What the broker has said already tells what it chose.
    pub(super) fn job(&mut self, id: ConnectionId, request_id: RequestId, request: &JobRequest) {
        let writes = self.writes;
        let done = match request {
            JobRequest::Pull(pull) => return self.pull_jobs(id, request_id, pull),
            JobRequest::Wait(job, ms) => return self.wait_for_job(id, request_id, job, *ms),
            request => self.do_job(id, request),
        };
        // what nothing was written for promises nothing
        let is_free = writes == self.writes || done.is_err() || matches!(request, JobRequest::Extend(_));
        let gate = match is_free {
            true => Gate::Upto(self.pass()),
            false => Gate::Logged(self.pass()),
        };
        let answer = match done {
            Ok(reply) => Answered::Job(format!("{reply:?}")),
            Err(why) => Answered::Because(why),
        };
        self.expect(id, gate, What::Reply(request_id, answer, None));
        self.forget_holders();
    }

    fn do_job(&mut self, id: ConnectionId, request: &JobRequest) -> Done {
        match request {
            JobRequest::Push(jobs) => self.push_jobs(id, jobs),
            JobRequest::Restore(jobs) => self.restore_jobs(id, jobs),
            JobRequest::RestoreSchedule(schedule) => Ok(self.restore_schedule(schedule)),
            JobRequest::PushFlow(jobs) => self.push_flow(id, jobs),
            JobRequest::Children(id) => self.children(id),
            JobRequest::Adopt { child, parent } => self.adopt_child(child, parent),
            JobRequest::Disown(child) => self.disown(child),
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
            JobRequest::SetRate(queue, rate) => self.rule(id, queue, |rules| rules.rate = *rate),
            JobRequest::SetConcurrency(queue, max) => self.rule(id, queue, |rules| rules.concurrency = *max),
            JobRequest::SetCare(queue, change) => self.care_for(id, queue, change),
            JobRequest::Schedule { name, what, at_once } => self.schedule(name, what, *at_once),
            JobRequest::Register(worker) => self.register(id, worker),
            JobRequest::Unschedule(name) => {
                let was = self.jobs_mut().schedules.remove(name);
                self.writes += u64::from(was.is_some());
                Ok(JobReply::Count(u64::from(was.is_some())))
            }
            request => self.many(request),
        }
    }

    /// Messages left their queue, and their jobs with them.
    pub(super) fn jobs_gone(&mut self, uids: &[u64]) {
        let is_its = |now: &JobNow| matches!(now.body, Body::Queued(uid) if uids.contains(&uid));
        if self.world.jobs.all.values().any(|now| is_its(now)) {
            self.jobs_mut().keep(|now| !is_its(now));
        }
    }

    /// A queue is gone, and everything of its jobs.
    pub(super) fn job_queue_gone(&mut self, queue: &Name) {
        let jobs = &self.world.jobs;
        if jobs.queues.contains_key(queue) || jobs.all.values().any(|now| now.job.queue == *queue) {
            let jobs = self.jobs_mut();
            jobs.queues.remove(queue);
            jobs.figures.remove(queue);
            jobs.keep(|now| now.job.queue != *queue);
        }
    }

    /// The broker has chosen how long a job waits.
    pub(crate) fn adopt_wait(&mut self, id: &JobId, run_ms: u64) -> Result<(), String> {
        let now = self.now;
        let Some(job) = self.job_now(id) else { return Ok(()) };
        let Some((least, most)) = job.chosen.take() else { return Ok(()) };
        if !(least..=most).contains(&run_ms) {
            return Err(format!("job {id} runs at {run_ms}, not between {least} and {most}"));
        }
        job.job.run_ms = run_ms;
        let (queue, body) = (job.job.queue.clone(), job.body.clone());
        let Body::Queued(uid) = body else { return Ok(()) };
        let message = self.queue_mut(&queue).and_then(|q| q.messages.iter_mut().find(|m| m.uid == uid));
        if let Some(message) = message.filter(|_| run_ms > now.wall_ms) {
            Rc::make_mut(&mut message.envelope).deliver_at_ms = run_ms;
            message.place = Place::Delayed(now.mono_ms + run_ms - now.wall_ms);
        }
        Ok(())
    }
}

/// Adds a step, and forgets the oldest above the bound.
fn note(job: &mut Job, state: JobState, at_ms: u64) {
    note_with(job, JobStep { state, at_ms, error: None, attempt: None });
}

fn note_with(job: &mut Job, step: JobStep) {
    job.steps.push(step);
    if job.steps.len() > JOB_STEPS_MAX {
        job.steps.remove(0);
    }
}

/// The state of a job that is ready.
fn ready(job: &Job) -> JobState {
    if job.terms.priority > 0 { JobState::Prioritized } else { JobState::Waiting }
}
