//! Answers HTTP/1 clients that shut down their sending side after a request (RFC 9112 9.6).
//!
//! hyper can only cancel every request at end of input or none, but long polls and streams must notice a
//! disconnect. End of input is therefore hidden from hyper only while an ordinary request is being answered.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use axum::body::{Bytes, HttpBody};
use framegate_adaptor_api::internal::EndOfInput;
use framegate_broker::lock::LockExt as _;
use hyper::body::{Frame, Incoming, SizeHint};

/// Decides when hyper sees end of input on one connection. Clones share their state.
#[derive(Debug, Clone, Default)]
pub(super) struct HalfClose(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    at_eof: bool,
    /// Whether the route has dropped the request body before its end.
    is_body_abandoned: bool,
    /// Wakes the connection's task once hyper may see the end of input.
    reader: Option<Waker>,
    /// Wakes the task that reads the request body. For a forwarded request, that is a different task.
    body_reader: Option<Waker>,
    /// Wakes the connections to shard owners (links) that wait to forward the end of input. Keyed by shard.
    links: BTreeMap<u16, Waker>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    /// End of input is passed on.
    #[default]
    Transparent,
    /// A route is working on a request.
    Handling,
    /// A complete response is being written.
    Flushing,
}

impl State {
    fn release(&mut self) {
        self.phase = Phase::Transparent;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl HalfClose {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.locked()
    }

    /// Returns whether a clone exists.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Starts hiding end of input for a new request, and wraps its body.
    pub(super) fn begin_request(&self, body: Incoming) -> RequestBody {
        let mut state = self.state();
        state.phase = Phase::Handling;
        state.at_eof = false;
        state.is_body_abandoned = false;
        RequestBody { body, half_close: self.clone(), has_ended: false }
    }

    pub(super) fn is_body_abandoned(&self) -> bool {
        self.state().is_body_abandoned
    }

    /// Stops hiding end of input, so that it cancels the current request.
    pub(super) fn release(&self) {
        self.state().release();
    }

    /// Records that the route has responded. For a stream whose client has left, this never completes,
    /// because polling the body could consume a message.
    pub(super) async fn begin_response(&self, streamed: bool) {
        if !streamed {
            self.state().phase = Phase::Flushing;
            return;
        }
        self.release();
        if self.state().at_eof {
            std::future::pending::<()>().await;
        }
    }

    /// Notes that all output has reached the socket.
    pub(super) fn flushed(&self) {
        let mut state = self.state();
        if state.phase == Phase::Flushing {
            state.release();
        }
    }

    /// Ready once the input has ended, even if that is hidden from hyper. Called by the link to `shard`.
    pub(super) fn poll_input_ended(&self, shard: u16, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if state.at_eof {
            return Poll::Ready(());
        }
        state.links.insert(shard, context.waker().clone());
        Poll::Pending
    }

    /// Records the end of input. Ready once hyper may see it.
    pub(super) fn poll_eof(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state();
        state.at_eof = true;
        std::mem::take(&mut state.links).into_values().chain(state.body_reader.take()).for_each(Waker::wake);
        if state.phase == Phase::Transparent {
            return Poll::Ready(());
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl EndOfInput for HalfClose {
    fn cancel_request(&self) {
        self.release();
    }

    fn has_arrived(&self) -> bool {
        self.state().at_eof
    }
}

/// A request body that fails, instead of stalling, if the input ends before it does.
pub(super) struct RequestBody {
    body: Incoming,
    half_close: HalfClose,
    /// `is_end_stream` does not report the end of a chunked body.
    has_ended: bool,
}

impl RequestBody {
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        self.has_ended = matches!(frame, Poll::Ready(None));
        frame
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if !self.has_ended && !self.body.is_end_stream() {
            self.half_close.state().is_body_abandoned = true;
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = self.poll_body(context);
        if frame.is_ready() {
            return frame;
        }
        let mut state = self.half_close.state();
        if !state.at_eof {
            state.body_reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(state);
        // The rest of the body may have arrived since the first poll, just before the end of input.
        let frame = self.poll_body(context);
        if frame.is_pending() {
            self.half_close.release();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
