//! Blocks, the atomic unit of the log, and references to the bodies stored in them.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::StoreError;
use crate::ids::{Epoch, Lsn, Pos};

/// A group of records that is appended atomically: a crash preserves all of them or none.
#[derive(Debug, Clone)]
pub struct Block {
    /// LSN of the first record: the previous block's `first` + `count`.
    pub first: Lsn,
    /// Number of records in `records`; at least 1.
    pub count: u32,
    /// Broker clock in ms since the Unix epoch; never decreasing over the log.
    pub time_ms: u64,
    /// The encoded records, in chunks. A large body has its own chunk, so that it is not copied.
    pub records: Vec<Bytes>,
    /// Whether the block must be synced before it is reported as durable.
    pub sync: bool,
    /// Flags stored with the block.
    pub flags: BlockFlags,
}

impl Block {
    /// Total length of `records` in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// True when there are no record bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.iter().all(Bytes::is_empty)
    }

    /// LSN of the last record of the block.
    #[must_use]
    pub fn last(&self) -> Lsn {
        Lsn(self.first.0 + u64::from(self.count) - 1)
    }
}

/// Flags of a block, as stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BlockFlags {
    /// The last block of an orderly stop. Recovery treats the log after it as empty.
    pub clean_shutdown: bool,
}

/// A block that was read from the log.
#[derive(Debug, Clone)]
pub struct StoredBlock {
    /// Position in the log.
    pub pos: Pos,
    /// Epoch of the owner that wrote it.
    pub epoch: Epoch,
    /// LSN of the first record.
    pub first: Lsn,
    /// Number of records.
    pub count: u32,
    /// Broker time at creation, in ms since the Unix epoch.
    pub time_ms: u64,
    /// Flags stored with the block.
    pub flags: BlockFlags,
    /// The encoded records.
    pub records: Bytes,
}

/// The location of a message body within a block or a separately stored body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BodyRef {
    /// Position of the block or the separately stored body.
    pub block: Pos,
    /// Offset of the first byte within the block's record bytes.
    pub offset: u32,
    /// Length in bytes.
    pub len: u32,
}

/// A durable body stored outside the log. The store retains it while this value or a clone exists, even if no
/// record refers to it.
#[derive(Debug, Clone)]
pub struct StoredBody {
    /// The location that later records can refer to.
    pub at: BodyRef,
    /// A reference count shared with the store, which uses it to detect that the body is unpinned.
    pub pin: Arc<()>,
}

/// Whether a store still holds a body.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum BodyStatus {
    /// No problem is known. The content was not checked.
    Stored,
    /// A repair discarded the body, so its message may be removed.
    Discarded,
    /// The body should exist but does not. The error names the file.
    Missing(StoreError),
}
