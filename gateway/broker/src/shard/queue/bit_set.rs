//! A sparse bit set for sequence numbers, which tend to be close together.

use std::collections::BTreeMap;

const BITS: u64 = u64::BITS as u64;

/// An ordered set of integers, stored as a map of 64-bit words.
#[derive(Debug, Default)]
pub(super) struct BitSet {
    /// The non-zero words by index.
    words: BTreeMap<u64, u64>,
    len: u64,
}

/// Returns the index of a number's word, and its bit mask within that word.
fn locate(number: u64) -> (u64, u64) {
    (number / BITS, 1 << (number % BITS))
}

/// Returns the members in one word, in ascending order.
fn members((index, word): (&u64, &u64)) -> impl DoubleEndedIterator<Item = u64> + use<> {
    let first = index * BITS;
    let word = *word;
    (0..BITS).filter(move |bit| word >> bit & 1 != 0).map(move |bit| first + bit)
}

impl BitSet {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        let (index, bit) = locate(number);
        self.words.get(&index).is_some_and(|word| word & bit != 0)
    }

    /// Returns `false` if the number was already in the set.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        let (index, bit) = locate(number);
        let word = self.words.entry(index).or_default();
        let is_new = *word & bit == 0;
        *word |= bit;
        self.len += u64::from(is_new);
        is_new
    }

    /// Returns `false` if the number was not in the set.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        let (index, bit) = locate(number);
        let Some(word) = self.words.get_mut(&index).filter(|word| **word & bit != 0) else { return false };
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&index);
        }
        self.len -= 1;
        true
    }

    pub(super) fn first(&self) -> Option<u64> {
        let (index, word) = self.words.first_key_value()?;
        Some(index * BITS + u64::from(word.trailing_zeros()))
    }

    /// Returns the greatest member that is at most `number`.
    pub(super) fn last_at_most(&self, number: u64) -> Option<u64> {
        let mut words = self.words.range(..=number / BITS).rev();
        words.find_map(|word| members(word).rev().find(|member| *member <= number))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = u64> + '_ {
        self.words.iter().flat_map(members)
    }

    /// Returns the members from `first` upwards.
    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> + '_ {
        self.words.range(first / BITS..).flat_map(members).skip_while(move |member| *member < first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    proptest::proptest! {
        #[test]
        fn behaves_like_a_btree_set(steps in proptest::collection::vec((0_u8..3, 0_u64..400), 1..600)) {
            let mut bits = BitSet::default();
            let mut model = BTreeSet::new();
            for (operation, number) in steps {
                match operation {
                    0 | 1 => assert_eq!(bits.insert(number), model.insert(number)),
                    _ => assert_eq!(bits.remove(number), model.remove(&number)),
                }
                assert_eq!(bits.contains(number), model.contains(&number));
                assert_eq!(bits.first(), model.first().copied());
                assert_eq!(bits.last_at_most(number), model.range(..=number).next_back().copied());
                assert_eq!((bits.len(), bits.is_empty()), (model.len() as u64, model.is_empty()));
                assert!(bits.iter_from(number).eq(model.range(number..).copied()));
            }
            assert!(bits.iter().eq(model.iter().copied()));
            assert!(bits.iter().rev().eq(model.iter().rev().copied()));
        }
    }
}
