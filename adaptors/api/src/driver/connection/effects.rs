//! Passes the broker's effects to the session.
//!
//! A draining session discards deliveries, which loses those with automatic acks. At a stop, such a connection is
//! therefore *flushed* first: the broker stops delivering, and the session gets what was already on its way.

use std::task::{Context, Poll};

use framegate_broker::{BrokerError, ConnectionCommand, Effect};
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::Connection;
use super::panics::pass_effect;
use crate::driver::last_events::LastEvents;
use crate::driver::limits::{CLOSING_TIMEOUT, OUTPUT_BYTES_MAX, STOP_FLUSH_TIMEOUT};
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::driver::uplink::is_reply;

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    pub(super) fn poll_stop(&mut self, cx: &mut Context<'_>) {
        while self.is_live() && self.stop.as_mut().is_some_and(|stop| stop.poll_unpin(cx).is_ready()) {
            if self.may_flush(Instant::now()) && self.request_flush() {
                self.stop = Some(sleep(CLOSING_TIMEOUT).boxed());
            } else {
                self.begin_last_events(Instant::now());
            }
        }
    }

    /// Delays the drain of a subscriber until it has the events that were published before the stop, because not every
    /// protocol can resume.
    fn begin_last_events(&mut self, now: Instant) {
        let until = match &self.last_events {
            LastEvents::NotDue(deadline) if !self.feeds.is_empty() => deadline.get(),
            LastEvents::Sending { until } => *until,
            _ => return self.finish_stop(now),
        };
        self.last_events = LastEvents::Sending { until };
        self.stop = Some(std::future::pending().boxed());
    }

    /// Drains the session once those events are written, or their time is up. Returns whether there is progress.
    pub(super) fn poll_last_events(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Some(until) = self.last_events.until().filter(|_| self.is_live()) else { return false };
        if now < until {
            if self.transport.unwritten() > 0 {
                return false;
            }
            if self.encode_events(cx, now) {
                return true;
            }
            if self.feeds.is_replaying() {
                return false;
            }
        }
        self.finish_stop(now);
        true
    }

    fn finish_stop(&mut self, now: Instant) {
        self.drain(now);
        // The broker may stop before this connection ends, and would store these jobs as active.
        let consumers = self.out.take_unanswered_pulls();
        if !consumers.is_empty() {
            self.uplink.send(ConnectionCommand::CancelPulls(consumers));
        }
    }

    /// Returns whether a stop may still wait for the last deliveries, which stalled storage holds back.
    fn may_flush(&mut self, now: Instant) -> bool {
        let Some(auto_ack) = &mut self.uplink.auto_ack else { return true };
        now < *auto_ack.flush_until.get_or_insert(now + STOP_FLUSH_TIMEOUT)
    }

    /// Asks the broker for the last deliveries, and returns whether to wait for them. The request is repeated
    /// during the wait, because a second login may have replaced the broker connection.
    fn request_flush(&mut self) -> bool {
        if self.uplink.is_flushing() { self.uplink.stop_deliveries() } else { self.uplink.begin_flush() }
    }

    pub(super) fn on_submit_failed(&mut self, cx: &mut Context<'_>, error: BrokerError, now: Instant) {
        // The session's drain would hide this bug behind an ordinary close.
        if matches!(error, BrokerError::NotSupported { .. }) {
            self.uplink.registration.log_error(&error.to_string());
        }
        while self.uplink.is_flushing() && self.poll_effects(cx, now) {}
        if self.is_live() {
            self.on_broker_stopped(Some(error), now);
        }
    }

    pub(super) fn poll_effects(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        // A flush does not wait for the socket, because the delivery window limits its size.
        if !self.is_live() || !(self.accepts_replies() || self.uplink.is_flushing()) {
            return false;
        }
        let mut busy = false;
        let mut is_flushed = false;
        while self.out.len() < OUTPUT_BYTES_MAX
            && self.uplink.accepts_effects(self.out.request_count())
            && self.out.close.is_none()
            && !is_flushed
        {
            match self.uplink.poll_effects(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => {
                    self.on_broker_stopped(None, now);
                    return true;
                }
                Poll::Ready(Some(effects)) => {
                    busy = true;
                    let mut effects = effects.into_iter();
                    while let Some(effect) = effects.next() {
                        if matches!(effect, Effect::Reply(ConnectionCommand::DRAINED, _)) {
                            is_flushed = self.uplink.is_flushing();
                            continue;
                        }
                        self.uplink.on_effect(&effect);
                        // A session may acknowledge what it has written.
                        if self.phase.is_socket_lost() && matches!(effect, Effect::Delivery(_)) {
                            continue;
                        }
                        let reply_start = is_reply(&effect).then_some(self.out.len());
                        let session = &mut *self.session;
                        let registration = self.uplink.auto_ack_registration();
                        let leasing = self.uplink.leasing;
                        if let Err(error) =
                            pass_effect(session, &mut self.out, effect, &mut effects, registration, leasing)
                        {
                            // The rest may include deliveries with automatic acks.
                            self.uplink.return_effects(effects);
                            self.apply_output(Err(error), now);
                            return true;
                        }
                        if let Some(start) = reply_start {
                            self.replies.add(start, self.out.len());
                        }
                    }
                }
            }
        }
        if busy {
            self.retry_input = true;
            self.apply_output(Ok(()), now);
        }
        if is_flushed && self.is_live() {
            self.begin_last_events(now);
        }
        busy
    }
}
