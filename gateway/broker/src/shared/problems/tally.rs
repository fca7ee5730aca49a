//! Counts incidents over time in bounded memory.
//!
//! The last minute is counted by the second, the last hour by the minute, and the last day by the hour.

use crate::types::problem::Problem;

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Merging leaves fewer than 150 periods.
const PERIODS_MAX: usize = 160;

#[derive(Clone, Copy)]
struct Period {
    first_ms: u64,
    last_ms: u64,
    count: u64,
}

impl Period {
    fn merge(&mut self, other: Self) {
        self.first_ms = self.first_ms.min(other.first_ms);
        self.last_ms = self.last_ms.max(other.last_ms);
        self.count += other.count;
    }
}

/// The periods that had incidents, oldest first.
#[derive(Default)]
pub(super) struct Tally(Vec<Period>);

impl Tally {
    pub(super) fn add(&mut self, count: u64, now_ms: u64) {
        self.insert(Period { first_ms: now_ms, last_ms: now_ms, count });
    }

    /// Moves all incidents of `other` to this tally.
    pub(super) fn absorb(&mut self, other: &mut Self) {
        other.0.drain(..).for_each(|period| self.insert(period));
    }

    pub(super) fn last_ms(&self) -> u64 {
        self.0.last().map_or(0, |period| period.last_ms)
    }

    /// Returns `problem` with the count and times of the periods that reach `since_ms`, if there are any.
    pub(super) fn describe(&self, since_ms: u64, problem: impl FnOnce() -> Problem) -> Option<Problem> {
        let mut periods = self.0.iter().filter(|period| period.last_ms >= since_ms);
        let mut sum = *periods.next()?;
        periods.for_each(|period| sum.merge(*period));
        Some(Problem { count: sum.count, first_ms: sum.first_ms, last_ms: sum.last_ms, ..problem() })
    }

    fn insert(&mut self, period: Period) {
        let second = |period: &Period| period.last_ms / SECOND_MS;
        match self.0.binary_search_by_key(&second(&period), second) {
            Ok(index) => self.0[index].merge(period),
            Err(index) => self.0.insert(index, period),
        }
        if self.0.len() == PERIODS_MAX {
            self.merge_old_periods();
        }
    }

    fn merge_old_periods(&mut self) {
        let now_ms = self.last_ms();
        let slot = |period: &Period| {
            let length_ms = match now_ms - period.last_ms {
                ..=MINUTE_MS => SECOND_MS,
                age_ms if age_ms <= HOUR_MS + MINUTE_MS => MINUTE_MS,
                age_ms if age_ms <= DAY_MS => HOUR_MS,
                _ => u64::MAX,
            };
            (length_ms, period.last_ms / length_ms)
        };
        self.0.dedup_by(|later, earlier| {
            let is_same = slot(later) == slot(earlier);
            if is_same {
                earlier.merge(*later);
            }
            is_same
        });
    }
}
