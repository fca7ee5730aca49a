//! The ways in which a connection closes.
//!
//! A consumer with automatic acks still receives the messages that were acknowledged before the close. They precede an
//! error, a heartbeat timeout and the reply to its own close. It can lose them if it blocks writes for
//! [`WRITE_TIMEOUT`], or does not receive them within [`LAST_OUTPUT_TIMEOUT`].

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_broker::{BrokerError, ConnectionCommand, ConnectionEvent};
use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::Connection;
use super::ending::Cause;
use super::will::Will;
use crate::close_code;
use crate::connections::{ConnectionEnd, Disconnect, DisconnectCause};
use crate::driver::last_events::LastEvents;
use crate::driver::lifecycle::{CloseReason, Phase};
use crate::driver::limits::{
    CLOSING_TIMEOUT, FORCED_CLOSE_TIMEOUT, FORCED_FLUSH_TIMEOUT, HALF_CLOSED_TIMEOUT, LAST_OUTPUT_TIMEOUT,
    LINGER_TIMEOUT, PEER_CLOSE_TIMEOUT, WRITE_TIMEOUT,
};
use crate::driver::linger::linger_deadline;
use crate::driver::metrics::DriverMetrics;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::driver::uplink::Event;
use crate::session::outbound::Close;

const NOT_ADMITTED: &str = "the broker did not admit it in time";

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Returns whether the socket may have more input for the session.
    pub(super) fn is_reading(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::SocketLost { has_unread_input: true, .. })
    }

    pub(super) fn on_eof(&mut self, now: Instant) {
        if self.session.input_ended() {
            self.transport.clear_need();
            self.retry_input = true;
        }
        let deadline = now + HALF_CLOSED_TIMEOUT;
        match &mut self.phase {
            Phase::SocketLost { until, has_unread_input, .. } => {
                *until = deadline;
                *has_unread_input = false;
            }
            phase => *phase = Phase::HalfClosed { until: deadline },
        }
        // A browser discards what it receives after its close frame, so no further message is taken.
        if self.transport.has_peer_closed() {
            self.uplink.stop_deliveries();
        }
    }

    /// Handles the end of a WebSocket's input. A stopping node ends it without a close frame, but still forwards
    /// the deliveries that the broker has acknowledged.
    pub(super) fn on_closed(&mut self, now: Instant) {
        let awaits_deliveries = self.uplink.is_flushing() && self.uplink.has_broker_acks();
        if !self.transport.has_peer_closed() && awaits_deliveries && matches!(self.phase, Phase::Open) {
            self.on_eof(now);
        } else {
            self.on_socket_lost(CloseReason::Peer, now);
        }
    }

    /// Gives up on the output, but keeps reading what the peer sent before it left. Returns `true`, because
    /// another round must follow.
    pub(super) fn on_write_failed(&mut self, error: io::Error, now: Instant) -> bool {
        // A WebSocket refuses messages after the peer's close frame, which is an ordinary close.
        let reason =
            if self.transport.has_peer_closed() { CloseReason::Peer } else { CloseReason::Failed(error) };
        self.close_without_socket(reason, self.is_reading(), now);
        true
    }

    /// Handles the end of the input of a socket that is unusable.
    pub(super) fn on_socket_lost(&mut self, reason: CloseReason, now: Instant) {
        let reason = self.take_socket_error().unwrap_or(reason);
        self.close_without_socket(reason, false, now);
    }

    /// Takes the first reason for which the socket was lost.
    fn take_socket_error(&mut self) -> Option<CloseReason> {
        let Phase::SocketLost { reason, .. } = &mut self.phase else { return None };
        Some(std::mem::replace(reason.as_mut(), CloseReason::Peer))
    }

    /// Aborts the connection, unless packets that the peer sent before it left have yet to reach the broker.
    fn close_without_socket(&mut self, reason: CloseReason, has_unread_input: bool, now: Instant) {
        self.uplink.take_held_acks();
        // A postponed close has yet to flush the requests that preceded it.
        let has_work = has_unread_input
            || self.transport.has_deferred_input()
            || !self.uplink.idle()
            || self.ending.is_some();
        if !self.is_live() || !has_work {
            return self.abort(reason);
        }
        let until = self.phase.until().unwrap_or(now + HALF_CLOSED_TIMEOUT);
        self.phase = Phase::SocketLost { until, reason: Box::new(reason), has_unread_input };
        self.blocked_since = None;
        self.transport.discard_output();
        // Further deliveries would be discarded, which loses those with automatic acks.
        self.uplink.stop_deliveries();
    }

    /// Closes a half-closed connection once its replies are written, or without a socket, once its input is
    /// handled. Returns whether it did.
    pub(super) fn finish_half_close(&mut self, now: Instant) -> bool {
        if self.is_reading() || !self.is_live() || !self.uplink.idle() {
            return false;
        }
        let is_waiting = self.uplink.awaits_prompt_reply()
            || self.session.has_pending_work()
            || self.transport.unwritten() > 0;
        if is_waiting && (!self.phase.is_socket_lost() || self.transport.has_deferred_input()) {
            return false;
        }
        match self.take_socket_error() {
            Some(reason) => self.abort(reason),
            None => self.begin_ending(Cause::Input(CloseReason::Peer, Close::normal()), now),
        }
        true
    }

    /// Closes a half-closed connection whose time is up, even if the session has yet to handle some of its input.
    pub(super) fn expire_half_close(&mut self, now: Instant) {
        if self.is_reading() || self.transport.has_deferred_input() {
            self.uplink.registration.report_dropped_input();
        }
        self.begin_ending(Cause::Input(CloseReason::Peer, Close::normal()), now);
    }

    /// Submits the remaining requests, disconnects from the broker and waits for the output to drain.
    pub(super) fn poll_closing(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        if !self.flush_requests(cx) {
            return false;
        }
        let Phase::Closing { close, until, .. } = &mut self.phase else { return false };
        *until = None;
        if self.transport.unwritten() > 0 {
            return false;
        }
        let close = close.clone();
        self.phase = match self.out.peer_closes_first {
            true => Phase::AwaitingPeer { close, until: now + PEER_CLOSE_TIMEOUT },
            false => self.shutdown_phase(close, now),
        };
        true
    }

    /// Waits for the peer to close first. Returns whether the wait has ended.
    pub(super) fn poll_awaiting_peer(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Phase::AwaitingPeer { close, until } = &self.phase else { return false };
        let is_over = self.transport.poll_input_end(cx).is_ready() || *until <= now;
        if is_over {
            self.phase = self.shutdown_phase(close.clone(), now);
        }
        is_over
    }

    /// Returns the phase that starts to close the server's side of the socket.
    fn shutdown_phase(&self, close: Close, now: Instant) -> Phase {
        match self.uplink.auto_ack {
            Some(_) => Phase::Sending { close, since: now },
            None => Phase::Lingering { close, until: now + LINGER_TIMEOUT },
        }
    }

    /// Waits until the kernel has sent the output. Returns whether the wait has ended.
    pub(super) fn poll_sending(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Phase::Sending { close, since } = &self.phase else { return false };
        let is_over = self.transport.poll_sent(cx).is_ready() || self.phase.until() <= Some(now);
        if is_over {
            self.phase = Phase::Lingering { close: close.clone(), until: linger_deadline(*since, now) };
        }
        is_over
    }

    /// Returns when the current phase times out. Unless the server is stopping, a consumer with automatic acks gets
    /// more time to read what it has received.
    pub(super) fn phase_deadline(&self) -> Option<Instant> {
        if let Phase::Lingering { until, .. } = &self.phase
            && let Some(auto_ack) = &self.uplink.auto_ack
            && self.stop.is_some()
            && auto_ack.flush_until.is_none()
        {
            return Some(*until + WRITE_TIMEOUT);
        }
        self.phase.until()
    }

    /// Waits for the peer to close its side. With automatic acks, a stop shortens the wait.
    pub(super) fn poll_lingering(&mut self, cx: &mut Context<'_>) {
        if self.uplink.auto_ack.is_some()
            && self.stop.as_mut().is_some_and(|stop| stop.poll_unpin(cx).is_ready())
        {
            self.stop = None;
        }
        let Phase::Lingering { close, .. } = &self.phase else { return };
        if self.transport.poll_close(cx, close).is_ready() {
            self.phase = Phase::Closed;
        }
    }

    /// Keeps the socket of a closed connection open if the peer's close frame has aborted it, because its buffer may
    /// still hold acknowledged deliveries. Returns whether it did.
    pub(super) fn linger_after_abort(&mut self, now: Instant) -> bool {
        if self.uplink.auto_ack.is_none() || !self.transport.take_pending_linger() {
            return false;
        }
        self.phase = Phase::Sending { close: Close::normal(), since: now };
        self.blocked_since = None;
        self.budget_wait = None;
        self.uplink.disconnect();
        self.transport.discard();
        self.transport.discard_output();
        self.reservation.set(0);
        true
    }

    /// Gives up on the unwritten output. With automatic acks the socket stays open, because the deliveries in
    /// its buffer are acknowledged, and a reset would discard them.
    pub(super) fn abandon_output(&mut self, now: Instant) {
        self.blocked_since = None;
        self.phase = match std::mem::replace(&mut self.phase, Phase::Closed) {
            Phase::Closing { close, .. } if self.uplink.auto_ack.is_some() => {
                self.uplink.disconnect();
                self.transport.discard_output();
                Phase::Sending { close, since: now }
            }
            _ => Phase::Closed,
        };
    }

    /// Submits the remaining requests and then disconnects from the broker. Returns whether that is done.
    pub(super) fn flush_requests(&mut self, cx: &mut Context<'_>) -> bool {
        loop {
            self.uplink.finish_check(true);
            while let Poll::Ready(event) = self.uplink.poll(cx) {
                if !matches!(event, Event::Submitted) {
                    self.uplink.disconnect();
                }
            }
            if !self.uplink.idle() {
                return false;
            }
            if !self.queue_will() {
                break;
            }
        }
        // Only a failure or a timeout has disconnected by now.
        if self.uplink.principal().is_none() {
            self.drop_will(NOT_ADMITTED);
        }
        self.will = Will::None;
        self.uplink.disconnect();
        true
    }

    /// Tells the session that the server or its broker is stopping.
    pub(super) fn drain(&mut self, now: Instant) {
        self.stop = None;
        self.last_events = LastEvents::Done;
        self.tick_at = Some(now);
        self.set_flushed();
        // A stop waits for the output, so requeueing its messages would only repeat them. After the peer's close
        // frame, that output can no longer be sent.
        if !self.transport.has_peer_closed() && !self.phase.is_socket_lost() {
            self.uplink.release_acks();
        }
        self.feeds.report_positions(&mut *self.session, &mut self.out);
        if let Some(notice) = self.uplink.port().storage_failure().or_else(|| self.uplink.port().lost_owner())
        {
            self.session.closing(&notice, &mut self.out);
        }
        self.session.drain(&mut self.out);
        self.apply_output(Ok(()), now);
    }

    /// Closes a connection whose output has stalled. If the session has a last message or automatic acks, the
    /// socket alone stays open for another write timeout, so that a peer that resumes reading gets its output.
    /// A consumer behind another node gets longer, because its progress is not visible here.
    pub(super) fn close_slow_consumer(&mut self, now: Instant) {
        DriverMetrics::add(&self.metrics.slow_closed_total, 1);
        let reason = CloseReason::SlowConsumer { unwritten: self.transport.unwritten() };
        let close = Close::new(close_code::TIMEOUT, "the client read nothing for 30 s");
        let has_auto_ack = self.uplink.auto_ack.is_some();
        if has_auto_ack && matches!(self.phase, Phase::Closing { until: None, .. }) {
            return self.abandon_output(now);
        }
        if !self.is_live() || !(self.announce(&reason, &close) || has_auto_ack) {
            return self.abort(reason);
        }
        self.begin_closing(&reason, close, now);
        self.blocked_since = None;
        let limit = self.write_timeout();
        if let Phase::Closing { abort_at, .. } = &mut self.phase {
            *abort_at = Some(now + limit);
        }
    }

    /// Returns when blocked output counts as stalled.
    pub(super) fn write_deadline(&self) -> Option<Instant> {
        Some(self.blocked_since? + self.write_timeout())
    }

    /// The last output of a consumer with automatic acks gets longer if it passes through another node. That
    /// node's buffers hide a slow reader's progress, and it has a write timeout of its own.
    fn write_timeout(&self) -> Duration {
        let is_last = !self.is_live() && self.uplink.auto_ack.is_some();
        if is_last && self.uplink.registration.is_forwarded() { LAST_OUTPUT_TIMEOUT } else { WRITE_TIMEOUT }
    }

    /// Keeps a forwarded client's broker connection open while its node is checked.
    pub(super) fn on_timed_out(&mut self, now: Instant) {
        if self.uplink.check_timeout() && matches!(self.phase, Phase::Closed) {
            self.phase = Phase::Aborting { until: now + CLOSING_TIMEOUT };
        }
    }

    pub(super) fn on_broker_stopped(&mut self, error: Option<BrokerError>, now: Instant) {
        self.drain(now);
        let error = error.unwrap_or(BrokerError::Stopping);
        let close = Close::new(close_code::RESTART, &error.to_string());
        self.close(CloseReason::Broker(error), close, now);
    }

    /// Closes the socket without flushing output. Requests are flushed only if the session adds last ones, or
    /// had already begun to close.
    pub(super) fn abort(&mut self, reason: CloseReason) {
        let is_flushing = matches!(self.phase, Phase::Ending | Phase::Closing { until: Some(_), .. });
        let until = self.phase.abort_at().into_iter().fold(Instant::now() + CLOSING_TIMEOUT, Instant::min);
        self.phase = match self.end(&reason) || is_flushing {
            true => Phase::Aborting { until },
            false => Phase::Closed,
        };
        self.blocked_since = None;
    }

    /// Starts a graceful close, which first flushes the last deliveries with automatic acks, and the remaining
    /// requests and output.
    pub(super) fn close(&mut self, mut reason: CloseReason, mut close: Close, now: Instant) {
        if self.is_live() {
            // A drained session assumes that the server is stopping.
            if self.stop.is_none()
                && matches!(close.code, close_code::AWAY | close_code::RESTART)
                && let Some(notice) = self.uplink.port().lost_owner()
            {
                reason = CloseReason::Session(notice.detail.clone());
                close.reason = notice.detail;
            }
            if self.out.has_acked_deliveries && !self.phase.is_socket_lost() && self.uplink.is_output_acked()
            {
                return self.begin_ending(Cause::Close(reason, close), now);
            }
            self.announce(&reason, &close);
            self.name_mistake(&mut reason);
            self.begin_closing(&reason, close, now);
        }
    }

    /// Lets the session send its positions and the cause of the close. Returns whether it wrote anything.
    pub(super) fn announce(&mut self, reason: &CloseReason, close: &Close) -> bool {
        let Some(notice) = reason.to_notice(close).filter(|_| self.opened) else { return false };
        self.feeds.report_positions(&mut *self.session, &mut self.out);
        self.report_refused_input(reason, close);
        self.session.closing(&notice, &mut self.out);
        self.enqueue_output()
    }

    /// Passes the session's output to the transport. Returns whether there was any.
    pub(super) fn enqueue_output(&mut self) -> bool {
        let has_output = !self.out.is_empty();
        if has_output {
            self.transport.enqueue(self.out.take_chunks(), self.out.take_formats());
        }
        has_output
    }

    pub(super) fn begin_closing(&mut self, reason: &CloseReason, close: Close, now: Instant) {
        self.end(reason);
        self.phase = match self.phase {
            Phase::SocketLost { .. } => Phase::Aborting { until: now + CLOSING_TIMEOUT },
            _ => Phase::Closing { close, until: Some(now + CLOSING_TIMEOUT), abort_at: None },
        };
        self.transport.discard();
        self.reservation.set(0);
        self.budget_wait = None;
    }

    /// Closes on an order from outside, with deadlines that a peer cannot extend by not reading.
    pub(super) fn force_close(&mut self, disconnect: Disconnect, now: Instant) {
        if !self.is_live() {
            return;
        }
        let is_output_acked = self.uplink.is_output_acked();
        self.session.disconnect(&disconnect, &mut self.out);
        let close = self.out.close.take();
        let close = close.unwrap_or_else(|| Close::new(close_code::POLICY, &disconnect.reason));
        if disconnect.is_access_lost() {
            self.discard_requests();
        }
        // The successor waits for this connection's last writes, so they get as long as in an ordinary close.
        let (flush_timeout, close_timeout) = match disconnect.cause {
            DisconnectCause::TakenOver => (CLOSING_TIMEOUT, CLOSING_TIMEOUT + FORCED_CLOSE_TIMEOUT),
            _ => (FORCED_FLUSH_TIMEOUT, FORCED_CLOSE_TIMEOUT),
        };
        self.apply_output(Ok(()), now);
        self.close(CloseReason::Forced(disconnect), close, now);
        match &mut self.phase {
            Phase::Closing { until, abort_at, .. } => {
                *until = Some(now + flush_timeout);
                *abort_at = Some(now + if is_output_acked { LAST_OUTPUT_TIMEOUT } else { close_timeout });
            }
            Phase::Aborting { until } => *until = now + flush_timeout,
            _ => {}
        }
    }

    /// Reports the first reason for closing to the broker, the log and the session. Returns whether the
    /// session added requests.
    fn end(&mut self, reason: &CloseReason) -> bool {
        if self.uplink.registration.has_ended() {
            return false;
        }
        self.feeds.end_all();
        self.uplink.cancel_login();
        self.uplink.send(ConnectionCommand::Report(reason.to_event()));
        // A client that closes cleanly sends a close frame, or a packet at which its session closes.
        if matches!(reason, CloseReason::Peer)
            && !self.transport.has_peer_closed()
            && self.uplink.principal().is_some()
        {
            self.uplink.send(ConnectionCommand::Report(ConnectionEvent::Lost));
        }
        let end = reason.to_end();
        // A failed login has its own line.
        let is_warning = reason.is_warning() && !self.uplink.has_failed_login();
        self.uplink.registration.end(&end.reason, is_warning);
        let is_access_lost = matches!(reason, CloseReason::Forced(order) if order.is_access_lost());
        let has_requests = !is_access_lost && self.out.request_count() > 0 && self.queue_requests();
        self.discard_requests();
        self.session.closed(&end, &mut self.out);
        self.report_unanswered_pulls();
        self.out.take_chunks();
        let is_logged_in = self.uplink.principal().is_some();
        // The account outlives a login that a failed second login has ended.
        if self.out.request_count() > 0 && (is_logged_in || self.out.account.is_some()) {
            self.will = Will::Waiting;
        }
        if is_access_lost {
            self.discard_requests();
            self.drop_will("the user has lost access");
        } else if !is_logged_in {
            self.drop_will("the connection is no longer logged in");
        }
        let has_requests = has_requests || self.will == Will::Waiting;
        if has_requests {
            self.uplink.allow_last_publishes();
        }
        self.uplink.store.cancel_reads();
        has_requests
    }
}

impl<P: Port, W> Connection<P, W> {
    /// Uses a report, because the requests of a user who has lost access are discarded.
    fn report_unanswered_pulls(&mut self) {
        let consumers = self.out.take_unanswered_pulls();
        if !consumers.is_empty() {
            self.uplink.send(ConnectionCommand::CancelPulls(consumers));
        }
    }
}

impl<P: Port, W> Drop for Connection<P, W> {
    fn drop(&mut self) {
        if !self.uplink.registration.has_ended() && !std::thread::panicking() {
            let end = ConnectionEnd::new("aborted by the server", true);
            self.uplink.registration.end(&end.reason, false);
            if self.opened {
                // While unwinding, a second panic in the session's destructor would abort the process.
                framegate_broker::contain("session", || self.session.closed(&end, &mut self.out));
                self.report_unanswered_pulls();
                if self.out.request_count() > 0 {
                    self.uplink.registration.report_dropped_will(&end.reason);
                }
            }
        }
        self.drop_will(NOT_ADMITTED);
    }
}
