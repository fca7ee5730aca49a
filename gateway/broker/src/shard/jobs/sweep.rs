//! What is done with many jobs of a queue: a slice of them in each pass, in the order in which they are listed. The answer comes
//! with the last one. Jobs that come in meanwhile are left alone.

use framegate_storage::Lsn;

use crate::limits::SLICE_MESSAGES_MAX;
use crate::record::{Record, SeqSet};
use crate::shard::work::Work;
use crate::shard::{AnswerTo, Shard};
use crate::state::{JobEntry, JobOrder};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobId, JobPhase, JobState};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{DeadFilter, JobReply, JobRequest, Reply};

/// What becomes of each job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Act {
    /// Gone, unless somebody works on it.
    Remove,
    /// Gone, whoever has it.
    Obliterate,
    /// Ready at once, if it is delayed.
    Promote,
    /// Queued again.
    RunAgain,
}

/// Something that goes on with a queue's jobs.
#[derive(Debug)]
pub(in crate::shard) struct Sweep {
    to: AnswerTo,
    queue: QueueId,
    act: Act,
    phase: JobPhase,
    /// By the time of their end, not by creation.
    by_end: bool,
    /// Only those, of dead ones.
    filter: DeadFilter,
    /// Only those that are that old, by the end of those that have ended.
    before_ms: Option<u64>,
    /// At most so many.
    max: u64,
    /// The answer names them.
    names: bool,
    after: Option<JobOrder>,
    /// Queued jobs from this number on came in later.
    below: u64,
    count: u64,
    ids: Vec<JobId>,
}

impl Shard {
    /// Begins one, and ends it if a slice is enough.
    pub(super) fn sweep_jobs(&mut self, to: AnswerTo, vhost: &Name, request: JobRequest) {
        let mut sweep = Sweep {
            to,
            queue: QueueId(0),
            act: Act::Remove,
            phase: JobPhase::Queued,
            by_end: false,
            filter: DeadFilter::default(),
            before_ms: None,
            max: u64::MAX,
            names: false,
            after: None,
            below: 0,
            count: 0,
            ids: Vec::new(),
        };
        let queue = match request {
            JobRequest::Obliterate(queue) => {
                (sweep.act, sweep.phase) = (Act::Obliterate, JobPhase::Dependent);
                queue
            }
            JobRequest::PromoteAll(queue, max) => {
                (sweep.act, sweep.max) = (Act::Promote, max.into());
                queue
            }
            JobRequest::Clean { queue, grace_ms, state, max } => {
                sweep.phase = match state {
                    Some(JobState::Completed) => JobPhase::Completed,
                    Some(JobState::Failed) => JobPhase::Failed,
                    Some(JobState::Dependent) => JobPhase::Dependent,
                    _ => JobPhase::Queued,
                };
                sweep.by_end = !sweep.phase.is_open();
                sweep.before_ms = Some(self.now.wall_ms.saturating_sub(grace_ms));
                // active ones stay
                sweep.max = if state == Some(JobState::Active) { 0 } else { max.into() };
                sweep.names = true;
                queue
            }
            JobRequest::RetryDead { queue, max, filter, .. } => {
                sweep.filter = filter;
                (sweep.act, sweep.phase, sweep.max) = (Act::RunAgain, JobPhase::Failed, max.into());
                sweep.by_end = true;
                queue
            }
            JobRequest::RetryCompleted { queue, until_ms, max, .. } => {
                (sweep.act, sweep.phase, sweep.max) = (Act::RunAgain, JobPhase::Completed, max.into());
                (sweep.by_end, sweep.before_ms) = (true, until_ms);
                queue
            }
            JobRequest::PurgeDead { queue, .. } => {
                (sweep.phase, sweep.by_end) = (JobPhase::Failed, true);
                queue
            }
            JobRequest::Drain(queue) => queue,
            _ => return,
        };
        let Some(id) = self.job_queue(vhost, &queue) else { return self.end_sweep(sweep, Lsn(0)) };
        sweep.queue = id;
        sweep.below = self.state(id).queue(id).map_or(0, |state| state.slots.next());
        if sweep.act == Act::Obliterate && self.durable.jobs.is_paused(id) {
            self.log(Record::PauseJobs { queue: id, paused: false }, None, true);
        }
        let care = crate::types::job::JobCare::default();
        if sweep.act == Act::Obliterate && self.durable.jobs.care(id) != care {
            self.log(Record::JobCare { queue: id, care }, None, true);
        }
        let rules = crate::types::job::JobRules::default();
        if sweep.act == Act::Obliterate && self.durable.jobs.rules(id).is_some_and(|own| *own != rules) {
            self.jobs.buckets.remove(&id);
            self.log(Record::JobRules { queue: id, rules }, None, true);
            self.mark_dirty(id);
        }
        if sweep.act == Act::Obliterate {
            self.free_groups(id);
            self.jobs.minute.remove(&id);
            self.log(Record::JobMinutes { queue: id, earlier: [0; 2], minutes: Vec::new() }, None, true);
        }
        self.sweep_on(sweep);
    }

    /// A queue is gone: what goes on with its jobs ends with what it came to.
    pub(super) fn end_sweeps(&mut self, of: QueueId) {
        for _ in 0..self.work.len() {
            match self.work.pop_front() {
                Some(Work::Jobs(sweep)) if sweep.queue == of => {
                    let gate = self.newest();
                    self.end_sweep(*sweep, gate);
                }
                work => self.work.extend(work),
            }
        }
    }

    /// The next slice.
    pub(in crate::shard) fn sweep_on(&mut self, mut sweep: Sweep) {
        let mut keys = Vec::new();
        let jobs = &self.durable.jobs;
        if sweep.by_end {
            keys.extend(jobs.ended(sweep.queue, sweep.phase, sweep.after).take(SLICE_MESSAGES_MAX));
        } else {
            keys.extend(jobs.list(sweep.queue, sweep.phase, sweep.after).take(SLICE_MESSAGES_MAX));
        }
        let mut is_done = keys.len() < SLICE_MESSAGES_MAX;
        for (index, key) in keys.into_iter().enumerate() {
            // Only requeueing rewrites job records; a removal takes a few bytes.
            if index > 0 && matches!(sweep.act, Act::Promote | Act::RunAgain) && self.is_pass_full() {
                is_done = false;
                break;
            }
            if sweep.count >= sweep.max {
                is_done = true;
                break;
            }
            let is_late = sweep.by_end && sweep.before_ms.is_some_and(|before| key.1 > before);
            if is_late {
                is_done = true;
                break;
            }
            if let Some(entry) = self.durable.jobs.listed(sweep.queue, key) {
                self.sweep_one(&mut sweep, &entry);
            }
            sweep.after = Some(key);
        }
        let next = match sweep.phase {
            JobPhase::Dependent => Some(JobPhase::Queued),
            JobPhase::Queued => Some(JobPhase::Completed),
            JobPhase::Completed => Some(JobPhase::Failed),
            JobPhase::Failed => None,
        };
        if let (true, Act::Obliterate, Some(next)) = (is_done, sweep.act, next) {
            sweep.phase = next;
            // what is left is given to nobody meanwhile
            return self.sweep_on(sweep);
        }
        let empties = match sweep.act {
            Act::Remove => sweep.phase == JobPhase::Queued && sweep.before_ms.is_none(),
            act => act == Act::Obliterate,
        };
        if is_done && empties {
            sweep.count += self.drain_messages(sweep.queue, sweep.below);
        }
        // each slice may be a block of its own, and the answer promises all of them
        self.sync |= self.encoder.count() > 0;
        if is_done {
            let gate = self.newest();
            self.end_sweep(sweep, gate);
        } else {
            self.work.push_back(Work::Jobs(Box::new(sweep)));
        }
    }

    fn sweep_one(&mut self, sweep: &mut Sweep, entry: &JobEntry) {
        let is_new = entry.place.0 == sweep.queue && entry.place.1.0 >= sweep.below;
        let state = self.job_state(entry);
        let is_young = !sweep.by_end && sweep.before_ms.is_some_and(|before| entry.job.created_ms > before);
        match sweep.act {
            _ if is_new || is_young => return,
            Act::Obliterate => {
                self.release_job(entry);
                self.remove_job(entry, RemovalReason::JobDeleted);
            }
            Act::Remove if state != JobState::Active => {
                self.remove_job(entry, RemovalReason::JobDeleted);
            }
            Act::Promote if state == JobState::Delayed => {
                self.queue_job(entry, entry.job.clone(), self.now.wall_ms);
            }
            Act::RunAgain if sweep.phase == JobPhase::Failed && !self.is_meant(entry, &sweep.filter) => {
                return;
            }
            Act::RunAgain => self.run_again(entry),
            Act::Remove | Act::Promote => return,
        }
        sweep.count += 1;
        if sweep.names {
            sweep.ids.push(JobId::clone(&entry.job.id));
        }
    }

    /// Removes what is ready and no job. The jobs have gone before.
    fn drain_messages(&mut self, queue: QueueId, below: u64) -> u64 {
        let (Some(state), Some(live)) = (self.state(queue).queue(queue), self.live.get(&queue)) else {
            return 0;
        };
        let is_job = |seq: Seq| self.durable.jobs.is_job(queue, seq.0);
        let is_there = |seq: Seq| state.slots.get(seq.0).is_some();
        let ready = live.ready.all(state);
        let seqs: Vec<Seq> = ready.iter().filter(|s| s.0 < below && is_there(*s) && !is_job(*s)).collect();
        for seq in &seqs {
            let weight = self.weight(queue, *seq);
            if let Some(live) = self.live.get_mut(&queue) {
                live.ready.forget(seq.0, weight);
            }
        }
        self.mark_dirty(queue);
        let seqs = SeqSet::from_unsorted(seqs);
        self.remove(queue, &seqs, RemovalReason::Purged);
        seqs.len()
    }

    fn end_sweep(&mut self, sweep: Sweep, gate: Lsn) {
        let reply = match sweep.act {
            Act::Obliterate => JobReply::Done,
            _ if sweep.names => JobReply::Removed(sweep.ids),
            _ => JobReply::Count(sweep.count),
        };
        self.answer(sweep.to, gate, Ok(Reply::Job(reply)));
    }
}
