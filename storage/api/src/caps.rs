//! Backend capabilities and space usage.

use crate::ids::Pos;

/// Fixed properties of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caps {
    /// Maximum size of a block's records, in bytes. A server needs at least 8 KiB. The broker refuses a message,
    /// job or stored value that does not fit one block, even if the backend has `put_body`.
    ///
    /// If it decreases, the store must still read its larger blocks. Compaction cannot move a body that no longer
    /// fits, so that body retains its extent until it is removed.
    pub block_bytes_max: usize,
    /// Bodies of at least this size are stored with `put_body`, so that they do not delay later blocks.
    /// `usize::MAX` disables this.
    pub body_bytes_min: usize,
    /// Number of in-flight blocks at which the broker batches further records instead of appending.
    pub pipelining: usize,
    /// Whether several processes can own shards of this store. If so, only durable messages are delivered.
    pub shared: bool,
    /// Whether a synced block survives a process kill.
    pub durable: bool,
}

/// A range of the log that is reclaimed as a unit, such as a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// Start position, inclusive.
    pub first: Pos,
    /// End position, exclusive.
    pub end: Pos,
    /// Bytes freed by reclaiming the extent.
    pub bytes: u64,
}

impl Extent {
    /// The only extent of a backend that does not divide its log.
    pub const WHOLE_LOG: Self = Self { first: Pos(0), end: Pos(u64::MAX), bytes: 0 };
}

/// Space usage and I/O counters of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Bytes on disk, preallocated space included.
    pub disk_bytes: u64,
    /// Bytes of blocks that can still be read.
    pub log_bytes: u64,
    /// Number of segments or their equivalent.
    pub segments: u64,
    /// Free bytes on the file system or within a quota, if known.
    pub free_bytes: Option<u64>,
    /// Blocks that are appended but not yet reported as durable.
    pub blocks_in_flight: u64,
    /// Syncs since the claim.
    pub syncs: u64,
    /// Group writes since the claim.
    pub writes: u64,
    /// Bytes of blocks and bodies written to files since the store was opened.
    pub bytes_written: u64,
    /// Bytes read from files to fetch bodies since the store was opened.
    pub bytes_read: u64,
}
