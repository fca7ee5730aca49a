//! Runs the session's timers, and tells it which time must not count against the peer.

use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use super::super::limits::TICK_MIN;
use super::super::port::Port;
use super::super::transport::Transport;
use super::Connection;

/// A tick that is later than this during an outage became due while the process was frozen.
const LATENESS_MAX: Duration = Duration::from_millis(50);

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn tick(&mut self, now: Instant) {
        let outage_time = self.uplink.port().outage_time();
        let unserved = outage_time.saturating_sub(mem::replace(&mut self.outage_time, outage_time));
        if !unserved.is_zero() {
            self.session.unserved(unserved);
        }
        // In other outages the socket is still read, so dead peers are still detected.
        let was_frozen =
            !unserved.is_zero() && self.tick_at.is_some_and(|at| now.duration_since(at) > LATENESS_MAX);
        if self.paused || self.budget_wait.is_some() || was_frozen {
            // The driver was not reading, so the session must not count the peer's silence as a timeout.
            self.session.unread();
        }
        let result = self.session.tick(now.duration_since(self.started), &mut self.out);
        if let Ok(wait) = result {
            self.tick_at = now.checked_add(wait.max(TICK_MIN));
        }
        self.apply_output(result.map(drop), now);
    }
}
