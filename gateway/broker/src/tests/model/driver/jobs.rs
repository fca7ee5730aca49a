//! Generates job requests.
//!
//! Every choice is derived from the command's random numbers. Dividing them by different constants keeps the
//! choices independent. `index` is a job's position in its request.

use std::sync::Arc;

use framegate_frame::Frame;

use super::super::Model;
use super::super::jobs::ModelJob;
use super::commands::Generator;
use super::requests::pick;
use crate::schedule::{NewSchedule, Schedule, Timing};
use crate::tests::scenarios::rig::{frame, name};
use crate::types::flow::NewDependencies;
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{
    BackoffStrategy, JobBackoff, JobId, JobOptions, JobPhase, JobRate, JobReason, JobRepeat, JobState,
    JobUnique,
};
use crate::types::name::Name;
use crate::types::request::{
    DlqFilter, JobAck, JobChange, JobExtend, JobFail, JobList, JobPull, JobQueuePolicyChange, JobRequest,
    JobWorker, NewJob,
};

/// The target queues. `plain` is an ordinary queue, and `volatile` cannot hold jobs.
const QUEUES: [&str; 8] = ["work", "work", "work", "tasks", "tasks", "tasks", "plain", "volatile"];
const KEYS: [&str; 3] = ["key", "other", "third"];
const SCHEDULES: [&str; 3] = ["often", "seldom", "by pattern"];

/// The operations with their relative frequencies.
const OPERATIONS: &[(u64, JobOp)] = &[
    (30, JobOp::Push),
    (4, JobOp::TakeKey),
    (4, JobOp::Restore),
    (1, JobOp::RestoreSchedule),
    (30, JobOp::Pull),
    (16, JobOp::Ack),
    (14, JobOp::Fail),
    (8, JobOp::Extend),
    (3, JobOp::Progress),
    (2, JobOp::Log),
    (1, JobOp::ClearLog),
    (2, JobOp::Cancel),
    (3, JobOp::Promote),
    (3, JobOp::Requeue),
    (3, JobOp::Delay),
    (2, JobOp::Discard),
    (3, JobOp::Priority),
    (3, JobOp::Message),
    (4, JobOp::Pause),
    (3, JobOp::Rate),
    (3, JobOp::Concurrency),
    (4, JobOp::Policy),
    (1, JobOp::Drain),
    (1, JobOp::Obliterate),
    (2, JobOp::Clean),
    (3, JobOp::RetryDlq),
    (3, JobOp::RetryCompleted),
    (2, JobOp::PromoteAll),
    (1, JobOp::PurgeDlq),
    (2, JobOp::ReleaseDeduplicationKey),
    (1, JobOp::FreeKeyOf),
    (2, JobOp::Wait),
    (1, JobOp::WaitOutcome),
    (2, JobOp::Worker),
    (3, JobOp::Schedule),
    (1, JobOp::DeleteSchedule),
    (10, JobOp::Flow),
    (3, JobOp::SetParent),
    (2, JobOp::RemoveParent),
    (1, JobOp::RemoveChildren),
    (3, JobOp::AwaitChildren),
    (5, JobOp::Group),
    (10, JobOp::Query),
    (3, JobOp::List),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobOp {
    Push,
    /// Pushes a job that takes over the key of an active repeating job.
    TakeKey,
    Restore,
    RestoreSchedule,
    Pull,
    Ack,
    Fail,
    Extend,
    Progress,
    Log,
    ClearLog,
    Cancel,
    Promote,
    Requeue,
    Delay,
    Discard,
    Priority,
    Message,
    Pause,
    Rate,
    Concurrency,
    Policy,
    Drain,
    Obliterate,
    Clean,
    RetryDlq,
    RetryCompleted,
    PromoteAll,
    PurgeDlq,
    ReleaseDeduplicationKey,
    FreeKeyOf,
    Wait,
    WaitOutcome,
    Worker,
    Schedule,
    DeleteSchedule,
    Flow,
    SetParent,
    RemoveParent,
    RemoveChildren,
    AwaitChildren,
    Group,
    Query,
    List,
}

/// A job command.
#[derive(Debug, Clone)]
pub(super) struct JobCommand {
    pub(super) op: JobOp,
    queue: u64,
    /// Selects a job.
    pub(super) job: u64,
    /// Selects counts and durations.
    pub(super) number: u64,
    /// Selects optional behaviour through `one_in`.
    pub(super) flags: u64,
}

/// Generates one of a few deduplication keys, with any combination of options.
fn unique(n: u64) -> JobUnique {
    JobUnique {
        key: Arc::from(pick(&KEYS, n)),
        until_ms: None,
        ttl_ms: (n / 3).is_multiple_of(2).then_some(200 + n % 900),
        extend: (n / 5).is_multiple_of(3),
        replace: (n / 7).is_multiple_of(3),
    }
}

impl JobCommand {
    pub(super) fn generate(rng: &mut Generator) -> Self {
        let mut roll = rng.below(OPERATIONS.iter().map(|(weight, _)| weight).sum());
        let chosen = OPERATIONS.iter().find(|(weight, _)| match roll.checked_sub(*weight) {
            Some(remaining) => {
                roll = remaining;
                false
            }
            None => true,
        });
        let op = chosen.map_or(JobOp::Push, |(_, op)| *op);
        Self {
            op,
            queue: rng.selector_value(),
            job: rng.selector_value(),
            number: rng.selector_value(),
            flags: rng.selector_value(),
        }
    }

    pub(super) fn queue(&self) -> Name {
        name(pick(&QUEUES, self.queue))
    }

    /// Returns `true` for one in `one_in` commands. `shift` decorrelates the choices of one command.
    pub(super) fn one_in(&self, one_in: u64, shift: u32) -> bool {
        (self.flags >> shift).is_multiple_of(one_in)
    }

    /// Picks a matching job in creation order, or occasionally an unknown id.
    pub(super) fn pick(
        &self,
        model: &Model,
        index: u64,
        predicate: impl Fn(&ModelJob) -> bool,
    ) -> (JobId, Option<Token>) {
        let mut jobs: Vec<_> = model.state.jobs.all.iter().filter(|(_, entry)| predicate(entry)).collect();
        jobs.sort_by_key(|(_, entry)| entry.number());
        match jobs.get(((self.job + index) % (jobs.len() as u64 + 1).max(1)) as usize) {
            Some((id, entry)) => (JobId::clone(id), entry.attempt.as_ref().and_then(|attempt| attempt.token)),
            None => (Arc::from("nothing"), None),
        }
    }

    /// Like `pick`, but returns only the id.
    pub(super) fn pick_id(&self, model: &Model, index: u64, predicate: impl Fn(&ModelJob) -> bool) -> JobId {
        let (id, _) = self.pick(model, index, predicate);
        id
    }

    /// Usually picks an active job and its token, and sometimes an invalid combination.
    fn pick_active(&self, model: &Model, index: u64) -> (JobId, Option<Token>) {
        let (id, token) = self.pick(model, index, |entry| entry.attempt.is_some() || self.one_in(13, 1));
        let token = match self.flags / 7 % 17 {
            0 => None,
            1 => Some(Token(1)),
            _ => token,
        };
        (id, token)
    }

    pub(super) fn options(&self, index: u64) -> JobOptions {
        let n = self.number / (index + 1);
        JobOptions {
            priority: [0, 0, 0, 3, -1][(n % 5) as usize],
            newest_first: (n / 2).is_multiple_of(6),
            max_attempts: 1 + (n / 11 % 4) as u32,
            backoff: JobBackoff {
                delay_ms: [0, 0, 100, 300][(n / 13 % 4) as usize],
                growth: [BackoffStrategy::Plain, BackoffStrategy::Fixed, BackoffStrategy::Exponential]
                    [(n / 17 % 3) as usize],
            },
            ttl_ms: (n / 19).is_multiple_of(9).then_some(300 + n % 1000),
            timeout_ms: (n / 23).is_multiple_of(5).then_some(100 + n % 700),
            stall_ms: (n / 29).is_multiple_of(7).then_some(50 + n % 300),
            remove_on_complete: (n / 31).is_multiple_of(5),
            remove_on_fail: (n / 37).is_multiple_of(6),
            stack_lines_max: (n % 3) as u32,
            unique: (n / 41).is_multiple_of(4).then(|| unique(n)),
            repeat: None,
        }
    }

    /// Generates an optional recurrence.
    fn repeat(&self, model: &Model, index: u64) -> Option<Box<JobRepeat>> {
        let n = self.flags / 17 + index;
        let now_ms = model.now.wall_ms;
        let every_ms = [1, 70, 400][(n / 5 % 3) as usize];
        let cron = Timing::pattern("*/2 * * * * *", None);
        let repeat = JobRepeat {
            timing: if (n / 15).is_multiple_of(4) { cron } else { Timing::Every(every_ms) },
            count: 0,
            max: Some(1 + n / 60 % 4),
            from_ms: (n / 7).is_multiple_of(4).then_some(now_ms + n % 600),
            until_ms: (n / 11).is_multiple_of(4).then_some(now_ms + n % 1500),
            offset_ms: if (n / 13).is_multiple_of(4) { n % 50 } else { 0 },
            last_ms: None,
            successor: None,
        };
        n.is_multiple_of(5).then(|| Box::new(repeat))
    }

    /// Generates a job. `message` makes its body unique.
    pub(super) fn new_job(&self, model: &Model, message: u64, index: u64) -> NewJob {
        let n = self.number / (index + 2);
        let dependencies = self.dependencies(model, index);
        let group = self.group(index);
        let has_relations = dependencies != NewDependencies::default();
        let id = (n % 5 < 2).then(|| Arc::from(format!("job {}", n / 5 % 30)));
        let mut options = self.options(index);
        // Grouped jobs expire lazily, which the model does not track.
        options.ttl_ms = options.ttl_ms.filter(|_| group.is_none());
        options.repeat = self.repeat(model, index).filter(|_| !has_relations);
        if options.repeat.is_some() && self.one_in(2, 9) {
            // Exercise the handover of a key between occurrences.
            options.unique = Some(unique(n));
        }
        NewJob {
            queue: self.queue(),
            id: if has_relations { Some(Arc::from(format!("related {message}.{index}"))) } else { id },
            frame: frame(&format!("w{message}.{index}")),
            delay_ms: if (n / 3).is_multiple_of(5) { n % 1500 } else { 0 },
            created_ms: None,
            options,
            dependencies,
            group,
            has_custom_id: false,
            position: None,
            dedup: None,
        }
    }

    /// Builds the request. `message` makes its bodies unique.
    pub(super) fn request(&self, model: &Model, message: u64) -> JobRequest {
        let queue = self.queue();
        let n = self.number;
        let (job_id, job_token) = self.pick(model, 0, |entry| entry.job.queue == queue || self.one_in(9, 2));
        let remove = [None, None, None, Some(true), Some(false)][(n / 3 % 5) as usize];
        let change = |change| {
            JobRequest::Change(JobId::clone(&job_id), job_token.filter(|_| !self.one_in(11, 3)), change)
        };
        let id = self.one_in(2, 1).then(|| JobId::clone(&job_id));
        let max = 1 + (n % 5) as u32;
        let pick_ms = |all: &[u64]| all[(n % all.len() as u64) as usize];
        match self.op {
            JobOp::Push => {
                JobRequest::Push((0..1 + n % 3).map(|index| self.new_job(model, message, index)).collect())
            }
            JobOp::TakeKey => JobRequest::Push(vec![self.key_takeover(model, message)]),
            JobOp::Restore => {
                let remaining = n % 4;
                JobRequest::Restore(
                    (0..=remaining)
                        .rev()
                        .map(|remaining| self.restored_job(model, message, remaining))
                        .collect(),
                )
            }
            JobOp::RestoreSchedule => {
                let what = self.schedule(message);
                // The schedule may have missed runs.
                let next_ms = (model.now.wall_ms + 500).saturating_sub(n % 9000);
                let name = Arc::from(pick(&SCHEDULES, self.job));
                JobRequest::RestoreSchedule(Box::new(Schedule {
                    name,
                    what,
                    number: 7,
                    next_ms,
                    runs: n % 2,
                }))
            }
            JobOp::Pull => JobRequest::Pull(JobPull {
                consumer: ConsumerId(20 + (n % 4) as u32),
                queue,
                max,
                wait_ms: if self.one_in(3, 0) { n % 900 } else { 0 },
                lock_ms: (!self.one_in(4, 2)).then_some(60 + n / 2 % 1500),
                detach: self.one_in(5, 4),
                selector: self.selector(),
            }),
            JobOp::Ack => JobRequest::Ack(
                (0..1 + n % 2)
                    .map(|index| {
                        let (id, token) = self.pick_active(model, index);
                        let result = self.one_in(2, 3).then(|| bytes::Bytes::from(format!("r{message}")));
                        JobAck { id, token, result, remove }
                    })
                    .collect(),
            ),
            JobOp::Fail => {
                let (id, token) = self.pick_active(model, 0);
                let stack = [" a ", "", "b"].map(Arc::from)[..(n % 4).min(3) as usize].to_vec();
                let error = self.one_in(2, 1).then(|| Arc::from("boom"));
                JobRequest::Fail(JobFail { id, token, error, stack, is_final: self.one_in(7, 2), remove })
            }
            JobOp::Extend => JobRequest::Extend(
                (0..1 + n % 2)
                    .map(|index| {
                        let (id, token) = self.pick_active(model, index);
                        let lock_ms = self.one_in(2, 3).then_some(100 + n % 1000);
                        JobExtend { id, token, lock_ms, needs_lock: self.one_in(2, 5) }
                    })
                    .collect(),
            ),
            JobOp::Progress => {
                let message = self.one_in(2, 1).then(|| Arc::from("so far"));
                JobRequest::Progress { id: self.pick_active(model, 0).0, progress: (n % 101) as f64, message }
            }
            JobOp::Log => {
                JobRequest::Log { id: job_id, level: (n % 3) as u8, text: Arc::from(format!("l{message}")) }
            }
            JobOp::ClearLog => JobRequest::ClearLog { id: job_id, keep: (n % 2) as u32 },
            JobOp::Cancel if self.one_in(3, 1) => change(JobChange::CancelPending),
            JobOp::Cancel => change(JobChange::Cancel),
            JobOp::Promote => change(JobChange::Promote),
            JobOp::Requeue => change(JobChange::Requeue),
            JobOp::Delay if self.one_in(3, 1) => {
                change(JobChange::Reschedule((model.now.wall_ms + n % 900).saturating_sub(100)))
            }
            JobOp::Delay => change(JobChange::Delay(n % 900)),
            JobOp::Discard => change(JobChange::Discard),
            JobOp::Priority => {
                let newest_first = [None, None, Some(true), Some(false)][(n / 5 % 4) as usize];
                change(JobChange::Priority { priority: (n % 5) as i32 - 1, newest_first })
            }
            JobOp::Message => change(JobChange::Message(self.message(message))),
            JobOp::Pause => JobRequest::Pause(queue, self.one_in(3, 1)),
            JobOp::Rate => {
                let until_ms = self.one_in(2, 2).then(|| model.now.wall_ms + n % 3000);
                let rate = JobRate { max, per_ms: 1 + n % 1000, until_ms };
                JobRequest::SetRate(queue, (!self.one_in(2, 4)).then_some(rate))
            }
            JobOp::Concurrency => {
                JobRequest::SetConcurrency(queue, (!self.one_in(2, 4)).then_some((n % 4) as u32))
            }
            JobOp::Policy => JobRequest::SetQueuePolicy(
                queue,
                JobQueuePolicyChange {
                    detects_stalls: self.one_in(4, 0).then(|| self.one_in(2, 1)),
                    heartbeat_timeout_ms: self.one_in(2, 1).then_some(pick_ms(&[300, 1000, 30_000])),
                    grace_ms: self.one_in(2, 2).then_some(pick_ms(&[0, 200, 5000])),
                    stalls_max: self.one_in(3, 3).then_some((n % 4) as u32),
                    auto_retry: self.one_in(2, 4).then(|| !self.one_in(3, 5)),
                    auto_retry_delay_ms: self.one_in(2, 5).then_some(pick_ms(&[400, 2000])),
                    auto_retries_max: self.one_in(3, 6).then_some((n % 3) as u32),
                    dlq_retention_ms: self
                        .one_in(3, 7)
                        .then(|| self.one_in(2, 3).then_some(pick_ms(&[900, 9000]))),
                    dlq_capacity: self.one_in(3, 8).then_some((n % 5) as u32),
                },
            ),
            JobOp::Drain => JobRequest::Drain(queue),
            JobOp::Obliterate => JobRequest::Obliterate(queue),
            JobOp::Clean => {
                let states = [JobState::Completed, JobState::Failed, JobState::Waiting, JobState::Active];
                let state = states.get((n / 7 % 5) as usize).copied();
                JobRequest::Clean { queue, grace_ms: pick_ms(&[0, 100, 1000]), state, max }
            }
            JobOp::RetryDlq => {
                let (failed_id, _) = self.pick(model, 0, |entry| entry.job.phase == JobPhase::Failed);
                let reasons = [JobReason::Attempts, JobReason::Stalled, JobReason::Discarded];
                let filter = DlqFilter {
                    reason: reasons.get((n / 5 % 9) as usize).copied(),
                    until_ms: self.one_in(3, 3).then(|| model.now.wall_ms.saturating_sub(200)),
                    ..DlqFilter::default()
                };
                JobRequest::RetryDlq { queue, id: id.map(|_| failed_id), filter, max }
            }
            JobOp::RetryCompleted => {
                let (completed_id, _) = self.pick(model, 0, |entry| entry.job.phase == JobPhase::Completed);
                let until_ms = self.one_in(3, 3).then(|| model.now.wall_ms.saturating_sub(200));
                JobRequest::RetryCompleted { queue, id: id.map(|_| completed_id), until_ms, max }
            }
            JobOp::PromoteAll => JobRequest::PromoteAll(queue, max),
            JobOp::PurgeDlq => JobRequest::PurgeDlq { queue, id },
            JobOp::ReleaseDeduplicationKey => {
                JobRequest::ReleaseDeduplicationKey(queue, Arc::from(pick(&KEYS, n)))
            }
            JobOp::FreeKeyOf => JobRequest::ReleaseDeduplicationKeyOf(job_id),
            JobOp::Wait => JobRequest::Wait(self.pick_active(model, 0).0, n % 2000),
            JobOp::WaitOutcome => JobRequest::WaitOutcome(self.pick_active(model, 0).0, n % 2000),
            JobOp::Worker => self.worker(),
            JobOp::Schedule => JobRequest::Schedule {
                name: Arc::from(pick(&SCHEDULES, self.job)),
                what: Box::new(self.schedule(message)),
                at_once: self.one_in(2, 6),
            },
            JobOp::DeleteSchedule => JobRequest::DeleteSchedule(Arc::from(pick(&SCHEDULES, self.job))),
            JobOp::Flow => JobRequest::PushFlow(self.flow(model, message)),
            JobOp::SetParent => {
                JobRequest::SetParent { child: job_id, parent: self.pick_id(model, 1, |_| true) }
            }
            JobOp::RemoveParent => {
                JobRequest::RemoveParent(self.pick_id(model, 0, |entry| model.has_parent(&entry.job.id)))
            }
            JobOp::RemoveChildren => JobRequest::RemoveChildren(job_id),
            JobOp::AwaitChildren => {
                let (id, token) = self.pick_active(model, 0);
                JobRequest::Change(id, token, JobChange::AwaitChildren)
            }
            JobOp::Group => JobRequest::ChangeGroup(queue, self.pick_group(), self.group_change()),
            JobOp::Query => match n % 18 {
                15 => JobRequest::Stats,
                16 | 17 => JobRequest::History(queue, self.one_in(2, 1)),
                9 => JobRequest::Group(queue, self.pick_group()),
                10 => JobRequest::CountGrouped(queue),
                11..=13 => JobRequest::Children(
                    self.pick_id(model, 0, |entry| model.has_dependencies(&entry.job.id)),
                ),
                0 => JobRequest::Counts(queue),
                1 => JobRequest::Queues,
                2 => JobRequest::QueuePolicy(queue),
                3 => JobRequest::Limits(queue),
                4 => JobRequest::Priorities(queue),
                5 => JobRequest::FindDeduplicationKey(queue, Arc::from(pick(&KEYS, n / 9))),
                6 => JobRequest::Schedules(self.one_in(2, 1).then(|| Arc::from(pick(&SCHEDULES, n / 9)))),
                7 => JobRequest::Workers,
                14 => JobRequest::DlqStats(queue),
                _ => JobRequest::Peek(job_id),
            },
            JobOp::List => JobRequest::List(JobList {
                queue,
                states: Vec::new(),
                include_paused: false,
                offset: 0,
                max: u32::MAX,
                descending: false,
            }),
        }
    }

    /// Generates a job that takes over the key of an active repeating job, if there is one.
    fn key_takeover(&self, model: &Model, message: u64) -> NewJob {
        let repeats = |entry: &ModelJob| entry.attempt.is_some() && entry.job.options.repeat.is_some();
        let (id, _) = self.pick(model, 0, |entry| repeats(entry) && entry.job.options.unique.is_some());
        let mut new = self.new_job(model, message, 0);
        if let Some(entry) = model.state.jobs.all.get(&id) {
            new.queue = entry.job.queue.clone();
            let unique = entry.job.options.unique.clone();
            new.options.unique = unique.map(|unique| JobUnique { until_ms: None, replace: true, ..unique });
        }
        new
    }

    /// Generates a frame of varying length. `message` makes its body unique.
    fn message(&self, message: u64) -> Frame {
        frame(&format!("x{message}{}", ".".repeat((self.number % 9) as usize)))
    }

    /// Generates a worker's registration, heartbeat or removal.
    fn worker(&self) -> JobRequest {
        let id: Arc<str> = Arc::from(pick(&["ann", "bob"], self.job));
        match self.number % 5 {
            0 => JobRequest::Unregister(id),
            1 | 2 => JobRequest::WorkerHeartbeat(id, self.one_in(2, 1).then_some([1, 2, self.number])),
            _ => JobRequest::Register(JobWorker {
                name: Arc::clone(&id),
                id,
                queues: vec![Arc::from(pick(&QUEUES, self.queue))],
                concurrency: 1,
                host: None,
                process: 1,
                since_ms: 0,
                seen_ms: 0,
                counts: [0; 3],
            }),
        }
    }

    fn schedule(&self, message: u64) -> NewSchedule {
        let every_ms = [400, 1500, 20_000][(self.number % 3) as usize];
        let timing = match pick(&SCHEDULES, self.job) {
            "by pattern" => Timing::pattern("*/7 * * * * *", Some("UTC")),
            _ => Timing::Every(every_ms),
        };
        NewSchedule {
            queue: name(pick(&QUEUES[..6], self.queue)),
            frame: self.message(message),
            delay_ms: if self.one_in(4, 1) { 100 } else { 0 },
            options: self.options(1),
            timing,
            // Only slow schedules may run forever.
            runs_max: (every_ms < 20_000 || self.one_in(2, 2)).then_some(1 + self.number % 6),
            skips_missed: self.one_in(2, 3),
            needs_worker: self.one_in(4, 4),
        }
    }
}
