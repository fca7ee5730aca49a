//! Notices a peer that has left before its requests were served, as after a timeout while the server stalled.
//!
//! Its publishes are still stored, but it must not take a session from its successor or consume with automatic
//! acks. Before those steps, the driver reads the input that has already arrived, to see whether it ends.
//! Without a recent stall, a peer whose input ends has only finished sending, and is served.

use std::task::Context;

use framegate_broker::ConnectionEvent;
use tokio::time::Instant;

use super::Connection;
use crate::driver::lifecycle::{CloseReason, Phase};
use crate::driver::limits::{LOGIN_READ_AHEAD_BYTES, READ_BUFFER_BYTES, READS_AHEAD_MAX};
use crate::driver::port::Port;
use crate::driver::transport::Transport;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Tells a session that is about to open a stored session if its client has left. This may close the
    /// connection.
    pub(super) fn check_takeover(&mut self, cx: &mut Context<'_>, now: Instant) {
        if self.session.is_byte_stream()
            && self.session.client_id().is_some()
            && self.has_peer_left(cx, LOGIN_READ_AHEAD_BYTES, now)
        {
            // Only opening the session checks that the user owns the client id, and so the rights that it grants.
            if self.uplink.principal().is_some_and(|(principal, _)| principal.depends_on_client_id()) {
                self.abort(CloseReason::Peer);
            } else {
                self.session.abandoned();
            }
        }
    }

    /// Checks the queued requests that consume with automatic acks. This may close the connection.
    pub(super) fn check_auto_acks(&mut self, cx: &mut Context<'_>, now: Instant) {
        // Behind a closed fence, their messages would be removed while the peer may still give up.
        if self.uplink.is_check_due() && !self.uplink.wait_for_fence() {
            let has_left = self.has_peer_left(cx, READ_BUFFER_BYTES, now);
            if has_left {
                // The stall has ended this consumer, so a durable auto-delete queue waits for its successor.
                self.uplink.report(ConnectionEvent::GatewayLost);
            }
            self.uplink.finish_check(has_left);
        }
    }

    /// After a stall, reads until the input ends, would block or exceeds `bytes_max`. Returns whether it has ended.
    fn has_peer_left(&mut self, cx: &mut Context<'_>, bytes_max: usize, now: Instant) -> bool {
        if !self.uplink.registration.has_stalled() {
            return false;
        }
        let mut bytes = self.transport.buffered_bytes();
        for _ in 0..READS_AHEAD_MAX {
            let may_read = matches!(self.phase, Phase::Open)
                && bytes < bytes_max
                && !self.uplink.is_logging_in()
                && !self.uplink.is_flushing()
                && self.poll_budget(cx);
            let Some(read) = may_read.then(|| self.read_input(cx, now)).flatten() else { break };
            bytes += read;
        }
        !matches!(self.phase, Phase::Open) || self.uplink.registration.is_link_ending()
    }
}
