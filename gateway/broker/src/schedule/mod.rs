//! Job schedules and the calculation of their run times. The shard fires them and handles missed runs.

mod fields;
mod pattern;

pub use crate::types::schedule::{NewSchedule, PatternError, Schedule, Timing};
pub(crate) use pattern::Pattern;

use crate::clock::ClockOffset;

/// The longest delay after which a run still counts as late rather than missed. Half the schedule's period
/// applies instead if that is shorter.
const LATE_MS_MAX: u64 = 60_000;

/// A backward clock step of at least this many ms is a correction, after which occurrences may repeat.
const CORRECTION_MS_MIN: u64 = 3 * 3_600_000;

impl Timing {
    /// Validates the timing.
    ///
    /// # Errors
    /// Fails for a zero interval, an unknown time zone, or an expression that is malformed or never matches.
    pub fn check(&self) -> Result<(), PatternError> {
        self.parse().map(drop)
    }

    /// Keeps the day-field rule of a stored schedule that is declared again with the same expression.
    #[doc(hidden)]
    pub fn inherit_day_rule(&mut self, stored: &Self) {
        if let Self::Pattern { text, needs_both_days, .. } = self
            && let Self::Pattern { text: stored_text, needs_both_days: stored_rule, .. } = stored
            && *text == *stored_text
        {
            *needs_both_days = *stored_rule;
        }
    }

    /// Parses the timing for use with system time.
    pub(crate) fn parse(&self) -> Result<ParsedTiming, PatternError> {
        self.parse_with_offset(ClockOffset::default())
    }

    /// Parses the timing for use with broker time, which is system time plus `offset`.
    pub(crate) fn parse_with_offset(&self, offset: ClockOffset) -> Result<ParsedTiming, PatternError> {
        match self {
            Self::Every(0) => Err(PatternError::Field),
            Self::Every(ms) => Ok(ParsedTiming::Every(*ms)),
            Self::Pattern { text, zone, needs_both_days } => {
                let pattern = Pattern::parse(text, zone.as_deref(), *needs_both_days)?;
                Ok(ParsedTiming::Pattern(Box::new(pattern), offset))
            }
        }
    }
}

/// A parsed [`Timing`] that computes run times.
#[derive(Debug)]
pub(crate) enum ParsedTiming {
    Every(u64),
    Pattern(Box<Pattern>, ClockOffset),
}

impl ParsedTiming {
    /// Returns the first run time of a new schedule.
    pub(crate) fn first(&self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Every(every_ms) => Some(now_ms.saturating_add(*every_ms)),
            Self::Pattern(pattern, offset) => Some(offset.to_broker(pattern.next(offset.to_system(now_ms))?)),
        }
    }

    /// Returns the first run after both `time_ms` and `now_ms`. Intervals stay aligned to `time_ms`.
    pub(crate) fn next(&self, time_ms: u64, now_ms: u64) -> Option<u64> {
        match self {
            Self::Every(every_ms) => {
                let passed = now_ms.saturating_sub(time_ms) / every_ms;
                Some(time_ms.saturating_add(every_ms.saturating_mul(passed + 1)))
            }
            Self::Pattern(..) => self.first(time_ms.max(now_ms)),
        }
    }

    /// Returns the new time of a pending run after the system clock has stepped by `step_ms`.
    pub(crate) fn realign(&self, pending_ms: u64, now_ms: u64, step_ms: i64) -> Option<u64> {
        if matches!(self, Self::Every(_)) || pending_ms <= now_ms {
            return Some(pending_ms);
        }
        let same_occurrence = pending_ms.saturating_add_signed(-step_ms);
        let period_ms = self.first(same_occurrence)?.saturating_sub(same_occurrence);
        // A short step back must not repeat the occurrence that has just run.
        let is_short = step_ms < 0 && step_ms.unsigned_abs() < period_ms.min(CORRECTION_MS_MIN);
        if step_ms > 0 || is_short { Some(same_occurrence) } else { self.first(now_ms) }
    }

    /// Returns whether a run is overdue by enough to count as missed.
    pub(crate) fn is_missed(&self, time_ms: u64, now_ms: u64) -> bool {
        let gap_ms = self.next(time_ms, time_ms).map_or(u64::MAX, |next| next - time_ms);
        now_ms.saturating_sub(time_ms) > LATE_MS_MAX.min(gap_ms / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_intervals_stay_aligned() {
        let timing = Timing::Every(100).parse().expect("valid timing");
        assert_eq!(timing.first(1050), Some(1150));
        assert_eq!(timing.next(1150, 1150), Some(1250));
        assert_eq!(timing.next(1150, 1249), Some(1250));
        assert_eq!(timing.next(1150, 1250), Some(1350), "strictly after now");
        assert_eq!(timing.next(1150, 5000), Some(5050));
        assert!(matches!(Timing::Every(0).parse(), Err(PatternError::Field)));
    }

    #[test]
    fn slightly_late_run_is_not_missed() {
        let timing = Timing::Every(1000).parse().expect("valid timing");
        assert!(!timing.is_missed(5000, 5500));
        assert!(timing.is_missed(5000, 5501));
        let hour = Timing::Every(3_600_000).parse().expect("valid timing");
        assert!(!hour.is_missed(5000, 65_000));
        assert!(hour.is_missed(5000, 65_001));
    }
}
