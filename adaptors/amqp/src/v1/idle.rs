//! Decides when to send an empty frame, and when a silent client has timed out.

use std::time::Duration;

/// Tracks the traffic in both directions. A zero interval disables its direction.
#[derive(Debug, Default)]
pub(super) struct IdleTimers {
    sending: Direction,
    receiving: Direction,
}

#[derive(Debug, Default)]
struct Direction {
    interval: Duration,
    /// The start of the current interval.
    since: Duration,
    has_traffic: bool,
}

impl Direction {
    /// Returns whether a whole interval has passed without traffic.
    fn is_idle(&mut self, now: Duration) -> bool {
        if self.wait(now) > Duration::ZERO {
            return false;
        }
        self.since = now;
        !std::mem::take(&mut self.has_traffic)
    }

    fn wait(&self, now: Duration) -> Duration {
        if self.interval.is_zero() { Duration::MAX } else { (self.since + self.interval).saturating_sub(now) }
    }
}

impl IdleTimers {
    /// `client_timeout` is the client's `idle-time-out`, and `silence_max` the silence that closes the connection.
    pub(super) fn new(client_timeout: Duration, silence_max: Duration, now: Duration) -> Self {
        let direction = |interval| Direction { interval, since: now, has_traffic: true };
        // Frames may be two intervals apart, which leaves half of the time-out for delays.
        Self { sending: direction(client_timeout / 4), receiving: direction(silence_max) }
    }

    pub(super) fn sent(&mut self) {
        self.sending.has_traffic = true;
    }

    pub(super) fn received(&mut self) {
        self.receiving.has_traffic = true;
    }

    pub(super) fn must_send(&mut self, now: Duration) -> bool {
        self.sending.is_idle(now)
    }

    pub(super) fn has_timed_out(&mut self, now: Duration) -> bool {
        self.receiving.is_idle(now)
    }

    /// Returns the time until the next check.
    pub(super) fn wait(&self, now: Duration) -> Duration {
        self.sending.wait(now).min(self.receiving.wait(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_connection_sends_empty_frames_and_then_times_out() {
        let at = Duration::from_secs;
        let mut timers = IdleTimers::new(at(40), at(60), at(0));
        assert_eq!([9, 10, 20].map(|second| timers.must_send(at(second))), [false, false, true]);
        assert_eq!(timers.wait(at(21)), at(9));
        assert!(!timers.has_timed_out(at(60)));
        timers.received();
        assert_eq!([120, 179, 180].map(|second| timers.has_timed_out(at(second))), [false, false, true]);
        assert_eq!(IdleTimers::new(at(0), at(0), at(0)).wait(at(5)), Duration::MAX);
    }
}
