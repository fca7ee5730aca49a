//! Jobs in the driver: what it asks for.

use std::sync::Arc;

use framegate_frame::Frame;

use super::super::Model;
use super::super::jobs::JobNow;
use super::commands::Random;
use super::requests::pick;
use crate::schedule::{NewSchedule, Schedule, Timing};
use crate::tests::scenarios::rig::{frame, name};
use crate::types::flow::NewTies;
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{
    JobBackoff, JobGrowth, JobId, JobPhase, JobRate, JobReason, JobRepeat, JobState, JobTerms, JobUnique,
};
use crate::types::name::Name;
use crate::types::request::{
    DeadFilter, JobAck, JobCareChange, JobChange, JobExtend, JobFail, JobList, JobPull, JobRequest,
    JobWorker, NewJob,
};

/// Queues of jobs. The last ones are ordinary ones, and one that can have none.
const QUEUES: [&str; 8] = ["work", "work", "work", "tasks", "tasks", "tasks", "plain", "volatile"];
const KEYS: [&str; 3] = ["key", "other", "third"];
const SCHEDULES: [&str; 3] = ["often", "seldom", "by pattern"];

/// What is asked, and how often beside the others.
const WORDS: &[(u64, JobWord)] = &[
    (30, JobWord::Push),
    (4, JobWord::TakeKey),
    (4, JobWord::Restore),
    (1, JobWord::RestoreSchedule),
    (30, JobWord::Pull),
    (16, JobWord::Ack),
    (14, JobWord::Fail),
    (8, JobWord::Extend),
    (3, JobWord::Progress),
    (2, JobWord::Log),
    (1, JobWord::ClearLog),
    (2, JobWord::Cancel),
    (3, JobWord::Promote),
    (3, JobWord::Requeue),
    (3, JobWord::Delay),
    (2, JobWord::Discard),
    (3, JobWord::Priority),
    (3, JobWord::Message),
    (4, JobWord::Pause),
    (3, JobWord::Rate),
    (3, JobWord::Concurrency),
    (4, JobWord::Care),
    (1, JobWord::Drain),
    (1, JobWord::Obliterate),
    (2, JobWord::Clean),
    (3, JobWord::RetryDead),
    (3, JobWord::RetryCompleted),
    (2, JobWord::PromoteAll),
    (1, JobWord::PurgeDead),
    (2, JobWord::FreeKey),
    (1, JobWord::FreeKeyOf),
    (3, JobWord::Wait),
    (2, JobWord::Worker),
    (3, JobWord::Schedule),
    (1, JobWord::Unschedule),
    (10, JobWord::Flow),
    (3, JobWord::Adopt),
    (2, JobWord::Disown),
    (1, JobWord::RemoveChildren),
    (3, JobWord::AwaitChildren),
    (5, JobWord::Group),
    (10, JobWord::Ask),
    (3, JobWord::List),
];

/// See `WORDS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobWord {
    Push,
    /// A job takes the key of one that repeats and that somebody works on.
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
    Care,
    Drain,
    Obliterate,
    Clean,
    RetryDead,
    RetryCompleted,
    PromoteAll,
    PurgeDead,
    FreeKey,
    FreeKeyOf,
    Wait,
    Worker,
    Schedule,
    Unschedule,
    Flow,
    Adopt,
    Disown,
    RemoveChildren,
    AwaitChildren,
    Group,
    Ask,
    List,
}

/// What the driver does with jobs; see `ModelCommand`.
#[derive(Debug, Clone)]
pub(super) struct JobCommand {
    pub(super) word: JobWord,
    queue: u64,
    /// Which job.
    pub(super) job: u64,
    /// How much of it.
    pub(super) number: u64,
    pub(super) flags: u64,
}

/// One of few keys, held and taken over in every way.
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
    pub(super) fn any(r: &mut Random) -> Self {
        let mut at = r.below(WORDS.iter().map(|(weight, _)| weight).sum());
        let chosen = WORDS.iter().find(|(weight, _)| match at.checked_sub(*weight) {
            Some(left) => {
                at = left;
                false
            }
            None => true,
        });
        let word = chosen.map_or(JobWord::Push, |(_, word)| *word);
        Self { word, queue: r.any(), job: r.any(), number: r.any(), flags: r.any() }
    }

    pub(super) fn queue(&self) -> Name {
        name(pick(&QUEUES, self.queue))
    }

    pub(super) fn is(&self, one_in: u64, shift: u32) -> bool {
        (self.flags >> shift).is_multiple_of(one_in)
    }

    /// One of those jobs, or one that is not there. In the order in which they came, whatever their ids.
    pub(super) fn pick(
        &self,
        model: &Model,
        more: u64,
        is_meant: impl Fn(&JobNow) -> bool,
    ) -> (JobId, Option<Token>) {
        let mut jobs: Vec<_> = model.world.jobs.all.iter().filter(|(_, now)| is_meant(now)).collect();
        jobs.sort_by_key(|(_, now)| now.number());
        match jobs.get(((self.job + more) % (jobs.len() as u64 + 1).max(1)) as usize) {
            Some((id, now)) => (JobId::clone(id), now.attempt.as_ref().and_then(|attempt| attempt.token)),
            None => (Arc::from("nothing"), None),
        }
    }

    /// One that somebody works on, mostly, with its token, mostly.
    fn active(&self, model: &Model, more: u64) -> (JobId, Option<Token>) {
        let (id, token) = self.pick(model, more, |now| now.attempt.is_some() || self.is(13, 1));
        let token = match self.flags / 7 % 17 {
            0 => None,
            1 => Some(Token(1)),
            _ => token,
        };
        (id, token)
    }

    pub(super) fn terms(&self, more: u64) -> JobTerms {
        let n = self.number / (more + 1);
        JobTerms {
            priority: [0, 0, 0, 3, -1][(n % 5) as usize],
            newest_first: (n / 2).is_multiple_of(6),
            max_attempts: 1 + (n / 11 % 4) as u32,
            backoff: JobBackoff {
                delay_ms: [0, 0, 100, 300][(n / 13 % 4) as usize],
                growth: [JobGrowth::Plain, JobGrowth::Fixed, JobGrowth::Exponential][(n / 17 % 3) as usize],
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

    /// Whether others follow a new job, and when.
    fn repeat(&self, model: &Model, more: u64) -> Option<Box<JobRepeat>> {
        let n = self.flags / 17 + more;
        let (now_ms, every_ms) = (model.now.wall_ms, [1, 70, 400][(n / 5 % 3) as usize]);
        let seconds = Timing::Pattern { text: Arc::from("*/2 * * * * *"), zone: None };
        let repeat = JobRepeat {
            timing: if (n / 15).is_multiple_of(4) { seconds } else { Timing::Every(every_ms) },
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

    /// `message`: makes its text unlike any other.
    pub(super) fn new_job(&self, model: &Model, message: u64, more: u64) -> NewJob {
        let n = self.number / (more + 2);
        let (ties, group) = (self.ties(model, more), self.group(more));
        let is_tied = ties != NewTies::default();
        let id = (n % 5 < 2).then(|| Arc::from(format!("job {}", n / 5 % 30)));
        let mut terms = self.terms(more);
        // one of a group expires when somebody looks at it
        terms.ttl_ms = terms.ttl_ms.filter(|_| group.is_none());
        terms.repeat = self.repeat(model, more).filter(|_| !is_tied);
        if terms.repeat.is_some() && self.is(2, 9) {
            // what becomes of the key while one follows another
            terms.unique = Some(unique(n));
        }
        NewJob {
            queue: self.queue(),
            id: if is_tied { Some(Arc::from(format!("tied {message}.{more}"))) } else { id },
            frame: frame(&format!("w{message}.{more}")),
            delay_ms: if (n / 3).is_multiple_of(5) { n % 1500 } else { 0 },
            created_ms: None,
            terms,
            ties,
            group,
        }
    }

    /// `message`: makes its text unlike any other.
    pub(super) fn request(&self, model: &Model, message: u64) -> JobRequest {
        let (queue, n) = (self.queue(), self.number);
        let (any, any_token) = self.pick(model, 0, |now| now.job.queue == queue || self.is(9, 2));
        let remove = [None, None, None, Some(true), Some(false)][(n / 3 % 5) as usize];
        let change =
            |change| JobRequest::Change(JobId::clone(&any), any_token.filter(|_| !self.is(11, 3)), change);
        let id = self.is(2, 1).then(|| JobId::clone(&any));
        let max = 1 + (n % 5) as u32;
        let seconds = |all: &[u64]| all[(n % all.len() as u64) as usize];
        match self.word {
            JobWord::Push => {
                JobRequest::Push((0..1 + n % 3).map(|more| self.new_job(model, message, more)).collect())
            }
            JobWord::TakeKey => JobRequest::Push(vec![self.taking(model, message)]),
            JobWord::Restore => {
                let left = n % 4;
                JobRequest::Restore((0..=left).rev().map(|left| self.stood(model, message, left)).collect())
            }
            JobWord::RestoreSchedule => {
                let what = self.schedule(message);
                // it may have missed some of its times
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
            JobWord::Pull => JobRequest::Pull(JobPull {
                consumer: ConsumerId(20 + (n % 4) as u32),
                queue,
                max,
                wait_ms: if self.is(3, 0) { n % 900 } else { 0 },
                lock_ms: (!self.is(4, 2)).then_some(60 + n / 2 % 1500),
                detach: self.is(5, 4),
                choice: self.choice(),
            }),
            JobWord::Ack => JobRequest::Ack(
                (0..1 + n % 2)
                    .map(|more| {
                        let (id, token) = self.active(model, more);
                        let result = self.is(2, 3).then(|| bytes::Bytes::from(format!("r{message}")));
                        JobAck { id, token, result, remove }
                    })
                    .collect(),
            ),
            JobWord::Fail => {
                let (id, token) = self.active(model, 0);
                let stack = [" a ", "", "b"].map(Arc::from)[..(n % 4).min(3) as usize].to_vec();
                let error = self.is(2, 1).then(|| Arc::from("boom"));
                JobRequest::Fail(JobFail { id, token, error, stack, is_final: self.is(7, 2), remove })
            }
            JobWord::Extend => JobRequest::Extend(
                (0..1 + n % 2)
                    .map(|more| {
                        let (id, token) = self.active(model, more);
                        let lock_ms = self.is(2, 3).then_some(100 + n % 1000);
                        JobExtend { id, token, lock_ms, needs_lock: self.is(2, 5) }
                    })
                    .collect(),
            ),
            JobWord::Progress => {
                let message = self.is(2, 1).then(|| Arc::from("so far"));
                JobRequest::Progress { id: self.active(model, 0).0, progress: (n % 101) as f64, message }
            }
            JobWord::Log => {
                JobRequest::Log { id: any, level: (n % 3) as u8, text: Arc::from(format!("l{message}")) }
            }
            JobWord::ClearLog => JobRequest::ClearLog { id: any, keep: (n % 2) as u32 },
            JobWord::Cancel => change(JobChange::Cancel),
            JobWord::Promote => change(JobChange::Promote),
            JobWord::Requeue => change(JobChange::Requeue),
            JobWord::Delay => change(JobChange::Delay(n % 900)),
            JobWord::Discard => change(JobChange::Discard),
            JobWord::Priority => {
                let newest_first = [None, None, Some(true), Some(false)][(n / 5 % 4) as usize];
                change(JobChange::Priority { priority: (n % 5) as i32 - 1, newest_first })
            }
            JobWord::Message => change(JobChange::Message(self.message(message))),
            JobWord::Pause => JobRequest::Pause(queue, self.is(3, 1)),
            JobWord::Rate => {
                let until_ms = self.is(2, 2).then(|| model.now.wall_ms + n % 3000);
                let rate = JobRate { max, per_ms: 1 + n % 1000, until_ms };
                JobRequest::SetRate(queue, (!self.is(2, 4)).then_some(rate))
            }
            JobWord::Concurrency => {
                JobRequest::SetConcurrency(queue, (!self.is(2, 4)).then_some((n % 4) as u32))
            }
            JobWord::Care => JobRequest::SetCare(
                queue,
                JobCareChange {
                    watches_silence: self.is(4, 0).then(|| self.is(2, 1)),
                    silence_ms: self.is(2, 1).then_some(seconds(&[300, 1000, 30_000])),
                    grace_ms: self.is(2, 2).then_some(seconds(&[0, 200, 5000])),
                    stalls_max: self.is(3, 3).then_some((n % 4) as u32),
                    revives: self.is(2, 4).then(|| !self.is(3, 5)),
                    revive_ms: self.is(2, 5).then_some(seconds(&[400, 2000])),
                    revivals_max: self.is(3, 6).then_some((n % 3) as u32),
                    dead_ms: self.is(3, 7).then(|| self.is(2, 3).then_some(seconds(&[900, 9000]))),
                    dead_max: self.is(3, 8).then_some((n % 5) as u32),
                },
            ),
            JobWord::Drain => JobRequest::Drain(queue),
            JobWord::Obliterate => JobRequest::Obliterate(queue),
            JobWord::Clean => {
                let states = [JobState::Completed, JobState::Failed, JobState::Waiting, JobState::Active];
                let state = states.get((n / 7 % 5) as usize).copied();
                JobRequest::Clean { queue, grace_ms: seconds(&[0, 100, 1000]), state, max }
            }
            JobWord::RetryDead => {
                let (dead, _) = self.pick(model, 0, |now| now.job.phase == JobPhase::Failed);
                let reasons = [JobReason::Attempts, JobReason::Stalled, JobReason::Discarded];
                let filter = DeadFilter {
                    reason: reasons.get((n / 5 % 9) as usize).copied(),
                    until_ms: self.is(3, 3).then(|| model.now.wall_ms.saturating_sub(200)),
                    ..DeadFilter::default()
                };
                JobRequest::RetryDead { queue, id: id.map(|_| dead), filter, max }
            }
            JobWord::RetryCompleted => {
                let (done, _) = self.pick(model, 0, |now| now.job.phase == JobPhase::Completed);
                let until_ms = self.is(3, 3).then(|| model.now.wall_ms.saturating_sub(200));
                JobRequest::RetryCompleted { queue, id: id.map(|_| done), until_ms, max }
            }
            JobWord::PromoteAll => JobRequest::PromoteAll(queue, max),
            JobWord::PurgeDead => JobRequest::PurgeDead { queue, id },
            JobWord::FreeKey => JobRequest::FreeKey(queue, Arc::from(pick(&KEYS, n))),
            JobWord::FreeKeyOf => JobRequest::FreeKeyOf(any),
            JobWord::Wait => JobRequest::Wait(self.active(model, 0).0, n % 2000),
            JobWord::Worker => self.worker(),
            JobWord::Schedule => JobRequest::Schedule {
                name: Arc::from(pick(&SCHEDULES, self.job)),
                what: Box::new(self.schedule(message)),
                at_once: self.is(2, 6),
            },
            JobWord::Unschedule => JobRequest::Unschedule(Arc::from(pick(&SCHEDULES, self.job))),
            JobWord::Flow => JobRequest::PushFlow(self.flow(model, message)),
            JobWord::Adopt => JobRequest::Adopt { child: any, parent: self.pick(model, 1, |_| true).0 },
            JobWord::Disown => JobRequest::Disown(self.pick(model, 0, |now| model.has_parent(&now.job.id)).0),
            JobWord::RemoveChildren => JobRequest::RemoveChildren(any),
            JobWord::AwaitChildren => {
                let (id, token) = self.active(model, 0);
                JobRequest::Change(id, token, JobChange::AwaitChildren)
            }
            JobWord::Group => JobRequest::ChangeGroup(queue, self.one_group(), self.group_change()),
            JobWord::Ask => match n % 18 {
                15 => JobRequest::Figures,
                16 | 17 => JobRequest::History(queue, self.is(2, 1)),
                9 => JobRequest::Group(queue, self.one_group()),
                10 => JobRequest::CountGrouped(queue),
                11..=13 => JobRequest::Children(self.pick(model, 0, |now| model.has_needs(&now.job.id)).0),
                0 => JobRequest::Counts(queue),
                1 => JobRequest::Queues,
                2 => JobRequest::Care(queue),
                3 => JobRequest::Limits(queue),
                4 => JobRequest::Priorities(queue),
                5 => JobRequest::KeyHolder(queue, Arc::from(pick(&KEYS, n / 9))),
                6 => JobRequest::Schedules(self.is(2, 1).then(|| Arc::from(pick(&SCHEDULES, n / 9)))),
                7 => JobRequest::Workers,
                14 => JobRequest::DeadFigures(queue),
                _ => JobRequest::Peek(any),
            },
            JobWord::List => JobRequest::List(JobList {
                queue,
                states: Vec::new(),
                held_back: false,
                offset: 0,
                max: u32::MAX,
                descending: false,
            }),
        }
    }

    /// A job that takes the key of one that repeats and that somebody works on, if there is one.
    fn taking(&self, model: &Model, message: u64) -> NewJob {
        let repeats = |now: &JobNow| now.attempt.is_some() && now.job.terms.repeat.is_some();
        let (id, _) = self.pick(model, 0, |now| repeats(now) && now.job.terms.unique.is_some());
        let mut new = self.new_job(model, message, 0);
        if let Some(now) = model.world.jobs.all.get(&id) {
            new.queue = now.job.queue.clone();
            let unique = now.job.terms.unique.clone();
            new.terms.unique = unique.map(|unique| JobUnique { until_ms: None, replace: true, ..unique });
        }
        new
    }

    fn message(&self, message: u64) -> Frame {
        frame(&format!("x{message}{}", ".".repeat((self.number % 9) as usize)))
    }

    fn worker(&self) -> JobRequest {
        let id: Arc<str> = Arc::from(pick(&["ann", "bob"], self.job));
        match self.number % 5 {
            0 => JobRequest::Unregister(id),
            1 | 2 => JobRequest::Beat(id, self.is(2, 1).then_some([1, 2, self.number])),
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
            "by pattern" => {
                Timing::Pattern { text: Arc::from("*/7 * * * * *"), zone: Some(Arc::from("UTC")) }
            }
            _ => Timing::Every(every_ms),
        };
        NewSchedule {
            queue: name(pick(&QUEUES[..6], self.queue)),
            frame: self.message(message),
            delay_ms: if self.is(4, 1) { 100 } else { 0 },
            terms: self.terms(1),
            timing,
            // one that goes on for ever is seldom
            runs_max: (every_ms < 20_000 || self.is(2, 2)).then_some(1 + self.number % 6),
            skips_missed: self.is(2, 3),
            needs_worker: self.is(4, 4),
        }
    }
}
