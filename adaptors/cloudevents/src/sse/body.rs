//! The response body of a stream: its output, its timers and its control messages.
//!
//! The body has no task of its own. It polls its source only when the connection can take more data, and
//! buffers at most the result of one poll.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::connections::{CloseNotice, ControlledBody, Disconnect};
use framegate_adaptor_api::http::{Clocks, Tick};
use framegate_adaptor_api::internal::LastEventsDeadline;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{Broker, Cursor, Principal};
use http_body::{Body, Frame};
use serde_json::json;
use tokio::time::{Sleep, sleep, sleep_until};

use super::encode::{HEARTBEAT, Output, control};
use crate::expiry::ExpiryWarning;

/// The result of polling a source.
pub(super) enum Step {
    /// The source has advanced, and may have appended to the output.
    Continue,
    /// A shared buffer that is written without a copy.
    Write(Bytes),
    /// The queue or group was deleted.
    Gone,
    /// The broker has stopped.
    Stopped,
    /// The output has the event that ends the stream.
    Ended,
    /// Events are missing after the output, and the client takes no control messages.
    Lost,
}

/// Produces the events of a stream. Dropping it ends its subscription or its consumer.
pub(super) trait EventSource: Send + Unpin + 'static {
    /// Whether the lifetime also ends a stream that has a backlog. A slow reader sees that end late, which is
    /// harmless only if it resumes from a cursor.
    const ENDS_WITH_BACKLOG: bool = true;

    /// Whether a stream without control messages fails when the server closes it, so that its client does not take it
    /// for complete. A failure may discard written output, which is harmless only if the client resumes from a cursor.
    const FAILS_WITHOUT_CONTROL: bool = true;

    /// Whether the events that were published before a stop are still sent.
    const SENDS_LAST_EVENTS: bool = false;

    /// Acts on the fact that all output has been taken, before the stream may close.
    fn poll_written(&mut self, _context: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Produces more output. Called when all earlier output has been taken.
    fn poll_step(&mut self, context: &mut Context<'_>, output: &mut Output) -> Poll<Step>;

    /// Returns whether earlier events are being read from the store.
    fn is_replaying(&self) -> bool {
        false
    }

    /// Returns the cursor to resume from, if skipped events have moved it since the last one was sent.
    fn take_position(&mut self) -> Option<Cursor> {
        None
    }

    fn set_principal(&mut self, principal: &Principal);
}

/// What every stream starts with.
pub(super) struct StreamOptions {
    /// The first bytes of the stream.
    pub(super) opening: Bytes,
    pub(super) clocks: Clocks,
    pub(super) last_events: Arc<LastEventsDeadline>,
    /// The id with which the client renews its token.
    pub(super) id: Box<str>,
    /// Tells a storage failure from a shutdown.
    pub(super) broker: Option<Broker>,
    /// Whether control messages are sent.
    pub(super) has_control: bool,
}

struct WarningTimer {
    warning: ExpiryWarning,
    sleep: Pin<Box<Sleep>>,
}

pub(super) struct StreamBody<S> {
    /// `None` once the stream is closing.
    source: Option<S>,
    /// Kept apart from `output`, which a close discards.
    opening: Option<Bytes>,
    output: Output,
    clocks: Clocks,
    expiry: Option<WarningTimer>,
    last_events: Arc<LastEventsDeadline>,
    /// Set once the server stops, and limits the time for the last events.
    stop_timer: Option<Pin<Box<Sleep>>>,
    id: Box<str>,
    broker: Option<Broker>,
    has_control: bool,
    /// Whether the body ends with an error once its output has been taken.
    is_failing: bool,
}

impl<S: EventSource> StreamBody<S> {
    pub(super) fn new(source: S, principal: &Principal, options: StreamOptions) -> Self {
        let StreamOptions { opening, clocks, last_events, id, broker, has_control } = options;
        let source = Some(source);
        let opening = Some(opening);
        let expiry = warning_timer(principal).filter(|_| has_control);
        Self {
            source,
            opening,
            output: Output::default(),
            clocks,
            expiry,
            last_events,
            stop_timer: None,
            id,
            broker,
            has_control,
            is_failing: false,
        }
    }

    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            if let Some(bytes) = self.opening.take().or_else(|| self.output.pop()) {
                return Poll::Ready(Some(bytes));
            }
            if let Some(warning) = self.poll_warning(context) {
                return Poll::Ready(Some(warning));
            }
            let Some(source) = &mut self.source else { return Poll::Ready(None) };
            if source.poll_written(context).is_ready() {
                if self.clocks.stopping() {
                    self.begin_stop();
                    continue;
                }
                if self.stop_timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready()) {
                    self.stop();
                    continue;
                }
                if S::ENDS_WITH_BACKLOG && self.clocks.is_lifetime_over() {
                    self.end_lifetime();
                    continue;
                }
            }
            match source.poll_step(context, &mut self.output) {
                Poll::Ready(Step::Continue) => {}
                Poll::Ready(Step::Write(bytes)) => return Poll::Ready(Some(bytes)),
                Poll::Ready(Step::Gone) => {
                    self.close(&CloseNotice::new("gone", "the queue or consumer group was deleted"));
                }
                Poll::Ready(Step::Stopped) => self.stop(),
                Poll::Ready(Step::Ended) => {
                    // A later position would hide from a reconnection that the stream has ended.
                    self.source = None;
                    self.close(&CloseNotice::new("ended", "the stream has sent its last event"));
                    self.is_failing = false;
                }
                Poll::Ready(Step::Lost) => self.close(&CloseNotice::new("lost", "events were lost")),
                Poll::Pending if self.stop_timer.is_some() => {
                    if source.is_replaying() {
                        return Poll::Pending;
                    }
                    self.stop();
                }
                Poll::Pending => match ready!(self.clocks.poll(context)) {
                    Tick::Stopping => self.begin_stop(),
                    Tick::LifetimeOver => self.end_lifetime(),
                    Tick::Heartbeat => {
                        self.push_position();
                        return Poll::Ready(Some(Bytes::from_static(HEARTBEAT)));
                    }
                },
            }
        }
    }

    /// Returns the expiry warning once it is due.
    fn poll_warning(&mut self, context: &mut Context<'_>) -> Option<Bytes> {
        let WarningTimer { warning, sleep: timer } = self.expiry.as_mut()?;
        while timer.as_mut().poll(context).is_ready() {
            let Some(wait) = warning.wait(now_ms()) else {
                let members =
                    json!({"expiring": true, "expiresAt": warning.expires_at_ms, "stream": self.id});
                self.expiry = None;
                return Some(control(None, &members));
            };
            timer.set(sleep(wait));
        }
        None
    }

    fn push_position(&mut self) {
        if let Some(cursor) = self.source.as_mut().filter(|_| self.has_control).and_then(S::take_position) {
            self.output.push(control(Some(&cursor.to_string()), &json!({"position": true})));
        }
    }

    fn begin_stop(&mut self) {
        if S::SENDS_LAST_EVENTS && self.failure().is_none() {
            self.stop_timer.get_or_insert_with(|| Box::pin(sleep_until(self.last_events.get())));
        } else {
            self.stop();
        }
    }

    fn stop(&mut self) {
        self.close(&self.failure().unwrap_or_else(CloseNotice::draining));
    }

    fn failure(&self) -> Option<CloseNotice> {
        let broker = self.broker.as_ref()?;
        CloseNotice::storage_failure(broker).or_else(|| CloseNotice::lost_owner(broker))
    }

    fn end_lifetime(&mut self) {
        self.close(&CloseNotice::new("lifetime_over", "the stream has reached its lifetime"));
    }

    fn close(&mut self, notice: &CloseNotice) {
        self.push_position();
        self.source = None;
        self.expiry = None;
        self.is_failing = !self.has_control && S::FAILS_WITHOUT_CONTROL;
        if self.has_control {
            self.output
                .push(control(None, &json!({"closing": true, "code": notice.code, "detail": notice.detail})));
        }
    }
}

/// The timer fires at once, and the first poll sets it.
fn warning_timer(principal: &Principal) -> Option<WarningTimer> {
    let warning = ExpiryWarning::new(principal, now_ms())?;
    Some(WarningTimer { warning, sleep: Box::pin(sleep(Duration::ZERO)) })
}

impl<S: EventSource> Body for StreamBody<S> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let body = self.get_mut();
        Poll::Ready(match ready!(body.poll_bytes(context)) {
            Some(bytes) => Some(Ok(Frame::data(bytes))),
            None => std::mem::take(&mut body.is_failing)
                .then(|| Err(axum::Error::new("the stream is incomplete"))),
        })
    }
}

impl<S: EventSource> ControlledBody for StreamBody<S> {
    fn disconnect(&mut self, disconnect: &Disconnect) {
        if self.source.is_none() {
            return;
        }
        if !self.output.is_empty() {
            // The source's position lies after the discarded events, so it must not be sent.
            self.source = None;
            self.output.discard();
        }
        self.close(&disconnect.into());
    }

    fn renew(&mut self, principal: &Principal) {
        if let Some(source) = &mut self.source {
            source.set_principal(principal);
            self.expiry = warning_timer(principal).filter(|_| self.has_control);
        }
    }
}
