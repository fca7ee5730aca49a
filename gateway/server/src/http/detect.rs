//! Detects the HTTP version from the first bytes of a connection, and tracks the progress of its output.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use super::half_close::HalfClose;
use crate::listeners::{AcceptedStream, UNSENT_BYTES_MAX};

/// The HTTP/2 connection preface (RFC 9113 3.4).
const HTTP2_PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// HTTP/1.1 or 1.0.
    Http1,
    /// HTTP/2 with prior knowledge.
    Http2,
}

/// A socket that replays the bytes consumed by version detection.
#[derive(Debug)]
pub(super) struct HttpStream {
    stream: AcceptedStream,
    prefix: [u8; HTTP2_PREFACE.len()],
    /// The part of `prefix` that has not been replayed yet.
    unread: std::ops::Range<u8>,
    /// These are dropped once nothing else refers to them, as after an upgrade to a WebSocket.
    output: Option<Output>,
    half_close: Option<HalfClose>,
}

/// A view of a stream's write progress, usable while hyper owns the stream.
#[derive(Debug, Clone, Default)]
pub(super) struct Output(Arc<Progress>);

#[derive(Debug, Default)]
struct Progress {
    is_unflushed: AtomicBool,
    follows_input: AtomicBool,
    has_input: AtomicBool,
    has_consumer: AtomicBool,
    written: AtomicU64,
}

impl Output {
    /// Returns `true` if output has been written since the last flush.
    pub(super) fn is_unflushed(&self) -> bool {
        self.0.is_unflushed.load(Ordering::Relaxed)
    }

    /// Returns `true` if output was written after the last input, which means that no new request has started.
    pub(super) fn follows_input(&self) -> bool {
        self.0.follows_input.load(Ordering::Relaxed)
    }

    /// Returns `true` if input has arrived since the last call.
    pub(super) fn take_has_input(&self) -> bool {
        self.0.has_input.swap(false, Ordering::Relaxed)
    }

    /// Returns `true` if a response has carried acknowledged events, whose reader gets the whole grace period.
    pub(super) fn has_consumer(&self) -> bool {
        self.0.has_consumer.load(Ordering::Relaxed)
    }

    pub(super) fn set_has_consumer(&self) {
        self.0.has_consumer.store(true, Ordering::Relaxed);
    }

    /// Returns the number of bytes that the socket has accepted.
    pub(super) fn written(&self) -> u64 {
        self.0.written.load(Ordering::Relaxed)
    }

    fn record_input(&self) {
        self.0.follows_input.store(false, Ordering::Relaxed);
        self.0.has_input.store(true, Ordering::Relaxed);
    }

    fn record_flush(&self) {
        self.0.is_unflushed.store(false, Ordering::Relaxed);
    }

    fn record(&self, written: &Poll<io::Result<usize>>) {
        self.0.is_unflushed.store(true, Ordering::Relaxed);
        self.0.follows_input.store(true, Ordering::Relaxed);
        if let Poll::Ready(Ok(bytes)) = written {
            self.0.written.fetch_add(*bytes as u64, Ordering::Relaxed);
        }
    }
}

/// Reads until the version is known or the input ends. The caller applies the timeout.
pub(super) async fn detect_version(mut stream: AcceptedStream) -> io::Result<(HttpStream, Version)> {
    stream.tcp().limit_unsent(UNSENT_BYTES_MAX);
    let mut prefix = [0; HTTP2_PREFACE.len()];
    let mut filled = 0;
    let version = loop {
        let read = stream.read(&mut prefix[filled..]).await?;
        filled += read;
        if read == 0 || !HTTP2_PREFACE.starts_with(&prefix[..filled]) {
            break Version::Http1;
        }
        if filled == prefix.len() {
            break Version::Http2;
        }
    };
    // The preface is 24 bytes, so the cast cannot truncate.
    let unread = 0..filled as u8;
    let output = Some(Output::default());
    let half_close = Some(HalfClose::default());
    Ok((HttpStream { stream, prefix, unread, output, half_close }, version))
}

impl HttpStream {
    pub(super) fn output(&self) -> Output {
        self.output.clone().unwrap_or_default()
    }

    pub(super) fn half_close(&self) -> HalfClose {
        self.half_close.clone().unwrap_or_default()
    }

    /// Returns the socket, dropping any bytes that were not replayed.
    pub(super) fn into_socket(self) -> AcceptedStream {
        self.stream
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let capacity = buffer.remaining();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            if buffer.remaining() < capacity {
                self.output.iter().for_each(Output::record_input);
            } else if let Some(half_close) = self.half_close.as_ref().filter(|_| capacity > 0) {
                ready!(half_close.poll_eof(context));
            }
            return Poll::Ready(Ok(()));
        }
        let replay = &self.prefix[usize::from(self.unread.start)..usize::from(self.unread.end)];
        let len = replay.len().min(buffer.remaining());
        buffer.put_slice(&replay[..len]);
        self.unread.start += len as u8;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.output.iter().for_each(|output| output.record(&written));
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.output.iter().for_each(|output| output.record(&written));
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() {
            self.output.iter().for_each(Output::record_flush);
            self.half_close.iter().for_each(HalfClose::flushed);
            self.output.take_if(|output| Arc::strong_count(&output.0) == 1);
            self.half_close.take_if(|half_close| !half_close.is_shared());
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection's task ends a consumer's output, because a socket that is shut down hides its unsent bytes.
        if self.output.as_ref().is_some_and(Output::has_consumer) {
            return self.poll_flush(context);
        }
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::listeners::{ConnectionLimiter, ListenerStats, Socket};

    async fn pair() -> (TcpStream, AcceptedStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind failed");
        let client =
            TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connect failed");
        let (stream, _) = listener.accept().await.expect("accepted");
        let limiter = ConnectionLimiter::with_max(1);
        let guard =
            limiter.register(limiter.permit().await.expect("permit"), &Arc::new(ListenerStats::new("toy")));
        (client, AcceptedStream::new(Socket::Plain(stream.into()), guard))
    }

    #[tokio::test]
    async fn version_detection_preserves_the_input() {
        let mut long = HTTP2_PREFACE.to_vec();
        long.extend_from_slice(b"\0\0\0");
        let cases: [(&[u8], Version); 5] = [
            (&long, Version::Http2),
            (b"POST / HTTP/1.1\r\n\r\n", Version::Http1),
            (b"PRI * HTTP/1.1\r\n\r\n", Version::Http1),
            (b"PRI * HT", Version::Http1),
            (b"", Version::Http1),
        ];
        for (input, expected) in cases {
            for chunk_size in [1, 7, 100] {
                let (mut client, stream) = pair().await;
                let sent = input.to_vec();
                let client = tokio::spawn(async move {
                    for bytes in sent.chunks(chunk_size) {
                        client.write_all(bytes).await.expect("write failed");
                        tokio::task::yield_now().await;
                    }
                });
                let (mut stream, version) = detect_version(stream).await.expect("opened");
                assert_eq!(version, expected, "{input:?}");
                let mut read = Vec::new();
                stream.read_to_end(&mut read).await.expect("read");
                assert_eq!(read, input);
                client.await.expect("join failed");
            }
        }
    }

    #[tokio::test]
    async fn output_is_unflushed_until_flush() {
        let (mut client, stream) = pair().await;
        client.write_all(b"GET").await.expect("write failed");
        let (mut stream, _) = detect_version(stream).await.expect("opened");
        let output = stream.output();
        assert!(!output.is_unflushed());
        stream.write_all(b"x").await.expect("write failed");
        assert!(output.is_unflushed());
        stream.flush().await.expect("flushed");
        assert_eq!((output.is_unflushed(), output.written()), (false, 1));
    }
}
