//! The interface that every backend implements.

use bytes::Bytes;

use crate::block::{Block, BodyRef, BodyStatus, StoredBlock, StoredBody};
use crate::caps::{Caps, Extent, Usage};
use crate::error::{Resource, StoreError};
use crate::ids::{Epoch, Generation, Lsn, Pos, ShardId};
use crate::ownership::Ownership;

/// A notification from the backend to the owner of a shard. Reports arrive in log order.
#[derive(Debug, Clone)]
pub enum Report {
    /// All blocks up to `upto` are written, and synced if they requested it.
    Durable {
        /// Last record of the newest such block.
        upto: Lsn,
    },
    /// The disk is full. The block stays queued and is written when space is available.
    Full(StoreError),
    /// Space is available again after `Full`.
    Room,
    /// The shard has failed, and blocks after the last `Durable` report may be lost. Reported once.
    Failed(StoreError),
}

/// Receives reports. Called from one backend thread at a time; must not block.
pub type ReportFn = Box<dyn FnMut(Report) + Send>;

/// The right to append to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The shard.
    pub shard: ShardId,
    /// Fencing token of this ownership.
    pub epoch: Epoch,
    /// The store's identifier, which is stable across restarts.
    pub generation: Generation,
    /// LSN that the first appended block must start with.
    pub next: Lsn,
    /// Whether the log ended with a clean-shutdown block (true for an empty log).
    pub clean: bool,
}

/// What a store holds for a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogStatus {
    /// No block was ever written.
    Empty,
    /// [`ShardStore::adopt`] was not followed by [`ShardStore::finish_adoption`].
    Unfinished,
    /// A log with this identifier.
    Ready(Generation),
}

/// A stored snapshot: covers every record below `upto`.
pub struct Snapshot {
    /// First LSN that is not covered.
    pub upto: Lsn,
    /// The position at which replay continues after the snapshot.
    pub replay_from: Pos,
    /// The content, in order. All parts are verified before the first is returned.
    pub parts: Box<dyn Iterator<Item = Result<Bytes, StoreError>> + Send>,
}

/// A storage backend with one log per shard, shared by the broker, its reader pool and offline tools.
///
/// # Examples
///
/// ```
/// use framegate_storage::{Block, BlockFlags, Report, ShardId, ShardStore};
///
/// let store = framegate_storage_memory::MemoryStore::new();
/// let (sender, reports) = std::sync::mpsc::channel();
/// let claim = store.claim(ShardId(0), Box::new(move |report| drop(sender.send(report))))?;
///
/// let records = vec!["record".into()];
/// let flags = BlockFlags::default();
/// let block = Block { first: claim.next, count: 1, time_ms: 1, records, sync: true, flags };
/// let pos = store.append(&claim, block)?;
///
/// assert!(matches!(reports.recv()?, Report::Durable { .. }));
/// assert_eq!(store.read(claim.shard, pos, 1024)?[0].records, "record");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait ShardStore: Send + Sync + 'static {
    /// Returns the backend's name for logs and metrics.
    fn name(&self) -> &'static str;

    /// Returns the backend's capabilities.
    fn caps(&self) -> Caps;

    /// Recovers the log and becomes the only writer of `shard`. Blocks the calling thread.
    ///
    /// Recovery truncates a torn tail and fails on corruption. Afterwards, no append of an older epoch can
    /// succeed. `report` receives the progress of this claim's appends.
    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError>;

    /// Queues a block and returns its position, without waiting for the disk.
    ///
    /// Blocks are stored in call order, and `block.first` must follow the previous block's last LSN. If a
    /// block fails, so do all later blocks of the claim.
    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError>;

    /// Reads written blocks starting at `from` until `bytes_max` is reached. Blocks the calling thread.
    ///
    /// `Pos(0)` selects the oldest block. The result is empty only at the end of the log.
    fn read(&self, shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError>;

    /// Returns the position after the block at `pos`, for continuing a `read`.
    fn next_pos(&self, shard: ShardId, pos: Pos) -> Result<Pos, StoreError>;

    /// Reads bodies, including those in unwritten blocks, and returns one result per reference. Blocks the
    /// calling thread.
    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>>;

    /// Checks that a body exists, without reading it. The broker calls this for every message at startup, and
    /// after a failed `fetch`.
    fn body_status(&self, _shard: ShardId, _at: BodyRef) -> BodyStatus {
        BodyStatus::Stored
    }

    /// Stores a body outside the log and blocks until it is durable. Concurrent appends are not delayed.
    ///
    /// # Errors
    /// `Full` if there is no space, in which case nothing is stored. Any other error is fatal for the shard.
    fn put_body(&self, _claim: &Claim, _body: &Bytes) -> Result<StoredBody, StoreError> {
        Err(StoreError::Full { what: Resource::Disk })
    }

    /// Lists the separately stored bodies that no [`StoredBody`] pins, in position order. Pass unreferenced
    /// ones to `release_extent`. Does not block.
    fn bodies(&self, _shard: ShardId) -> Vec<Extent> {
        Vec::new()
    }

    /// Marks blocks below the older snapshot as dead. Idempotent; space may be reclaimed later.
    fn release(&self, claim: &Claim, dead: &[Pos]) -> Result<(), StoreError>;

    /// Lists the closed extents of the log, oldest first. Does not block.
    ///
    /// The default is [`Extent::WHOLE_LOG`], for which the broker frees space with `trim`. It first appends the
    /// live bodies again if they are less than half of [`Usage::log_bytes`].
    fn extents(&self, _shard: ShardId) -> Vec<Extent> {
        vec![Extent::WHOLE_LOG]
    }

    /// Marks all of `extent` as dead. Idempotent; space is reclaimed once it lies below the older snapshot.
    fn release_extent(&self, _claim: &Claim, _extent: &Extent) -> Result<(), StoreError> {
        Ok(())
    }

    /// Discards the copies of reclaimed extents that the store keeps for reuse, and makes the next block start a new
    /// extent. The broker calls it to erase removed events. Blocks the calling thread.
    fn scrub(&self, _claim: &Claim) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns whether the store's files have no copy of a reclaimed extent after `scrub`. Only then does the broker
    /// report removed events as erased.
    fn can_erase(&self) -> bool {
        false
    }

    /// Declares that nothing below `before` will be read again. Monotonic and idempotent.
    fn trim(&self, claim: &Claim, before: Pos) -> Result<(), StoreError>;

    /// Atomically stores a snapshot of all records below `upto`. Blocks until the snapshot and those records
    /// are synced. The previous snapshot is retained as a fallback.
    ///
    /// `replay_from` is the position of the block that starts at `upto`, or the end of the log.
    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), StoreError>;

    /// Frees the previous snapshot and the log that only it needs, because a quota has no room for a further one.
    /// Keeps them if the newest snapshot is damaged. Blocks the calling thread.
    fn release_fallback(&self, _claim: &Claim) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the newest intact snapshot, if any. Blocks the calling thread.
    fn snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StoreError>;

    /// Returns space usage and I/O counters.
    fn usage(&self, shard: ShardId) -> Usage;

    /// Returns the size to which a quota lets the shard grow, if there is one. The broker then scales its
    /// reserve and its snapshot interval to it, and admits no more than [`Usage::free_bytes`]. Does not block.
    fn capacity_bytes(&self, _shard: ShardId) -> Option<u64> {
        None
    }

    /// Returns the lease operations of a store that several processes share.
    fn ownership(&self) -> Option<&dyn Ownership> {
        None
    }

    /// Returns what the store holds, without claiming it. Blocks the calling thread.
    fn status(&self, _shard: ShardId) -> Result<LogStatus, StoreError> {
        Err(StoreError::Unsupported { operation: "migration" })
    }

    /// Makes an empty, unclaimed store continue the log of another: the next claim has this `generation` and
    /// starts at `next`. Blocks the calling thread.
    ///
    /// Until `finish_adoption`, only this handle can claim the store. Others get `Unfinished`.
    ///
    /// # Errors
    /// `NotEmpty` if the store holds a log, and `Unfinished` if it cannot discard an earlier attempt.
    fn adopt(&self, _shard: ShardId, _generation: Generation, _next: Lsn) -> Result<(), StoreError> {
        Err(StoreError::Unsupported { operation: "migration" })
    }

    /// Marks an adopted store as complete. Call it after `put_snapshot`. Blocks the calling thread.
    fn finish_adoption(&self, _claim: &Claim) -> Result<(), StoreError> {
        Err(StoreError::Unsupported { operation: "migration" })
    }

    /// Flushes queued blocks and waits for the backend's threads to stop. Later appends fail.
    fn shutdown(&self) -> Result<(), StoreError>;

    /// Releases what would keep others from opening the storage, such as a file lock, although handles to this
    /// store remain. Call it after [`shutdown`](Self::shutdown). The store cannot be claimed afterwards.
    fn close(&self) {}
}
