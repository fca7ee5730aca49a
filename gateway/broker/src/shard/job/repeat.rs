//! Repeating jobs. Completing one creates its successor, with the same message and in the same log block.

use super::lifecycle;
use crate::clock::ClockOffset;
use crate::schedule::ParsedTiming;
use crate::state::{JobEntry, State};
use crate::types::job::{Job, JobId, JobPhase, JobRepeat, JobState};

impl JobRepeat {
    /// Returns the calendar time of the next run, or `None` if the series has ended.
    fn next_ms(&self, now_ms: u64) -> Option<u64> {
        if self.max.is_some_and(|max| self.count >= max) {
            return None;
        }
        let next_ms = match &self.timing.parse().ok()? {
            ParsedTiming::Every(interval_ms) => {
                let future_start = self.from_ms.filter(|from_ms| *from_ms > now_ms);
                let next_ms = match self.last_ms {
                    Some(last_ms) => last_ms.saturating_add(*interval_ms),
                    None => future_start.unwrap_or(now_ms + interval_ms).saturating_add(self.offset_ms),
                };
                let earliest_ms = future_start.unwrap_or(now_ms + 1);
                next_ms + earliest_ms.saturating_sub(next_ms).div_ceil(*interval_ms) * interval_ms
            }
            ParsedTiming::Pattern(pattern, _) => {
                let from_ms = self.from_ms.map_or(0, |from_ms| from_ms.saturating_sub(1));
                let after_ms = now_ms.max(from_ms).max(self.last_ms.unwrap_or(0));
                pattern.next(after_ms.saturating_sub(self.offset_ms))?.saturating_add(self.offset_ms)
            }
        };
        Some(next_ms).filter(|next_ms| self.until_ms.is_none_or(|until_ms| *next_ms <= until_ms))
    }
}

/// Returns the broker time at which a job's successor runs, or `None` if it has no successor.
pub(crate) fn next_run_ms(job: &Job, now_ms: u64, offset: ClockOffset) -> Option<u64> {
    let repeat = job.options.repeat.as_deref()?;
    // Patterns, start dates and end dates are calendar times.
    let last_ms = repeat.last_ms.map(|ms| offset.to_system(ms));
    let next_ms = JobRepeat { last_ms, ..repeat.clone() }.next_ms(offset.to_system(now_ms))?;
    Some(offset.to_broker(next_ms))
}

/// Creates the successor of a job that is about to complete.
pub(crate) fn successor(job: &Job, id: JobId, run_ms: u64, now_ms: u64) -> Job {
    let mut options = job.options.clone();
    if let Some(repeat) = &mut options.repeat {
        repeat.count = repeat.count.saturating_add(1);
        repeat.last_ms = Some(run_ms);
        repeat.successor = None;
    }
    if let Some(unique) = &mut options.unique {
        unique.until_ms = unique.ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms));
    }
    let first_step = lifecycle::step(JobState::Delayed, now_ms);
    let next = lifecycle::new_job(id, job.queue.clone(), options, now_ms, first_step);
    Job {
        run_ms,
        is_plain_message: job.is_plain_message,
        finished_ms: job.finished_ms,
        result: job.result.clone(),
        ..next
    }
}

/// Returns the job that a data update applies to: the successor of a completed repeating job, or else the job
/// itself.
pub(crate) fn update_target(state: &State, entry: JobEntry) -> JobEntry {
    let repeat = entry.job.options.repeat.as_deref().filter(|_| entry.job.phase == JobPhase::Completed);
    let successor = repeat.and_then(|repeat| state.jobs.get(&entry.vhost, repeat.successor.as_deref()?));
    successor.unwrap_or(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Timing;

    fn every(every_ms: u64) -> JobRepeat {
        JobRepeat {
            timing: Timing::Every(every_ms),
            count: 0,
            max: None,
            from_ms: None,
            until_ms: None,
            offset_ms: 0,
            last_ms: None,
            successor: None,
        }
    }

    #[test]
    fn next_run_is_an_interval_later_and_never_in_the_past() {
        assert_eq!(every(100).next_ms(1000), Some(1100));
        assert_eq!(
            JobRepeat { last_ms: Some(1000), ..every(100) }.next_ms(1010),
            Some(1100),
            "runs do not drift"
        );
        assert_eq!(JobRepeat { last_ms: Some(1000), ..every(100) }.next_ms(1350), Some(1400));
        assert_eq!(JobRepeat { last_ms: Some(1000), ..every(100) }.next_ms(1400), Some(1500), "after now");
        assert_eq!(JobRepeat { from_ms: Some(5000), offset_ms: 7, ..every(100) }.next_ms(1000), Some(5007));
    }

    #[test]
    fn series_ends_by_count_and_by_date() {
        assert_eq!(JobRepeat { count: 2, max: Some(3), ..every(100) }.next_ms(1000), Some(1100));
        assert_eq!(JobRepeat { count: 3, max: Some(3), ..every(100) }.next_ms(1000), None);
        assert_eq!(JobRepeat { until_ms: Some(1100), ..every(100) }.next_ms(1000), Some(1100));
        assert_eq!(JobRepeat { until_ms: Some(1099), ..every(100) }.next_ms(1000), None);
    }

    #[test]
    fn cron_patterns_follow_the_calendar() {
        let timing = Timing::pattern("*/5 * * * * *", Some("UTC"));
        let repeat = JobRepeat { timing, ..every(1) };
        assert_eq!(repeat.next_ms(1_000_000_001_000), Some(1_000_000_005_000));
        assert_eq!(
            JobRepeat { offset_ms: 500, ..repeat.clone() }.next_ms(1_000_000_001_000),
            Some(1_000_000_005_500)
        );
        let later = JobRepeat { last_ms: Some(1_000_000_005_000), ..repeat };
        assert_eq!(later.next_ms(1_000_000_002_000), Some(1_000_000_010_000));
    }
}
