//! Clocks for timestamps and deadlines.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use framegate_broker::span_ms;

use tokio::time::Instant;

/// Returns the system time in ms since the Unix epoch.
///
/// Use it for timestamps that peers see. It jumps when the clock is set, so measure durations with
/// [`SteadyClock`].
#[must_use]
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis)
}

/// A clock that starts at the system time and then ignores steps of the system clock.
#[derive(Debug, Clone, Copy)]
pub struct SteadyClock {
    started: Instant,
    started_since_epoch: Duration,
}

impl Default for SteadyClock {
    fn default() -> Self {
        Self { started: Instant::now(), started_since_epoch: UNIX_EPOCH.elapsed().unwrap_or_default() }
    }
}

impl SteadyClock {
    /// Returns the time in ms since the Unix epoch. It never decreases.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        millis(self.started_since_epoch + self.started.elapsed())
    }

    /// Returns the time since the clock started.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn shifted(self, offset_ms: i64) -> Self {
        let started_ms = millis(self.started_since_epoch).saturating_add_signed(offset_ms);
        Self { started_since_epoch: Duration::from_millis(started_ms), ..self }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_requires_a_number_and_a_unit() {
        assert_eq!(span_ms("1Y"), Some(31_536_000_000));
        assert_eq!(span_ms("2M"), Some(5_184_000_000));
        assert_eq!(span_ms("90s"), Some(90_000));
        assert_eq!(span_ms("18446744073709551615D"), Some(u64::MAX));
        for invalid in ["", "h", "1", "1x", "-1h", "1 h", "1é"] {
            assert_eq!(span_ms(invalid), None, "{invalid}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn steady_clock_follows_monotonic_time_only() {
        let clock = SteadyClock::default();
        let before = clock.now_ms();
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert_eq!(clock.now_ms() - before, 3_600_000);
    }
}
