//! A time series that stores only its changes, so that an idle object needs almost no memory.

use std::collections::VecDeque;

/// The values of consecutive samples, which are identified by their number.
#[derive(Default)]
pub(super) struct Series<T>(VecDeque<(u64, T)>);

impl<T: Copy + Default + PartialEq> Series<T> {
    /// Sets the value from sample `number` on, and forgets the samples before `oldest`.
    pub(super) fn push(&mut self, number: u64, value: T, oldest: u64) {
        if self.0.back().is_none_or(|(_, last)| *last != value) {
            self.0.push_back((number, value));
        }
        while self.0.get(1).is_some_and(|(next, _)| *next <= oldest) {
            self.0.pop_front();
        }
    }

    /// Returns the value of a sample, or `None` if the series began later.
    pub(super) fn get(&self, number: u64) -> Option<T> {
        let after = self.0.partition_point(|(from, _)| *from <= number);
        Some(self.0.get(after.checked_sub(1)?)?.1)
    }

    /// Returns whether every retained value is the default.
    pub(super) fn is_blank(&self) -> bool {
        self.0.iter().all(|(_, value)| *value == T::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_changes_that_retained_samples_need_are_kept() {
        let mut series = Series::default();
        for (number, value) in (3..).zip([1, 1, 2, 2, 2, 0]) {
            series.push(number, value, number.saturating_sub(2));
        }
        assert_eq!(series.0, [(5, 2), (8, 0)]);
        assert_eq!([4, 6, 7, 8].map(|number| series.get(number)), [None, Some(2), Some(2), Some(0)]);
        assert!(!series.is_blank());
        series.push(10, 0, 8);
        assert!(series.is_blank());
    }
}
