//! Stores, moves and removes jobs together with their messages.
//!
//! The caller must release a job's lease before moving or removing it.
//!
//! A job moves by enqueueing its message again, in its own queue (`home`) or in the vhost's hidden *archive*
//! queue. The old location is then *vacated*, and its message has to be removed.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::queues::ensure_archive;
use crate::invariant::Invariant as _;
use crate::record::{Body, PackedJob, Record, SeqSet};
use crate::shard::context::Context;
use crate::shard::handlers::{self, Shard, enqueue};
use crate::shard::job::flows::job_key;
use crate::shard::job::{Location, lifecycle};
use crate::shard::log::{ShardLog, frame_len};
use crate::state::JobEntry;
use crate::types::ids::QueueId;
use crate::types::job::{Job, JobId, JobPhase};
use crate::types::message::Envelope;
use crate::types::removal::RemovalReason;

/// A job's message, ready to be enqueued.
pub(super) struct JobMessage {
    pub(super) envelope: Envelope,
    frame: Option<Frame>,
    /// Where the frame is already stored.
    body: Option<Body>,
    frame_len: u32,
}

impl JobMessage {
    pub(super) fn new(envelope: Envelope, frame: Frame, body: Option<Body>) -> Self {
        Self { envelope, frame_len: frame_len(&frame), frame: Some(frame), body }
    }

    /// Refers to the stored message of a job that is entering `phase`.
    #[inline]
    pub(super) fn existing(shard: &Shard, (queue, seq): Location, phase: JobPhase) -> Option<Self> {
        let state = shard.log.logged().queue(queue)?;
        let envelope = state.envelope(seq)?;
        let frame_len = state.slots.get(seq.0)?.len;
        let body = shard.log.body_reference(queue, seq);
        // An archived job is rarely read, so its frame is not cached if the log has it.
        let needs_frame = phase == JobPhase::Queued || !envelope.persistent || body.is_none();
        let frame = if needs_frame { shard.bodies.frame(queue, seq.0).cloned() } else { None };
        Some(Self { envelope, frame, body, frame_len })
    }

    pub(super) fn enqueue(&mut self, shard: &mut Shard, queue: QueueId) -> Location {
        let (seq, ..) = enqueue::enqueue(
            shard,
            queue,
            &mut self.envelope,
            self.frame.as_ref(),
            self.body,
            self.frame_len,
        );
        (queue, seq)
    }
}

pub(super) fn new_job_id(ctx: &mut Context) -> JobId {
    let mut buffer = [0; uuid::fmt::Hyphenated::LENGTH];
    JobId::from(&*ctx.ids.uuid_v7(ctx.now.wall_ms).hyphenated().encode_lower(&mut buffer))
}

pub(super) fn insert_job(log: &mut ShardLog, entry: &JobEntry) -> Lsn {
    log.append_synced(Record::Job(PackedJob::from(entry)))
}

/// Stores a job that a client has pushed or imported. It supersedes a removed job with the same id.
pub(super) fn insert_new_job(shard: &mut Shard, entry: &JobEntry) {
    shard.jobs.removed_results.remove(&job_key(entry));
    insert_job(&mut shard.log, entry);
}

/// Changes a job without moving its message.
pub(super) fn update_job(log: &mut ShardLog, entry: &JobEntry, update: impl FnOnce(&mut Job)) -> Lsn {
    let mut job = entry.job.clone();
    update(&mut job);
    log.append_synced(Record::Job(PackedJob::at(entry.location, entry, &job)))
}

/// Replaces a job's data in place. A worker that already has the job keeps the old data.
pub(super) fn replace_data(shard: &mut Shard, (queue, seq): Location, frame: Frame, body: Option<Body>) {
    let body = body.unwrap_or(Body::Memory { len: frame_len(&frame) });
    shard.log.write(Record::Move { queue, seq, body }, Some(&frame), true);
    shard.bodies.replace(queue, seq, frame);
}

pub(super) fn remove_job(shard: &mut Shard, entry: &JobEntry, reason: RemovalReason) {
    let (queue, seq) = entry.location;
    shard.queues.withdraw(queue, seq, &shard.log);
    handlers::lifecycle::remove(shard, queue, &SeqSet::one(seq), reason);
}

/// Stores `job` at the tail of its queue, ready at `run_ms`.
pub(super) fn requeue_job(shard: &mut Shard, entry: &JobEntry, mut job: Job, run_ms: u64) {
    job.phase = JobPhase::Queued;
    job.run_ms = run_ms;
    relocate(shard, entry, &job, entry.home);
    remove_vacated(shard, &[entry.location]);
}

/// Moves a finished job to the archive. Returns its old location, which the caller passes to
/// `remove_vacated`. If the archive cannot be created, the job is removed instead.
pub(super) fn archive_job(shard: &mut Shard, entry: &JobEntry, job: &Job) -> Option<Location> {
    let Ok(archive) = ensure_archive(shard, &entry.vhost) else {
        remove_job(shard, entry, RemovalReason::JobRetention);
        return None;
    };
    relocate(shard, entry, job, archive);
    Some(entry.location)
}

/// Enqueues the job's message in `target` and stores `job` there. The old message remains until
/// `remove_vacated`.
pub(super) fn relocate(shard: &mut Shard, entry: &JobEntry, job: &Job, target: QueueId) {
    let Some(mut message) =
        JobMessage::existing(shard, entry.location, job.phase).invariant("a job has a message")
    else {
        return;
    };
    let is_queued = job.phase == JobPhase::Queued;
    let envelope = &mut message.envelope;
    envelope.priority = Some(job.options.priority).filter(|priority| *priority != 0);
    envelope.newest_first = job.options.newest_first;
    // The envelope keeps its original arrival time, so even an immediate retry needs a due time.
    envelope.deliver_at_ms = if is_queued { job.run_ms.max(shard.ctx.now.wall_ms) } else { 0 };
    envelope.attempts = 0;
    if !is_queued {
        envelope.expires_at_ms = 0;
        envelope.ttl_ms = None;
    } else if entry.job.phase == JobPhase::Dependent {
        envelope.expires_at_ms = lifecycle::expires_at_ms(&job.options, job.created_ms);
        envelope.ttl_ms = job.options.ttl_ms;
    }
    let (source, seq) = entry.location;
    shard.queues.withdraw(source, seq, &shard.log);
    let location = message.enqueue(shard, target);
    if job.phase.is_unfinished() {
        shard.traces.on_requeued(entry.location, location, &shard.ctx);
    }
    shard.log.append_synced(Record::Job(PackedJob::at(location, entry, job)));
}

/// Removes the old messages of relocated jobs, with one record for consecutive locations in the same queue.
pub(super) fn remove_vacated(shard: &mut Shard, locations: &[Location]) {
    for run in locations.chunk_by(|a, b| a.0 == b.0) {
        let (queue, _) = run[0];
        let seqs = SeqSet::from_unsorted(run.iter().map(|(_, seq)| *seq).collect());
        handlers::lifecycle::remove(shard, queue, &seqs, RemovalReason::Moved);
    }
}

/// Removes jobs and locks whose message did not survive the restart.
pub(crate) fn remove_orphans(shard: &mut Shard) {
    let state = shard.log.logged();
    let has_message = |queue, seq| state.queue(queue).is_some_and(|queue| queue.slots.get(seq).is_some());
    for (queue, seq) in state.jobs.orphans(has_message) {
        shard.log.append(Record::Ack { queue, seqs: SeqSet::one(seq) });
    }
}
