//! Erases the bodies of removed events from the store.
//!
//! A removal marks the segments that hold the bodies. Successive snapshots then close the open segment, relocate the
//! live bodies of the marked ones, release them, and discard the copies that the store keeps for reuse. The marks are
//! logged, so erasure continues after a restart.

use framegate_storage::{BodyRef, Claim, Extent, Pos, ShardStore};

use crate::shard::log::segment_usage::find_segment;
use crate::state::RangeSet;

/// Ends the mark of the open segment, whose real end is not known yet. It also covers the open block and blobs.
const OPEN_END: u64 = u64::MAX;

/// Adds the segments that hold `bodies` to `marks`. A store without segments cannot erase.
pub(super) fn mark(marks: &mut RangeSet, segments: &[Extent], bodies: impl Iterator<Item = BodyRef>) {
    if segments == [Extent::WHOLE_LOG] {
        return;
    }
    let open_first = segments.last().map_or(0, |segment| segment.end.0);
    let mut hint = 0;
    for body in bodies {
        let found = find_segment(segments, body.block, hint);
        hint = found.unwrap_or(hint);
        let (first, end) =
            found.map_or((open_first, OPEN_END), |at| (segments[at].first.0, segments[at].end.0));
        if marks.next_free(first) < end {
            marks.insert(first, end);
        }
    }
}

/// Logs that no marked segment is left.
pub(super) fn report_end(store: &dyn ShardStore) {
    if store.can_erase() {
        tracing::info!("erased the removed events from the storage");
    } else {
        let storage = store.name();
        tracing::info!(
            storage,
            "deleted the removed events from the storage, whose files may still hold them"
        );
    }
}

pub(super) fn is_marked(marks: &RangeSet, segment: &Extent) -> bool {
    marks.iter().any(|(first, end)| first < segment.end.0 && segment.first.0 < end)
}

/// Returns the marks that remain after a snapshot that ends at `replay_from`.
pub(super) fn advance(
    marks: &RangeSet,
    segments: &[Extent],
    replay_from: Pos,
    (store, claim): (&dyn ShardStore, &Claim),
) -> RangeSet {
    let mut remaining = RangeSet::default();
    if marks.len() == 0 || segments == [Extent::WHOLE_LOG] {
        return remaining;
    }
    for (first, end) in marks.iter() {
        if end == OPEN_END {
            remaining.insert(first, replay_from.0);
        } else {
            for segment in segments {
                remaining.insert(first.max(segment.first.0), end.min(segment.end.0));
            }
        }
    }
    if remaining != *marks
        && let Err(error) = store.scrub(claim)
    {
        tracing::warn!(%error, "failed to erase removed events; will retry");
        return marks.clone();
    }
    remaining
}
