//! What makes jobs by the clock: schedules as the log knows them, and when their next time is. Plain data and arithmetic; who fires
//! them, and what becomes of times that were missed, is decided in the fold (`fold/jobs/schedules.rs`).

mod fields;
pub(crate) mod legacy;
mod pattern;

use std::sync::Arc;

use framegate_frame::Frame;

pub(crate) use pattern::Pattern;
pub use pattern::PatternError;

use crate::shard::ClockOffset;
use crate::types::job::JobTerms;
use crate::types::name::Name;

/// A time at which the process was not there is not missed when it was no longer ago than this, in ms, or than half of the time
/// to the next one.
const LATE_MS_MAX: u64 = 60_000;

/// A backward clock step of at least this many ms is a correction, after which occurrences may repeat.
const CORRECTION_MS_MIN: u64 = 3 * 3_600_000;

/// Something that makes jobs by the clock.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule {
    /// Its name, unique in the vhost.
    pub name: Arc<str>,
    /// What it makes, and when.
    pub what: NewSchedule,
    /// Later ones have higher numbers.
    pub number: u64,
    /// When it makes the next job, ms since 1970.
    pub next_ms: u64,
    /// Times so far.
    pub runs: u64,
}

/// What a schedule makes, and when.
#[derive(Debug, Clone, PartialEq)]
pub struct NewSchedule {
    /// The queue of its jobs.
    pub queue: Name,
    /// Their message.
    pub frame: Frame,
    /// How long they wait when they are made, in ms.
    pub delay_ms: u64,
    /// Their terms. A time at which their key is held makes no job, and counts.
    pub terms: JobTerms,
    /// When.
    pub timing: Timing,
    /// It is gone after so many times; at least 1.
    pub runs_max: Option<u64>,
    /// What was missed while the process was not there makes no job; else it makes one.
    pub skips_missed: bool,
    /// A time at which no worker says that it serves the queue makes no job, and does not count.
    pub needs_worker: bool,
}

/// When a schedule makes jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Timing {
    /// Every so many ms, at least 1.
    Every(u64),
    /// By a cron expression.
    Pattern {
        /// Five fields, six with leading seconds, or a name such as `@daily`. For display, use
        /// [`Timing::expression`].
        text: Arc<str>,
        /// IANA name of the time zone; None: the machine's.
        zone: Option<Arc<str>>,
    },
}

impl Timing {
    /// Whether it says anything.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check(&self) -> Result<(), PatternError> {
        self.clock().map(drop)
    }

    /// The cron expression as the client wrote it; `None` for an interval. It differs from `text` only for
    /// stored schedules that keep the day-field rule of journal format 1.
    #[must_use]
    pub fn expression(&self) -> Option<&str> {
        match self {
            Self::Every(_) => None,
            Self::Pattern { text, .. } => Some(legacy::unmark(text).unwrap_or(text)),
        }
    }

    /// Keeps the day-field rule of a stored schedule that is declared again with the same expression.
    pub(crate) fn inherit_day_rule(&mut self, stored: &Self) {
        if self.expression() == stored.expression()
            && let (Self::Pattern { text, .. }, Self::Pattern { text: stored, .. }) = (self, stored)
        {
            *text = Arc::clone(stored);
        }
    }

    /// Parses it, for use with system time.
    pub(crate) fn clock(&self) -> Result<Clock, PatternError> {
        self.clock_at(ClockOffset::default())
    }

    /// Parses it, for use with broker time.
    pub(crate) fn clock_at(&self, offset: ClockOffset) -> Result<Clock, PatternError> {
        match self {
            Self::Every(0) => Err(PatternError::Field),
            Self::Every(ms) => Ok(Clock::Every(*ms)),
            Self::Pattern { text, zone } => {
                Ok(Clock::Pattern(Box::new(Pattern::parse(text, zone.as_deref())?), offset))
            }
        }
    }
}

/// Says when a schedule's times are.
#[derive(Debug)]
pub(crate) enum Clock {
    Every(u64),
    Pattern(Box<Pattern>, ClockOffset),
}

impl Clock {
    /// The first time of a new schedule, ms since 1970.
    pub(crate) fn first(&self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Every(every_ms) => Some(now_ms.saturating_add(*every_ms)),
            Self::Pattern(pattern, offset) => Some(offset.to_broker(pattern.next(offset.to_system(now_ms))?)),
        }
    }

    /// The first time behind one of its times, and behind now. Intervals keep their grid.
    pub(crate) fn next(&self, time_ms: u64, now_ms: u64) -> Option<u64> {
        match self {
            Self::Every(every_ms) => {
                let passed = now_ms.saturating_sub(time_ms) / every_ms;
                Some(time_ms.saturating_add(every_ms.saturating_mul(passed + 1)))
            }
            Self::Pattern(..) => self.first(time_ms.max(now_ms)),
        }
    }

    /// Where a pending occurrence belongs after the system clock has stepped by `step_ms`.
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

    /// A time that has passed is not just late: it was missed.
    pub(crate) fn is_missed(&self, time_ms: u64, now_ms: u64) -> bool {
        let gap_ms = self.next(time_ms, time_ms).map_or(u64::MAX, |next| next - time_ms);
        now_ms.saturating_sub(time_ms) > LATE_MS_MAX.min(gap_ms / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_keep_their_grid_however_late_they_are() {
        let clock = Timing::Every(100).clock().expect("right");
        assert_eq!(clock.first(1050), Some(1150));
        assert_eq!(clock.next(1150, 1150), Some(1250));
        assert_eq!(clock.next(1150, 1249), Some(1250));
        assert_eq!(clock.next(1150, 1250), Some(1350), "behind now");
        assert_eq!(clock.next(1150, 5000), Some(5050));
        assert!(matches!(Timing::Every(0).clock(), Err(PatternError::Field)));
    }

    #[test]
    fn time_that_is_just_late_is_not_missed() {
        let clock = Timing::Every(1000).clock().expect("right");
        assert!(!clock.is_missed(5000, 5500));
        assert!(clock.is_missed(5000, 5501));
        let hour = Timing::Every(3_600_000).clock().expect("right");
        assert!(!hour.is_missed(5000, 65_000));
        assert!(hour.is_missed(5000, 65_001));
    }
}
