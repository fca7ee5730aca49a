//! The owner's table of extents, which decides when one may be purged.
//!
//! An extent is a run of log messages that share a subject and are purged together. It is named after its
//! first stream sequence. Only the newest extent is open for writes.

use std::collections::{BTreeMap, BTreeSet};

use framegate_storage::{Extent, Pos};

use crate::format::{Header, position, sequence_of};

#[derive(Default)]
pub(crate) struct Extents {
    /// Sizes by first sequence. The last extent is open.
    sizes: BTreeMap<u64, u64>,
    /// The first sequences of the extents that the broker has marked as dead.
    released: BTreeSet<u64>,
    /// The replay position of the older snapshot.
    floor: Pos,
    /// Nothing below this position will be read again.
    trimmed: Pos,
}

impl Extents {
    /// Builds the table from the first sequences of the `stored` extents. NATS does not report sizes by
    /// subject, so closed extents are assumed to have `nominal_bytes`.
    pub(crate) fn new(stored: &[u64], nominal_bytes: u64, tail: &Header) -> Self {
        let mut extents =
            Self { sizes: stored.iter().map(|&first| (first, nominal_bytes)).collect(), ..Self::default() };
        extents.record(tail);
        extents
    }

    /// Accounts for a stored message.
    pub(crate) fn record(&mut self, header: &Header) {
        if header.extent != 0 {
            self.sizes.insert(header.extent, header.extent_bytes);
        }
    }

    /// Returns every extent but the open one, oldest first.
    pub(crate) fn closed(&self) -> Vec<Extent> {
        let pairs = self.sizes.iter().zip(self.sizes.keys().skip(1));
        pairs
            .map(|((&first, &bytes), &end)| Extent {
                first: position(first, 0),
                end: position(end, 0),
                bytes,
            })
            .collect()
    }

    pub(crate) fn count(&self) -> u64 {
        self.sizes.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.sizes.values().sum()
    }

    pub(crate) fn release(&mut self, extent: &Extent) {
        let first = sequence_of(extent.first);
        if self.sizes.contains_key(&first) {
            self.released.insert(first);
        }
    }

    pub(crate) fn set_floor(&mut self, floor: Pos) {
        self.floor = floor;
    }

    pub(crate) fn trim(&mut self, before: Pos) {
        self.trimmed = self.trimmed.max(before);
    }

    /// Returns the extents that neither this owner nor a later one will read.
    pub(crate) fn purgeable(&self) -> Vec<Extent> {
        let mut extents = self.closed();
        extents.retain(|extent| {
            extent.end <= self.trimmed
                || (extent.end <= self.floor && self.released.contains(&sequence_of(extent.first)))
        });
        extents
    }

    /// Returns the first sequences of the extents that this owner does not purge yet.
    pub(crate) fn retained(&self) -> Vec<u64> {
        let purgeable: BTreeSet<_> =
            self.purgeable().iter().map(|extent| sequence_of(extent.first)).collect();
        self.sizes.keys().copied().filter(|first| !purgeable.contains(first)).collect()
    }

    /// Returns whether a restart that replays from `replay_from` needs the extent that starts at `first`. With
    /// `may_be_released`, its bodies are assumed to be dead.
    pub(crate) fn is_needed(&self, first: u64, replay_from: Pos, may_be_released: bool) -> bool {
        let end = self.sizes.range(first + 1..).next().map(|(&next, _)| position(next, 0));
        let is_released = may_be_released || self.released.contains(&first);
        self.sizes.contains_key(&first)
            && end.is_none_or(|end| end > self.trimmed && (end > replay_from || !is_released))
    }

    pub(crate) fn remove(&mut self, extent: &Extent) {
        self.sizes.remove(&sequence_of(extent.first));
        self.released.remove(&sequence_of(extent.first));
    }
}
