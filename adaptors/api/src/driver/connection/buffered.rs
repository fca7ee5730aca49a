//! Accounting for input that is buffered until its message is complete.

use std::task::Context;

use tokio::time::Instant;

use super::Connection;
use crate::close_code;
use crate::driver::lifecycle::CloseReason;
use crate::driver::limits::{
    OVERDRAFT_TIMEOUT, UNAUTHENTICATED_BYTES_MAX, UNCHARGED_BYTES, UNFINISHED_TIMEOUT,
};
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::session::budget::SMALL_BYTES_MAX;
use crate::session::outbound::Close;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.transport.buffered_bytes() + self.session.unfinished_bytes()
    }

    /// Returns when an incomplete message times out, unless the server is causing the delay.
    pub(super) fn unfinished_deadline(&self) -> Option<Instant> {
        let since = self.unfinished_since.filter(|_| !self.paused && !self.has_deferred_input());
        let timeout =
            if self.reservation.has_exhausted_overdraft() { OVERDRAFT_TIMEOUT } else { UNFINISHED_TIMEOUT };
        since.map(|since| since + timeout)
    }

    /// Returns why the connection closes at that deadline.
    pub(super) fn stall_reason(&self) -> (CloseReason, Close) {
        let bytes = self.unfinished_bytes();
        let max = self.reservation.budget().max();
        if self.reservation.has_exhausted_overdraft() {
            let reason =
                format!("{bytes} bytes of incomplete messages do not fit unfinished_bytes_max of {max}");
            return (CloseReason::ProtocolError(reason.clone()), Close { code: close_code::SIZE, reason });
        }
        (CloseReason::Unfinished { bytes }, Close::new(close_code::POLICY, "message not finished in time"))
    }

    /// Returns whether the session has left input unconsumed while it waits for a reply or for its own work.
    pub(super) fn has_deferred_input(&self) -> bool {
        self.transport.has_deferred_input()
            && (self.uplink.awaits_any_reply() || self.session.has_pending_work())
    }

    /// Restarts the stall timeout and charges the buffered input to the server's memory budget. Before login,
    /// it enforces the packet size limit instead.
    pub(super) fn track_unfinished(&mut self, now: Instant) {
        if !self.is_live() {
            return;
        }
        let bytes = self.unfinished_bytes();
        self.unfinished_since = (bytes > 0).then_some(now);
        // Unauthenticated peers are not charged, or enough of them could exhaust the shared budget.
        if !self.awaits_login() {
            return self.charge_input();
        }
        // Input pipelined after a login is checked once that login completes.
        let size = bytes.max(self.transport.announced());
        if size > UNAUTHENTICATED_BYTES_MAX && self.uplink.idle() {
            let reason =
                format!("packet of {size} bytes before login: the limit is {UNAUTHENTICATED_BYTES_MAX}");
            let close = Close::new(close_code::SIZE, &reason);
            self.close(CloseReason::ProtocolError(reason), close, now);
        }
    }

    /// Charges incomplete messages, and complete ones until the broker has admitted them.
    pub(super) fn charge_input(&mut self) {
        let unfinished = self.transport.allocated_bytes() + self.session.unfinished_bytes();
        let waiting = self.uplink.waiting_bytes().saturating_sub(SMALL_BYTES_MAX);
        self.reservation.set(unfinished.saturating_sub(UNCHARGED_BYTES) + waiting);
    }

    /// Returns whether the budget allows reading more of an incomplete message.
    pub(super) fn poll_budget(&mut self, cx: &mut Context<'_>) -> bool {
        if self.unfinished_bytes() <= SMALL_BYTES_MAX || self.awaits_login() {
            self.budget_wait = None;
            return true;
        }
        self.reservation.poll_room(&mut self.budget_wait, cx).is_ready()
    }

    fn awaits_login(&self) -> bool {
        self.login_required && self.uplink.principal().is_none()
    }
}
