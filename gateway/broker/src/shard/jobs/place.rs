//! Where a job's message is, and how it comes elsewhere.

use std::collections::{BTreeMap, HashMap};

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Lsn, Pos};

use super::Attempt;
use crate::limits::JOB_STEPS_MAX;
use crate::record::{Body, PackedJob, Record, SeqSet};
use crate::shard::Shard;
use crate::shard::delayed::KEPT;
use crate::state::{JobEntry, OPEN_BLOCK};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{Job, JobPhase, JobState, JobStep, JobTerms};
use crate::types::job_group::JobGroup;
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// What is put into a queue.
pub(super) struct Message {
    pub(super) envelope: Envelope,
    /// When it is in memory.
    pub(super) frame: Option<Frame>,
    pub(super) body: Option<Body>,
    /// Frame bytes.
    pub(super) len: u32,
}

impl Shard {
    /// The vhost's hidden queue of jobs that have ended, made when it is missing.
    pub(super) fn kept_queue(&mut self, vhost: &Name) -> Option<QueueId> {
        let is_own = |queue: &&crate::state::QueueState| queue.spec.name == KEPT && queue.vhost == *vhost;
        if let Some(known) = self.jobs.kept.get(vhost) {
            return Some(*known);
        }
        let known = self.durable.queues().find(is_own).map(|queue| queue.id);
        let id = match known {
            Some(known) => known,
            None => self.hidden_queue(vhost, KEPT)?,
        };
        self.jobs.kept.insert(vhost.clone(), id);
        Some(id)
    }

    /// Ends the lease of a job's message, if somebody has it.
    pub(super) fn release_job(&mut self, entry: &JobEntry) {
        let place = (entry.place.0, entry.place.1.0);
        let Some(active) = self.jobs.active.get(&place).copied() else { return };
        if self.release(active.connection, active.consumer, vec![entry.place.1]).is_some() {
            self.wake_consumer(active.connection, active.consumer);
            self.forget_empty_holder(active.connection, active.consumer);
        }
    }

    /// Ends the leases of such attempts. The jobs are neither active nor ready until the caller has said what they are.
    pub(super) fn release_attempts<'a>(&mut self, attempts: impl Iterator<Item = &'a Attempt>) {
        let mut of_holder: BTreeMap<_, Vec<Seq>> = BTreeMap::new();
        for ((_, seq), attempt) in attempts {
            of_holder.entry((attempt.connection, attempt.consumer)).or_default().push(*seq);
        }
        for ((connection, consumer), seqs) in of_holder {
            if self.release(connection, consumer, seqs).is_some() {
                self.wake_consumer(connection, consumer);
                self.forget_empty_holder(connection, consumer);
            }
        }
    }

    /// Takes a message that nobody has out of the order of its queue.
    fn lift(&mut self, queue: QueueId, seq: Seq) {
        let weight = self.weight(queue, seq);
        let Some(live) = self.live.get_mut(&queue) else { return };
        if live.ready.is_delayed(seq.0) {
            live.held = live.held.saturating_sub(1);
        }
        live.ready.forget(seq.0, weight);
        if live.dying.remove(&seq.0).is_some() {
            live.held = live.held.saturating_sub(1);
        }
        if live.expiring {
            // another one is at the head: it may have expired
            self.mark_dirty(queue);
        }
    }

    /// A message as it can be put elsewhere. `with_frame`: it is needed though it can be read where it stands.
    pub(super) fn message_at(&self, (queue, seq): (QueueId, Seq), with_frame: bool) -> Option<Message> {
        let state = self.durable.queue(queue)?;
        let (envelope, slot) = (state.envelope(seq)?, *state.slots.get(seq.0)?);
        let open = BodyRef { block: Pos(slot.block), offset: slot.offset, len: slot.len };
        let open = (slot.block == OPEN_BLOCK).then_some(open);
        let body = slot.body().or(open).map(Body::At);
        let in_memory = || self.live.get(&queue).and_then(|live| live.frames.get(&seq.0).cloned());
        let is_written = envelope.persistent && matches!(body, Some(Body::At(_)));
        let frame = if with_frame || !is_written { in_memory() } else { None };
        Some(Message { envelope, frame, body, len: slot.len })
    }

    /// Puts a job's message into a queue, and takes it out where it was. Nobody may have it.
    pub(super) fn move_job(&mut self, entry: &JobEntry, job: &Job, into: QueueId, deliver_at_ms: u64) -> Lsn {
        let lsn = self.put_elsewhere(entry, job, into, deliver_at_ms);
        self.remove_left(&[entry.place]);
        lsn.max(self.newest())
    }

    /// The same, but what stands where it was is left for `remove_left`.
    fn put_elsewhere(&mut self, entry: &JobEntry, job: &Job, into: QueueId, deliver_at_ms: u64) -> Lsn {
        let (from, seq) = entry.place;
        // who asks for one that has ended can wait until it is read
        let is_soon = job.phase == JobPhase::Queued;
        let Some(Message { mut envelope, frame, body, len }) = self.message_at(entry.place, is_soon) else {
            return Lsn(0);
        };
        envelope.priority = Some(job.terms.priority).filter(|priority| *priority != 0);
        envelope.newest_first = job.terms.newest_first;
        envelope.deliver_at_ms = deliver_at_ms;
        envelope.attempts = 0;
        if job.phase != JobPhase::Queued {
            (envelope.expires_at_ms, envelope.ttl_ms) = (0, None);
        } else if entry.job.phase == JobPhase::Dependent {
            let expires_at_ms = job.terms.ttl_ms.map(|ttl| job.created_ms.saturating_add(ttl).max(1));
            (envelope.expires_at_ms, envelope.ttl_ms) = (expires_at_ms.unwrap_or(0), job.terms.ttl_ms);
        }
        self.lift(from, seq);
        let (place, lsn) = self.put_message(into, envelope, frame.as_ref(), body, len);
        self.log(Record::Job(PackedJob::at((into, place), entry, job)), None, true);
        lsn
    }

    /// Removes what jobs have left behind, one record for those of a queue.
    pub(super) fn remove_left(&mut self, left: &[(QueueId, Seq)]) {
        for of_queue in left.chunk_by(|a, b| a.0 == b.0) {
            if let Some((queue, _)) = of_queue.first() {
                self.remove(
                    *queue,
                    &SeqSet::from_unsorted(of_queue.iter().map(|(_, seq)| *seq).collect()),
                    RemovalReason::Moved,
                );
            }
        }
    }

    /// A job's message is another one from now on, at the same place. Whoever works on it keeps what it was given.
    pub(super) fn rewrite_job(&mut self, entry: &JobEntry, frame: &Frame, body: Option<Body>) -> Lsn {
        let (queue, seq) = entry.place;
        let len = u32::try_from(frame.as_bytes().len()).unwrap_or(u32::MAX);
        let body = body.unwrap_or(Body::Memory { len });
        let lsn = self.log(Record::Move { queue, seq, body }, Some(frame), true).0;
        if self.live.get(&queue).is_some_and(|live| live.loading) {
            self.jobs.rewritten.insert((queue, seq.0));
        }
        self.uncache(queue, seq);
        self.cache_frame(queue, seq, frame.clone());
        lsn
    }

    /// The message of a job stands in a queue from now on.
    pub(super) fn put_message(
        &mut self,
        queue: QueueId,
        envelope: Envelope,
        frame: Option<&Frame>,
        body: Option<Body>,
        len: u32,
    ) -> (Seq, Lsn) {
        let (seq, lsn, _) = self.enqueue(queue, envelope, frame, body, len);
        (seq, lsn)
    }

    /// A job is this from now on.
    pub(super) fn put_job(&mut self, entry: JobEntry) -> Lsn {
        self.log(Record::Job(PackedJob::from(&entry)), None, true).0
    }

    /// Writes a change of a job that stays where it is.
    pub(super) fn change_entry(&mut self, entry: &JobEntry, change: impl FnOnce(&mut Job)) -> Lsn {
        let mut job = entry.job.clone();
        change(&mut job);
        self.log(Record::Job(PackedJob::at(entry.place, entry, &job)), None, true).0
    }

    /// Removes a job that nobody has.
    pub(super) fn remove_job(&mut self, entry: &JobEntry, reason: RemovalReason) -> Lsn {
        let (queue, seq) = entry.place;
        self.lift(queue, seq);
        self.remove(queue, &SeqSet::one(seq), reason);
        self.newest()
    }

    /// After a start: jobs whose message the log does not know any more are gone with it.
    pub(in crate::shard) fn forget_lost_jobs(&mut self) {
        let is_there = |queue, seq| self.durable.queue(queue).is_some_and(|q| q.slots.get(seq).is_some());
        for (queue, seq) in self.durable.jobs.lost(is_there) {
            self.log(Record::Ack { queue, seqs: SeqSet::one(seq) }, None, false);
        }
    }

    /// A queue is about to go: messages of its jobs that are kept elsewhere go with it.
    pub(in crate::shard) fn forget_kept_jobs(&mut self, home: QueueId, reason: RemovalReason) {
        if !self.durable.jobs.has(home) {
            return;
        }
        let mut kept: HashMap<QueueId, Vec<Seq>> = HashMap::new();
        for (queue, seq) in self.durable.jobs.places_of_kept(home) {
            kept.entry(queue).or_default().push(seq);
        }
        for (queue, seqs) in kept {
            self.remove(queue, &SeqSet::from_unsorted(seqs), reason);
        }
    }

    /// The volatile side of the jobs of a queue goes with it.
    pub(in crate::shard) fn forget_jobs_of(&mut self, queue: QueueId) {
        self.end_sweeps(queue);
        self.jobs.pages.invalidate(queue);
        self.jobs.rewritten.retain(|(of, _)| *of != queue);
        self.jobs.active.retain(|(of, _), _| *of != queue);
        self.jobs.buckets.remove(&queue);
        self.jobs.groups.forget(queue);
        self.jobs.minute.remove(&queue);
        self.jobs.pushed.remove(&queue);
        self.jobs.dead_looks.remove(&queue);
    }

    /// A job that nobody has has ended: it is kept, or gone. `left`: gets the place of what `remove_left` has to remove.
    pub(super) fn end_job(
        &mut self,
        entry: &JobEntry,
        job: &Job,
        remove: bool,
        left: &mut Vec<(QueueId, Seq)>,
    ) {
        let phase = job.phase;
        if remove {
            self.remove_job(
                entry,
                if phase == JobPhase::Failed { RemovalReason::Rejected } else { RemovalReason::Acked },
            );
            return;
        }
        let (queue, seq) = entry.place;
        let state = self.durable.queue(queue);
        if phase == JobPhase::Failed
            && job.is_passing
            && state.is_some_and(|state| state.spec.properties.dead_letter_exchange.is_some())
        {
            // a message of another protocol, whose queue says where its dead go
            self.lift(queue, seq);
            self.dead_letter(queue, &SeqSet::one(seq), DeathReason::Rejected);
            return;
        }
        let Some(kept) = self.kept_queue(&entry.vhost) else {
            // no id is left for a queue: what has ended cannot be kept
            self.remove_job(entry, RemovalReason::JobRetention);
            return;
        };
        self.put_elsewhere(entry, job, kept, 0);
        left.push(entry.place);
        if phase == JobPhase::Failed {
            self.one_more_dead(entry.home);
        }
    }

    /// A job that nobody has is queued again, ready from `run_ms` on.
    pub(super) fn queue_job(&mut self, entry: &JobEntry, mut job: Job, run_ms: u64) -> Lsn {
        let now_ms = self.now.wall_ms;
        job.phase = JobPhase::Queued;
        job.run_ms = run_ms;
        let deliver_at_ms = if run_ms > now_ms { run_ms } else { 0 };
        self.move_job(entry, &job, entry.home, deliver_at_ms)
    }
}

/// The envelope of a job where it is queued; times are those of its creation, of when it is ready, and now.
pub(super) fn envelope_of(
    queue: &Name,
    terms: &JobTerms,
    group: Option<JobGroup>,
    [created_ms, run_ms, now_ms]: [u64; 3],
) -> Envelope {
    Envelope {
        keys: smallvec::smallvec![queue.clone()],
        persistent: true,
        priority: Some(terms.priority).filter(|priority| *priority != 0),
        newest_first: terms.newest_first,
        job_group: group,
        deliver_at_ms: if run_ms > now_ms { run_ms } else { 0 },
        expires_at_ms: terms.ttl_ms.map_or(0, |ttl| created_ms.saturating_add(ttl).max(1)),
        ttl_ms: terms.ttl_ms,
        time_ms: now_ms,
        ..Envelope::default()
    }
}

/// The state of a job that is ready.
pub(super) fn ready(job: &Job) -> JobState {
    if job.terms.priority > 0 { JobState::Prioritized } else { JobState::Waiting }
}

/// Notes that somebody worked on it.
pub(super) fn note_attempt(job: &mut Job, began_ms: Option<u64>) {
    if let Some(at_ms) = began_ms {
        note(job, JobStep { state: JobState::Active, at_ms, error: None, attempt: None });
    }
}

/// Adds a step, and forgets the oldest above the bound.
pub(super) fn note(job: &mut Job, step: JobStep) {
    if job.steps.len() >= JOB_STEPS_MAX {
        job.steps.remove(0);
    }
    job.steps.push(step);
}
