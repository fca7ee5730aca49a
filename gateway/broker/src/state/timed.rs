//! A compact sorted set of `(time, number)` pairs.
//!
//! Entries are stored in sorted chunks and take little more than 12 bytes each in any insertion order,
//! whereas a B-tree leaves its nodes half empty. An update moves entries within one chunk only, and
//! removing the oldest entry moves none.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

/// The maximum number of entries per chunk.
const CHUNK: usize = 256;
/// The increment by which a chunk's capacity grows.
const STEP: usize = 32;

/// The width of the number in a 96-bit key. The time takes the remaining high bits.
const NUMBER_BITS: u32 = 50;
/// Later times, beyond the year 4000, are clamped to this one.
const TIME_MAX: u64 = (1 << (96 - NUMBER_BITS)) - 1;

/// A packed time and number, most significant word first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key([u32; 3]);

impl Key {
    fn new((at_ms, number): (u64, u64)) -> Self {
        debug_assert!(number >> NUMBER_BITS == 0, "{number} is too large");
        let bits = u128::from(at_ms.min(TIME_MAX)) << NUMBER_BITS | u128::from(number);
        Self([(bits >> 64) as u32, (bits >> 32) as u32, bits as u32])
    }

    fn unpack(self) -> (u64, u64) {
        let [high, middle, low] = self.0.map(u128::from);
        let bits = high << 64 | middle << 32 | low;
        ((bits >> NUMBER_BITS) as u64, bits as u64 & ((1 << NUMBER_BITS) - 1))
    }
}

/// A set of `(time, number)` pairs, ordered by time.
#[derive(Debug, Clone, Default)]
pub(crate) struct TimeIndex {
    /// Chunks keyed by a lower bound that is above every entry of the previous chunk.
    chunks: BTreeMap<Key, VecDeque<Key>>,
    len: usize,
}

impl TimeIndex {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Inserts an entry and returns whether it is new.
    pub(crate) fn insert(&mut self, entry: (u64, u64)) -> bool {
        let key = Key::new(entry);
        // Most entries arrive in order.
        if let Some(mut newest) = self.chunks.last_entry()
            && newest.get().back().is_some_and(|last| *last < key)
            && newest.get().len() < newest.get().capacity().min(CHUNK)
        {
            newest.get_mut().push_back(key);
            self.len += 1;
            return true;
        }
        let Some((_, chunk)) = self.chunks.range_mut(..=key).next_back() else {
            // The key is a new minimum, so it starts the first chunk.
            let has_space = self.chunks.first_key_value().is_some_and(|(_, chunk)| chunk.len() < CHUNK);
            let first = if has_space { self.chunks.pop_first() } else { None };
            let mut chunk = first.map(|(_, chunk)| chunk).unwrap_or_default();
            chunk.insert(0, key);
            self.chunks.insert(key, chunk);
            self.len += 1;
            return true;
        };
        let Err(at) = chunk.binary_search(&key) else { return false };
        self.len += 1;
        if chunk.len() < CHUNK {
            if chunk.len() == chunk.capacity() {
                chunk.reserve_exact(STEP);
            }
            chunk.insert(at, key);
            return true;
        }
        // When appending, start a new chunk so that the old one stays full.
        let mut upper = if at == CHUNK { VecDeque::new() } else { chunk.split_off(CHUNK / 2) };
        let (half, at) = match at {
            CHUNK => (&mut upper, 0),
            at if at > CHUNK / 2 => (&mut upper, at - CHUNK / 2),
            at => (&mut *chunk, at),
        };
        half.reserve_exact(STEP);
        half.insert(at, key);
        chunk.shrink_to(CHUNK / 2 + STEP);
        if let Some(first) = upper.front().copied() {
            self.chunks.insert(first, upper);
        }
        true
    }

    /// Removes an entry and returns whether it was present.
    pub(crate) fn remove(&mut self, entry: (u64, u64)) -> bool {
        let key = Key::new(entry);
        let Some((first, chunk)) = self.chunks.range_mut(..=key).next_back() else { return false };
        let Ok(at) = chunk.binary_search(&key) else { return false };
        chunk.remove(at);
        self.len -= 1;
        if chunk.is_empty() {
            let first = *first;
            self.chunks.remove(&first);
        }
        true
    }

    pub(crate) fn first(&self) -> Option<(u64, u64)> {
        let (_, chunk) = self.chunks.first_key_value()?;
        chunk.front().copied().map(Key::unpack)
    }

    /// Returns the entry at a position. Skips whole chunks, from the nearer end.
    pub(crate) fn nth(&self, position: usize) -> Option<(u64, u64)> {
        let mut keys = self.chunks.values().flatten();
        let from_end = self.len.checked_sub(position + 1)?;
        let key = if position <= from_end { keys.nth(position) } else { keys.nth_back(from_end) };
        key.copied().map(Key::unpack)
    }

    /// Iterates in ascending order, starting at `entry`.
    pub(crate) fn iter_from(&self, entry: (u64, u64)) -> impl DoubleEndedIterator<Item = (u64, u64)> + '_ {
        let key = Key::new(entry);
        // Take the tail of the chunk that covers the key, then all later chunks.
        let covering = self.chunks.range(..=key).next_back().into_iter();
        let tail =
            covering.flat_map(move |(_, chunk)| chunk.range(chunk.partition_point(|other| *other < key)..));
        let later = self.chunks.range((Bound::Excluded(key), Bound::Unbounded));
        tail.chain(later.flat_map(|(_, chunk)| chunk)).copied().map(Key::unpack)
    }

    /// Iterates over the entries below `bound`, descending.
    pub(crate) fn below(&self, bound: (u64, u64)) -> impl Iterator<Item = (u64, u64)> + '_ {
        let key = Key::new(bound);
        let keys = self.chunks.range(..key).rev().flat_map(|(_, chunk)| chunk.iter().rev());
        keys.copied().skip_while(move |other| *other >= key).map(Key::unpack)
    }

    /// Returns the memory used, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        // A chunk's share of the tree.
        const CHUNK_OVERHEAD: usize = size_of::<Key>() + size_of::<VecDeque<Key>>() + 16;
        self.chunks.values().map(|chunk| (CHUNK_OVERHEAD + chunk.capacity() * size_of::<Key>()) as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    proptest::proptest! {
        #[test]
        fn behaves_like_a_sorted_set(
            steps in proptest::collection::vec((0_u8..8, 0_u64..3000), 1..3000)
        ) {
            let mut timed = TimeIndex::default();
            let mut model = BTreeSet::new();
            let mut now = 0;
            for (op, number) in steps {
                let entry = (number / 7, number % 7);
                match op {
                    // In-order insertion is the common case.
                    0..=2 => {
                        now += 1 + number % 3;
                        assert_eq!(timed.insert((now, number)), model.insert((now, number)));
                    }
                    3..=5 => assert_eq!(timed.insert(entry), model.insert(entry)),
                    6 => assert_eq!(timed.remove(entry), model.remove(&entry)),
                    _ => {
                        assert_eq!(timed.nth(number as usize), model.iter().nth(number as usize).copied());
                        let from: Vec<_> = timed.iter_from(entry).take(5).collect();
                        assert_eq!(from, model.range(entry..).take(5).copied().collect::<Vec<_>>());
                    }
                }
                assert_eq!((timed.len(), timed.first()), (model.len(), model.first().copied()));
            }
            assert!(timed.iter_from((0, 0)).eq(model.iter().copied()));
            assert!(timed.iter_from((0, 0)).rev().eq(model.iter().rev().copied()));
        }
    }

    #[test]
    fn overhead_is_small_in_any_insertion_order() {
        let spread = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
        for order in [|number| number, spread] {
            let mut timed = TimeIndex::default();
            (0..100_000).for_each(|number| assert!(timed.insert((order(number), number))));
            let per_entry = timed.stored_bytes() / 100_000;
            assert!(per_entry <= 15, "{per_entry} bytes");
        }
    }
}
