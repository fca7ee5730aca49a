//! Frees the space of a store without extents, which can only drop the start of its log.
//!
//! One old body would retain everything after it, so a *sweep* relocates all bodies that precede a snapshot.

use std::ops::Range;

use framegate_storage::{Claim, Pos, ShardStore};

use crate::shard::command::SnapshotReport;
use crate::shard::log::segment_usage::select_bodies;
use crate::state::Frozen;

/// Less space than this causes neither a sweep nor an early snapshot.
const WASTE_BYTES_MIN: u64 = 1024 * 1024;

#[derive(Clone, Default)]
pub(super) struct Trimmer {
    /// The bodies below this position are being relocated.
    sweep_end: u64,
    /// The bytes logged since the last sweep began. `None` before the first snapshot.
    logged_bytes: Option<u64>,
}

impl Trimmer {
    /// Trims the log after a snapshot. `interval` spans the replay positions of the previous snapshot, or zero,
    /// and of this one. It has `interval_bytes` of records.
    pub(super) fn trim(
        &mut self,
        (store, claim): (&dyn ShardStore, &Claim),
        (interval, interval_bytes): (Range<Pos>, u64),
        (states, pinned): (&[&Frozen], &[&Frozen]),
        report: &mut SnapshotReport,
    ) {
        let mut oldest = interval.end;
        for state in states.iter().chain(pinned) {
            state.bodies(&mut |_, body| oldest = oldest.min(body.block));
        }
        // The store falls back to the previous snapshot if this one is damaged.
        let before = oldest.min(interval.start);
        if before > Pos(0)
            && let Err(error) = store.trim(claim, before)
        {
            tracing::warn!(%error, "failed to trim the log; will retry");
            report.release_failures += 1;
        }

        let log_bytes = store.usage(claim.shard).log_bytes;
        let new_bytes = if self.logged_bytes.is_some() { interval_bytes } else { log_bytes };
        report.needs_follow_up |= oldest > interval.start && new_bytes >= WASTE_BYTES_MIN;
        // Counting the logged bytes bounds the write amplification, even if the store frees nothing.
        let logged_bytes = self.logged_bytes.get_or_insert(0);
        *logged_bytes += new_bytes;
        if log_bytes.min(*logged_bytes) >= 2 * report.live_bytes + WASTE_BYTES_MIN {
            self.sweep_end = interval.end.0;
            *logged_bytes = 0;
        }
        if oldest.0 >= self.sweep_end {
            return;
        }
        let blob_bytes_min = store.caps().body_bytes_min;
        report.to_relocate = select_bodies(states, |body| {
            body.block.0 < self.sweep_end && (body.len as usize) < blob_bytes_min
        });
    }
}
