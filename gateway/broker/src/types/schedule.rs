//! Definitions of job schedules. The `schedule` module computes their run times.

use std::sync::Arc;

use framegate_frame::Frame;

use crate::types::job::JobOptions;
use crate::types::name::Name;

/// A schedule that creates jobs periodically.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule {
    /// The schedule name, unique within the vhost.
    pub name: Arc<str>,
    /// The job template and timing.
    pub what: NewSchedule,
    /// A number that increases in creation order.
    pub number: u64,
    /// The next run time, in Unix milliseconds.
    pub next_ms: u64,
    /// The number of runs that have created a job.
    pub runs: u64,
}

/// The job template and timing of a schedule.
#[derive(Debug, Clone, PartialEq)]
pub struct NewSchedule {
    /// The queue that receives the jobs.
    pub queue: Name,
    /// The message of each job.
    pub frame: Frame,
    /// The delay of each job.
    pub delay_ms: u64,
    /// The options of each job. A run whose deduplication key is already held creates no job, and does not
    /// count towards `runs_max`.
    pub options: JobOptions,
    /// The interval or cron expression.
    pub timing: Timing,
    /// The number of runs after which the schedule is deleted. At least 1.
    pub runs_max: Option<u64>,
    /// Whether runs missed during downtime are skipped. Otherwise they create a single job.
    pub skips_missed: bool,
    /// Whether to skip, without counting it, a run for which the queue has no registered worker.
    pub needs_worker: bool,
}

/// The recurrence of a schedule.
///
/// # Examples
///
/// ```
/// use framegate_broker::{PatternError, Timing};
///
/// let cron = |text: &str| Timing::pattern(text, Some("Europe/Rome"));
/// assert_eq!(cron("0 9 * * MON-FRI").check(), Ok(()));
/// assert_eq!(cron("0 0 30 2 *").check(), Err(PatternError::Never));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Timing {
    /// A fixed interval in milliseconds. At least 1.
    Every(u64),
    /// A cron expression.
    Pattern {
        /// Five fields, six with leading seconds, or a name such as `@daily`.
        text: Arc<str>,
        /// The IANA time zone name, or `None` for the system time zone.
        zone: Option<Arc<str>>,
        /// Whether a date must match both the day of the month and the day of the week, instead of either. Only
        /// schedules from journal format 1 have this rule, and only if one of these fields starts with `*`.
        needs_both_days: bool,
    },
}

impl Timing {
    /// Returns the timing of a new cron expression, without validating it.
    #[must_use]
    pub fn pattern(text: &str, zone: Option<&str>) -> Self {
        Self::Pattern { text: text.into(), zone: zone.map(Arc::from), needs_both_days: false }
    }
}

/// The reason a cron expression is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The expression does not have five or six fields.
    #[error("expected five fields, or six with leading seconds, not {0}")]
    Fields(usize),
    /// A field is malformed or out of range.
    #[error("value out of range for field")]
    Field,
    /// The time zone is unknown.
    #[error("unknown time zone '{0}'")]
    Zone(String),
    /// The expression never matches, as with 30 February.
    #[error("no time matches")]
    Never,
}
