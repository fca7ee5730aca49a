//! A set of numbers that stand close to each other: a bit each, in words of 64. Any of them is found, put in and taken out at the same cost,
//! however many there are.

use std::collections::BTreeMap;

const BITS: u64 = u64::BITS as u64;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Bits {
    /// Words that are not 0, by the number of their first bit divided by 64.
    words: BTreeMap<u64, u64>,
    len: u64,
}

fn place(number: u64) -> (u64, u64) {
    (number / BITS, 1 << (number % BITS))
}

/// The numbers of a word, ascending from one end and descending from the other.
fn numbers((at, word): (&u64, &u64)) -> impl DoubleEndedIterator<Item = u64> + use<> {
    let (first, word) = (at * BITS, *word);
    (0..BITS).filter(move |bit| word >> bit & 1 != 0).map(move |bit| first + bit)
}

impl Bits {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        let (at, bit) = place(number);
        self.words.get(&at).is_some_and(|word| word & bit != 0)
    }

    /// Puts one in; false when it was there.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        let (at, bit) = place(number);
        let word = self.words.entry(at).or_default();
        let is_new = *word & bit == 0;
        *word |= bit;
        self.len += u64::from(is_new);
        is_new
    }

    /// Takes one out; false when it was not there.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        let (at, bit) = place(number);
        let Some(word) = self.words.get_mut(&at).filter(|word| **word & bit != 0) else { return false };
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&at);
        }
        self.len -= 1;
        true
    }

    pub(super) fn first(&self) -> Option<u64> {
        let (at, word) = self.words.first_key_value()?;
        Some(at * BITS + u64::from(word.trailing_zeros()))
    }

    /// The last one that is not above a number.
    pub(super) fn last_upto(&self, number: u64) -> Option<u64> {
        let mut words = self.words.range(..=number / BITS).rev();
        words.find_map(|word| numbers(word).rev().find(|own| *own <= number))
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = u64> + '_ {
        self.words.iter().flat_map(numbers)
    }

    /// Those from a number on, ascending.
    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> + '_ {
        self.words.range(first / BITS..).flat_map(numbers).skip_while(move |own| *own < first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    proptest::proptest! {
        #[test]
        fn they_behave_like_a_sorted_set(steps in proptest::collection::vec((0_u8..3, 0_u64..400), 1..600)) {
            let (mut bits, mut model) = (Bits::default(), BTreeSet::new());
            for (what, number) in steps {
                match what {
                    0 | 1 => assert_eq!(bits.insert(number), model.insert(number)),
                    _ => assert_eq!(bits.remove(number), model.remove(&number)),
                }
                assert_eq!(bits.contains(number), model.contains(&number));
                assert_eq!(bits.first(), model.first().copied());
                assert_eq!(bits.last_upto(number), model.range(..=number).next_back().copied());
                assert_eq!((bits.len(), bits.is_empty()), (model.len() as u64, model.is_empty()));
                assert!(bits.iter_from(number).eq(model.range(number..).copied()));
            }
            assert!(bits.iter().eq(model.iter().copied()));
            assert!(bits.iter().rev().eq(model.iter().rev().copied()));
        }
    }
}
