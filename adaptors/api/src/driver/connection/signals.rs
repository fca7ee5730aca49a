//! Handles what other tasks ask of a connection through the registry.

use std::task::Context;

use tokio::time::Instant;

use super::Connection;
use super::ending::Cause;
use crate::connections::ConnectionDetails;
use crate::driver::port::Port;
use crate::driver::transport::Transport;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn poll_signals(&mut self, cx: &Context<'_>) {
        let Some(signals) = self.uplink.registration.poll_signals(cx).filter(|_| self.is_live()) else {
            return;
        };
        self.is_woken |= signals.wake;
        if signals.update_rules
            && let Some(principal) = self.uplink.update_rules(self.session.client_id().as_deref())
        {
            self.feeds.set_principal(&principal);
            self.session.authenticated(&principal);
        }
        if signals.describe {
            let mut details = ConnectionDetails::default();
            details.subscriptions.extend(self.feeds.patterns().map(ToString::to_string));
            self.session.describe(&mut details);
            self.uplink.registration.answer(&details);
        }
        if let Some(disconnect) = signals.disconnect {
            self.begin_ending(Cause::Order(disconnect), Instant::now());
        }
    }

    /// Delivers a wakeup once the output is written, so that other tasks cannot grow it without bound.
    pub(super) fn poll_woken(&mut self, now: Instant) -> bool {
        if !self.is_woken || !self.is_live() || self.transport.unwritten() > 0 {
            return false;
        }
        self.is_woken = false;
        let result = self.session.woken(&mut self.out);
        self.retry_input = true;
        self.apply_output(result, now);
        true
    }
}
