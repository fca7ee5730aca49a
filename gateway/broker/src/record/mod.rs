//! Log records and their binary encoding.
//!
//! ```text
//! record      kind u8, flags u8, length varint, content
//! flags       bit 7: readers may skip the record if its kind is unknown; other bits depend on the kind
//!
//! Enqueue     queue, envelope, frame bytes to the end of the record
//! EnqueueRef  queue, envelope, block, offset in the block, length
//! Ack         queue, ascending ranges of sequence numbers as (gap after the previous range, length)
//! Park        queue, sequence number, dead-letter reason u8
//! Annotate    queue, list of (name, value), sequence numbers as in Ack
//! Remove      topic, ranges of offsets as in Ack
//! Erasure     ranges of block positions as in Ack
//! ```
//! Integers are varints unless a width is given. Strings (UTF-8) and lists start with their length. Fields in
//! square brackets are optional. Each submodule documents the layout of its own records.

mod decode;
mod definition;
mod encode;
mod envelope;
mod feed;
mod flow;
mod group;
mod job;
mod job_links;
mod job_options;
mod job_state;
mod kind;
mod kv;
mod packed;
mod parts;
mod schedule;
mod seqs;
mod snapshot;
#[cfg(test)]
mod tests;

use framegate_storage::{BodyRef, Lsn};

pub(crate) use decode::{DecodeContext, Reader};
pub(crate) use encode::Encoder;
pub(crate) use envelope::{Extras, reason_code, reason_from_code};
pub(crate) use feed::FeedRecord;
pub(crate) use group::Settled;
pub(crate) use job_links::{Dependency, JobKey, JobLinks, LINK_BYTES};
pub(crate) use job_state::LogLines;
pub(crate) use kind::RecordKind;
pub(crate) use packed::{
    JobEntry, JobHome, PackedId, PackedJob, ReplyTo, home_of_packed, index_fields_of_packed, pack_envelope,
    priority_of_packed, unpack_envelope, unpack_extras, unpack_first_death_count, unpack_job,
};
pub(crate) use parts::{Joiner, PartMap, body_bytes_max, plan_parts, split_block};
pub(crate) use seqs::SeqSet;
pub use snapshot::lost_records;

use crate::types::annotations::Annotations;
use crate::types::definition::{BindingSpec, ExchangeSpec, QueueSpec, TopicSpec};
use crate::types::group::{GroupCounts, GroupSpec};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::kv::ScopedKey;
use crate::types::message::{DeathReason, Dedup, Envelope};
use crate::types::name::Name;

/// The placeholder position of the open block, which has not been appended yet.
pub(crate) const OPEN_BLOCK: u64 = u64::MAX;

/// A state change. Applying it depends only on the record and the current state.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Record {
    /// Adds a message to a queue.
    Enqueue { queue: QueueId, seq: Seq, envelope: Envelope, body: Body },
    /// Removes messages from a queue, for any reason.
    Ack { queue: QueueId, seqs: SeqSet },
    /// Increments the attempt count of requeued messages.
    Return { queue: QueueId, seqs: SeqSet },
    /// Marks a message as a dead letter that waits for its target.
    Park { queue: QueueId, seq: Seq, reason: DeathReason },
    /// Replaces the annotations of messages.
    Annotate { queue: QueueId, seqs: SeqSet, annotations: Annotations },
    /// Records that messages up to and including `upto` may have been delivered.
    Delivered { queue: QueueId, upto: Seq },
    /// Appends an event to a topic.
    Append { topic: TopicId, offset: Offset, envelope: Envelope, body: Body },
    /// Removes a topic's events below `first`.
    Retain { topic: TopicId, first: Offset },
    /// Removes events at a client's request. Unlike retention, this is no loss for subscribers and groups.
    Remove { topic: TopicId, offsets: SeqSet },
    /// Replaces the positions of the blocks that may still hold the bodies of removed events.
    Erasure { blocks: SeqSet },
    /// Creates a queue.
    DefineQueue { id: QueueId, vhost: Name, spec: Box<QueueSpec> },
    /// Deletes a queue with its messages and bindings.
    DeleteQueue { id: QueueId },
    /// Creates an exchange.
    DefineExchange { vhost: Name, spec: ExchangeSpec },
    /// Deletes an exchange with its bindings.
    DeleteExchange { vhost: Name, name: Name },
    /// Creates a binding.
    Bind { vhost: Name, binding: BindingSpec },
    /// Deletes a binding.
    Unbind { vhost: Name, binding: BindingSpec },
    /// Creates a topic.
    DefineTopic { id: TopicId, vhost: Name, spec: TopicSpec },
    /// A client declared an existing topic explicitly, which exempts it from idle removal.
    DeclareTopic { id: TopicId, spec: TopicSpec },
    /// Replaces the definition of a queue and keeps its messages.
    UpdateQueue { id: QueueId, spec: Box<QueueSpec> },
    /// Deletes a topic with its events.
    DeleteTopic { id: TopicId },
    /// Creates a consumer group that starts at the offset `floor`. Groups share the queue id space.
    DefineGroup { id: QueueId, topic: TopicId, vhost: Name, spec: Box<GroupSpec>, floor: u64 },
    /// Deletes a consumer group.
    DeleteGroup { id: QueueId },
    /// Resets a group so that exactly the offsets from `floor` are unsettled.
    SeekGroup { id: QueueId, floor: u64 },
    /// Settles offsets for a group.
    SettleGroup { id: QueueId, outcome: Settled, offsets: SeqSet },
    /// Increments attempt counts in a group. Each entry is an offset and its retry time, or 0 to retry
    /// immediately. Offsets ascend.
    FailGroup { id: QueueId, failed: Vec<(u64, u64)> },
    /// Restores a group's progress, after its definition in a snapshot. Offsets below `delivered_below` may
    /// have been delivered. Each `failed` entry is an offset, its attempt count and its retry time.
    GroupState {
        id: QueueId,
        delivered_below: u64,
        counts: GroupCounts,
        settled: SeqSet,
        failed: Vec<(u64, u32, u64)>,
    },
    /// Marks a broker start. After an unclean stop, sequence numbers skip ahead.
    Start { clean: bool },
    /// Moves all stored times forward by `shift_ms`, after which broker time trails system time by `lag_ms`.
    Clock { shift_ms: u64, lag_ms: u64 },
    /// Stores a transient message's body only to free memory. Replay ignores it.
    Spill { queue: QueueId, seq: Seq, body: Body },
    /// A no-op, which also ends the log on a clean stop.
    Tick,
    /// Relocates a message body, so that its old segment can be released.
    Move { queue: QueueId, seq: Seq, body: Body },
    /// Relocates an event body.
    MoveEvent { topic: TopicId, offset: Offset, body: Body },
    /// Starts a snapshot, with the id allocation counters and the time of the newest block.
    SnapshotStart { queues: u64, topics: u64, time_ms: u64 },
    /// Gives the original LSN of the next record in a snapshot.
    OriginalLsn { lsn: Lsn },
    /// Restores a queue's next sequence number and delivery watermark.
    QueueCounters { queue: QueueId, next: Seq, delivered: Seq },
    /// Restores a topic's next offset and the LSN of the newest event removed by retention.
    TopicCounters { topic: TopicId, next: Offset, trimmed_to: Lsn },
    /// Restores the number of events that clients have removed from a topic.
    DeletedEvents { topic: TopicId, count: u64 },
    /// Creates or replaces a job.
    Job(PackedJob),
    /// Trims a job's log to its newest `keep` lines, then appends `line`.
    JobLog { queue: QueueId, seq: Seq, keep: u32, line: Option<crate::types::job::JobLogLine> },
    /// Pauses or resumes a job queue.
    PauseJobs { queue: QueueId, paused: bool },
    /// Sets a job queue's rate and concurrency limits.
    JobRules { queue: QueueId, rules: crate::types::job::JobRules },
    /// Sets a job queue's stall and dead-letter policy.
    JobQueuePolicy { queue: QueueId, policy: crate::types::job::JobQueuePolicy },
    /// Sets or clears the lock on a job without moving its message.
    JobLock { queue: QueueId, seq: Seq, lock: Option<crate::types::job::JobLock> },
    /// Sets a job group's limits.
    JobGroup {
        queue: QueueId,
        group: crate::types::job_group::JobGroup,
        rules: crate::types::job_group::JobGroupRules,
    },
    /// Replaces a job's parent and dependencies.
    JobLinks { key: JobKey, links: Box<JobLinks> },
    /// Sets or removes one dependency of a job.
    JobDependency { key: JobKey, target: crate::types::job::JobId, dependency: Option<Box<Dependency>> },
    /// Adds per-minute counts of finished jobs. `earlier` holds the completed and failed totals of expired
    /// minutes. An empty record resets the history.
    JobMinutes { queue: QueueId, earlier: [u64; 2], minutes: Vec<crate::types::job::JobMinute> },
    /// Creates or replaces a schedule.
    Schedule { vhost: Name, schedule: Box<crate::schedule::Schedule> },
    /// Advances a schedule after a run has fired or been skipped.
    ScheduleRan { key: (Name, std::sync::Arc<str>), next_ms: u64, runs: u64 },
    /// Deletes a schedule.
    DeleteSchedule { key: (Name, std::sync::Arc<str>) },
    /// Replaces data that a repair discarded. Later records may refer to undefined objects.
    RepairGap,
    /// History that resuming subscribers depend on.
    Feed(FeedRecord),
    /// Sets a key of the key-value store. Compaction relocates a value by putting it again.
    Put { key: ScopedKey, body: Body },
    /// Deletes a key of the key-value store.
    Delete { key: ScopedKey },
    /// Restores a deduplication entry.
    Dedup { dedup: Dedup, lsn: Lsn, offset: Option<Offset>, time_ms: u64 },
}

/// The location of a message's frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Body {
    /// At this offset in the record's own block.
    InBlock { offset: u32, len: u32 },
    /// Stored earlier.
    At(BodyRef),
    /// In memory only: a transient message, or one of a volatile queue.
    Memory { len: u32 },
}

impl Body {
    /// Returns the frame length in bytes.
    pub(crate) fn len(self) -> u32 {
        match self {
            Self::InBlock { len, .. } | Self::Memory { len } => len,
            Self::At(body) => body.len,
        }
    }
}
