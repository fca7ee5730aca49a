//! Broker time: the system clock with its steps removed.
//!
//! Deadlines are stored as broker time, so TTLs, delays and intervals keep their length when the system clock
//! is set. Calendar times, such as those of cron patterns, are converted with the current `ClockOffset`.
//!
//! Only steps of a second or more are removed. New absolute times from clients are compared with the system clock, and
//! the timestamps of messages and jobs include the offset.
//!
//! A restart removes a negative offset, and messages and jobs keep their age and remaining time. If the system clock is
//! earlier than the log at startup, broker time continues from the last write. That positive offset shrinks only while
//! the server is stopped. A new owner whose clock is ahead of NATS and the log starts with a negative offset.
//!
//! A cron occurrence that a forward step skips runs once. A backward step repeats none if it is shorter than both the
//! pattern's period and three hours.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Broker time follows smaller changes of the system clock.
const STEP_MS_MIN: i64 = 1000;

/// A clock that cannot be set and, unlike `Instant`, counts the time that the machine is suspended.
#[cfg(target_os = "linux")]
const UPTIME: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const UPTIME: ClockId = ClockId::Monotonic;

/// The time of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Now {
    /// Broker time in milliseconds since the Unix epoch.
    pub(crate) wall_ms: u64,
    /// Monotonic milliseconds since startup.
    pub(crate) mono_ms: u64,
}

/// Broker time minus system time, in ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClockOffset(pub(crate) i64);

impl ClockOffset {
    /// Rounds an offset below the step threshold to zero.
    pub(crate) fn significant(ms: i64) -> Self {
        Self(if ms.abs() < STEP_MS_MIN { 0 } else { ms })
    }

    /// Returns how far broker time trails system time, or zero if it is ahead.
    pub(crate) fn lag_ms(self) -> u64 {
        self.0.min(0).unsigned_abs()
    }

    pub(crate) fn to_broker(self, system_ms: u64) -> u64 {
        system_ms.saturating_add_signed(self.0)
    }

    pub(crate) fn to_system(self, broker_ms: u64) -> u64 {
        broker_ms.saturating_add_signed(-self.0)
    }
}

/// The clock for absolute times that come from other machines, such as an event's expiry time.
///
/// It is the system clock without the lead that a takeover found, over both the log and the store. Unlike broker
/// time, it follows a forward step, which usually corrects the system clock. A mirror uses its owner's clock instead.
#[derive(Debug, Clone, Default)]
pub struct CalendarClock {
    lead_ms: Arc<AtomicU64>,
    /// On a mirror, the owner's time minus this machine's uptime, so that local steps have no effect. Otherwise zero.
    owner_boot_ms: Arc<AtomicU64>,
}

impl CalendarClock {
    /// Returns the time in ms since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        match self.owner_boot_ms.load(Ordering::Relaxed) {
            0 => system_time_ms().saturating_sub(self.lead_ms()),
            boot_ms => boot_ms.wrapping_add(uptime_ms()),
        }
    }

    /// Returns by how much the system clock is ahead of this clock.
    #[must_use]
    pub fn lead_ms(&self) -> u64 {
        self.lead_ms.load(Ordering::Relaxed)
    }

    /// Continues from a reading of the owner's clock. A late reading can only postpone a deadline.
    pub(crate) fn follow(&self, owner_ms: u64) {
        self.owner_boot_ms.store(owner_ms.wrapping_sub(uptime_ms()), Ordering::Relaxed);
    }

    /// Takes the lead from the offset with which a broker starts.
    pub(crate) fn start(&self, offset: ClockOffset) {
        self.lead_ms.store(offset.lag_ms(), Ordering::Relaxed);
    }

    /// Drops the part of the lead that a backward step has corrected.
    pub(crate) fn on_step(&self, offset: ClockOffset) {
        self.lead_ms.fetch_min(offset.lag_ms(), Ordering::Relaxed);
    }
}

/// Derives the offset from readings of the system clock and the uptime.
#[derive(Debug)]
struct StepDetector {
    /// System time minus uptime at the last reading. It changes only when the system clock is set.
    boot_ms: i64,
    offset: ClockOffset,
}

impl StepDetector {
    /// Starts at system time, but no earlier than the log's last time and no later than `latest_ms`.
    fn new(log_ms: u64, latest_ms: u64, system_ms: u64, uptime_ms: u64) -> Self {
        let start_ms = system_ms.min(latest_ms).max(log_ms);
        let offset = ClockOffset::significant(start_ms.cast_signed() - system_ms.cast_signed());
        if offset.0 < 0 {
            tracing::warn!(
                offset_ms = offset.0,
                "the system clock is ahead of the shard's log; broker time continues from the log"
            );
        } else if offset.0 > 0 {
            tracing::warn!(
                offset_ms = offset.0,
                "the system clock is behind the journal; broker time continues from the journal"
            );
        }
        Self { boot_ms: system_ms.cast_signed() - uptime_ms.cast_signed(), offset }
    }

    /// Returns broker time.
    fn observe(&mut self, system_ms: u64, uptime_ms: u64) -> u64 {
        let boot_ms = system_ms.cast_signed() - uptime_ms.cast_signed();
        let step_ms = boot_ms - std::mem::replace(&mut self.boot_ms, boot_ms);
        if step_ms.abs() >= STEP_MS_MIN {
            self.offset = ClockOffset::significant(self.offset.0 - step_ms);
            tracing::warn!(
                step_ms,
                offset_ms = self.offset.0,
                "the system clock stepped; broker time continues without the step"
            );
        }
        self.offset.to_broker(system_ms)
    }
}

/// Reads broker time and monotonic time.
pub(crate) struct Clock {
    started: Instant,
    /// Aligns the two clocks' milliseconds, so that a timer is never early by broker time.
    phase: Duration,
    steps: StepDetector,
}

impl Clock {
    /// Starts monotonic time at zero, and broker time between `log_ms` and `latest_ms`.
    pub(crate) fn start(log_ms: u64, latest_ms: u64) -> (Self, Now) {
        let started = Instant::now();
        let system = system_time();
        let phase = Duration::from_nanos(u64::from(system.subsec_nanos() % 1_000_000));
        let steps = StepDetector::new(log_ms, latest_ms, millis(system), uptime_ms());
        let wall_ms = log_ms.max(steps.offset.to_broker(millis(system)));
        (Self { started, phase, steps }, Now { wall_ms, mono_ms: 0 })
    }

    pub(crate) fn offset(&self) -> ClockOffset {
        self.steps.offset
    }

    /// Reads the time, and updates the offset if the system clock has stepped.
    pub(crate) fn read(&mut self) -> Now {
        let wall_ms = self.steps.observe(system_time_ms(), uptime_ms());
        Now { wall_ms, mono_ms: millis(self.started.elapsed() + self.phase) }
    }
}

/// Returns the system time in milliseconds since the Unix epoch.
pub(crate) fn system_time_ms() -> u64 {
    millis(system_time())
}

fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn uptime_ms() -> u64 {
    millis(clock_gettime(UPTIME).try_into().unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tracing::{Event, Level, Metadata, Subscriber, span};

    use super::*;

    const DAY: u64 = 86_400_000;
    const START: u64 = 100 * DAY;

    #[test]
    fn broker_time_runs_evenly_through_a_step_and_its_correction() {
        for wrong in [START + DAY, START - DAY] {
            let warnings = Arc::new(WarningCounter::default());
            let _guard = tracing::subscriber::set_default(Arc::clone(&warnings));
            let mut steps = StepDetector::new(0, u64::MAX, START, 0);
            assert_eq!(steps.observe(wrong + 100, 100), START + 100);
            assert_eq!(steps.observe(wrong + 600, 600), START + 600);
            assert_eq!(steps.offset.to_system(START), wrong);
            assert_eq!(steps.observe(START + 903, 900), START + 903);
            assert_eq!(steps.offset, ClockOffset(0));
            assert_eq!(warnings.0.load(Ordering::Relaxed), 2, "each step is logged once");
        }
    }

    /// Counts warnings. `tracing-subscriber` would link `serde_json`; see `shard::events`.
    #[derive(Default)]
    struct WarningCounter(AtomicUsize);

    impl Subscriber for WarningCounter {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            *metadata.level() == Level::WARN
        }
        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
            span::Id::from_u64(1)
        }
        fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
        fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
        fn enter(&self, _: &span::Id) {}
        fn exit(&self, _: &span::Id) {}
    }

    #[test]
    fn a_restart_resumes_from_the_log_or_counts_downtime() {
        assert_eq!(
            StepDetector::new(START + DAY, u64::MAX, START, 0).observe(START + 500, 500),
            START + DAY + 500
        );
        assert_eq!(StepDetector::new(START - DAY, u64::MAX, START, 0).observe(START + 500, 500), START + 500);
    }

    #[test]
    fn a_takeover_ignores_the_lead_of_the_system_clock_until_that_is_corrected() {
        let mut steps = StepDetector::new(START - 5000, START, START + DAY, 0);
        assert_eq!(steps.observe(START + DAY + 500, 500), START + 500);
        assert_eq!((steps.observe(START + 600, 600), steps.offset), (START + 600, ClockOffset(0)));
        assert_eq!(StepDetector::new(START - 5000, START - 999, START, 0).offset, ClockOffset(0));
    }
}
