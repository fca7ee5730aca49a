//! The stored format of messages. Integers are little-endian.
//!
//! ```text
//! message header                                  block header
//!  0  magic "FG"          24  generation    u64    0  length of the records  u32
//!  2  version      u16    32  next LSN      u64    4  number of records      u32
//!  4  crc32c of    u32    40  extent        u64    8  first LSN              u64
//!     bytes 8..           48  extent bytes  u64   16  time in ms             u64
//!  8  sequence     u64    56  continued     u32   24  flags                  u8
//! 16  epoch        u64    60  flags         u32
//! ```
//!
//! Every header describes the whole log up to and including its message, so a new owner only needs the last
//! message. A block that does not fit fills its message and continues in the next ones. The bodies of claims,
//! heartbeats and snapshot commits are JSON.
//!
//! An extent is a run of log messages that share a subject and are purged together.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use framegate_storage::{Block, BlockFlags, Epoch, Generation, LogStatus, Lsn, Pos};
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u16 = 1;
const MAGIC: &[u8] = b"FG";
/// The low bits of a position hold the offset in a message, and the high bits hold its sequence.
const OFFSET_BITS: u32 = 19;
pub(crate) const HEADER_BYTES: usize = 64;
pub(crate) const BLOCK_HEADER_BYTES: usize = 25;
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << OFFSET_BITS;
pub(crate) const BODY_BYTES_MAX: usize = MESSAGE_BYTES_MAX - HEADER_BYTES;

const FLAG_CLEAN: u32 = 1;
const FLAG_ADOPTING: u32 = 2;

/// Subjects and filters, relative to the shard's prefix.
pub(crate) mod subject {
    pub(crate) const CLAIM: &str = "claim";
    pub(crate) const HEARTBEAT: &str = "beat";
    pub(crate) const SNAPSHOT: &str = "snapshot";
    pub(crate) const LOGS: &str = "log.*";
    pub(crate) const PARTS: &str = "part.*";
    /// A request subject that is not part of the stream. The owner replies on it while a full stream prevents
    /// it from renewing its lease.
    pub(crate) const FULL: &str = "full";

    pub(crate) fn log(extent: u64) -> String {
        format!("log.{extent}")
    }

    pub(crate) fn part(lsn: u64) -> String {
        format!("part.{lsn}")
    }
}

/// Returns the position of the block at `offset` in the body of a message.
pub(crate) fn position(sequence: u64, offset: usize) -> Pos {
    Pos(sequence << OFFSET_BITS | offset as u64)
}

/// Returns the sequence of the message in which the block at `pos` starts.
pub(crate) fn sequence_of(pos: Pos) -> u64 {
    pos.0 >> OFFSET_BITS
}

/// Returns the sequence and body offset of byte `index` of the records of the block at `pos`.
pub(crate) fn locate(pos: Pos, index: usize) -> (u64, usize) {
    let offset = (pos.0 % (1 << OFFSET_BITS)) as usize + BLOCK_HEADER_BYTES + index;
    (sequence_of(pos) + (offset / BODY_BYTES_MAX) as u64, offset % BODY_BYTES_MAX)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Header {
    pub(crate) sequence: u64,
    pub(crate) epoch: Epoch,
    pub(crate) generation: Generation,
    /// The LSN after the last complete block.
    pub(crate) next: Lsn,
    /// The first sequence of the open extent, or 0 before the first block.
    pub(crate) extent: u64,
    pub(crate) extent_bytes: u64,
    /// The number of leading body bytes that belong to a block of the previous message.
    pub(crate) continued: u32,
    /// Whether the log is empty or ends with a clean-shutdown block.
    pub(crate) clean: bool,
    /// Whether a migration into the stream is unfinished.
    pub(crate) adopting: bool,
}

impl Header {
    pub(crate) fn status(&self) -> LogStatus {
        match self.next {
            _ if self.adopting => LogStatus::Unfinished,
            Lsn(1) => LogStatus::Empty,
            _ => LogStatus::Ready(self.generation),
        }
    }

    /// Returns the payload of a message with this header.
    pub(crate) fn encode(&self, body: &[Bytes]) -> Bytes {
        let mut out = BytesMut::with_capacity(HEADER_BYTES + body.iter().map(Bytes::len).sum::<usize>());
        out.put_slice(MAGIC);
        out.put_u16_le(VERSION);
        out.put_u32_le(0);
        for field in
            [self.sequence, self.epoch.0, self.generation.0, self.next.0, self.extent, self.extent_bytes]
        {
            out.put_u64_le(field);
        }
        out.put_u32_le(self.continued);
        out.put_u32_le((u32::from(self.clean) * FLAG_CLEAN) | (u32::from(self.adopting) * FLAG_ADOPTING));
        body.iter().for_each(|chunk| out.put_slice(chunk));
        let crc = crc32c::crc32c(&out[8..]);
        out[4..8].copy_from_slice(&crc.to_le_bytes());
        out.freeze()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    Version(u16),
    Corrupt(&'static str),
}

/// A verified message.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) header: Header,
    pub(crate) body: Bytes,
}

impl Message {
    /// Decodes the payload stored at `sequence`. Copies the body, which would otherwise pin a receive buffer.
    pub(crate) fn decode(sequence: u64, payload: &[u8]) -> Result<Self, DecodeError> {
        let foreign = DecodeError::Corrupt("the message was not written by framegate");
        let mut input = payload.strip_prefix(MAGIC).filter(|rest| rest.len() >= 2).ok_or(foreign)?;
        match input.get_u16_le() {
            VERSION => {}
            0 => return Err(DecodeError::Corrupt("invalid format version 0")),
            newer => return Err(DecodeError::Version(newer)),
        }
        if payload.len() < HEADER_BYTES || input.get_u32_le() != crc32c::crc32c(input) {
            return Err(DecodeError::Corrupt("the checksum does not match"));
        }
        let mut header = Header {
            sequence: input.get_u64_le(),
            epoch: Epoch(input.get_u64_le()),
            generation: Generation(input.get_u64_le()),
            next: Lsn(input.get_u64_le()),
            extent: input.get_u64_le(),
            extent_bytes: input.get_u64_le(),
            continued: input.get_u32_le(),
            ..Header::default()
        };
        let flags = input.get_u32_le();
        header.clean = flags & FLAG_CLEAN != 0;
        header.adopting = flags & FLAG_ADOPTING != 0;
        if header.sequence != sequence {
            return Err(DecodeError::Corrupt("the message was written for another sequence"));
        }
        if flags & !(FLAG_CLEAN | FLAG_ADOPTING) != 0
            || header.continued as usize > input.len()
            || header.next.0 == 0
        {
            return Err(DecodeError::Corrupt("invalid message header"));
        }
        Ok(Self { header, body: Bytes::copy_from_slice(input) })
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct BlockHeader {
    pub(crate) pos: Pos,
    pub(crate) len: usize,
    pub(crate) count: u32,
    pub(crate) first: Lsn,
    pub(crate) time_ms: u64,
    pub(crate) flags: BlockFlags,
}

pub(crate) fn encode_block_header(block: &Block) -> Bytes {
    let mut out = BytesMut::with_capacity(BLOCK_HEADER_BYTES);
    out.put_u32_le(block.len() as u32);
    out.put_u32_le(block.count);
    out.put_u64_le(block.first.0);
    out.put_u64_le(block.time_ms);
    out.put_u8(u8::from(block.flags.clean_shutdown));
    out.freeze()
}

/// Returns the first LSN of the block with which `body` starts.
pub(crate) fn first_lsn(body: &[u8]) -> Option<Lsn> {
    body.get(8..16).map(|mut field| Lsn(field.get_u64_le()))
}

/// A message of the log, with an index of the blocks that start in it.
pub(crate) struct LogMessage {
    pub(crate) header: Header,
    pub(crate) body: Bytes,
    pub(crate) blocks: Vec<BlockHeader>,
}

impl LogMessage {
    pub(crate) fn new(Message { header, body }: Message) -> Self {
        let mut blocks = Vec::new();
        let mut offset = header.continued as usize;
        while let Some(mut input) = body.get(offset..offset + BLOCK_HEADER_BYTES) {
            let block = BlockHeader {
                pos: position(header.sequence, offset),
                len: input.get_u32_le() as usize,
                count: input.get_u32_le(),
                first: Lsn(input.get_u64_le()),
                time_ms: input.get_u64_le(),
                flags: BlockFlags { clean_shutdown: input.get_u8() != 0 },
            };
            offset += BLOCK_HEADER_BYTES + block.len;
            blocks.push(block);
        }
        Self { header, body, blocks }
    }

    pub(crate) fn block(&self, pos: Pos) -> Option<BlockHeader> {
        self.blocks.binary_search_by_key(&pos, |block| block.pos).ok().map(|index| self.blocks[index])
    }

    /// Returns the part of a block's records that is in this message.
    pub(crate) fn records(&self, block: &BlockHeader) -> Bytes {
        match locate(block.pos, 0) {
            (sequence, _) if sequence != self.header.sequence => Bytes::new(),
            (_, start) => self.body.slice(start..self.body.len().min(start + block.len)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ClaimBody {
    pub(crate) node: String,
    pub(crate) address: Option<String>,
    #[serde(default)]
    pub(crate) config_digest: String,
    #[serde(default)]
    pub(crate) settings: String,
    pub(crate) lease_ms: u64,
    /// Random, so that contenders with equal options can tell whose claim was stored.
    pub(crate) nonce: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct HeartbeatBody {
    pub(crate) released: bool,
    pub(crate) successor: Option<String>,
}

/// Commits a snapshot. Its messages hold the parts in order, each preceded by its length as a `u64`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotBody {
    pub(crate) upto: u64,
    pub(crate) replay_from: u64,
    /// The sequences of the first and last message.
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) messages: usize,
}

pub(crate) fn to_json(body: &impl Serialize) -> Bytes {
    serde_json::to_vec(body).expect("all keys are strings").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_and_misplaced_messages_are_rejected() {
        let header = Header { sequence: 7, next: Lsn(9), continued: 2, adopting: true, ..Header::default() };
        let payload = header.encode(&["ab".into(), "c".into()]);
        let decoded = Message::decode(7, &payload).unwrap();
        assert_eq!((decoded.header, decoded.body), (header, "abc".into()));
        assert!(Message::decode(8, &payload).is_err());
        for bit in 0..payload.len() * 8 {
            let mut damaged = payload.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Message::decode(7, &damaged).is_err(), "bit {bit}");
            assert!(Message::decode(7, &payload[..bit / 8]).is_err(), "{} bytes", bit / 8);
        }
        assert_eq!(Message::decode(7, b"FG\x02\0").unwrap_err(), DecodeError::Version(2));
    }
}
