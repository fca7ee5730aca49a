//! Jobs that need others: what new ones are tied to, and what becomes of those that wait when others end.

use std::collections::HashSet;

use framegate_storage::{Lsn, StoredBody};

use super::Answered;
use super::finish::Failure;
use super::place::{note, ready};
use crate::limits::JOB_NEEDS_MAX;
use crate::record::Record;
use crate::shard::Shard;
use crate::state::{JobEntry, JobKey, Jobs, Need, Ties};
use crate::types::error::BrokerError;
use crate::types::flow::{ChildDeath, ChildOutcome, NewTies};
use crate::types::ids::ConnectionId;
use crate::types::job::{Job, JobId, JobPhase, JobReason, JobState, JobStep};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobError, JobEventKind, JobReply, NewJob};

/// How the error of a parent that failed because of a child begins.
const CHILD_ERROR_PREFIX: &str = "Child job ";
/// Bytes kept from each end of a long error that has already been passed up a flow.
const INHERITED_ERROR_END_BYTES: usize = 512;

/// Builds a parent's error from its child's. Without shortening, a deep flow would store a quadratic amount of text.
fn parent_error(child: &str, error: &str) -> String {
    if !error.starts_with(CHILD_ERROR_PREFIX) || error.len() <= 2 * INHERITED_ERROR_END_BYTES {
        return format!("{CHILD_ERROR_PREFIX}{child} failed: {error}");
    }
    let head = &error[..error.floor_char_boundary(INHERITED_ERROR_END_BYTES)];
    let tail = &error[error.ceil_char_boundary(error.len() - INHERITED_ERROR_END_BYTES)..];
    format!("{CHILD_ERROR_PREFIX}{child} failed: {head} ... {tail}")
}

/// Whether `parent` lists `child` as one of its children.
pub(super) fn is_child_of(jobs: &Jobs, parent: &JobKey, child: &JobId) -> bool {
    jobs.flows.get(parent).and_then(|ties| ties.needs.get(child)).is_some_and(|need| need.is_child)
}

pub(super) fn key_of(entry: &JobEntry) -> JobKey {
    (entry.vhost.clone(), JobId::clone(&entry.job.id))
}

impl Shard {
    /// Makes all of these jobs or none. They may need each other, and nothing else.
    pub(super) fn push_flow(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        jobs: Vec<NewJob>,
        stored: &[Option<StoredBody>],
    ) -> Answered {
        for id in jobs.iter().filter_map(|job| job.id.as_ref()) {
            if self.durable.jobs.find(vhost, id).is_some() {
                return Err(BrokerError::Job(JobError::Exists(JobId::clone(id))));
            }
        }
        self.check_ties(vhost, &jobs, true)?;
        let mut made = Vec::with_capacity(jobs.len());
        for (at, job) in jobs.into_iter().enumerate() {
            let frame = job.frame.clone();
            let body = self.stored_body(stored.get(at).and_then(Option::as_ref));
            match self.push_job(connection, vhost, job, body, true) {
                Ok(id) => made.push((id, frame)),
                Err(error) => {
                    // what was written goes in the block in which it came
                    for (id, _) in made {
                        if let Some(entry) = self.durable.jobs.get(vhost, &id) {
                            self.remove_job(&entry, RemovalReason::JobDeleted);
                        }
                    }
                    return Err(error);
                }
            }
        }
        let mut shown = Vec::with_capacity(made.len());
        for (id, frame) in made {
            if let Some(entry) = self.durable.jobs.get(vhost, &id) {
                self.tell_pushed(vhost, &entry.job.queue, entry.home, &id);
                shown.push(self.info(entry, frame, None));
            }
        }
        Ok((self.newest(), JobReply::Jobs(shown)))
    }

    /// What new jobs are tied to is there, or among them.
    pub(super) fn check_ties(&self, vhost: &Name, jobs: &[NewJob], in_flow: bool) -> Result<(), BrokerError> {
        if jobs.iter().all(|job| job.ties == NewTies::default()) {
            return Ok(());
        }
        let own: HashSet<&JobId> = jobs.iter().filter_map(|job| job.id.as_ref()).collect();
        for (at, job) in jobs.iter().enumerate() {
            let ties = &job.ties;
            if ties.needs.len().max(ties.children.len()) > JOB_NEEDS_MAX {
                return Err(BrokerError::Limit { what: "jobs that a job needs", max: JOB_NEEDS_MAX as u64 });
            }
            let is_known = |id: &JobId| {
                own.contains(id) || self.durable.jobs.find(vhost, id).is_some() || self.is_gone(vhost, id)
            };
            if let Some(id) = ties.needs.iter().find(|id| !is_known(id)) {
                return Err(BrokerError::Job(JobError::NoNeed { at, id: JobId::clone(id) }));
            }
            if let (Some(parent), Some(queue), false) = (&ties.parent, &ties.parent_queue, in_flow) {
                let parent = self.linkable(vhost, parent)?;
                if parent.job.queue != *queue {
                    let (id, wanted) = (JobId::clone(&parent.job.id), queue.clone());
                    let queue = parent.job.queue;
                    return Err(BrokerError::Job(JobError::Elsewhere { id, queue, wanted }));
                }
            }
        }
        Ok(())
    }

    /// A job that can get one more child.
    pub(super) fn linkable(&self, vhost: &Name, id: &JobId) -> Result<JobEntry, BrokerError> {
        let no_parent = || BrokerError::Job(JobError::NoParent(JobId::clone(id)));
        let entry = self.durable.jobs.get(vhost, id).ok_or_else(no_parent)?;
        let needs = self.durable.jobs.flows.get(&key_of(&entry)).map_or(0, |ties| ties.needs.len());
        if needs >= JOB_NEEDS_MAX {
            return Err(BrokerError::Limit { what: "jobs that a job needs", max: JOB_NEEDS_MAX as u64 });
        }
        match self.is_free(&entry) {
            true => Ok(entry),
            false => Err(BrokerError::Job(JobError::NotLinkable(JobId::clone(id)))),
        }
    }

    /// It has not ended, and nobody works on it.
    pub(super) fn is_free(&self, entry: &JobEntry) -> bool {
        let place = (entry.place.0, entry.place.1.0);
        let is_held = self.jobs.active.contains_key(&place) || self.jobs.ending.contains_key(&place);
        entry.job.phase.is_open() && !is_held
    }

    /// What a new job is tied to, as far as the others have come.
    pub(super) fn ties_of_new(&self, vhost: &Name, new: &NewTies) -> Option<Ties> {
        if *new == NewTies::default() {
            return None;
        }
        let parent = new.parent.as_ref().map(|id| (JobId::clone(id), new.parent_queue.clone()));
        let mut ties = Ties::new(parent, new.on_death);
        if let Some((parent, None)) = &ties.parent {
            ties.authorized_queue = self.durable.jobs.find(vhost, parent).map(|(_, queue)| queue.clone());
        }
        let needs = new.needs.iter().map(|id| (id, true));
        for (number, (id, is_awaited)) in (0..).zip(needs.chain(new.children.iter().map(|id| (id, false)))) {
            let known = ties.needs.get(id).cloned();
            // children are numbered in their own order
            let number = known.as_ref().filter(|_| is_awaited).map_or(number, |known| known.number);
            let mut need = known.unwrap_or_else(|| self.dependency_on(vhost, id));
            if !is_awaited {
                need.end = self.need_of(vhost, id).end;
            }
            need.number = number;
            need.is_awaited |= is_awaited;
            need.is_child |= !is_awaited;
            ties.put(JobId::clone(id), Some(need));
        }
        Some(ties)
    }

    /// It was completed, and removed with that.
    fn is_gone(&self, vhost: &Name, id: &JobId) -> bool {
        self.jobs.done.has(&(vhost.clone(), JobId::clone(id)))
    }

    /// Returns the current state of a dependency, without its result.
    fn dependency_on(&self, vhost: &Name, id: &JobId) -> Need {
        let jobs = &self.durable.jobs;
        let is_over = jobs
            .find(vhost, id)
            .map_or_else(|| self.is_gone(vhost, id), |(place, _)| jobs.is_completed(place));
        Need { number: 0, is_child: false, is_awaited: false, is_over, end: None }
    }

    /// Like `dependency_on`, with the result if the job has completed.
    pub(super) fn need_of(&self, vhost: &Name, id: &JobId) -> Need {
        let need = self.dependency_on(vhost, id);
        let done = need.is_over.then(|| self.durable.jobs.get(vhost, id)).flatten();
        Need {
            end: done.and_then(|entry| Some((entry.job.queue, ChildOutcome::Result(entry.job.result?)))),
            ..need
        }
    }

    /// A job is a child of another one from now on, which waits for it unless it is done.
    pub(super) fn link(&mut self, parent: &JobEntry, child: &JobId) {
        let key = key_of(parent);
        let known = self.durable.jobs.flows.get(&key);
        let number = known.and_then(|ties| ties.needs.values().map(|need| need.number + 1).max());
        let need = self.need_of(&parent.vhost, child);
        let is_open = !need.is_over;
        let need = Need { number: number.unwrap_or(0), is_child: true, is_awaited: true, ..need };
        self.log(Record::JobNeed { key, whom: JobId::clone(child), need: Some(Box::new(need)) }, None, true);
        if is_open && parent.job.phase == JobPhase::Queued {
            self.make_dependent(parent, parent.job.clone());
        }
    }

    /// A job that nobody has waits for others from now on.
    pub(super) fn make_dependent(&mut self, entry: &JobEntry, mut job: Job) -> Lsn {
        let Some(kept) = self.kept_queue(&entry.vhost) else { return Lsn(0) };
        job.phase = JobPhase::Dependent;
        let at_ms = self.now.wall_ms;
        note(&mut job, JobStep { state: JobState::Dependent, at_ms, error: None, attempt: None });
        self.move_job(entry, &job, kept, 0)
    }

    /// A job that waits for nobody any more is queued.
    pub(super) fn release_dependent(&mut self, key: &JobKey) {
        let is_waiting = self.durable.jobs.flows.get(key).is_some_and(|ties| ties.awaited() > 0);
        let entry = self.durable.jobs.get(&key.0, &key.1);
        let Some(entry) = entry.filter(|entry| entry.job.phase == JobPhase::Dependent && !is_waiting) else {
            return;
        };
        let mut job = entry.job.clone();
        let (at_ms, run_ms) = (self.now.wall_ms, job.run_ms);
        let state = if run_ms > at_ms { JobState::Delayed } else { ready(&job) };
        note(&mut job, JobStep { state, at_ms, error: None, attempt: None });
        self.queue_job(&entry, job, run_ms);
    }

    /// A job was completed: those that need it hear of it.
    pub(super) fn need_met(&mut self, entry: &JobEntry, result: Option<bytes::Bytes>) {
        let id = &entry.job.id;
        let end = result.map(|result| (entry.job.queue.clone(), ChildOutcome::Result(result)));
        for who in self.durable.jobs.flows.needing(&key_of(entry)) {
            let key = (entry.vhost.clone(), who);
            // Only a parent can ask for the result, so other dependents get no copy.
            self.change_need(&key, id, |need| {
                (need.is_over, need.end) = (true, end.clone().filter(|_| need.is_child));
            });
            self.release_dependent(&key);
            self.tell_children_done(&key);
        }
    }

    fn change_need(&mut self, key: &JobKey, whom: &JobId, change: impl FnOnce(&mut Need)) {
        let known = self.durable.jobs.flows.get(key).and_then(|ties| ties.needs.get(whom)).cloned();
        let mut need = known.unwrap_or_else(|| self.need_of(&key.0, whom));
        change(&mut need);
        let (key, whom) = (key.clone(), JobId::clone(whom));
        self.log(Record::JobNeed { key, whom, need: Some(Box::new(need)) }, None, true);
    }

    /// A child is dead: its parent hears of it as the child's terms say. Gives the parent when that one is to die too.
    pub(super) fn child_died(
        &mut self,
        key: &JobKey,
        queue: &Name,
        ties: &Ties,
        error: Option<&str>,
    ) -> Option<(JobEntry, Job)> {
        let (parent, named_queue) = ties.parent.as_ref().filter(|_| ties.on_death != ChildDeath::Unheard)?;
        let parent = self.durable.jobs.get(&key.0, parent).filter(|parent| self.is_free(parent))?;
        let error = error.unwrap_or("unknown error");
        let parent_key = key_of(&parent);
        // Another user may have taken the parent's id since the child was authorized.
        let authorized = [Some(queue), named_queue.as_ref(), ties.authorized_queue.as_ref()];
        let is_listed =
            self.durable.jobs.flows.get(&parent_key).is_some_and(|of| of.needs.contains_key(&key.1));
        if !is_listed && !authorized.contains(&Some(&parent.job.queue)) {
            return None;
        }
        let told =
            |outcome: fn(std::sync::Arc<str>) -> ChildOutcome| Some((queue.clone(), outcome(error.into())));
        match ties.on_death {
            ChildDeath::Unheard => {}
            ChildDeath::FailsParent => {
                let error = Some(parent_error(&key.1, error).into());
                let reason = JobReason::Discarded;
                let failure = Failure { reason, error, stack: None, is_final: true, remove: None };
                let mut job = parent.job.clone();
                self.note_failure(&mut job, &failure, None, false);
                return Some((parent, job));
            }
            ChildDeath::FreesParent => {
                self.change_need(&parent_key, &key.1, |need| {
                    (need.is_over, need.end) = (true, told(ChildOutcome::Death));
                });
                let known = self.durable.jobs.flows.get(&parent_key);
                // Only the first failed child rewrites the whole list.
                if let Some(ties) = known.filter(|ties| ties.needs.values().any(|need| need.is_awaited)) {
                    let mut ties = Box::new((**ties).clone());
                    ties.wait_for_none();
                    self.log(Record::JobTies { key: parent_key.clone(), ties }, None, true);
                }
            }
            ChildDeath::Excused | ChildDeath::Forgotten => {
                let end =
                    if ties.on_death == ChildDeath::Excused { told(ChildOutcome::Excused) } else { None };
                self.change_need(&parent_key, &key.1, |need| {
                    (need.is_over, need.is_awaited, need.end) = (true, false, end);
                });
            }
        }
        self.release_dependent(&parent_key);
        None
    }

    /// Jobs that are to die because others did, and those that die because of them.
    pub(super) fn bury_parents(&mut self, mut next: Option<(JobEntry, Job)>) {
        while let Some((parent, job)) = next {
            let error = job.failures.last().and_then(|failure| failure.error.clone());
            let frame = self.watched_frame(&parent);
            let remove = job.terms.remove_on_fail;
            next = self.bury_alone(&parent, job, None, remove);
            let (vhost, queue, id) = (&parent.vhost, &parent.job.queue, Some(&parent.job.id));
            self.tell_job(vhost, queue, id, JobEventKind::Failed { error, is_final: true }, frame);
        }
    }
}
