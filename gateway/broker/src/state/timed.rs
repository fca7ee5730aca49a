//! Numbers by a time, sorted, in chunks. One takes little more than its 12 bytes, in whatever order they come, where a tree keeps half of
//! each node free; and nothing is ever moved but a part of one chunk.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Numbers of a chunk at most.
const CHUNK: usize = 256;
/// Room that is made at a time.
const STEP: usize = 32;

/// Bits of a number; the time before it has the others.
const NUMBER_BITS: u32 = 50;
/// Times from here on, behind the year 4000, count as this one.
const TIME_MAX: u64 = (1 << (96 - NUMBER_BITS)) - 1;

/// A time and a number, the highest bits first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key([u32; 3]);

impl Key {
    fn new((at_ms, number): (u64, u64)) -> Self {
        debug_assert!(number >> NUMBER_BITS == 0, "{number} is too large");
        let all = u128::from(at_ms.min(TIME_MAX)) << NUMBER_BITS | u128::from(number);
        Self([(all >> 64) as u32, (all >> 32) as u32, all as u32])
    }

    fn parts(self) -> (u64, u64) {
        let [high, middle, low] = self.0.map(u128::from);
        let all = high << 64 | middle << 32 | low;
        ((all >> NUMBER_BITS) as u64, all as u64 & ((1 << NUMBER_BITS) - 1))
    }
}

/// See the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Timed {
    /// By a lower bound of what is in them, which no chunk before reaches.
    chunks: BTreeMap<Key, Vec<Key>>,
    len: usize,
}

impl Timed {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Puts one in; false when it was there.
    pub(crate) fn insert(&mut self, one: (u64, u64)) -> bool {
        let key = Key::new(one);
        // most come in order
        if let Some(mut newest) = self.chunks.last_entry()
            && newest.get().last().is_some_and(|last| *last < key)
            && newest.get().len() < newest.get().capacity().min(CHUNK)
        {
            newest.get_mut().push(key);
            self.len += 1;
            return true;
        }
        let Some((_, chunk)) = self.chunks.range_mut(..=key).next_back() else {
            // below everything that is there: the first chunk begins with it
            let has_room = self.chunks.first_key_value().is_some_and(|(_, chunk)| chunk.len() < CHUNK);
            let first = if has_room { self.chunks.pop_first() } else { None };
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
        // those that come in order leave full chunks behind
        let mut upper = if at == CHUNK { Vec::new() } else { chunk.split_off(CHUNK / 2) };
        let (half, at) = match at {
            CHUNK => (&mut upper, 0),
            at if at > CHUNK / 2 => (&mut upper, at - CHUNK / 2),
            at => (&mut *chunk, at),
        };
        half.reserve_exact(STEP);
        half.insert(at, key);
        chunk.shrink_to(CHUNK / 2 + STEP);
        if let Some(first) = upper.first().copied() {
            self.chunks.insert(first, upper);
        }
        true
    }

    /// Takes one out; false when it was not there.
    pub(crate) fn remove(&mut self, one: (u64, u64)) -> bool {
        let key = Key::new(one);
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

    /// The first one.
    pub(crate) fn first(&self) -> Option<(u64, u64)> {
        let (_, chunk) = self.chunks.first_key_value()?;
        chunk.first().copied().map(Key::parts)
    }

    /// Everything from one on, ascending.
    pub(crate) fn from(&self, one: (u64, u64)) -> impl DoubleEndedIterator<Item = (u64, u64)> + '_ {
        let key = Key::new(one);
        // the chunk that it would be in, behind it, and all later ones
        let own = self.chunks.range(..=key).next_back().map(|(_, chunk)| &chunk[..]).unwrap_or_default();
        let own = &own[own.partition_point(|other| *other < key)..];
        let later = self.chunks.range((Bound::Excluded(key), Bound::Unbounded));
        own.iter().chain(later.flat_map(|(_, chunk)| chunk)).copied().map(Key::parts)
    }

    /// Iterates over the entries below `bound`, descending.
    pub(crate) fn below(&self, bound: (u64, u64)) -> impl Iterator<Item = (u64, u64)> + '_ {
        let key = Key::new(bound);
        let keys = self.chunks.range(..key).rev().flat_map(|(_, chunk)| chunk.iter().rev());
        keys.copied().skip_while(move |other| *other >= key).map(Key::parts)
    }

    /// Memory that they take, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        // a chunk's place in the tree
        const EACH: usize = size_of::<Key>() + size_of::<Vec<Key>>() + 16;
        self.chunks.values().map(|chunk| (EACH + chunk.capacity() * size_of::<Key>()) as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    proptest::proptest! {
        #[test]
        fn they_behave_like_a_sorted_set(
            steps in proptest::collection::vec((0_u8..8, 0_u64..3000), 1..3000)
        ) {
            let (mut timed, mut model, mut now) = (Timed::default(), BTreeSet::new(), 0);
            for (what, number) in steps {
                let one = (number / 7, number % 7);
                match what {
                    // in order, as most come
                    0..=2 => {
                        now += 1 + number % 3;
                        assert_eq!(timed.insert((now, number)), model.insert((now, number)));
                    }
                    3..=5 => assert_eq!(timed.insert(one), model.insert(one)),
                    6 => assert_eq!(timed.remove(one), model.remove(&one)),
                    _ => {
                        let from: Vec<_> = timed.from(one).take(5).collect();
                        assert_eq!(from, model.range(one..).take(5).copied().collect::<Vec<_>>());
                    }
                }
                assert_eq!((timed.len(), timed.first()), (model.len(), model.first().copied()));
            }
            assert!(timed.from((0, 0)).eq(model.iter().copied()));
            assert!(timed.from((0, 0)).rev().eq(model.iter().rev().copied()));
        }
    }

    #[test]
    fn one_takes_little_more_than_its_bytes_in_any_order() {
        let spread = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
        for order in [|number| number, spread] {
            let mut timed = Timed::default();
            (0..100_000).for_each(|number| assert!(timed.insert((order(number), number))));
            let each = timed.stored_bytes() / 100_000;
            assert!(each <= 15, "{each} bytes");
        }
    }
}
