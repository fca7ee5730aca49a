//! Splits a block that is too large for the store into parts, and joins the parts on replay.
//!
//! ```text
//! Part  index u32, number of parts u32 (little-endian), a slice of the original block's record bytes
//! ```
//! Each part is stored as a block of its own. Replay applies the records only if all parts are present, so
//! the original block stays atomic. Every part takes one LSN and the last takes the rest, so records keep
//! their LSNs.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use framegate_storage::{Block, BlockFlags, BodyRef, Lsn, Pos, StoredBlock, put_varint, take_varint};

use super::decode::DecodeError;
use super::{Body, Record, RecordKind};

/// The largest part header: kind and flags (2), length varint (10), and index and number of parts (8).
const HEADER_BYTES_MAX: usize = 2 + 10 + 8;

/// Returns the size of the largest body that fits a part.
pub(crate) fn body_bytes_max(block_bytes_max: usize) -> usize {
    block_bytes_max.saturating_sub(HEADER_BYTES_MAX).max(1)
}

/// Returns the byte ranges of the parts of a block of `len` bytes. No part ends inside one of the sorted
/// `bodies`, because a body is read back from a single block.
pub(crate) fn plan_parts(len: usize, block_bytes_max: usize, bodies: &[Range<usize>]) -> Vec<Range<usize>> {
    let capacity = body_bytes_max(block_bytes_max);
    let mut parts = Vec::new();
    let mut start = 0;
    while start < len {
        let mut end = len.min(start + capacity);
        if let Some(body) = bodies.get(bodies.partition_point(|body| body.end <= end))
            && body.start < end
        {
            end = if body.start > start { body.start } else { body.end };
        }
        parts.push(start..end);
        start = end;
    }
    parts
}

/// Splits `block` without copying its records. It must have at least as many records as `plan` has parts.
pub(crate) fn split_block(block: Block, plan: &[Range<usize>]) -> Vec<Block> {
    let mut chunks = VecDeque::from(block.records);
    let total = plan.len() as u32;
    let part = |(index, range): (u32, &Range<usize>)| {
        let mut header = vec![RecordKind::Part as u8, 0];
        put_varint(&mut header, 8 + range.len() as u64);
        header.extend(index.to_le_bytes());
        header.extend(total.to_le_bytes());
        let mut records = vec![Bytes::from(header)];
        let mut missing = range.len();
        while missing > 0
            && let Some(mut chunk) = chunks.pop_front()
        {
            if chunk.len() > missing {
                chunks.push_front(chunk.split_off(missing));
            }
            missing -= chunk.len();
            records.push(chunk);
        }
        let is_last = index + 1 == total;
        Block {
            first: Lsn(block.first.0 + u64::from(index)),
            count: if is_last { block.count - index } else { 1 },
            time_ms: block.time_ms,
            records,
            sync: block.sync && is_last,
            flags: if is_last { block.flags } else { BlockFlags::default() },
        }
    };
    (0..).zip(plan).map(part).collect()
}

/// Maps offsets in the original block to the stored parts.
#[derive(Debug, Default)]
pub(crate) struct PartMap(Vec<StoredPart>);

#[derive(Debug)]
struct StoredPart {
    start: usize,
    pos: Pos,
    header_bytes: usize,
}

impl PartMap {
    /// Adds the part that holds the original bytes from `start` on.
    pub(crate) fn push(&mut self, start: usize, pos: Pos, header_bytes: usize) {
        self.0.push(StoredPart { start, pos, header_bytes });
    }

    /// Returns the stored block and the offset within it, or `None` if there are no parts.
    pub(crate) fn locate(&self, offset: u32) -> Option<(Pos, u32)> {
        let offset = offset as usize;
        let part = &self.0[self.0.partition_point(|part| part.start <= offset).checked_sub(1)?];
        Some((part.pos, (offset - part.start + part.header_bytes) as u32))
    }
}

/// Collects parts during replay.
#[derive(Debug, Default)]
pub(crate) struct Joiner {
    records: Vec<u8>,
    /// The parts collected so far of an incomplete block.
    pending: PartMap,
    /// The parts of the block that `push` last returned.
    joined: PartMap,
}

impl Joiner {
    /// Takes the next stored block and returns the block to replay, if one is complete. An incomplete
    /// sequence of parts is dropped: either a crash interrupted it before anything was confirmed, or a repair
    /// removed a part.
    pub(crate) fn push(&mut self, block: StoredBlock) -> Result<Option<StoredBlock>, DecodeError> {
        if block.records.first() != Some(&(RecordKind::Part as u8)) {
            *self = Self::default();
            return Ok(Some(block));
        }
        let (index, total, bytes) =
            parse_part(&block.records).ok_or_else(|| DecodeError("invalid block part header".to_owned()))?;
        if index as usize != self.pending.0.len() {
            *self = Self::default();
            if index != 0 {
                return Ok(None);
            }
        }
        self.pending.push(self.records.len(), block.pos, block.records.len() - bytes.len());
        self.records.extend_from_slice(bytes);
        if index + 1 < total {
            return Ok(None);
        }
        self.joined = std::mem::take(&mut self.pending);
        Ok(Some(StoredBlock {
            first: Lsn(block.first.0.saturating_sub(index.into())),
            count: block.count.saturating_add(index),
            records: std::mem::take(&mut self.records).into(),
            ..block
        }))
    }

    /// Rewrites a record's body location to refer to the stored part that holds the body. The record must be
    /// from the block that `push` last returned.
    pub(crate) fn relocate(&self, record: &mut Record) {
        if let Record::Enqueue { body, .. }
        | Record::Append { body, .. }
        | Record::Put { body, .. }
        | Record::Move { body, .. }
        | Record::MoveEvent { body, .. } = record
            && let Body::InBlock { offset, len } = *body
            && let Some((block, offset)) = self.joined.locate(offset)
        {
            *body = Body::At(BodyRef { block, offset, len });
        }
    }
}

fn parse_part(records: &[u8]) -> Option<(u32, u32, &[u8])> {
    let mut rest = records.get(2..)?;
    if take_varint(&mut rest)? != rest.len() as u64 {
        return None;
    }
    let (index, rest) = rest.split_first_chunk()?;
    let (total, rest) = rest.split_first_chunk()?;
    let index = u32::from_le_bytes(*index);
    let total = u32::from_le_bytes(*total);
    (index < total).then_some((index, total, rest))
}
