//! Delays a close until the session has every delivery that the broker has acknowledged.
//!
//! The driver stops the deliveries and waits for the last one. Meanwhile it reads, writes and submits nothing, so
//! a revoked client gains nothing from the wait.

use std::task::Context;

use framegate_broker::{ConnectionEvent, Effect};
use tokio::time::Instant;

use super::Connection;
use crate::connections::{Disconnect, DisconnectCause};
use crate::driver::auto_ack::Stage;
use crate::driver::lifecycle::CloseReason;
use crate::driver::limits::CLOSING_TIMEOUT;
use crate::driver::port::Port;
use crate::driver::transport::Transport;
use crate::session::SessionError;
use crate::session::outbound::Close;

pub(super) enum Cause {
    Order(Disconnect),
    SlowConsumer,
    /// The peer's input has ended or stalled.
    Input(CloseReason, Close),
    /// The session has called [`Outbound::flush_deliveries`](crate::Outbound::flush_deliveries).
    Session,
}

/// A close that waits for the last delivery.
pub(super) struct Ending {
    cause: Cause,
    /// Set once the deliveries have been stopped.
    until: Option<Instant>,
    /// Whether a timeout has caused it, which may be the fault of the client's gateway.
    pub(super) is_timeout: bool,
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Closes the connection, after its last delivery if it has automatic acks. This replaces an earlier cause.
    pub(super) fn begin_ending(&mut self, cause: Cause, now: Instant) {
        let must_wait = match &cause {
            // The previous holder has probably left, so further deliveries are better left to its successor.
            Cause::Order(order) if order.cause == DisconnectCause::TakenOver => false,
            Cause::Order(_) | Cause::SlowConsumer | Cause::Input(..) => self.uplink.is_output_acked(),
            Cause::Session => true,
        };
        if must_wait && self.is_live() {
            self.ending = Some(Box::new(Ending { cause, until: None, is_timeout: false }));
        } else {
            self.finish_ending(cause, Ok(()), now);
        }
    }

    /// Returns whether there is progress.
    #[cold]
    pub(super) fn poll_ending(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Some(mut ending) = self.ending.take().filter(|_| self.is_live()) else { return true };
        let until = *ending
            .until
            .get_or_insert_with(|| if self.uplink.stop_deliveries() { now + CLOSING_TIMEOUT } else { now });
        if self.uplink.poll_last_delivery(cx).is_pending() && now < until {
            self.ending = Some(ending);
            return self.timer.poll(cx, until);
        }
        let result = self.pass_backlog();
        self.set_flushed();
        self.finish_ending(ending.cause, result, now);
        if ending.is_timeout && !self.is_live() {
            self.on_timed_out(now);
        }
        true
    }

    /// Records that the session need not wait for further deliveries.
    pub(super) fn set_flushed(&mut self) {
        (self.out.has_acked_deliveries, self.out.wants_delivery_flush) = (false, false);
        if let Some(auto_ack) = &mut self.uplink.auto_ack {
            auto_ack.stage = Stage::Flushed;
        }
    }

    /// Gives the session the waiting effects. Replies are among them, because they start consumers and carry
    /// fetched messages. A delivery with a token is leased, and is left to be requeued.
    fn pass_backlog(&mut self) -> Result<(), SessionError> {
        for effect in self.uplink.take_backlog().into_iter().flatten() {
            self.uplink.on_effect(&effect);
            let is_skipped = match &effect {
                Effect::Delivery(delivery) => delivery.token.is_some() || self.socket_lost.is_some(),
                other => matches!(other, Effect::Reply(ConnectionEvent::DRAINED, _)),
            };
            if !is_skipped {
                self.session.effect(effect, &mut self.out)?;
            }
        }
        Ok(())
    }

    /// `result` is that of the last effects.
    fn finish_ending(&mut self, cause: Cause, result: Result<(), SessionError>, now: Instant) {
        match cause {
            Cause::Order(order) => self.force_close(order, now),
            Cause::SlowConsumer => {
                if !self.out.is_empty() {
                    self.transport.enqueue(self.out.take_chunks(), self.out.take_formats());
                }
                self.close_slow_consumer(now);
            }
            Cause::Input(reason, close) => {
                self.apply_output(result, now);
                self.close(reason, close, now);
            }
            Cause::Session => {
                let result = result.and_then(|()| self.session.woken(&mut self.out));
                self.retry_input = true;
                self.apply_output(result, now);
            }
        }
    }
}
