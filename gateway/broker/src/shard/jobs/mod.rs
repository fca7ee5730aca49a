//! Jobs: what becomes of each request, and of each message that is a job. A job is a message of an ordinary queue and an entry
//! beside it; whatever changes its place takes its message out and puts it in again, with the same body. Jobs that have ended are
//! kept in a hidden queue of their vhost.

mod asides;
mod authorize;
mod care;
mod change;
mod dead;
mod events;
mod family;
mod figures;
mod finish;
mod flows;
mod groups;
mod limits;
mod lists;
mod locks;
mod logs;
mod paging;
mod place;
mod pull;
mod push;
mod query;
mod recent;
mod repeat;
mod restore;
mod retention;
mod rules;
mod schedules;
mod sweep;
mod watch;
mod workers;

use std::collections::{BTreeMap, HashMap, HashSet};

use framegate_storage::{Lsn, StoredBody};

pub(super) use query::JobHead;
pub(super) use sweep::Sweep;

use super::live::IdMap;
use super::{AnswerTo, Shard};
use crate::state::JobEntry;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Token};
use crate::types::job::{JobId, JobPhase, JobState};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobError, JobPull, JobReply, JobRequest, Reply};

/// The volatile side of jobs. Empty after a start.
#[derive(Default)]
pub(super) struct JobsLive {
    /// Who works on what, by the place of its message.
    pub(super) active: IdMap<(QueueId, u64), Active>,
    /// Pulls of jobs among those that wait.
    pub(super) pulls: HashMap<u64, JobPull>,
    /// Messages that are others since a read of their queue's bodies began: what it brings of them is old.
    pub(super) rewritten: HashSet<(QueueId, u64)>,
    /// Attempts whose messages were released by the last call, until the caller has said what they are.
    pub(super) released: IdMap<(QueueId, u64), Active>,
    /// The same while they end one after the other: those that are yet to have not.
    ending: IdMap<(QueueId, u64), Active>,
    /// Monotonic time in ms at which dead jobs of a queue are looked at, and behind which one.
    dead_looks: BTreeMap<QueueId, (u64, Option<crate::state::JobOrder>)>,
    /// What may be handed out still, of queues with a rate.
    buckets: HashMap<QueueId, rules::Bucket>,
    /// What is counted of groups.
    groups: groups::GroupsLive,
    /// Workers by vhost and id.
    workers: BTreeMap<(Name, std::sync::Arc<str>), workers::Registration>,
    /// Where recent list requests ended.
    pages: paging::PageCursors,
    /// Memory that completed jobs found at startup may keep using, even above the budget.
    completed_allowance: u64,
    /// Connections that watch.
    watchers: BTreeMap<ConnectionId, events::Watcher>,
    /// What was watched until a moment ago, and until when, by monotonic time in ms, its events are made all the same.
    watched_until: BTreeMap<(Name, Option<Name>), u64>,
    /// Events by vhost.
    rings: BTreeMap<Name, events::Ring>,
    /// Jobs that were made since the start.
    pushed: IdMap<QueueId, u64>,
    /// What was done since the start, by vhost.
    pace: BTreeMap<Name, figures::Pace>,
    /// Jobs that have ended in a minute that is not over.
    minute: BTreeMap<QueueId, figures::Minute>,
    /// Who waits for a job's end, by job.
    waits: HashMap<(Name, JobId), Vec<u64>>,
    /// The same by number.
    waiting: HashMap<u64, (AnswerTo, Name, JobId, Principal)>,
    next_wait: u64,
    /// Hidden queues of jobs that have ended, by vhost.
    kept: HashMap<Name, QueueId>,
    /// When schedules are due: ms since 1970, and which.
    due: std::collections::BTreeSet<(u64, crate::state::ScheduleKey)>,
    /// Monotonic time in ms of the timer that looks at them; 0: there is none.
    due_timer_ms: u64,
    /// Tokens of attempts that ended before their worker knew.
    ended: recent::Recent<Token>,
    /// Jobs that were completed and removed: others may need them yet.
    done: recent::Recent<crate::state::JobKey>,
}

/// An attempt that is going on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Active {
    connection: ConnectionId,
    consumer: ConsumerId,
    token: Option<Token>,
    group: Option<crate::types::job_group::JobGroup>,
    lock_ms: Option<u64>,
    /// When it began, ms since 1970.
    began_ms: u64,
    heartbeat_ms: u64,
    /// It has no lock, and counts as stalled when its worker is silent.
    may_stall: bool,
    /// Its lock was renewed, or it is to stay: the end of the connection does not end it.
    stays: bool,
}

/// An attempt, and where the message of its job is.
type Attempt = ((QueueId, crate::types::ids::Seq), Active);

/// What a request comes to: an answer and the position from which it is safe.
type Answered = Result<(Lsn, JobReply), BrokerError>;

impl Shard {
    /// A request in its turn.
    pub(super) fn job(
        &mut self,
        to: AnswerTo,
        connection: ConnectionId,
        vhost: &Name,
        request: JobRequest,
        principal: &Principal,
        stored: &[Option<StoredBody>],
    ) {
        let authorized = self.authorize_job(vhost, &request, principal);
        if let Err(error) = authorized.and_then(|()| self.check_job_limits(vhost, &request)) {
            return self.answer(to, Lsn(0), Err(error));
        }
        let answered = match request {
            JobRequest::Pull(pull) => return self.pull_jobs(to, connection, vhost, pull),
            JobRequest::Get(id) => return self.get_job(to, vhost, &id),
            JobRequest::List(list) => return self.list_jobs(to, vhost, &list),
            JobRequest::Wait(id, ms) => return self.wait_job(to, vhost, id, ms, principal),
            JobRequest::Watch(watch) => return self.watch_jobs(to, connection, vhost, watch, principal),
            JobRequest::Dead(list) => return self.list_dead(to, vhost, &list),
            JobRequest::DeadFigures(queue) => Ok((Lsn(0), self.dead_figures(vhost, &queue))),
            JobRequest::TrimEvents(queue, max) => self.trim_job_events(vhost, &queue, max),
            JobRequest::Figures => Ok((Lsn(0), self.job_figures(vhost, principal))),
            JobRequest::History(queue, completed) => Ok((Lsn(0), self.job_history(vhost, &queue, completed))),
            JobRequest::Compact => {
                self.durable.jobs.compact();
                Ok((Lsn(0), JobReply::Done))
            }
            JobRequest::Push(jobs) => self.push_jobs(connection, vhost, jobs, stored),
            JobRequest::PushFlow(jobs) => self.push_flow(connection, vhost, jobs, stored),
            JobRequest::Restore(jobs) => self.restore_jobs(connection, vhost, jobs),
            JobRequest::Children(id) => {
                Ok((Lsn(0), JobReply::Children(self.children_ends(vhost, &id, principal))))
            }
            JobRequest::Adopt { child, parent } => self.adopt_child(vhost, &child, &parent),
            JobRequest::Disown(child) => self.disown_child(vhost, &child),
            JobRequest::RemoveChildren(parent) => self.remove_free_children(vhost, &parent),
            JobRequest::ChangeGroup(queue, group, change) => {
                self.change_group(connection, vhost, &queue, group, change)
            }
            JobRequest::Group(queue, group) => {
                Ok((Lsn(0), JobReply::Group(self.job_group_info(vhost, &queue, group))))
            }
            JobRequest::CountGrouped(queue) => {
                Ok((Lsn(0), JobReply::Count(self.count_grouped(vhost, &queue))))
            }
            JobRequest::Ack(acks) => self.ack_jobs(vhost, acks),
            JobRequest::Fail(fail) => self.fail_job(vhost, fail),
            JobRequest::Extend(extends) => {
                // nothing of it has to outlive a loss of power: it is written, and not synced
                let (gate, count) = self.extend_jobs(vhost, &extends);
                return self.answer(to, gate, Ok(Reply::Job(JobReply::Count(count))));
            }
            JobRequest::Progress { id, progress, message } => {
                self.job_progress(vhost, &id, progress, message)
            }
            JobRequest::Log { id, level, text } => self.job_log(vhost, &id, level, text),
            JobRequest::ClearLog { id, keep } => self.clear_job_log(vhost, &id, keep),
            JobRequest::Peek(id) => Ok((Lsn(0), JobReply::Job(self.peek_job(vhost, &id)))),
            JobRequest::Counts(queue) => Ok((Lsn(0), JobReply::Counts(self.count_jobs(vhost, &queue)))),
            JobRequest::Queues => Ok((Lsn(0), JobReply::Queues(self.job_queues(vhost, principal)))),
            JobRequest::Pause(queue, paused) => self.pause_jobs(connection, vhost, queue, paused),
            JobRequest::SetRate(queue, mut rate) => {
                if let Some(rate) = &mut rate {
                    rate.until_ms = rate.until_ms.map(|ms| self.clock_offset().to_broker(ms));
                }
                self.rule_jobs(connection, vhost, &queue, |r| r.rate = rate)
            }
            JobRequest::SetConcurrency(queue, max) => {
                self.rule_jobs(connection, vhost, &queue, |r| r.concurrency = max)
            }
            JobRequest::SetCare(queue, change) => self.care_for_jobs(connection, vhost, &queue, &change),
            JobRequest::Care(queue) => Ok((Lsn(0), JobReply::Care(self.job_care(vhost, &queue)))),
            JobRequest::Limits(queue) => Ok((Lsn(0), JobReply::Limits(self.job_limits(vhost, &queue)))),
            JobRequest::Change(id, token, change) => self.change_job(vhost, &id, token, change, stored),
            JobRequest::RetryDead { queue, id: Some(id), .. } => {
                self.retry_job(vhost, &queue, JobPhase::Failed, &id)
            }
            JobRequest::RetryCompleted { queue, id: Some(id), .. } => {
                self.retry_job(vhost, &queue, JobPhase::Completed, &id)
            }
            JobRequest::PurgeDead { queue, id: Some(id) } => self.purge_dead_job(vhost, &queue, &id),
            request @ (JobRequest::Drain(_)
            | JobRequest::Obliterate(_)
            | JobRequest::Clean { .. }
            | JobRequest::RetryDead { .. }
            | JobRequest::RetryCompleted { .. }
            | JobRequest::PurgeDead { .. }
            | JobRequest::PromoteAll(..)) => return self.sweep_jobs(to, vhost, request),
            JobRequest::Priorities(queue) => {
                Ok((Lsn(0), JobReply::Priorities(self.job_priorities(vhost, &queue))))
            }
            JobRequest::KeyHolder(queue, key) => {
                let holder = self.key_holder(vhost, &queue, &key);
                Ok((Lsn(0), JobReply::Holder(holder.map(|entry| entry.job.id))))
            }
            JobRequest::FreeKeyOf(id) => self.free_key_of(vhost, &id),
            JobRequest::FreeKey(queue, key) => self.free_key(vhost, &queue, &key),
            JobRequest::Register(worker) => self.register_worker(connection, vhost, worker, principal),
            JobRequest::Beat(id, counts) => self.worker_beat(vhost, &id, counts),
            JobRequest::Unregister(id) => self.unregister_worker(vhost, &id),
            JobRequest::Workers => Ok((Lsn(0), JobReply::Workers(self.workers_of(vhost, principal)))),
            JobRequest::Schedule { name, what, at_once } => self.make_schedule(vhost, name, *what, at_once),
            JobRequest::RestoreSchedule(schedule) => self.restore_schedule(vhost, *schedule),
            JobRequest::Schedules(name) => Ok((Lsn(0), self.list_schedules(vhost, name, principal))),
            JobRequest::Unschedule(name) => self.remove_schedule(vhost, name),
        };
        match answered {
            Ok((gate, reply)) => {
                // what is promised is written at once, though it may only take something out
                self.sync |= gate >= self.first && self.encoder.count() > 0;
                self.answer(to, gate, Ok(Reply::Job(reply)));
            }
            Err(error) => self.answer(to, Lsn(0), Err(error)),
        }
    }

    /// A job by id.
    fn find_job(&self, vhost: &Name, id: &JobId) -> Result<JobEntry, BrokerError> {
        let entry = self.durable.jobs.get(vhost, id);
        entry.ok_or_else(|| BrokerError::Job(JobError::Unknown(JobId::clone(id))))
    }

    /// A queue by name.
    fn job_queue(&self, vhost: &Name, queue: &Name) -> Option<QueueId> {
        self.editor.current().queue(vhost, queue)
    }

    /// A job's state as clients see it.
    fn job_state(&self, entry: &JobEntry) -> JobState {
        self.state_at(entry.job.phase, (entry.place.0, entry.place.1.0), || entry.job.terms.priority)
    }

    /// Like `job_state`, for a job that has not been decoded.
    fn state_at(&self, phase: JobPhase, place: (QueueId, u64), priority: impl Fn() -> i32) -> JobState {
        match phase {
            JobPhase::Completed => JobState::Completed,
            JobPhase::Failed => JobState::Failed,
            JobPhase::Dependent => JobState::Dependent,
            JobPhase::Queued if self.jobs.active.contains_key(&place) => JobState::Active,
            JobPhase::Queued
                if self.live.get(&place.0).is_some_and(|live| live.ready.is_delayed(place.1)) =>
            {
                JobState::Delayed
            }
            JobPhase::Queued if priority() > 0 => JobState::Prioritized,
            JobPhase::Queued => JobState::Waiting,
        }
    }

    /// An id for a new job.
    fn new_job_id(&mut self) -> JobId {
        let uuid = self.chance.timed_uuid(self.now.wall_ms);
        let mut buffer = [0; uuid::fmt::Hyphenated::LENGTH];
        JobId::from(&*uuid.hyphenated().encode_lower(&mut buffer))
    }

    /// An attempt ended and another one may follow: its worker may still say what it came to.
    fn note_ended(&mut self, token: Option<Token>) {
        if let Some(token) = token {
            self.jobs.ended.add(token);
        }
    }

    fn has_ended(&self, token: Option<Token>) -> bool {
        token.is_some_and(|token| self.jobs.ended.has(&token))
    }
}
