//! Packs blocks into the messages that wait to be sent. Sequences and positions are assigned here, before any
//! I/O, because the only writer knows where each message will be stored.
//!
//! An extent is a run of log messages that share a subject and are purged together.

use std::collections::VecDeque;

use bytes::Bytes;
use framegate_storage::{Block, BodyRef, Lsn, Pos};

use crate::format::{
    BLOCK_HEADER_BYTES, BODY_BYTES_MAX, HEADER_BYTES, Header, encode_block_header, position, subject,
};
use crate::quota::MESSAGE_OVERHEAD_BYTES;

/// A message that has not been sent.
pub(crate) struct Outgoing {
    pub(crate) subject: String,
    pub(crate) header: Header,
    pub(crate) body: Vec<Bytes>,
}

pub(crate) struct SendQueue {
    extent_bytes_max: u64,
    /// Whether the next block starts a new extent, even if the open one has room.
    is_extent_ended: bool,
    /// The header of the newest message, sent or not.
    tail: Header,
    /// Complete messages, which no further block can join, oldest first.
    sealed: VecDeque<Outgoing>,
    /// The body of the newest message, while blocks can still join it.
    open: Vec<Bytes>,
    open_bytes: usize,
    /// Blocks that are not yet durable.
    pending: VecDeque<(Pos, Block)>,
}

impl SendQueue {
    pub(crate) fn new(tail: Header, extent_bytes_max: u64) -> Self {
        Self {
            extent_bytes_max,
            is_extent_ended: false,
            tail,
            sealed: VecDeque::new(),
            open: Vec::new(),
            open_bytes: 0,
            pending: VecDeque::new(),
        }
    }

    pub(crate) fn next_lsn(&self) -> Lsn {
        self.tail.next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sealed.is_empty() && self.open.is_empty()
    }

    pub(crate) fn pending_blocks(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn end_extent(&mut self) {
        self.is_extent_ended = true;
    }

    /// Queues a block, splitting it across messages if necessary, and returns its position. An extent also
    /// ends once it occupies `stored_bytes_max` in NATS, where small writes consist mostly of overhead.
    pub(crate) fn push_block(&mut self, block: Block, stored_bytes_max: u64) -> Pos {
        let Header { sequence, extent, extent_bytes, .. } = self.tail;
        let overhead = sequence.saturating_sub(extent) * (HEADER_BYTES as u64 + MESSAGE_OVERHEAD_BYTES);
        let starts_extent = std::mem::take(&mut self.is_extent_ended)
            || extent == 0
            || extent_bytes >= self.extent_bytes_max
            || extent_bytes + overhead >= stored_bytes_max;
        if starts_extent || self.open.is_empty() || self.open_bytes + BLOCK_HEADER_BYTES > BODY_BYTES_MAX {
            self.start_message(0);
        }
        if starts_extent {
            self.tail.extent = self.tail.sequence;
            self.tail.extent_bytes = 0;
        }
        let pos = position(self.tail.sequence, self.open_bytes);
        self.tail.clean = false;
        self.push_chunk(encode_block_header(&block));
        let mut remaining = block.len();
        for mut chunk in block.records.iter().cloned() {
            while !chunk.is_empty() {
                if self.open_bytes == BODY_BYTES_MAX {
                    self.start_message(remaining.min(BODY_BYTES_MAX));
                }
                let len = chunk.len().min(BODY_BYTES_MAX - self.open_bytes);
                self.push_chunk(chunk.split_to(len));
                remaining -= len;
            }
        }
        self.tail.next = Lsn(block.last().0 + 1);
        self.tail.clean = block.flags.clean_shutdown;
        self.pending.push_back((pos, block));
        pos
    }

    /// Queues a message that is not part of the log, and returns its sequence.
    pub(crate) fn push_message(&mut self, subject: String, body: Bytes) -> u64 {
        self.start_message(0);
        self.sealed.push_back(Outgoing { subject, header: self.tail, body: vec![body] });
        self.tail.sequence
    }

    /// Ends a migration into this stream: marks all later messages as belonging to a complete log.
    pub(crate) fn finish_adoption(&mut self) {
        self.seal();
        self.tail.adopting = false;
    }

    pub(crate) fn pop(&mut self) -> Option<Outgoing> {
        if self.sealed.is_empty() {
            self.seal();
        }
        self.sealed.pop_front()
    }

    /// Forgets the blocks below `next`, which are durable. Returns whether there were any.
    pub(crate) fn complete(&mut self, next: Lsn) -> bool {
        let count = self.pending.partition_point(|(_, block)| block.first < next);
        self.pending.drain(..count);
        count > 0
    }

    /// Drops everything that was not sent.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.tail, self.extent_bytes_max);
    }

    /// Returns the chunks of a body whose block is not yet durable.
    pub(crate) fn pending_body(&self, at: BodyRef) -> Option<Vec<Bytes>> {
        let index = self.pending.binary_search_by_key(&at.block, |(pos, _)| *pos).ok()?;
        let mut start = at.offset as usize;
        let mut end = at.offset as usize + at.len as usize;
        let mut chunks = Vec::new();
        for chunk in &self.pending[index].1.records {
            if start < end.min(chunk.len()) {
                chunks.push(chunk.slice(start..end.min(chunk.len())));
            }
            start = start.saturating_sub(chunk.len());
            end = end.saturating_sub(chunk.len());
        }
        (end == 0).then_some(chunks)
    }

    fn push_chunk(&mut self, chunk: Bytes) {
        self.open_bytes += chunk.len();
        self.tail.extent_bytes += chunk.len() as u64;
        self.open.push(chunk);
    }

    /// Starts a message whose first `continued` bytes belong to the last block of the previous one.
    fn start_message(&mut self, continued: usize) {
        self.seal();
        self.tail.sequence += 1;
        self.tail.continued = continued as u32;
    }

    /// Moves the open message, if there is one, to `sealed`.
    fn seal(&mut self) {
        if !self.open.is_empty() {
            let body = std::mem::take(&mut self.open);
            self.sealed.push_back(Outgoing {
                subject: subject::log(self.tail.extent),
                header: self.tail,
                body,
            });
            self.open_bytes = 0;
        }
    }
}
