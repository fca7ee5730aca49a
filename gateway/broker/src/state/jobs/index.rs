//! A compact hash index from job ids or keys to message locations. Callers verify matches.
//!
//! Linear hashing grows the table one bucket at a time, which avoids long rehashes. An entry takes little
//! more than its 12 bytes.
//!
//! ```text
//! entry = hash (24 bits), queue without its shard (24 bits), number (48 bits)
//! ```

use std::hash::{BuildHasher, Hash};

use foldhash::quality::SeedableRandomState;

use crate::types::ids::{QueueId, Seq};

/// The average bucket size at which the table grows.
const LOAD: usize = 8;
/// The increment by which a bucket's capacity grows.
const STEP: usize = 4;
/// The number of hash bits stored, including those that select the bucket.
const HASH_BITS: u32 = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    /// The hash, and the high byte of the queue id.
    hash: u32,
    /// The low 16 bits of the queue id, and the high 16 bits of the sequence number.
    high: u32,
    /// The low 32 bits of the sequence number.
    low: u32,
}

impl Entry {
    fn new(hash: u32, (queue, seq): (QueueId, Seq)) -> Self {
        debug_assert!(queue.0 >> 24 == 0 && seq.0 >> 48 == 0, "{queue:?} {seq:?}");
        Self {
            hash: hash << 8 | queue.0 >> 16 & 0xFF,
            high: queue.0 << 16 | (seq.0 >> 32) as u32 & 0xFFFF,
            low: seq.0 as u32,
        }
    }

    fn hash(self) -> u32 {
        self.hash >> 8
    }

    fn location(self) -> (QueueId, Seq) {
        let queue = (self.hash & 0xFF) << 16 | self.high >> 16;
        (QueueId(queue), Seq(u64::from(self.high & 0xFFFF) << 32 | u64::from(self.low)))
    }
}

/// A multimap from hashes to message locations. Queue ids must belong to shard 0.
#[derive(Debug, Default)]
pub(super) struct Index {
    buckets: Vec<Vec<Entry>>,
    len: usize,
    hasher: SeedableRandomState,
}

impl Index {
    /// Hashes a key for use with the other methods.
    pub(super) fn hash(&self, key: impl Hash) -> u32 {
        self.hasher.hash_one(key) as u32 >> (32 - HASH_BITS)
    }

    /// Returns the bucket for a hash, falling back to the parent of a bucket that has not been split off yet.
    fn bucket(&self, hash: u32) -> usize {
        let size = self.buckets.len().next_power_of_two();
        let at = hash as usize & (size - 1);
        if at < self.buckets.len() { at } else { at - size / 2 }
    }

    /// Returns the location with this hash that satisfies `is_match`.
    pub(super) fn find(
        &self,
        hash: u32,
        mut is_match: impl FnMut((QueueId, Seq)) -> bool,
    ) -> Option<(QueueId, Seq)> {
        let candidates = self.buckets.get(self.bucket(hash))?.iter().filter(|entry| entry.hash() == hash);
        candidates.map(|entry| entry.location()).find(|location| is_match(*location))
    }

    /// Inserts a location, which must not be present yet.
    pub(super) fn insert(&mut self, hash: u32, location: (QueueId, Seq)) {
        if self.len >= self.buckets.len() * LOAD && self.buckets.len() < 1 << HASH_BITS {
            self.split();
        }
        let at = self.bucket(hash);
        let Some(bucket) = self.buckets.get_mut(at) else { return };
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(STEP);
        }
        bucket.push(Entry::new(hash, location));
        self.len += 1;
    }

    /// Adds a bucket by splitting its parent.
    fn split(&mut self) {
        let new = self.buckets.len();
        self.buckets.push(Vec::new());
        // The parent's index lacks the highest bit.
        let Some(old) = new.checked_ilog2().map(|bit| new - (1 << bit)) else { return };
        let entries = std::mem::take(&mut self.buckets[old]);
        let (to_new, to_old): (Vec<Entry>, Vec<Entry>) =
            entries.into_iter().partition(|entry| self.bucket(entry.hash()) == new);
        self.buckets[new] = to_new;
        self.buckets[old] = to_old;
        self.buckets[new].shrink_to_fit();
        self.buckets[old].shrink_to_fit();
    }

    /// Removes a location if it is present.
    pub(super) fn remove(&mut self, hash: u32, location: (QueueId, Seq)) {
        let entry = Entry::new(hash, location);
        let at = self.bucket(hash);
        let Some(bucket) = self.buckets.get_mut(at) else { return };
        let Some(hit) = bucket.iter().position(|candidate| *candidate == entry) else { return };
        bucket.swap_remove(hit);
        self.len -= 1;
        if bucket.capacity() > bucket.len() + LOAD {
            bucket.shrink_to(bucket.len() + STEP);
        }
        // Shrink at half the growth threshold, to avoid alternating splits and merges.
        if self.len < self.buckets.len() * LOAD / 2 && (self.buckets.len() > 1 || self.len == 0) {
            self.merge();
        }
    }

    /// Merges the last bucket into its parent.
    fn merge(&mut self) {
        let Some(last) = self.buckets.pop() else { return };
        let parent = self.buckets.len().checked_ilog2().map(|bit| self.buckets.len() - (1 << bit));
        if let Some(parent) = parent.and_then(|parent| self.buckets.get_mut(parent)) {
            parent.extend_from_slice(&last);
        }
        if self.buckets.capacity() > 4 * self.buckets.len() {
            self.buckets.shrink_to(2 * self.buckets.len());
        }
    }

    /// Releases spare capacity.
    pub(super) fn shrink(&mut self) {
        self.buckets.iter_mut().for_each(Vec::shrink_to_fit);
        self.buckets.shrink_to_fit();
    }

    /// Returns the memory used, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        let buckets = self.buckets.iter().map(|bucket| (bucket.capacity() * size_of::<Entry>()) as u64);
        buckets.sum::<u64>() + (self.buckets.capacity() * size_of::<Vec<Entry>>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn location(number: u64) -> (QueueId, Seq) {
        (QueueId((number % 7) as u32 * 0x02_0301), Seq(number * 0x0000_0301_0203))
    }

    proptest::proptest! {
        #[test]
        fn behaves_like_a_set(steps in proptest::collection::vec((0_u8..5, 0_u64..3000), 1..4000)) {
            let mut index = Index::default();
            let mut model = BTreeSet::new();
            // Mostly insert in the first half and mostly remove in the second.
            let half = steps.len() / 2;
            for (at, (op, number)) in steps.into_iter().enumerate() {
                if (op < 4) == (at < half) {
                    if model.insert(number) {
                        index.insert(index.hash(number), location(number));
                    }
                } else {
                    index.remove(index.hash(number), location(number));
                    model.remove(&number);
                }
                let hit = index.find(index.hash(number), |hit| hit == location(number));
                assert_eq!(hit.is_some(), model.contains(&number));
                assert_eq!(index.len, model.len());
            }
            for number in 0..3000 {
                let hit = index.find(index.hash(number), |hit| hit == location(number));
                assert_eq!(hit.is_some(), model.contains(&number));
            }
        }
    }

    #[test]
    fn overhead_is_small_and_memory_is_released() {
        let mut index = Index { hasher: SeedableRandomState::fixed(), ..Index::default() };
        (0..100_000).for_each(|number| index.insert(index.hash(number), location(number)));
        let per_entry = index.stored_bytes() / 100_000;
        assert!(per_entry <= 18, "{per_entry} bytes");
        let fullest = index.buckets.iter().map(Vec::len).max().unwrap_or_default();
        assert!(fullest <= 4 * LOAD, "{fullest} in one bucket");
        (0..100_000).for_each(|number| index.remove(index.hash(number), location(number)));
        assert!(index.stored_bytes() < 1000, "{} bytes are left", index.stored_bytes());
    }
}
