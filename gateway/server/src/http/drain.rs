//! Waits for slow peers during graceful shutdown, and detects those that stop reading.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Error;
use axum::body::{Body, Bytes, HttpBody};
use framegate_adaptor_api::internal;
use hyper::body::{Frame, SizeHint};
use tokio::io::split;
use tokio::time::sleep;

use super::detect::Output;
use crate::listeners::AcceptedStream;

/// How long a stalled peer may delay shutdown.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Completes once no output has been written for `DRAIN_TIMEOUT` although `is_waiting_for_peer` holds.
/// Cancel-safe.
pub(super) async fn peer_stalled(output: &Output, is_waiting_for_peer: impl Fn() -> bool) {
    loop {
        let before = output.written();
        sleep(DRAIN_TIMEOUT).await;
        if is_waiting_for_peer() && output.written() == before {
            return;
        }
    }
}

/// Closes a consumer's socket once its output is sent. A closed socket would answer a pipelined request or an HTTP/2
/// window update with a reset, and discard that output.
pub(super) async fn linger(socket: AcceptedStream) {
    let (mut input, mut output) = split(socket);
    internal::linger(&mut input, &mut output).await;
}

/// Counts the responses and body frames that the server is still producing. HTTP/2 flow control can hold
/// output back without a blocked write, so the socket alone does not show which side is slow.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingWork(Arc<AtomicUsize>);

/// Counts as one unit of pending work until it is dropped.
#[derive(Debug)]
pub(super) struct WorkGuard(Arc<AtomicUsize>);

impl PendingWork {
    pub(super) fn begin(&self) -> WorkGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        WorkGuard(Arc::clone(&self.0))
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    /// Wraps a body so that it counts as pending work while it has no frame ready.
    pub(super) fn count(&self, body: Body) -> Body {
        Body::new(TrackedBody { body, work: self.clone(), guard: None })
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct TrackedBody {
    body: Body,
    work: PendingWork,
    guard: Option<WorkGuard>,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let guard = self.guard.take();
        self.guard = polled.is_pending().then(|| guard.unwrap_or_else(|| self.work.begin()));
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
