//! The open block: the records that have not been handed to the store yet.

use std::mem;

use framegate_frame::Frame;
use framegate_storage::{Block, BlockFlags, BodyRef, Lsn, Pos};
use smallvec::SmallVec;

use crate::record::{Body, Encoder, Record};
use crate::shard::ids::IdSet;
use crate::shared::Permit;
use crate::state::{BodyOwner, OPEN_BLOCK, State};
use crate::types::ids::{QueueId, Seq, TopicId};
use crate::types::message::Envelope;

/// The block of a single publish needs no allocation for these lists.
pub(super) type BodyOwners = SmallVec<[BodyOwner; 1]>;
pub(super) type Permits = SmallVec<[Permit; 1]>;

#[derive(Default)]
pub(super) struct OpenBlock {
    pub(super) encoder: Encoder,
    /// Whether the store must sync the block before it reports it as durable.
    pub(super) sync: bool,
    /// The messages and events whose bodies are in this block.
    pub(super) bodies: BodyOwners,
    /// Admission permits to release when the block is durable.
    pub(super) permits: Permits,
    /// The queues that have a message in this block.
    queues: IdSet<QueueId>,
    /// The topics that have an event in this block.
    topics: IdSet<TopicId>,
}

impl OpenBlock {
    /// Encodes a `Record::Enqueue`. Returns the location of `frame` if it was written.
    pub(super) fn push_enqueue(
        &mut self,
        (queue, seq): (QueueId, Seq),
        envelope: &Envelope,
        body: Body,
        frame: Option<&Frame>,
        state: &State,
    ) -> Option<Body> {
        let expected = state.queue(queue).map(|queue| (queue.next_logged, queue.spec.name.as_str()));
        let expected = omitted_fields(self.queues.insert(queue), expected);
        let written = self.encoder.put_enqueue((queue, seq), envelope, body, frame, expected);
        if is_in_open_block(written.unwrap_or(body)) {
            self.bodies.push(BodyOwner::Queue(queue, seq));
        }
        written
    }

    /// Encodes a record. If that writes `frame`, updates the record's body location and returns it.
    pub(super) fn push(&mut self, record: &mut Record, frame: Option<&Frame>, state: &State) -> Option<Body> {
        let (next, name) = match record {
            Record::Enqueue { queue, seq, envelope, body } => {
                let written = self.push_enqueue((*queue, *seq), envelope, *body, frame, state);
                *body = written.unwrap_or(*body);
                return written;
            }
            Record::Append { topic, .. } => omitted_fields(
                self.topics.insert(*topic),
                state.topic(*topic).map(|topic| (topic.entries.next(), topic.spec.name.as_str())),
            ),
            _ => (0, ""),
        };
        let written = self.encoder.put(record, frame, next, name);

        let (owner, body) = match record {
            Record::Spill { queue, seq, body } | Record::Move { queue, seq, body } => {
                (BodyOwner::Queue(*queue, *seq), body)
            }
            Record::Append { topic, offset, body, .. } | Record::MoveEvent { topic, offset, body } => {
                (BodyOwner::Topic(*topic, *offset), body)
            }
            // A value has no id until its record is applied, so the caller registers it.
            Record::Put { body, .. } => {
                *body = written.unwrap_or(*body);
                return written;
            }
            _ => return written,
        };
        *body = written.unwrap_or(*body);
        if is_in_open_block(*body) {
            self.bodies.push(owner);
        }
        written
    }

    /// Takes the encoded records as a block for the store.
    pub(super) fn seal(&mut self, first: Lsn, time_ms: u64, flags: BlockFlags) -> Block {
        let (records, count) = self.encoder.take();
        self.queues.clear();
        self.topics.clear();
        let sync = mem::take(&mut self.sync) || flags.clean_shutdown;
        Block { first, count, time_ms, records, sync, flags }
    }
}

/// Returns the sequence number and the name that the encoder may omit. The first number of each queue or topic
/// in a block is always written, so that the block can be decoded even if an earlier block is lost.
fn omitted_fields(is_first: bool, expected: Option<(u64, &str)>) -> (u64, &str) {
    let (next, name) = expected.unwrap_or_default();
    (if is_first { u64::MAX } else { next }, name)
}

/// Returns the length of a frame as records store it.
pub(crate) fn frame_len(frame: &Frame) -> u32 {
    u32::try_from(frame.as_bytes().len()).unwrap_or(u32::MAX)
}

/// Returns whether a body is in the open block, where it cannot be read yet.
pub(crate) fn is_in_open_block(body: Body) -> bool {
    matches!(body, Body::InBlock { .. } | Body::At(BodyRef { block: Pos(OPEN_BLOCK), .. }))
}

/// Converts the location of a newly written body into a reference for other records of the same block.
pub(crate) fn open_block_reference(body: Body) -> Body {
    match body {
        Body::InBlock { offset, len } => Body::At(BodyRef { block: Pos(OPEN_BLOCK), offset, len }),
        other => other,
    }
}
