//! Measures the live bytes in each log segment, and selects the segments to compact.
//!
//! A body is *live* while the state refers to it. An `Extent` is the range of log positions in one segment.

use framegate_storage::{BodyRef, Extent, Pos};

use crate::state::{BodyOwner, Frozen};

/// The maximum number of bodies to relocate per snapshot.
const RELOCATIONS_MAX: usize = 256 * 1024;

/// A stored body and the message or event that refers to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LiveBody {
    pub(crate) owner: BodyOwner,
    pub(crate) body: BodyRef,
}

/// How much of each segment the state still refers to. Methods take the extents that were passed to `new`.
#[derive(Debug, Default)]
pub(crate) struct SegmentUsage {
    /// The number of stored messages and events.
    pub(crate) entries: u64,
    /// Their total size, including the active segment. A shared body counts once per reference.
    pub(crate) live_bytes: u64,
    per_segment: Vec<u64>,
}

impl SegmentUsage {
    pub(crate) fn new(extents: &[Extent], states: &[&Frozen]) -> Self {
        let mut usage = Self { per_segment: vec![0; extents.len()], ..Self::default() };
        let mut hint = 0;
        for state in states {
            state.bodies(&mut |_, body| {
                usage.entries += 1;
                usage.live_bytes += u64::from(body.len);
                if let Some(index) = find_segment(extents, body.block, hint) {
                    usage.per_segment[index] += u64::from(body.len);
                    hint = index;
                }
            });
        }
        for (live, extent) in usage.per_segment.iter_mut().zip(extents) {
            *live = (*live).min(extent.bytes);
        }
        usage
    }

    /// Returns each segment with its live bytes.
    pub(crate) fn live(&self, extents: &[Extent]) -> Vec<(Extent, u64)> {
        extents.iter().copied().zip(self.per_segment.iter().copied()).collect()
    }

    /// Returns the unused segments before `end`. Later segments are newer than the state, so they only
    /// appear to be unused.
    pub(crate) fn unused<'e>(&self, extents: &'e [Extent], end: Pos) -> Vec<&'e Extent> {
        let segments = extents.iter().zip(&self.per_segment);
        segments.filter(|(extent, live)| extent.end <= end && **live == 0).map(|(extent, _)| extent).collect()
    }

    /// Selects segments until the log is at most twice its live size plus two segments, or with `is_urgent`, all
    /// that qualify.
    ///
    /// The emptiest segments before `end` go first. Segments that are more than half full are left alone,
    /// which bounds write amplification at two.
    fn select_segments(&self, extents: &[Extent], end: Pos, is_urgent: bool) -> Vec<bool> {
        let live = &self.per_segment;
        let in_use = || (0..extents.len()).filter(|&i| live[i] > 0);
        let disk_bytes: u64 = in_use().map(|i| extents[i].bytes).sum();
        let largest = extents.iter().map(|extent| extent.bytes).max().unwrap_or(0);
        let mut excess = disk_bytes.saturating_sub(2 * live.iter().sum::<u64>() + 2 * largest);

        let mut candidates: Vec<_> =
            in_use().filter(|&i| live[i] <= extents[i].bytes / 2 && extents[i].end <= end).collect();
        candidates.sort_by_key(|&i| live[i] * 1024 / extents[i].bytes.max(1));
        let mut selected = vec![false; extents.len()];
        for i in candidates {
            if excess == 0 && !is_urgent {
                break;
            }
            selected[i] = true;
            excess = excess.saturating_sub(extents[i].bytes - live[i]);
        }
        selected
    }

    /// Returns the live bodies of the segments to compact. `is_urgent` means that publishers wait for the space.
    /// A segment that `must_go` is compacted however full it is.
    pub(crate) fn select_for_relocation(
        &self,
        extents: &[Extent],
        end: Pos,
        is_urgent: bool,
        must_go: impl Fn(&Extent) -> bool,
        states: &[&Frozen],
    ) -> Vec<LiveBody> {
        let mut selected = self.select_segments(extents, end, is_urgent);
        for (is_selected, extent) in selected.iter_mut().zip(extents) {
            *is_selected |= must_go(extent);
        }
        if !selected.contains(&true) {
            return Vec::new();
        }

        let mut hint = 0;
        select_bodies(states, |body| {
            let Some(index) = find_segment(extents, body.block, hint) else { return false };
            hint = index;
            selected[index]
        })
    }
}

/// Returns as many of the selected bodies as one snapshot may relocate, each with all its references.
///
/// They are in disk order, which makes reads sequential and puts references to the same body next to each other.
pub(crate) fn select_bodies(
    states: &[&Frozen],
    mut is_selected: impl FnMut(BodyRef) -> bool,
) -> Vec<LiveBody> {
    let position = |live: &LiveBody| (live.body.block, live.body.offset);
    let mut bodies = Vec::new();
    for state in states {
        state.bodies(&mut |owner, body| {
            let live = LiveBody { owner, body };
            let fits = |first: &[LiveBody]| first.binary_search_by_key(&position(&live), position).is_ok();
            if is_selected(body) && bodies.get(..RELOCATIONS_MAX).is_none_or(fits) {
                bodies.push(live);
                if bodies.len() == RELOCATIONS_MAX {
                    bodies.sort_by_key(position);
                }
            }
        });
    }
    bodies.sort_by_key(position);
    bodies
}

/// Returns the index of the segment that contains `block`, trying `hint` first.
pub(crate) fn find_segment(extents: &[Extent], block: Pos, hint: usize) -> Option<usize> {
    let contains = |index: &usize| extents.get(*index).is_some_and(|e| (e.first..e.end).contains(&block));
    Some(hint)
        .filter(contains)
        .or_else(|| extents.partition_point(|e| e.first <= block).checked_sub(1).filter(contains))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;

    #[test]
    fn segments_newer_than_the_state_are_not_unused() {
        let extents =
            [0, 100, 200].map(|first| Extent { first: Pos(first), end: Pos(first + 100), bytes: 100 });
        let usage = SegmentUsage::new(&extents, &[&State::default().freeze()]);
        let unused = |end| usage.unused(&extents, Pos(end)).iter().map(|e| e.first.0).collect::<Vec<_>>();
        assert_eq!(unused(150), [0], "the second segment was still being written");
        assert_eq!(unused(200), [0, 100]);
    }

    #[test]
    fn urgent_compaction_selects_every_half_empty_segment() {
        let extents =
            [0, 100, 200].map(|first| Extent { first: Pos(first), end: Pos(first + 100), bytes: 100 });
        let usage = SegmentUsage { per_segment: vec![10, 50, 51], ..SegmentUsage::default() };
        assert_eq!(usage.select_segments(&extents, Pos(300), false), [false; 3]);
        assert_eq!(usage.select_segments(&extents, Pos(300), true), [true, true, false]);
    }
}
