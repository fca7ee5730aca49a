//! The selection and progress of an operation on many jobs of a queue.
//!
//! An operation visits one batch of jobs per pass, in list order. It ignores jobs that are queued after it
//! starts.
//!
//! The *plain messages* of a queue are those that were published to it and have no job entry. A `JobListKey`
//! is a phase, a timestamp and a sequence number.

use super::dlq::matches_filter;
use super::messages;
use crate::clock::Now;
use crate::limits::WORK_BATCH_MAX;
use crate::shard::ids::AnswerTo;
use crate::state::{JobEntry, JobListKey, State};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobId, JobPhase, JobState};
use crate::types::request::{DlqFilter, JobReply};

/// What a bulk operation does to each selected job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BulkAction {
    /// Removes the job unless it is active.
    Remove,
    /// Removes the job in any state.
    Obliterate,
    /// Makes a delayed job ready.
    Promote,
    /// Queues a finished job again.
    Retry,
}

/// The jobs that a bulk request applies to, and its action.
#[derive(Debug)]
pub(crate) struct BulkSpec {
    action: BulkAction,
    phase: JobPhase,
    /// Applies when failed jobs are retried.
    filter: DlqFilter,
    /// Excludes jobs that finished later or, if they are unfinished, were created later.
    cutoff_ms: Option<u64>,
    max: u64,
    /// Whether the reply lists the affected jobs instead of counting them.
    returns_ids: bool,
}

impl BulkSpec {
    fn new(action: BulkAction, phase: JobPhase) -> Self {
        Self {
            action,
            phase,
            filter: DlqFilter::default(),
            cutoff_ms: None,
            max: u64::MAX,
            returns_ids: false,
        }
    }

    /// Removes the waiting and delayed jobs.
    pub(crate) fn drain() -> Self {
        Self::new(BulkAction::Remove, JobPhase::Queued)
    }

    /// Removes the jobs of every phase, starting with those that wait for dependencies.
    pub(crate) fn obliterate() -> Self {
        Self::new(BulkAction::Obliterate, JobPhase::Dependent)
    }

    pub(crate) fn purge_dlq() -> Self {
        Self::new(BulkAction::Remove, JobPhase::Failed)
    }

    pub(crate) fn promote(max: u32) -> Self {
        Self { max: max.into(), ..Self::new(BulkAction::Promote, JobPhase::Queued) }
    }

    pub(crate) fn retry_failed(filter: DlqFilter, max: u32) -> Self {
        Self { filter, max: max.into(), ..Self::new(BulkAction::Retry, JobPhase::Failed) }
    }

    pub(crate) fn retry_completed(cutoff_ms: Option<u64>, max: u32) -> Self {
        Self { cutoff_ms, max: max.into(), ..Self::new(BulkAction::Retry, JobPhase::Completed) }
    }

    /// Removes up to `max` jobs that are not newer than `cutoff_ms`, from the phase that `state` belongs to.
    pub(crate) fn clean(state: Option<JobState>, cutoff_ms: u64, max: u32) -> Self {
        let phase = match state {
            Some(JobState::Completed) => JobPhase::Completed,
            Some(JobState::Failed) => JobPhase::Failed,
            Some(JobState::Dependent) => JobPhase::Dependent,
            _ => JobPhase::Queued,
        };
        // Active jobs are never cleaned.
        let max = if state == Some(JobState::Active) { 0 } else { max.into() };
        Self { cutoff_ms: Some(cutoff_ms), max, returns_ids: true, ..Self::new(BulkAction::Remove, phase) }
    }

    /// Builds the reply from the number and ids of the affected jobs.
    pub(crate) fn reply(&self, count: u64, ids: Vec<JobId>) -> JobReply {
        match self.action {
            BulkAction::Obliterate => JobReply::Done,
            _ if self.returns_ids => JobReply::Removed(ids),
            _ => JobReply::Count(count),
        }
    }

    fn orders_by_finish_time(&self) -> bool {
        self.action != BulkAction::Obliterate && !self.phase.is_unfinished()
    }

    fn is_after_cutoff(&self, time_ms: u64) -> bool {
        self.cutoff_ms.is_some_and(|cutoff_ms| time_ms > cutoff_ms)
    }
}

/// A bulk request in progress.
#[derive(Debug)]
pub(crate) struct BulkOperation {
    to: AnswerTo,
    queue: QueueId,
    spec: BulkSpec,
    /// The last job visited.
    cursor: Option<JobListKey>,
    /// The queue's next sequence number when the operation started.
    end_seq: u64,
    /// Whether the operation has moved on from the jobs to the plain messages.
    visits_messages: bool,
    count: u64,
    ids: Vec<JobId>,
}

impl BulkOperation {
    pub(crate) fn new(to: AnswerTo, queue: QueueId, spec: BulkSpec, end_seq: u64) -> Self {
        Self { to, queue, spec, cursor: None, end_seq, visits_messages: false, count: 0, ids: Vec::new() }
    }

    pub(crate) fn queue(&self) -> QueueId {
        self.queue
    }

    pub(crate) fn action(&self) -> BulkAction {
        self.spec.action
    }

    /// Returns the index keys of the next jobs to visit.
    pub(crate) fn next_batch(&self, state: &State) -> Vec<JobListKey> {
        if self.visits_messages {
            let first = self.cursor.map_or(0, |(_, _, seq)| seq + 1);
            let slots = state.queue(self.queue).into_iter().flat_map(|queue| queue.slots.iter_from(first));
            let batch = slots.take_while(|(seq, _)| *seq < self.end_seq).take(WORK_BATCH_MAX);
            batch.map(|(seq, slot)| (JobPhase::Queued, slot.time_ms, seq)).collect()
        } else if self.spec.orders_by_finish_time() {
            state.jobs.list_finished(self.queue, self.spec.phase, self.cursor).take(WORK_BATCH_MAX).collect()
        } else {
            state.jobs.list(self.queue, self.spec.phase, self.cursor).take(WORK_BATCH_MAX).collect()
        }
    }

    /// Returns the job for a key of the current batch.
    pub(crate) fn entry(&self, state: &State, key: JobListKey) -> Option<JobEntry> {
        match self.visits_messages {
            false => state.jobs.get_by_list_key(self.queue, key),
            true if state.jobs.is_job(self.queue, key.2) => None,
            true => messages::entry(state, (self.queue, Seq(key.2))),
        }
    }

    pub(crate) fn visits_messages(&self) -> bool {
        self.visits_messages
    }

    /// Moves the cursor to a job. Returns false if the operation has reached its limit or its cutoff time.
    pub(crate) fn advance(&mut self, key: JobListKey) -> bool {
        let (_, time_ms, _) = key;
        if self.count >= self.spec.max
            || self.spec.orders_by_finish_time() && self.spec.is_after_cutoff(time_ms)
        {
            return false;
        }
        self.cursor = Some(key);
        true
    }

    /// Returns whether the action applies to a job, and counts the job if it does.
    pub(crate) fn select(&mut self, state: &State, entry: &JobEntry, job_state: JobState, now: Now) -> bool {
        let spec = &self.spec;
        let (queue, seq) = entry.location;
        let is_new = queue == self.queue && seq.0 >= self.end_seq;
        let is_too_recent = !spec.orders_by_finish_time() && spec.is_after_cutoff(entry.job.created_ms);
        let is_selected = match spec.action {
            _ if is_new || is_too_recent => false,
            BulkAction::Obliterate if !self.visits_messages => true,
            BulkAction::Obliterate | BulkAction::Remove => job_state != JobState::Active,
            BulkAction::Promote => job_state == JobState::Delayed,
            BulkAction::Retry => {
                spec.phase != JobPhase::Failed || matches_filter(state, entry, &spec.filter, now)
            }
        };
        if is_selected {
            self.count += 1;
            if spec.returns_ids {
                self.ids.push(JobId::clone(&entry.job.id));
            }
        }
        is_selected
    }

    /// Moves on to the next phase, if there is one. Plain messages come last.
    pub(crate) fn next_phase(&mut self, state: &State) -> bool {
        self.spec.phase = match (self.spec.action, self.spec.phase) {
            _ if self.visits_messages => return false,
            (BulkAction::Obliterate, JobPhase::Dependent) => JobPhase::Queued,
            (BulkAction::Obliterate, JobPhase::Queued) => JobPhase::Completed,
            (BulkAction::Obliterate, JobPhase::Completed) => JobPhase::Failed,
            (BulkAction::Obliterate, _) | (_, JobPhase::Queued) if messages::exist_in(state, self.queue) => {
                self.visits_messages = true;
                self.cursor = None;
                JobPhase::Queued
            }
            _ => return false,
        };
        true
    }

    /// If the operation empties the queue, returns the sequence number below which plain messages are purged
    /// too.
    pub(crate) fn purges_below(&self) -> Option<u64> {
        let empties_queue = match self.spec.action {
            BulkAction::Remove => self.spec.phase == JobPhase::Queued && self.spec.cutoff_ms.is_none(),
            action => action == BulkAction::Obliterate,
        };
        empties_queue.then_some(self.end_seq)
    }

    /// Ends the operation. `purged` is the number of plain messages that were removed besides the jobs.
    pub(crate) fn finish(self, purged: u64) -> (AnswerTo, JobReply) {
        (self.to, self.spec.reply(self.count + purged, self.ids))
    }
}
