//! Notices a peer that has left before its requests were served, as after a timeout while the server stalled.
//!
//! Its publishes are still stored, but it must not take a session from its successor or consume. Before those
//! steps, the driver looks for the end of its input: in the socket, and in the answer of a node that forwards it.
//! Without a recent stall, a peer whose input ends has only finished sending, and is served.
//!
//! Such a peer's consumers and polls also delete no durable auto-delete queue, and count against no delivery limit.
//! Requests that still wait behind earlier ones 5 s after the close are dropped, with the warning `input dropped`.
//!
//! The check does not cover requests that have already started. It can also miss a close that is delayed by more input
//! than the socket's receive buffer holds.

use std::task::Context;

use framegate_broker::ConnectionCommand;
use tokio::time::Instant;

use super::Connection;
use crate::driver::lifecycle::{CloseReason, Phase};
use crate::driver::limits::{READ_AHEAD_BYTES, READS_AHEAD_MAX, SLOW_ADMISSION};
use crate::driver::peer_close::detect_peer_close;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::driver::uplink::PeerCheck;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Tells a session that is about to open a stored session if its client has left. This may close the
    /// connection.
    pub(super) fn check_takeover(&mut self, cx: &mut Context<'_>, now: Instant) {
        if self.session.is_byte_stream() && self.session.client_id().is_some() && self.has_peer_left(cx, now)
        {
            // Only opening the session checks that the user owns the client id, and so the rights that it grants.
            if self.uplink.principal().is_some_and(|(principal, _)| principal.depends_on_client_id()) {
                self.abort(CloseReason::Peer);
            } else {
                self.session.abandoned();
            }
        }
    }

    /// Checks the queued requests that take messages. This may close the connection.
    pub(super) fn check_consumers(&mut self, cx: &mut Context<'_>, now: Instant) {
        if self.uplink.is_check_due() && !self.uplink.delay_check() {
            let has_left = self.has_peer_left(cx, now);
            if !has_left {
                self.uplink.check = PeerCheck::Passed(now);
            }
            // The reply to a close frame may have been sent already, and no delivery can follow it.
            let is_unwritable = self.transport.has_peer_closed() || self.phase.is_socket_lost();
            self.uplink.finish_check(has_left || is_unwritable);
        }
    }

    /// Excuses a peer that has left while its checked requests waited for the broker, as they do on a mirror during
    /// a failover. This may close the connection.
    pub(super) fn check_admitted_consumers(&mut self, cx: &mut Context<'_>, now: Instant) {
        let PeerCheck::Passed(checked_at) = self.uplink.check else { return };
        self.uplink.check = PeerCheck::None;
        if now >= checked_at + SLOW_ADMISSION && self.has_input_ended(cx, now) {
            self.uplink.send(ConnectionCommand::NodeLost);
        }
    }

    fn has_peer_left(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if self.uplink.check != PeerCheck::Left
            && self.uplink.registration.has_stalled()
            && self.has_input_ended(cx, now)
        {
            self.uplink.check = PeerCheck::Left;
        }
        self.uplink.check == PeerCheck::Left
    }

    /// Also reads ahead, because the end may be a packet, or wait in the peer's kernel for space in the socket.
    fn has_input_ended(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let mut bytes = self.transport.buffered_bytes();
        for _ in 0..READS_AHEAD_MAX {
            let may_read = matches!(self.phase, Phase::Open)
                && bytes < READ_AHEAD_BYTES
                && !self.uplink.is_logging_in()
                && !self.uplink.is_flushing()
                && self.poll_budget(cx);
            match may_read.then(|| detect_peer_close(|| self.read_input(cx, now))) {
                Some((_, true)) => return true,
                Some((Some(read), false)) => bytes += read,
                _ => break,
            }
        }
        !matches!(self.phase, Phase::Open)
            || self.ending.is_some()
            || self.uplink.registration.is_link_ending()
    }
}
