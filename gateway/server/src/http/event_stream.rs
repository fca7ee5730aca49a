//! Writes an HTTP/1.1 event stream directly to the socket, so that an idle stream holds none of hyper's
//! buffers. Input from the peer is discarded.
//!
//! The output uses chunked encoding (RFC 9112 7.1), and all ready chunks share one write:
//!
//! ```text
//! status line, fields, "transfer-encoding: chunked", "connection: close", CRLF
//! *( size in hex CRLF, data CRLF )
//! "0" CRLF CRLF
//! ```

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::response::Parts;
use axum::http::{Response, header};
use framegate_adaptor_api::bytes::{Buf as _, BytesMut};
use framegate_adaptor_api::connections::{ConnectionHandle, Tracked};
pub(super) use framegate_adaptor_api::http::sse::is_event_stream;
use framegate_adaptor_api::internal::AcksOnWrite;
use framegate_broker::feed::batch::{self, DEFERRED_BYTES_MAX, Stage};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

use super::drain::DRAIN_TIMEOUT;
use crate::shutdown::signalled;

/// Chunks up to this size are copied into one write; larger ones are written without a copy.
const COPIED_BYTES_MAX: usize = 16 * 1024;
/// The buffered output that triggers a write. The last chunk may exceed it.
const GATHERED_BYTES_MAX: usize = 64 * 1024;
/// The buffers of one write: a large chunk, and the output before and after it.
const SLICES_MAX: usize = 3;
/// The size of the buffer for discarded input.
const IGNORED_BYTES: usize = 1024;

thread_local! {
    /// Scratch space shared by all streams of a thread; borrowed only within one poll.
    static GATHERED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A streaming response that owns its socket.
pub(super) struct EventStream<S> {
    socket: S,
    /// `None` once the body has ended.
    body: Option<Body>,
    /// Whether the body must not be polled before its last chunk is written.
    acks_on_write: bool,
    /// The body's error, which waits for the output before it.
    failure: Option<io::Error>,
    /// Output that the socket has not accepted yet.
    pending: VecDeque<Bytes>,
    /// Output that a batch has encoded, and that the next poll must write.
    deferred: Option<BytesMut>,
    /// The shutdown signal. The body cannot react to it while a full socket keeps it from being polled.
    stopping: watch::Receiver<bool>,
    /// The stream's entry in the connection registry, through which it can be closed while the socket is full.
    connection: Option<ConnectionHandle>,
    /// Limits the time in which a peer that is behind can read why its stream was closed.
    close_timer: Option<Pin<Box<Sleep>>>,
    /// Armed while the socket is full; fires `DRAIN_TIMEOUT` after shutdown begins.
    stall_timer: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> EventStream<S> {
    pub(super) fn new(socket: S, response: Response<Body>, stopping: watch::Receiver<bool>) -> Self {
        let (mut parts, body) = response.into_parts();
        let connection = parts.extensions.remove();
        let pending = VecDeque::from([Bytes::from(head(&parts))]);
        let acks_on_write = parts.extensions.get::<AcksOnWrite>().is_some();
        Self {
            socket,
            body: Some(body),
            acks_on_write,
            failure: None,
            pending,
            deferred: None,
            stopping,
            connection,
            close_timer: None,
            stall_timer: None,
        }
    }

    /// Writes until the body ends, the peer disconnects, or the peer stalls during shutdown.
    ///
    /// After an error the final chunk is omitted, so the peer can detect the truncation.
    pub(super) async fn run(mut self) -> io::Result<()> {
        poll_fn(|context| self.poll(context)).await?;
        poll_fn(|context| Pin::new(&mut self.socket).poll_shutdown(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stage = batch::stage();
        if let Some(deferred) = self.deferred.take() {
            self.write(context, &deferred)?;
            batch::recycle_buffer(deferred);
            if stage == Stage::Write && self.pending.is_empty() {
                return Poll::Pending;
            }
        }
        // Input wakes the stream's own task, so a batch need not look for it.
        if stage == Stage::Task && self.poll_closed(context)? {
            return Poll::Ready(Ok(()));
        }
        loop {
            if self.write_pending(context)?.is_pending() {
                if self
                    .connection
                    .take_if(|connection| connection.poll_disconnect(context).is_ready())
                    .is_some()
                {
                    self.close_timer = Some(Box::pin(sleep(Tracked::CLOSE_TIMEOUT)));
                }
                if self.close_timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready()) {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
                let stall_timer =
                    self.stall_timer.get_or_insert_with(|| Box::pin(drain_deadline(self.stopping.clone())));
                ready!(stall_timer.as_mut().poll(context));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.stall_timer = None;
            if self.body.is_none() {
                return Poll::Ready(self.failure.take().map_or(Ok(()), Err));
            }
            let is_idle = GATHERED.with_borrow_mut(|gathered| {
                gathered.clear();
                let more = self.gather(context, gathered)?;
                let is_waiting = !more && self.body.is_some();
                if stage == Stage::Encode && is_waiting && gathered.len() <= DEFERRED_BYTES_MAX {
                    self.deferred.insert(batch::take_buffer()).extend_from_slice(gathered);
                    batch::defer_write();
                } else {
                    self.write(context, gathered)?;
                }
                Ok::<_, io::Error>(!more && self.pending.is_empty())
            })?;
            if is_idle && self.body.is_some() {
                return Poll::Pending;
            }
        }
    }

    /// Buffers the body's ready chunks. Returns `true` if more may be ready.
    fn gather(&mut self, context: &mut Context<'_>, gathered: &mut Vec<u8>) -> io::Result<bool> {
        while let Some(body) = &mut self.body {
            match Pin::new(body).poll_frame(context) {
                Poll::Pending => return Ok(false),
                Poll::Ready(None) => {
                    self.body = None;
                    gathered.extend_from_slice(b"0\r\n\r\n");
                }
                Poll::Ready(Some(Err(error))) => {
                    self.body = None;
                    self.failure = Some(io::Error::other(error));
                }
                Poll::Ready(Some(Ok(frame))) => {
                    let Ok(data) = frame.into_data() else { continue };
                    if data.is_empty() {
                        continue; // An empty chunk would end the stream.
                    }
                    write!(gathered, "{:x}\r\n", data.len())?;
                    if data.len() <= COPIED_BYTES_MAX {
                        gathered.extend_from_slice(&data);
                    } else {
                        self.pending.push_back(Bytes::copy_from_slice(gathered));
                        self.pending.push_back(data);
                        gathered.clear();
                    }
                    gathered.extend_from_slice(b"\r\n");
                    if gathered.len() >= GATHERED_BYTES_MAX || !self.pending.is_empty() || self.acks_on_write
                    {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Writes `gathered` after any pending output and queues the remainder. Always flushes, because a TLS
    /// socket buffers output.
    fn write(&mut self, context: &mut Context<'_>, gathered: &[u8]) -> io::Result<()> {
        let mut rest = gathered;
        while !rest.is_empty() && self.pending.is_empty() {
            match Pin::new(&mut self.socket).poll_write(context, rest) {
                Poll::Ready(written) => rest = rest.get(nonzero(written)?..).unwrap_or_default(),
                Poll::Pending => break,
            }
        }
        if !rest.is_empty() {
            self.pending.push_back(Bytes::copy_from_slice(rest));
        }
        match Pin::new(&mut self.socket).poll_flush(context) {
            Poll::Ready(flushed) => flushed,
            Poll::Pending => Ok(()),
        }
    }

    fn write_pending(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.pending.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            slices.iter_mut().zip(&self.pending).for_each(|(slice, bytes)| *slice = IoSlice::new(bytes));
            let slices = &slices[..SLICES_MAX.min(self.pending.len())];
            let mut written =
                nonzero(ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices)))?;
            while let Some(bytes) = self.pending.pop_front_if(|bytes| bytes.len() <= written) {
                written -= bytes.len();
            }
            if let Some(bytes) = self.pending.front_mut() {
                bytes.advance(written);
            }
        }
        self.pending = VecDeque::new();
        if self.acks_on_write {
            // What is left in the buffer of a TLS socket would be lost with the connection.
            ready!(Pin::new(&mut self.socket).poll_flush(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Discards input. Returns `true` if the peer has closed the connection.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut ignored = [std::mem::MaybeUninit::uninit(); IGNORED_BYTES];
        loop {
            let mut buffer = ReadBuf::uninit(&mut ignored);
            match Pin::new(&mut self.socket).poll_read(context, &mut buffer) {
                Poll::Pending => return Ok(false),
                Poll::Ready(read) => read?,
            }
            if buffer.filled().is_empty() {
                return Ok(true);
            }
        }
    }
}

/// Completes `DRAIN_TIMEOUT` after shutdown begins.
async fn drain_deadline(mut stopping: watch::Receiver<bool>) {
    signalled(&mut stopping).await;
    sleep(DRAIN_TIMEOUT).await;
}

/// Turns a write of zero bytes into an error.
fn nonzero(written: io::Result<usize>) -> io::Result<usize> {
    match written {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        other => other,
    }
}

/// Serializes the status line and headers, replacing the framing headers with those of a chunked stream.
fn head(parts: &Parts) -> Vec<u8> {
    let mut head = format!("HTTP/1.1 {}\r\n", parts.status).into_bytes();
    let framing = [header::CONNECTION, header::CONTENT_LENGTH, header::DATE, header::TRANSFER_ENCODING];
    for (name, value) in parts.headers.iter().filter(|(name, _)| !framing.contains(name)) {
        for piece in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            head.extend_from_slice(piece);
        }
    }
    // Formatting fails only after the year 9999, and the header is optional.
    if let Ok(date) = DateTimePrinter::new().timestamp_to_rfc9110_string(&Timestamp::now()) {
        head.extend_from_slice(format!("date: {date}\r\n").as_bytes());
    }
    head.extend_from_slice(b"transfer-encoding: chunked\r\nconnection: close\r\n\r\n");
    head
}

#[cfg(test)]
#[path = "event_stream_tests.rs"]
mod tests;
