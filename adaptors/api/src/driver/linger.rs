//! Keeps a socket open until its last output has reached the peer.
//!
//! A closed socket answers any input, such as a heartbeat, with a reset, which discards the unsent output. A close
//! therefore waits until the kernel has sent everything, and then briefly for the peer to close its side.
//!
//! TLS and hyper's upgraded connections hide the socket, so the request to wait reaches it through the thread.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy, sink};
use tokio::time::{Instant, timeout, timeout_at};

use super::limits::{LAST_OUTPUT_TIMEOUT, LINGER_TIMEOUT, WRITE_TIMEOUT};

thread_local! {
    static IS_LAST_FLUSH: Cell<bool> = const { Cell::new(false) };
}

/// Called by a socket during a flush. Returns whether it must also wait until the kernel has sent its output.
#[must_use]
pub fn is_last_flush() -> bool {
    IS_LAST_FLUSH.get()
}

/// Completes when the kernel has sent all output, or the socket has failed. A pending read must be polled again.
pub(super) fn poll_sent(output: &mut (impl AsyncWrite + Unpin), cx: &mut Context<'_>) -> Poll<()> {
    IS_LAST_FLUSH.set(true);
    let flushed = Pin::new(output).poll_flush(cx);
    IS_LAST_FLUSH.set(false);
    flushed.map(drop)
}

/// Returns when to stop waiting for the peer to close its side. A peer that was slow to take the last output gets
/// as long again to read it.
pub(super) fn linger_deadline(sending_since: Instant, now: Instant) -> Instant {
    now + now.duration_since(sending_since).clamp(LINGER_TIMEOUT, WRITE_TIMEOUT)
}

/// Ends the output once it is sent, and discards input until the peer closes its side or its time is up.
pub async fn linger(input: &mut (impl AsyncRead + Unpin), output: &mut (impl AsyncWrite + Unpin)) {
    let since = Instant::now();
    let mut discarded = sink();
    tokio::select! {
        biased;
        _ = timeout(LAST_OUTPUT_TIMEOUT, poll_fn(|cx| poll_sent(output, cx))) => {}
        _ = copy(input, &mut discarded) => {}
    }
    let deadline = linger_deadline(since, Instant::now());
    let _ = timeout_at(deadline, output.shutdown()).await;
    let _ = timeout_at(deadline, copy(input, &mut discarded)).await;
}
