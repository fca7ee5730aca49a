//! The queue between `append` and the committer. Blocks get their position here, before any I/O.

use std::collections::VecDeque;
use std::sync::Arc;

use framegate_storage::{Block, BlockFlags, Claim, Epoch, Lsn, Pos, StoreError};

use crate::batch::BATCH_BYTES;
use crate::header::HEADER_BYTES;
use crate::names::pack;
use crate::options::Options;
use crate::pending::Pending;

/// Space reserved after each block for a sync mark (an empty block that records how far the log is synced)
/// and the 4-byte end marker.
const TAIL_BYTES: u64 = BATCH_BYTES + 4;

#[derive(Debug, Clone)]
pub(crate) enum Phase {
    /// Not claimed, or shut down.
    Closed,
    /// Claimed by the owner of `State::epoch`.
    Open,
    /// A write or sync failed permanently.
    Failed(StoreError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Running,
    /// Write and sync everything first.
    Drain,
    /// Stop immediately and drop pending blocks.
    Abandon,
}

/// The location of the next block.
#[derive(Debug, Clone, Copy, Default)]
struct WritePosition {
    segment: u32,
    offset: u64,
    /// Zero until this claim starts its first segment.
    capacity: u64,
}

pub(crate) struct State {
    pub(crate) phase: Phase,
    pub(crate) epoch: Epoch,
    pub(crate) stop: Stop,
    /// Whether the committer waits for work, and no append has woken it yet.
    pub(crate) idle: bool,
    /// Whether a thread has begun to wait for a sync since the last one.
    pub(crate) is_sync_awaited: bool,
    /// Blocks that are not yet reported, oldest first.
    pub(crate) pending: VecDeque<Arc<Pending>>,
    /// The highest LSN for which a sync was requested.
    pub(crate) sync_requested: Lsn,
    /// The highest LSN on stable storage.
    pub(crate) synced: Lsn,
    /// The LSN at which the next block must start.
    next: Lsn,
    tail: WritePosition,
    /// Whether the next block starts a new segment, even if it would fit.
    is_segment_ended: bool,
    /// Size of the next segment.
    pub(crate) next_capacity: u64,
    /// Flags of the last block appended.
    pub(crate) last_flags: BlockFlags,
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            phase: Phase::Closed,
            epoch: Epoch(0),
            stop: Stop::Running,
            idle: false,
            is_sync_awaited: false,
            pending: VecDeque::new(),
            sync_requested: Lsn(0),
            synced: Lsn(0),
            next: Lsn(1),
            tail: WritePosition::default(),
            is_segment_ended: false,
            next_capacity: 0,
            last_flags: BlockFlags::default(),
        }
    }

    /// Resets the state for a new claim, whose first block starts segment `last_segment + 1`.
    pub(crate) fn open(
        &mut self,
        options: &Options,
        epoch: Epoch,
        next: Lsn,
        last_segment: u32,
        clean: bool,
    ) {
        *self = Self {
            phase: Phase::Open,
            epoch,
            synced: Lsn(next.0 - 1),
            next,
            tail: WritePosition { segment: last_segment, ..WritePosition::default() },
            next_capacity: options.capacity(0),
            last_flags: BlockFlags { clean_shutdown: clean },
            ..Self::new()
        };
    }

    /// Checks that `claim` may still modify the shard.
    pub(crate) fn check(&self, claim: &Claim, options: &Options) -> Result<(), StoreError> {
        if claim.epoch != self.epoch {
            return Err(StoreError::Fenced { current: self.epoch });
        }
        match &self.phase {
            Phase::Open => Ok(()),
            Phase::Failed(error) => Err(error.clone()),
            Phase::Closed => Err(append_error(options, "the journal is shut down".to_owned())),
        }
    }

    pub(crate) fn append(
        &mut self,
        options: &Options,
        claim: &Claim,
        block: Block,
    ) -> Result<Pos, StoreError> {
        self.check(claim, options)?;
        if self.stop != Stop::Running {
            return Err(append_error(options, "the journal is shutting down".to_owned()));
        }
        let len = block.len();
        if len > options.block_bytes_max {
            return Err(StoreError::TooLarge { len, max: options.block_bytes_max });
        }
        if block.count == 0 || block.first != self.next {
            let Block { first, count, .. } = block;
            let detail = format!("block of {count} records starts at LSN {first}, expected {}", self.next);
            return Err(append_error(options, detail));
        }
        let stored = BATCH_BYTES + len as u64;
        if self.is_segment_ended || self.tail.offset + stored + TAIL_BYTES > self.tail.capacity {
            self.roll(stored);
        }
        self.next = Lsn(block.last().0 + 1);
        self.last_flags = block.flags;
        Ok(self.push(block, stored))
    }

    pub(crate) fn end_segment(&mut self) {
        self.is_segment_ended = true;
    }

    /// Queues a sync mark in the space that `append` reserved.
    pub(crate) fn push_mark(&mut self, time_ms: u64) {
        debug_assert!(
            self.tail.offset + BATCH_BYTES + 4 <= self.tail.capacity,
            "append reserves space for a mark"
        );
        let block = Block {
            first: self.next,
            count: 0,
            time_ms,
            records: Vec::new(),
            sync: false,
            flags: BlockFlags::default(),
        };
        self.push(block, BATCH_BYTES);
    }

    fn push(&mut self, block: Block, stored: u64) -> Pos {
        let WritePosition { segment, offset, capacity, .. } = self.tail;
        let pos = pack(segment, offset);
        self.tail.offset += stored;
        self.pending.push_back(Arc::new(Pending { pos, segment, offset, capacity, block }));
        pos
    }

    /// Starts the next segment, enlarging it if the block would not fit.
    fn roll(&mut self, stored: u64) {
        let needed = HEADER_BYTES + stored + TAIL_BYTES;
        self.is_segment_ended = false;
        self.tail.segment += 1;
        self.tail.offset = HEADER_BYTES;
        self.tail.capacity = needed.max(self.next_capacity);
    }

    /// Returns the pending block at `pos`.
    pub(crate) fn find(&self, pos: Pos) -> Option<Arc<Pending>> {
        let index = self.pending.binary_search_by_key(&pos, |pending| pending.pos).ok()?;
        self.pending.get(index).filter(|pending| !pending.is_mark()).cloned()
    }
}

pub(crate) fn append_error(options: &Options, detail: String) -> StoreError {
    StoreError::Io { action: "append to", path: options.dir.clone(), detail }
}
