//! Rebuilds the state from the newest intact snapshot and the log after it.

use std::time::Instant;

use framegate_storage::{BodyStatus, Lsn, Pos, ShardId, ShardStore, Snapshot, StoreError, StoredBlock};

use crate::record::{Joiner, Reader, Record};
use crate::state::{PAGE_VERSION, RecordLocation, State};

/// The number of record bytes to read at a time.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// An error that prevents a broker from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The store could not be claimed or recovered.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log contains a record that this version cannot decode.
    #[error("record {lsn} of the log cannot be read: {detail}")]
    Record {
        /// The record's log sequence number.
        lsn: u64,
        /// A description of the problem.
        detail: String,
    },
    /// Records are missing from the log.
    #[error("gap in the log: expected LSN {expected}, found {found}")]
    Gap {
        /// The LSN at which replay had to continue.
        expected: u64,
        /// The LSN of the next block, or of the end of the log.
        found: u64,
    },
    /// A stored policy cannot be decoded.
    #[error("cannot read the stored policy {key:?} of vhost {vhost:?}: {detail}")]
    Policy {
        /// The policy's vhost.
        vhost: String,
        /// The policy's key in the key-value store.
        key: String,
        /// A description of the problem.
        detail: String,
    },
    /// A thread could not be spawned.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// How much of the log one read returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Batch {
    /// The read returned at least `READ_BYTES`, so more blocks may follow.
    Full,
    /// The read reached the end of the log, which may have grown since.
    Partial,
    Empty,
}

/// The state after a prefix of the log.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) state: State,
    /// The timestamp of the newest block.
    pub(crate) time_ms: u64,
    /// When the newest block of a shared log was stored, if that is known without this node's system clock.
    pub(crate) stored_at: Option<Instant>,
    /// This node's system time minus the shared store's time.
    pub(crate) clock_skew_ms: i64,
    /// The first record that was read from the log rather than the snapshot.
    pub(crate) from: Lsn,
    /// The timestamp of the snapshot, or zero if there is none.
    pub(crate) snapshot_time_ms: u64,
    /// The LSN after the newest record.
    pub(crate) next: Lsn,
    /// The size of the records that were read from the log.
    pub(crate) log_bytes: u64,
    /// Whether the newest block after the snapshot marks a clean shutdown.
    pub(crate) clean: bool,
    /// The position at which replay continues.
    position: Pos,
    /// Reassembles a block that was written in parts.
    joiner: Joiner,
}

impl Recovered {
    pub(crate) fn empty(from: Lsn) -> Self {
        Self {
            state: State::default(),
            time_ms: 0,
            stored_at: None,
            clock_skew_ms: 0,
            from,
            snapshot_time_ms: 0,
            next: from,
            log_bytes: 0,
            clean: false,
            position: Pos(0),
            joiner: Joiner::default(),
        }
    }

    /// Loads a snapshot, or starts at the beginning of the log if there is none.
    pub(crate) fn from_snapshot(snapshot: Option<Snapshot>) -> Result<Self, StartError> {
        let Some(snapshot) = snapshot else { return Ok(Self::empty(Lsn(1))) };
        let mut recovered = Self { position: snapshot.replay_from, ..Self::empty(snapshot.upto) };
        for part in snapshot.parts {
            apply_page(&part?, &mut recovered)?;
        }
        Ok(recovered)
    }

    /// Reads and applies the next blocks. A storage error leaves the state unchanged.
    pub(crate) fn replay_batch(
        &mut self,
        store: &dyn ShardStore,
        shard: ShardId,
    ) -> Result<Batch, StartError> {
        let blocks = match store.read(shard, self.position, READ_BYTES) {
            // If the snapshot's position is missing, nothing was written after the snapshot. In a shared
            // store this stays an error, because it means that the owner has purged the position.
            Err(StoreError::NotFound { .. })
                if self.next == self.from && self.next > Lsn(1) && !store.caps().shared =>
            {
                Vec::new()
            }
            result => result?,
        };
        let Some(last) = blocks.last() else { return Ok(Batch::Empty) };
        self.position = store.next_pos(shard, last.pos)?;
        let bytes: usize = blocks.iter().map(|block| block.records.len()).sum();
        blocks.into_iter().try_for_each(|block| self.apply_block(block))?;
        Ok(if bytes < READ_BYTES { Batch::Partial } else { Batch::Full })
    }

    fn apply_block(&mut self, block: StoredBlock) -> Result<(), StartError> {
        let lsn = self.next.0;
        if block.first != self.next {
            return Err(StartError::Gap { expected: lsn, found: block.first.0 });
        }
        self.time_ms = block.time_ms;
        self.clean = block.flags.clean_shutdown;
        self.log_bytes += block.records.len() as u64;
        self.next = Lsn(lsn + u64::from(block.count));
        let joined = self.joiner.push(block).map_err(|e| StartError::Record { lsn, detail: e.0 })?;
        let Some(block) = joined else { return Ok(()) };
        let mut reader = Reader::new(&block.records);
        let mut lsn = block.first.0;
        while let Some(record) =
            reader.next(&self.state).map_err(|e| StartError::Record { lsn, detail: e.0 })?
        {
            if let Some(mut record) = record {
                self.joiner.relocate(&mut record);
                self.state.apply(record, RecordLocation { lsn: Lsn(lsn), block: block.pos.0, logged: true });
            }
            lsn += 1;
        }
        if lsn != self.next.0 {
            let detail =
                format!("expected {} records in the block, found {}", block.count, lsn - block.first.0);
            return Err(StartError::Record { lsn, detail });
        }
        Ok(())
    }
}

/// Loads the snapshot and replays the log. The store must be claimed or opened read-only.
pub(crate) fn load(store: &dyn ShardStore, shard: ShardId) -> Result<Recovered, StartError> {
    let mut recovered = Recovered::from_snapshot(store.snapshot(shard)?)?;
    // The owner of a shared log may append as fast as this reads.
    let is_end = |batch| batch == Batch::Empty || (batch == Batch::Partial && store.caps().shared);
    while !is_end(recovered.replay_batch(store, shard)?) {}
    Ok(recovered)
}

/// Replays the log from the beginning, ignoring snapshots.
#[cfg(test)]
pub(crate) fn load_log(store: &dyn ShardStore, shard: ShardId) -> Result<Recovered, StartError> {
    let mut recovered = Recovered::empty(Lsn(1));
    replay_from(store, shard, Pos(0), &mut recovered)?;
    Ok(recovered)
}

/// Checks that every message's body is stored. Returns the number whose body a repair discarded.
///
/// # Errors
/// The first missing or truncated file.
pub(crate) fn check_bodies(state: &State, store: &dyn ShardStore, shard: ShardId) -> Result<u64, StoreError> {
    let mut result = Ok(0);
    state.freeze().bodies(&mut |_, body| {
        let Ok(discarded) = &mut result else { return };
        match store.body_status(shard, body) {
            BodyStatus::Missing(error) => result = Err(error),
            BodyStatus::Discarded => *discarded += 1,
            _ => {}
        }
    });
    result
}

/// Loads the pages of a snapshot without a log.
#[cfg(test)]
pub(crate) fn load_pages(pages: impl Iterator<Item = bytes::Bytes>) -> Result<Recovered, StartError> {
    let mut recovered = Recovered::empty(Lsn(1));
    for page in pages {
        apply_page(&page, &mut recovered)?;
    }
    Ok(recovered)
}

pub(crate) fn apply_page(page: &[u8], recovered: &mut Recovered) -> Result<(), StartError> {
    let invalid = |lsn: Lsn, detail: String| {
        let detail = format!("invalid snapshot: {detail}");
        StartError::Record { lsn: lsn.0, detail }
    };
    match page.first() {
        Some(&PAGE_VERSION) => {}
        version => {
            let version = version.copied().unwrap_or(0);
            let detail = format!("unsupported page version {version}, expected {PAGE_VERSION}");
            return Err(invalid(recovered.from, detail));
        }
    }
    let mut reader = Reader::new(&page[1..]);
    let mut position = RecordLocation::of_snapshot(Lsn(0));
    while let Some(record) = reader.next(&recovered.state).map_err(|e| invalid(position.lsn, e.0))? {
        match record {
            Some(Record::OriginalLsn { lsn }) => position = RecordLocation::of_snapshot(lsn),
            Some(record) => {
                if let Record::SnapshotStart { time_ms, .. } = &record {
                    recovered.time_ms = *time_ms;
                    recovered.snapshot_time_ms = *time_ms;
                }
                recovered.state.apply(record, position);
            }
            None => {}
        }
    }
    Ok(())
}

/// Applies all blocks from the position `from` to `recovered`.
pub(crate) fn replay_from(
    store: &dyn ShardStore,
    shard: ShardId,
    from: Pos,
    recovered: &mut Recovered,
) -> Result<(), StartError> {
    recovered.position = from;
    while recovered.replay_batch(store, shard)? != Batch::Empty {}
    Ok(())
}
