//! Delays a close or a second login until the session has every delivery that the broker has acknowledged.
//!
//! The driver stops the deliveries and waits for the last one. Meanwhile it reads, writes and submits nothing, so
//! a revoked client gains nothing from the wait.
//!
//! The alternative is to lease every such delivery until it has been written. That costs 16% more server CPU
//! per message (19.6 against 16.9 µs). The figures are medians of six alternating runs of a release build, each with
//! 200,000 transient AMQP messages that have a 1,800-byte header. A consumer's `frame_max` of 4096 then forces
//! leasing, and 8192 does not.

use std::task::Context;

use framegate_broker::{ConnectionCommand, Effect, Reply};
use tokio::time::Instant;

use super::Connection;
use super::panics::{pass_effect, report_lost};
use crate::close_code;
use crate::connections::Disconnect;
use crate::driver::auto_ack::Stage;
use crate::driver::lifecycle::{CloseReason, Phase};
use crate::driver::limits::{CLOSING_TIMEOUT, STOP_FLUSH_TIMEOUT};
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
    /// Any other close, such as a session's error. The session gets nothing but the last deliveries.
    Close(CloseReason, Close),
    /// A login replaces the broker connection, and the socket stays open.
    Login,
    /// The session has panicked, so the last deliveries are only counted.
    Panic,
}

/// A close that waits for the last delivery.
pub(super) struct Ending {
    cause: Cause,
    /// Set once the deliveries have been stopped.
    until: Option<Instant>,
    /// Whether a timeout has caused it, which may be the fault of the client's node.
    pub(super) is_timeout: bool,
}

impl Ending {
    pub(super) fn new(cause: Cause) -> Box<Self> {
        Box::new(Self { cause, until: None, is_timeout: false })
    }
}

impl<P: Port, W: Transport> Connection<P, W>
where
    P::Feed: 'static,
{
    /// Closes the connection, after its last delivery if it has automatic acks. This replaces an earlier cause.
    pub(super) fn begin_ending(&mut self, cause: Cause, now: Instant) {
        let must_wait = matches!(cause, Cause::Session | Cause::Login) || self.uplink.is_output_acked();
        if must_wait && self.is_live() {
            if matches!(cause, Cause::Close(..)) {
                self.phase = Phase::Ending;
            }
            self.ending = Some(Ending::new(cause));
        } else {
            self.finish_ending(cause, Ok(()), now);
        }
    }

    /// Returns whether there is progress.
    #[cold]
    pub(super) fn poll_ending(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let is_waiting = self.is_live() || matches!(self.phase, Phase::Ending);
        let Some(mut ending) = self.ending.take().filter(|_| is_waiting) else { return true };
        // A stopping node ends the input of its clients, and then waits for their last deliveries.
        let limit = if self.uplink.is_flushing() { STOP_FLUSH_TIMEOUT } else { CLOSING_TIMEOUT };
        let until = *ending
            .until
            .get_or_insert_with(|| if self.uplink.stop_deliveries() { now + limit } else { now });
        if self.uplink.poll_last_delivery(cx).is_pending() && now < until {
            self.ending = Some(ending);
            return self.timer.poll(cx, until);
        }
        if matches!(ending.cause, Cause::Panic) {
            let backlog = self.uplink.take_backlog();
            if let Some(registration) = self.uplink.auto_ack_registration() {
                report_lost(0, &mut backlog.into_iter().flatten(), registration);
            }
        }
        let result = self.pass_backlog();
        // The next broker connection may have deliveries of its own.
        if !matches!(ending.cause, Cause::Login) {
            self.set_flushed();
        }
        self.finish_ending(ending.cause, result, now);
        if ending.is_timeout && !self.is_live() {
            self.on_timed_out(now);
        }
        true
    }

    /// Records that the session need not wait for further deliveries.
    pub(super) fn set_flushed(&mut self) {
        self.out.has_acked_deliveries = false;
        self.out.wants_delivery_flush = false;
        if let Some(auto_ack) = &mut self.uplink.auto_ack {
            auto_ack.stage = Stage::Flushed;
        }
    }

    /// Gives the session the waiting effects. Replies are among them, because they start consumers and carry
    /// fetched messages. A delivery with a token is leased, and is left to be requeued.
    ///
    /// A session that has closed gets them only if there is a message. After a close or an error, only its output
    /// is used.
    fn pass_backlog(&mut self) -> Result<(), SessionError> {
        let backlog = self.uplink.take_backlog();
        let is_closed = !self.is_live();
        if is_closed && !backlog.iter().any(|effects| effects.iter().any(has_acked_message)) {
            return Ok(());
        }
        let mut result = Ok(());
        let mut effects = backlog.into_iter().flatten();
        while let Some(effect) = effects.next() {
            self.uplink.on_effect(&effect);
            let is_skipped = match &effect {
                Effect::Delivery(delivery) => delivery.token.is_some() || self.phase.is_socket_lost(),
                other => matches!(other, Effect::Reply(ConnectionCommand::DRAINED, _)),
            };
            if !is_skipped {
                let session = &mut *self.session;
                let registration = self.uplink.auto_ack_registration();
                let leasing = self.uplink.leasing;
                result = result.and(pass_effect(
                    session,
                    &mut self.out,
                    effect,
                    &mut effects,
                    registration,
                    leasing,
                ));
            }
        }
        if is_closed || result.is_err() {
            self.discard_requests();
        }
        result
    }

    /// `result` is that of the last effects.
    fn finish_ending(&mut self, cause: Cause, result: Result<(), SessionError>, now: Instant) {
        match cause {
            Cause::Order(order) => self.force_close(order, now),
            Cause::SlowConsumer => {
                self.enqueue_output();
                self.close_slow_consumer(now);
            }
            Cause::Close(reason, close) => {
                self.enqueue_output();
                self.announce(&reason, &close);
                self.begin_closing(&reason, close, now);
            }
            Cause::Input(reason, close) => {
                self.apply_output(result, now);
                self.close(reason, close, now);
            }
            Cause::Login => self.apply_output(result, now),
            Cause::Panic => {
                let close = Close::new(close_code::ERROR, "internal error");
                self.begin_closing(&CloseReason::Session(close.reason.clone()), close, now);
            }
            Cause::Session => {
                let result = result.and_then(|()| self.session.woken(&mut self.out));
                self.retry_input = true;
                self.apply_output(result, now);
            }
        }
    }
}

/// Returns whether the broker may have acknowledged a message in `effect`.
fn has_acked_message(effect: &Effect) -> bool {
    match effect {
        Effect::Delivery(delivery) => delivery.token.is_none(),
        Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => !messages.is_empty(),
        _ => false,
    }
}
