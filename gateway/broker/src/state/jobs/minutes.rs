//! How many jobs of a queue ended in which minute.

use std::collections::VecDeque;

use crate::limits::JOB_MINUTES_MAX;
use crate::types::job::JobMinute;
use crate::types::request::JobHistory;

/// Minutes in which jobs ended, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Minutes {
    /// Jobs of minutes that are no longer kept.
    earlier: [u64; 2],
    kept: VecDeque<JobMinute>,
}

impl Minutes {
    /// More of them: later ones, or the newest again.
    pub(super) fn add(&mut self, earlier: [u64; 2], minutes: &[JobMinute]) {
        (0..2).for_each(|how| self.earlier[how] += earlier[how]);
        for minute in minutes {
            match self.kept.back_mut().filter(|newest| newest.minute >= minute.minute) {
                Some(newest) => (0..2).for_each(|how| newest.ended[how] += minute.ended[how]),
                None => self.kept.push_back(*minute),
            }
            let first = minute.minute.saturating_sub(JOB_MINUTES_MAX as u64 - 1);
            while let Some(old) = self.kept.pop_front_if(|old| old.minute < first) {
                (0..2).for_each(|how| self.earlier[how] += u64::from(old.ended[how]));
            }
        }
    }

    /// All of it, as a record says it.
    pub(crate) fn content(&self) -> ([u64; 2], Vec<JobMinute>) {
        (self.earlier, self.kept.iter().copied().collect())
    }

    /// What ended one way, with a minute that is not over.
    pub(super) fn history(&self, how: usize, open: Option<JobMinute>) -> JobHistory {
        let minutes = self.kept.iter().chain(&open).filter(|minute| minute.ended[how] > 0);
        let sum: u64 = minutes.clone().map(|minute| u64::from(minute.ended[how])).sum();
        let total = self.earlier[how] + sum;
        let newest = minutes.clone().map(|minute| minute.minute).max();
        let Some(newest) = newest else { return JobHistory { total, ..JobHistory::default() } };
        let oldest = minutes.clone().map(|minute| minute.minute).min().unwrap_or(newest);
        let length = (newest - oldest + 1).min(JOB_MINUTES_MAX as u64) as usize;
        let mut shown = vec![0; length];
        for minute in minutes {
            if let Some(place) = shown.get_mut((newest - minute.minute) as usize) {
                *place += u64::from(minute.ended[how]);
            }
        }
        JobHistory { total, last_ms: newest * 60_000, minutes: shown }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(minute: u64, completed: u32, died: u32) -> JobMinute {
        JobMinute { minute, ended: [completed, died] }
    }

    #[test]
    fn minutes_without_jobs_are_zeros_between_the_others() {
        let mut minutes = Minutes::default();
        minutes.add([0; 2], &[minute(100, 2, 0), minute(103, 1, 5)]);
        minutes.add([0; 2], &[minute(103, 1, 0)]);
        let history = minutes.history(0, Some(minute(105, 7, 0)));
        assert_eq!((history.total, history.minutes), (11, vec![7, 0, 2, 0, 0, 2]));
        let died = minutes.history(1, Some(minute(105, 7, 0)));
        assert_eq!((died.total, died.last_ms, died.minutes), (5, 103 * 60_000, vec![5]));
        assert_eq!(Minutes::default().history(0, None), JobHistory::default());
    }

    #[test]
    fn old_minutes_go_and_their_jobs_count_still() {
        let mut minutes = Minutes::default();
        minutes.add([0; 2], &[minute(1, 3, 1), minute(2, 1, 0)]);
        minutes.add([0; 2], &[minute(1 + JOB_MINUTES_MAX as u64, 1, 0)]);
        let history = minutes.history(0, None);
        assert_eq!((history.total, history.minutes.len()), (5, JOB_MINUTES_MAX));
        let (earlier, kept) = minutes.content();
        assert_eq!((earlier, kept.len()), ([3, 1], 2));
        let mut again = Minutes::default();
        again.add(earlier, &kept);
        assert_eq!(again, minutes);
    }
}
