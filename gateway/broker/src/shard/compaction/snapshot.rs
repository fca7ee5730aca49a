//! Writes a snapshot and releases the segments and blobs that it no longer refers to.

use framegate_storage::{Claim, Extent, Lsn, Pos, ShardStore, StoreError};

use super::erasure;
use super::trim::Trimmer;
use crate::clock::system_time_ms;
use crate::shard::command::SnapshotReport;
use crate::shard::log::ShardLog;
use crate::shard::log::segment_usage::SegmentUsage;
use crate::state::{Export, Frozen};

/// A snapshot is sized before it is written once the store has used its quota divided by this.
const SIZING_DIVISOR: u64 = 3;
/// A snapshot leaves its size divided by this to the blocks that are written meanwhile.
const MARGIN_DIVISOR: u64 = 8;

/// A frozen state that the compactor thread can write while the shard continues.
pub(super) struct Snapshot {
    /// The persistent state, which the snapshot stores.
    durable: Frozen,
    /// The state that does not survive a restart. It is not written, but its bodies must be retained.
    volatile: Frozen,
    /// The earlier states that backups are reading. Their bodies are retained too, but not relocated.
    pinned: Vec<Frozen>,
    /// The blobs that no pending publish had pinned when the state was frozen. Any reference to them is in
    /// `durable` or `volatile`, so an unreferenced one is safe to release.
    blobs: Vec<Extent>,
    /// The first LSN that the snapshot does not cover.
    end: Lsn,
    last_block: Pos,
    /// The bytes logged since the previous snapshot.
    new_bytes: u64,
    time_ms: u64,
    /// Whether a quota blocks the publishers, so that compaction tolerates no overhead.
    is_urgent: bool,
}

impl Snapshot {
    pub(super) fn freeze(
        log: &ShardLog,
        pinned: Vec<Frozen>,
        last_block: Pos,
        new_bytes: u64,
        time_ms: u64,
        is_urgent: bool,
    ) -> Self {
        Self {
            durable: log.logged().freeze(),
            volatile: log.volatile().freeze(),
            pinned,
            blobs: log.store().bodies(log.claim().shard),
            end: log.open_lsn(),
            last_block,
            new_bytes,
            time_ms,
            is_urgent,
        }
    }

    /// Returns the room that the snapshot needs, if the store's quota has less. It would fill the store, and then not
    /// even the removal that makes it smaller could be logged.
    fn needs_more_room(&self, store: &dyn ShardStore, claim: &Claim) -> Option<u64> {
        let capacity = store.capacity_bytes(claim.shard)?;
        let used = store.usage(claim.shard).disk_bytes;
        if used < capacity / SIZING_DIVISOR {
            return None;
        }
        let bytes: u64 = Export::new(self.durable.clone(), self.time_ms).map(|part| part.len() as u64).sum();
        Some(bytes + bytes / MARGIN_DIVISOR).filter(|needed| used + needed > capacity)
    }

    /// Writes the snapshot. `previous` is the replay position of the last snapshot, and is updated.
    pub(super) fn write(
        self,
        store: &dyn ShardStore,
        claim: &Claim,
        previous: &mut Option<Pos>,
        trimmer: &mut Trimmer,
    ) -> Result<SnapshotReport, StoreError> {
        if let needed_bytes @ Some(_) = self.needs_more_room(store, claim) {
            if let Err(error) = store.release_fallback(claim) {
                tracing::warn!(%error, "failed to free the older snapshot; will retry");
            }
            return Ok(SnapshotReport { needed_bytes, ..SnapshotReport::default() });
        }
        let replay_from = store.next_pos(claim.shard, self.last_block)?;
        store.put_snapshot(
            claim,
            self.end,
            replay_from,
            &mut Export::new(self.durable.clone(), self.time_ms),
        )?;

        let states = [&self.durable, &self.volatile];
        let segments = store.extents(claim.shard);
        let usage = SegmentUsage::new(&segments, &states);
        let mut report = SnapshotReport {
            entries: usage.entries,
            live_bytes: usage.live_bytes,
            ..SnapshotReport::default()
        };
        let pinned: Vec<_> = self.pinned.iter().collect();
        let unpinned = SegmentUsage::new(&segments, &pinned).unused(&segments, replay_from);
        // Only a later snapshot can release what a backup retains.
        report.needs_follow_up = !pinned.is_empty();
        for segment in usage.unused(&segments, replay_from) {
            if unpinned.binary_search_by_key(&segment.first, |extent| extent.first).is_err() {
                continue;
            }
            // The snapshot is valid even if this fails.
            if let Err(error) = store.release_extent(claim, segment) {
                tracing::warn!(%error, "failed to release an unused log segment; will retry");
                report.release_failures += 1;
                continue;
            }
            report.released_segments += 1;
            report.needs_follow_up |= previous.is_none_or(|previous| segment.end > previous);
        }
        if !self.blobs.is_empty() {
            let blobs = SegmentUsage::new(&self.blobs, &[&states[..], &pinned].concat()).live(&self.blobs);
            for (blob, _) in blobs.iter().filter(|(_, live_bytes)| *live_bytes == 0) {
                report.release_failures += u64::from(store.release_extent(claim, blob).is_err());
                report.needs_follow_up = true;
            }
        }
        let marks = &self.durable.to_erase;
        if segments == [Extent::WHOLE_LOG] {
            let interval = previous.unwrap_or(Pos(0))..replay_from;
            trimmer.trim((store, claim), (interval, self.new_bytes), (&states[..], &pinned[..]), &mut report);
        } else {
            let must_go = |segment: &Extent| erasure::is_marked(marks, segment);
            report.to_relocate =
                usage.select_for_relocation(&segments, replay_from, self.is_urgent, must_go, &states);
        }
        report.to_erase = erasure::advance(marks, &segments, replay_from, (store, claim));
        report.time_ms = system_time_ms();
        *previous = Some(replay_from);
        Ok(report)
    }
}
