//! An interval set, used for example for the settled offsets above a consumer group's lowest unsettled one.

use std::collections::BTreeMap;

use crate::record::SeqSet;

/// A set of numbers that supports insertion in any order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct RangeSet {
    /// The start and exclusive end of each run of consecutive numbers. Runs are never adjacent.
    runs: BTreeMap<u64, u64>,
    count: u64,
}

impl RangeSet {
    /// Inserts `first..end` and returns how many numbers were new.
    pub(crate) fn insert(&mut self, first: u64, end: u64) -> u64 {
        if first >= end {
            return 0;
        }
        let mut high = end;
        let mut overlap = 0;
        // Merges the touched runs from the right, and extends the leftmost in place if it starts early enough.
        loop {
            let Some((&from, to)) = self.runs.range_mut(..=end).next_back().filter(|(_, to)| **to >= first)
            else {
                self.runs.insert(first, high);
                break;
            };
            overlap += end.min(*to).saturating_sub(from.max(first));
            high = high.max(*to);
            if from <= first {
                *to = high;
                break;
            }
            self.runs.remove(&from);
        }
        let added = end - first - overlap;
        self.count += added;
        added
    }

    /// Inserts the numbers of a record.
    pub(crate) fn extend(&mut self, numbers: &SeqSet) {
        for (first, len) in numbers.runs() {
            self.insert(*first, first + len);
        }
    }

    /// Returns the set in the form that records have.
    pub(crate) fn to_seqs(&self) -> SeqSet {
        let mut numbers = SeqSet::default();
        for (first, end) in self.iter() {
            numbers.push_run(first, end - first);
        }
        numbers
    }

    /// Removes the numbers below `number` and returns how many there were.
    pub(crate) fn remove_below(&mut self, number: u64) -> u64 {
        let mut removed = 0;
        while let Some(mut run) = self.runs.first_entry().filter(|r| *r.key() < number) {
            let from = *run.key();
            let to = *run.get();
            removed += to.min(number) - from;
            if to > number {
                *run.get_mut() = number;
                run.remove();
                self.runs.insert(number, to);
                break;
            }
            run.remove();
        }
        self.count -= removed;
        removed
    }

    /// Removes the first run if it starts at or before `number`, and returns its end.
    pub(crate) fn take_from(&mut self, number: u64) -> Option<u64> {
        let run = self.runs.first_entry().filter(|r| *r.key() <= number)?;
        let (from, to) = run.remove_entry();
        self.count -= to - from;
        Some(to)
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.runs.range(..=number).next_back().is_some_and(|(_, end)| *end > number)
    }

    /// Returns the first number at or after `number` that is not in the set.
    pub(crate) fn next_free(&self, number: u64) -> u64 {
        self.runs.range(..=number).next_back().map_or(number, |(_, end)| number.max(*end))
    }

    /// Returns the last number at or before `number` that is not in the set.
    pub(crate) fn previous_free(&self, number: u64) -> Option<u64> {
        let run = self.runs.range(..=number).next_back().filter(|(_, end)| **end > number);
        run.map_or(Some(number), |(first, _)| first.checked_sub(1))
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> u64 {
        self.count
    }

    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Iterates over the start and exclusive end of each run, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.runs.iter().map(|(from, to)| (*from, *to))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    proptest::proptest! {
        #[test]
        fn behaves_like_a_set(steps in proptest::collection::vec((0_u8..8, 0_u64..60, 0_u64..9), 1..200)) {
            let mut runs = RangeSet::default();
            let mut model = BTreeSet::new();
            for (op, number, len) in steps {
                match op {
                    0..=5 => {
                        let before = model.len();
                        model.extend(number..number + len);
                        assert_eq!(runs.insert(number, number + len), (model.len() - before) as u64);
                    }
                    6 => {
                        let before = model.len();
                        model.retain(|n| *n >= number);
                        assert_eq!(runs.remove_below(number), (before - model.len()) as u64);
                    }
                    _ => {
                        let first = model.first().copied().filter(|f| *f <= number);
                        let end = first.map(|f| (f..).find(|n| !model.contains(n)).expect("an end"));
                        assert_eq!(runs.take_from(number), end);
                        model.retain(|n| end.is_none_or(|end| *n >= end));
                    }
                }
                assert_eq!(runs.len(), model.len() as u64);
                let listed: BTreeSet<u64> = runs.iter().flat_map(|(a, b)| a..b).collect();
                assert_eq!(listed, model);
                let ends: Vec<_> = runs.iter().collect();
                assert!(ends.windows(2).all(|w| w[0].1 < w[1].0), "adjacent runs: {ends:?}");
                for n in 0..70 {
                    assert_eq!(runs.contains(n), model.contains(&n));
                    assert_eq!(Some(runs.next_free(n)), (n..).find(|m| !model.contains(m)));
                    assert_eq!(runs.previous_free(n), (0..=n).rev().find(|m| !model.contains(m)));
                }
            }
        }
    }
}
