//! Records: what the fold decided, as it stands in the log. Encoding and decoding; no state.
//!
//! ```text
//! record   = kind u8, flags u8, length varint, content
//! flags    : bit 7 = may be skipped by a version that does not know the kind; the others belong to the kind
//! integers : varint; text = length varint + UTF-8; an optional field stands behind a flag bit
//! ENQUEUE      queue, [seq], [route], [extras], frame bytes to the end
//! ENQUEUE_REF  queue, [seq], [route], [extras], block, offset, length
//! ACK          queue, runs: (gap, length) pairs over ascending sequence numbers
//! ```
//! The layouts of the envelope are drawn in `envelope.rs`, those of definitions in `definition.rs`, those of groups in
//! `group.rs`, those of jobs in `job.rs`, `life.rs`, `terms.rs` and `flow.rs`, those of schedules in `schedule.rs`, those of snapshots and moves in `standing.rs`.

mod decode;
mod definition;
mod encode;
mod envelope;
mod feed;
mod flow;
mod group;
mod job;
mod kind;
mod kv;
mod life;
mod packed;
mod parts;
mod schedule;
mod seqs;
mod standing;
mod terms;
#[cfg(test)]
mod tests;

use framegate_storage::{BodyRef, Lsn};

pub(crate) use decode::{Expected, Reader};
pub(crate) use encode::Encoder;
pub(crate) use envelope::Extras;
pub(crate) use feed::FeedRecord;
pub(crate) use group::Settled;
pub(crate) use kind::RecordKind;
pub(crate) use life::LogLines;
pub(crate) use packed::{
    JobHome, PackedId, PackedJob, home_of_packed, listed_packed, pack_envelope, priority_of_packed,
    unpack_envelope, unpack_extras, unpack_job,
};
pub(crate) use parts::{Joiner, PartMap, plan_parts, split_block};
pub(crate) use seqs::SeqSet;
pub use standing::lost_records;

use crate::types::definition::{BindingSpec, ExchangeSpec, QueueSpec, TopicSpec};
use crate::types::group::{GroupCounts, GroupSpec};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::kv::ScopedKey;
use crate::types::message::{Dedup, Envelope};
use crate::types::name::Name;

/// One decision. Applying it needs nothing but the state and this.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Record {
    /// A message stands in a queue from now on.
    Enqueue {
        /// The queue.
        queue: QueueId,
        /// Its place.
        seq: Seq,
        /// What the broker knows.
        envelope: Envelope,
        /// Where its frame is.
        body: Body,
    },
    /// These messages are gone: acked, expired, purged, rejected, moved.
    Ack {
        /// The queue.
        queue: QueueId,
        /// Which.
        seqs: SeqSet,
    },
    /// A delivery of these messages failed or they were returned: one more attempt each.
    Return {
        /// The queue.
        queue: QueueId,
        /// Which.
        seqs: SeqSet,
    },
    /// Everything up to here may have been seen by a consumer.
    Delivered {
        /// The queue.
        queue: QueueId,
        /// Newest sequence number that was delivered.
        upto: Seq,
    },
    /// An event stands in a topic from now on.
    Append {
        /// The topic.
        topic: TopicId,
        /// Its place.
        offset: Offset,
        /// What the broker knows.
        envelope: Envelope,
        /// Where its frame is.
        body: Body,
    },
    /// Events below this offset are no longer kept.
    Retain {
        /// The topic.
        topic: TopicId,
        /// First offset that is kept.
        first: Offset,
    },
    /// A queue exists.
    DefineQueue {
        /// Its id.
        id: QueueId,
        /// Where.
        vhost: Name,
        /// What it is.
        spec: Box<QueueSpec>,
    },
    /// A queue with its messages and bindings is gone.
    DeleteQueue {
        /// Its id.
        id: QueueId,
    },
    /// An exchange exists.
    DefineExchange {
        /// Where.
        vhost: Name,
        /// What it is.
        spec: ExchangeSpec,
    },
    /// An exchange with its bindings is gone.
    DeleteExchange {
        /// Where.
        vhost: Name,
        /// Its name.
        name: Name,
    },
    /// A binding exists.
    Bind {
        /// Where.
        vhost: Name,
        /// What it is.
        binding: BindingSpec,
    },
    /// A binding is gone.
    Unbind {
        /// Where.
        vhost: Name,
        /// What it was.
        binding: BindingSpec,
    },
    /// A topic exists.
    DefineTopic {
        /// Its id.
        id: TopicId,
        /// Where.
        vhost: Name,
        /// What it is.
        spec: TopicSpec,
    },
    /// A client declared an existing topic explicitly, which exempts it from idle removal.
    DeclareTopic {
        /// The topic.
        id: TopicId,
        /// Its definition from now on.
        spec: TopicSpec,
    },
    /// Replaces the definition of a queue and keeps its messages.
    UpdateQueue {
        /// The queue.
        id: QueueId,
        /// Its definition from now on.
        spec: Box<QueueSpec>,
    },
    /// A topic with its events is gone.
    DeleteTopic {
        /// Its id.
        id: TopicId,
    },
    /// A consumer group exists.
    DefineGroup {
        /// Its id, among those of queues.
        id: QueueId,
        /// Of which topic.
        topic: TopicId,
        /// Where.
        vhost: Name,
        /// What it is.
        spec: Box<GroupSpec>,
        /// Where it begins.
        floor: u64,
    },
    /// A group is gone.
    DeleteGroup {
        /// Its id.
        id: QueueId,
    },
    /// Everything is open for a group from here on, and nothing before it.
    SeekGroup {
        /// Its id.
        id: QueueId,
        /// First offset.
        floor: u64,
    },
    /// These offsets are settled for a group.
    SettleGroup {
        /// Its id.
        id: QueueId,
        /// How.
        how: Settled,
        /// Which.
        offsets: SeqSet,
    },
    /// A delivery of these events to a member failed: one more attempt each.
    FailGroup {
        /// Its id.
        id: QueueId,
        /// Offset, and when it may be delivered again in ms since the Unix epoch (0: at once); ascending.
        failed: Vec<(u64, u64)>,
    },
    /// What a group remembers, as a whole: follows its definition in a snapshot.
    GroupStands {
        /// Its id.
        id: QueueId,
        /// Every offset below it may have been seen.
        seen: u64,
        /// What became of events.
        counts: GroupCounts,
        /// Settled above the floor.
        settled: SeqSet,
        /// Offset, failed deliveries, and when it may be delivered again.
        failed: Vec<(u64, u32, u64)>,
    },
    /// The broker started; after an unclean stop sequence numbers jump.
    Start {
        /// The log ended with a clean stop.
        clean: bool,
    },
    /// The frame of a message that is lost at a restart, written only to take it out of memory.
    Spill {
        /// The queue.
        queue: QueueId,
        /// Its place.
        seq: Seq,
        /// Where its frame is.
        body: Body,
    },
    /// Nothing happened; the last record of an orderly stop.
    Tick,
    /// The frame of a message was written again, here, so that its old segment can go.
    Move {
        /// The queue.
        queue: QueueId,
        /// Its place, unchanged.
        seq: Seq,
        /// Where its frame is now.
        body: Body,
    },
    /// The frame of an event was written again.
    MoveEvent {
        /// The topic.
        topic: TopicId,
        /// Its place, unchanged.
        offset: Offset,
        /// Where its frame is now.
        body: Body,
    },
    /// A snapshot begins.
    Standing {
        /// Numbers of queues given so far.
        queues: u64,
        /// Numbers of topics given so far.
        topics: u64,
        /// Clock of the newest block.
        time_ms: u64,
    },
    /// The record that follows in the snapshot stood there in the log.
    At {
        /// Where.
        lsn: Lsn,
    },
    /// Where the numbers of a queue stand.
    QueueNumbers {
        /// The queue.
        queue: QueueId,
        /// Number that a reader of the log expects next.
        next: Seq,
        /// Everything up to here may have been seen.
        delivered: Seq,
    },
    /// Where the numbers of a topic stand.
    TopicNumbers {
        /// The topic.
        topic: TopicId,
        /// Offset that it gives next.
        next: Offset,
        /// Position of the newest event that is no longer kept.
        gone_to: Lsn,
    },
    /// A job is this from now on.
    Job(PackedJob),
    /// Trims a job's log, then appends a line.
    JobLog {
        /// The queue of the job's message.
        queue: QueueId,
        /// The message's sequence number.
        seq: Seq,
        /// Number of newest lines to keep.
        keep: u32,
        /// The line to append.
        line: Option<crate::types::job::JobLogLine>,
    },
    /// Jobs of a queue are held back, or no longer.
    PauseJobs {
        /// The queue.
        queue: QueueId,
        /// Held back.
        paused: bool,
    },
    /// How fast jobs of a queue are handed out from now on.
    JobRules {
        /// The queue.
        queue: QueueId,
        /// All of them.
        rules: crate::types::job::JobRules,
    },
    /// What becomes of jobs of a queue whose workers are silent, and of dead ones, from now on.
    JobCare {
        /// The queue.
        queue: QueueId,
        /// All of it.
        care: crate::types::job::JobCare,
    },
    /// Somebody works on a job, or nobody any more, though its message stays where it is.
    JobLock {
        /// The queue of its message.
        queue: QueueId,
        /// Its place.
        seq: Seq,
        /// Until when, and who; None: nobody.
        lock: Option<crate::types::job::JobLock>,
    },
    /// What holds a group of a queue's jobs back from now on.
    JobGroup {
        /// The queue.
        queue: QueueId,
        /// Which.
        group: crate::types::job_group::JobGroup,
        /// All of it.
        rules: crate::types::job_group::JobGroupRules,
    },
    /// A job is tied to others like this from now on.
    JobTies {
        /// Which.
        key: crate::state::JobKey,
        /// All of it.
        ties: Box<crate::state::Ties>,
    },
    /// Something that a job needs is this from now on.
    JobNeed {
        /// Who needs it.
        key: crate::state::JobKey,
        /// What it needs.
        whom: crate::types::job::JobId,
        /// What is known of it; None: it is needed no more.
        need: Option<Box<crate::state::Need>>,
    },
    /// Jobs of a queue ended in these minutes; nothing at all: forget what was said before.
    JobMinutes {
        /// The queue.
        queue: QueueId,
        /// Completed and dead jobs of minutes that are no longer kept.
        earlier: [u64; 2],
        /// Later ones than those that were said before, or the newest again with more.
        minutes: Vec<crate::types::job::JobMinute>,
    },
    /// A schedule is this from now on.
    Schedule {
        /// Where.
        vhost: Name,
        /// All of it.
        schedule: Box<crate::schedule::Schedule>,
    },
    /// A time of a schedule has come, or was passed over.
    ScheduleRan {
        /// Which.
        key: (Name, std::sync::Arc<str>),
        /// When the next one is.
        next_ms: u64,
        /// Times so far.
        runs: u64,
    },
    /// A schedule is gone.
    ScheduleGone {
        /// Which.
        key: (Name, std::sync::Arc<str>),
    },
    /// Something stood here that was damaged: what follows may speak of what nobody knows.
    Lost,
    /// History that resuming subscribers depend on.
    Feed(FeedRecord),
    /// Sets a key of the key-value store. Compaction relocates a value by putting it again.
    Put { key: ScopedKey, body: Body },
    /// Deletes a key of the key-value store.
    Delete { key: ScopedKey },
    /// A publish that is remembered.
    Remembered {
        /// Key and content.
        dedup: Dedup,
        /// Its record.
        lsn: Lsn,
        /// Its place in a topic, if it has one.
        offset: Option<Offset>,
        /// When the broker took it.
        time_ms: u64,
    },
}

/// Where the frame of a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Body {
    /// In the record itself; the span is known once the record stands in a block.
    Here {
        /// Offset of the frame in the block's record bytes.
        offset: u32,
        /// Length in bytes.
        len: u32,
    },
    /// Written before.
    At(BodyRef),
    /// In memory only: a transient message, or one of a volatile queue.
    Memory {
        /// Length in bytes.
        len: u32,
    },
}

impl Body {
    /// Frame bytes.
    pub(crate) fn len(self) -> u32 {
        match self {
            Self::Here { len, .. } | Self::Memory { len } => len,
            Self::At(body) => body.len,
        }
    }
}
