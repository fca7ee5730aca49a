//! Notices that a target has not answered a publish, although its connection is alive.

use std::time::Duration;

/// The timeout grows to at most 32 times its first value.
const DOUBLINGS_MAX: u32 = 5;

/// What changes as long as a target makes progress.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Awaited {
    /// The sequence number of the oldest unanswered publish.
    pub(super) sequence: u64,
    /// A large message may take long to send.
    pub(super) unsent_bytes: usize,
}

#[derive(Default)]
pub(super) struct ConfirmTimer {
    awaited: Option<Awaited>,
    waited: Duration,
    /// Each timeout doubles the next, or a target that is merely slow would get the same message for ever.
    doublings: u32,
}

impl ConfirmTimer {
    /// Adds `elapsed` to the wait, unless the target has made progress. Returns the timeout if it has passed.
    pub(super) fn tick(
        &mut self,
        awaited: Option<Awaited>,
        elapsed: Duration,
        first_timeout: Duration,
    ) -> Option<Duration> {
        if std::mem::replace(&mut self.awaited, awaited) != awaited || awaited.is_none() {
            self.waited = Duration::ZERO;
            return None;
        }
        self.waited += elapsed;
        let timeout = first_timeout * (1 << self.doublings);
        if self.waited < timeout {
            return None;
        }
        self.awaited = None;
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        Some(timeout)
    }

    /// Restores the first timeout if the confirm has arrived within it.
    pub(super) fn on_confirm(&mut self, first_timeout: Duration) {
        if self.waited < first_timeout {
            self.doublings = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Returns the timeout in seconds, if it passes within `ticks`.
    fn wait(timer: &mut ConfirmTimer, ticks: usize) -> Option<u64> {
        let awaited = Awaited { sequence: 1, unsent_bytes: 0 };
        (0..ticks).find_map(|_| timer.tick(Some(awaited), TICK, TIMEOUT)).map(|timeout| timeout.as_secs())
    }

    #[test]
    fn the_timeout_doubles_until_a_confirm_is_prompt() {
        let mut timer = ConfirmTimer::default();
        assert_eq!(wait(&mut timer, 1000), Some(30));
        assert_eq!(wait(&mut timer, 45), None);
        timer.on_confirm(TIMEOUT);
        assert_eq!(wait(&mut timer, 1000), Some(60));
        assert_eq!(wait(&mut timer, 5), None);
        timer.on_confirm(TIMEOUT);
        assert_eq!(wait(&mut timer, 1000), Some(30));
    }

    #[test]
    fn a_slow_upload_and_an_idle_target_do_not_time_out() {
        let mut timer = ConfirmTimer::default();
        for unsent_bytes in (0..100).rev() {
            assert_eq!(timer.tick(Some(Awaited { sequence: 1, unsent_bytes }), TICK, TIMEOUT), None);
        }
        assert!((0..100).all(|_| timer.tick(None, TICK, TIMEOUT).is_none()));
    }
}
