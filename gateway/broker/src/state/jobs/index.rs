//! Where jobs are found by what they say: places by hash, nothing of what was hashed. Whoever looks compares.
//!
//! A table of small buckets that gets one more of them at a time (linear hashing): nothing is ever moved but one bucket's content, and a
//! place takes little more than its 12 bytes.
//!
//! ```text
//! entry = hash (24 bits), queue without its shard (24 bits), number (48 bits)
//! ```

use std::hash::{BuildHasher, Hash};

use crate::routing::Seed;
use crate::types::ids::{QueueId, Seq};

/// Entries that a bucket has on average, at most.
const LOAD: usize = 8;
/// Room that is made at a time.
const STEP: usize = 4;
/// Bits of a hash that are kept; those that choose the bucket are among them.
const HASH_BITS: u32 = 24;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    /// Hash, and the upper byte of the queue.
    hash: u32,
    /// The rest of the queue, and the upper half of the number.
    high: u32,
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

    fn place(self) -> (QueueId, Seq) {
        let queue = (self.hash & 0xFF) << 16 | self.high >> 16;
        (QueueId(queue), Seq(u64::from(self.high & 0xFFFF) << 32 | u64::from(self.low)))
    }
}

/// See the module. All queues of a state are of one shard, the first.
#[derive(Debug, Default)]
pub(super) struct Index {
    buckets: Vec<Vec<Entry>>,
    len: usize,
    seed: Seed,
}

impl Index {
    /// By what the other functions find.
    pub(super) fn hash(&self, what: impl Hash) -> u32 {
        self.seed.hash_one(what) as u32 >> (32 - HASH_BITS)
    }

    /// The bucket of a hash. There are as many as the next power of two wants, less those that were not divided yet.
    fn bucket(&self, hash: u32) -> usize {
        let all = self.buckets.len().next_power_of_two();
        let at = hash as usize & (all - 1);
        if at < self.buckets.len() { at } else { at - all / 2 }
    }

    /// The place with this hash that it is.
    pub(super) fn find(
        &self,
        hash: u32,
        mut is_it: impl FnMut((QueueId, Seq)) -> bool,
    ) -> Option<(QueueId, Seq)> {
        let same = self.buckets.get(self.bucket(hash))?.iter().filter(|entry| entry.hash() == hash);
        same.map(|entry| entry.place()).find(|place| is_it(*place))
    }

    /// Something stands there from now on, where it did not.
    pub(super) fn insert(&mut self, hash: u32, place: (QueueId, Seq)) {
        if self.len >= self.buckets.len() * LOAD && self.buckets.len() < 1 << HASH_BITS {
            self.divide();
        }
        let at = self.bucket(hash);
        let Some(bucket) = self.buckets.get_mut(at) else { return };
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(STEP);
        }
        bucket.push(Entry::new(hash, place));
        self.len += 1;
    }

    /// One more bucket, with what belongs into it.
    fn divide(&mut self) {
        let new = self.buckets.len();
        self.buckets.push(Vec::new());
        // the bucket that had it so far differs in the highest bit
        let Some(old) = new.checked_ilog2().map(|bit| new - (1 << bit)) else { return };
        let all = std::mem::take(&mut self.buckets[old]);
        let (to_new, to_old): (Vec<Entry>, Vec<Entry>) =
            all.into_iter().partition(|entry| self.bucket(entry.hash()) == new);
        (self.buckets[new], self.buckets[old]) = (to_new, to_old);
        self.buckets[new].shrink_to_fit();
        self.buckets[old].shrink_to_fit();
    }

    /// It stands there no more, if it did.
    pub(super) fn remove(&mut self, hash: u32, place: (QueueId, Seq)) {
        let entry = Entry::new(hash, place);
        let at = self.bucket(hash);
        let Some(bucket) = self.buckets.get_mut(at) else { return };
        let Some(found) = bucket.iter().position(|own| *own == entry) else { return };
        bucket.swap_remove(found);
        self.len -= 1;
        if bucket.capacity() > bucket.len() + LOAD {
            bucket.shrink_to(bucket.len() + STEP);
        }
        // half of what would make one more, so that nobody who comes and goes has one made and taken away again
        if self.len < self.buckets.len() * LOAD / 2 && (self.buckets.len() > 1 || self.len == 0) {
            self.unite();
        }
    }

    /// One bucket less.
    fn unite(&mut self) {
        let Some(last) = self.buckets.pop() else { return };
        let heir = self.buckets.len().checked_ilog2().map(|bit| self.buckets.len() - (1 << bit));
        if let Some(heir) = heir.and_then(|heir| self.buckets.get_mut(heir)) {
            heir.extend_from_slice(&last);
        }
        if self.buckets.capacity() > 4 * self.buckets.len() {
            self.buckets.shrink_to(2 * self.buckets.len());
        }
    }

    /// Gives back room for more than there are.
    pub(super) fn shrink(&mut self) {
        self.buckets.iter_mut().for_each(Vec::shrink_to_fit);
        self.buckets.shrink_to_fit();
    }

    /// Memory that it takes, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        let buckets = self.buckets.iter().map(|bucket| (bucket.capacity() * size_of::<Entry>()) as u64);
        buckets.sum::<u64>() + (self.buckets.capacity() * size_of::<Vec<Entry>>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn place(number: u64) -> (QueueId, Seq) {
        (QueueId((number % 7) as u32 * 0x02_0301), Seq(number * 0x0000_0301_0203))
    }

    proptest::proptest! {
        #[test]
        fn it_behaves_like_a_set_of_places(steps in proptest::collection::vec((0_u8..5, 0_u64..3000), 1..4000)) {
            let (mut index, mut model) = (Index::default(), BTreeSet::new());
            // it grows first, and shrinks then
            let half = steps.len() / 2;
            for (at, (what, number)) in steps.into_iter().enumerate() {
                if (what < 4) == (at < half) {
                    if model.insert(number) {
                        index.insert(index.hash(number), place(number));
                    }
                } else {
                    index.remove(index.hash(number), place(number));
                    model.remove(&number);
                }
                let found = index.find(index.hash(number), |found| found == place(number));
                assert_eq!(found.is_some(), model.contains(&number));
                assert_eq!(index.len, model.len());
            }
            for number in 0..3000 {
                let found = index.find(index.hash(number), |found| found == place(number));
                assert_eq!(found.is_some(), model.contains(&number));
            }
        }
    }

    #[test]
    fn a_place_takes_little_more_than_its_bytes_and_gives_them_back() {
        let mut index = Index::default();
        (0..100_000).for_each(|number| index.insert(index.hash(number), place(number)));
        let each = index.stored_bytes() / 100_000;
        assert!(each <= 18, "{each} bytes");
        let fullest = index.buckets.iter().map(Vec::len).max().unwrap_or_default();
        assert!(fullest <= 4 * LOAD, "{fullest} in one bucket");
        (0..100_000).for_each(|number| index.remove(index.hash(number), place(number)));
        assert!(index.stored_bytes() < 1000, "{} bytes are left", index.stored_bytes());
    }
}
