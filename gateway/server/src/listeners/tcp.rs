//! A TCP stream that can leave the reactor while its connection is not reading.
//!
//! The reactor wakes a thread for every packet that arrives on a registered socket, even if no task waits for
//! it. For a client that sends one message per packet, these wakeups cost more than the messages.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, mem};

use framegate_adaptor_api::internal::{is_last_flush, report_peer_close};
use futures_util::FutureExt as _;
use socket2::{SockRef, Socket};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

use crate::shutdown::signalled;

const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The most output that waits in the kernel, where it delays every later message and ping.
pub(crate) const UNSENT_BYTES_MAX: u32 = 128 * 1024;

#[derive(Debug)]
pub(crate) struct Tcp(State, Option<Box<Cutoff>>, EarlyInput, WriteRetry);

/// Repeats a blocked write without a readiness event.
///
/// Linux reports a socket as writable only when a third of its send buffer is free, which can be over a
/// megabyte. A slow reader needs minutes for that, so write timeouts would take it for a stalled one.
#[derive(Debug, Default)]
struct WriteRetry {
    timer: Option<Pin<Box<Sleep>>>,
    /// Whether the first retry removes the limit on unsent bytes.
    lifts_limit: bool,
}

impl WriteRetry {
    /// Once the retry is due, every write is direct until one would block.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        socket: &Socket,
        write: impl Fn(&Socket) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(WRITE_RETRY_INTERVAL)));
        loop {
            ready!(timer.as_mut().poll(cx));
            if mem::take(&mut self.lifts_limit) {
                // Zero selects the system's default.
                set_unsent_limit(socket, 0);
            }
            match write(socket) {
                Err(error) if must_wait(&error) => {
                    timer.as_mut().reset(Instant::now() + WRITE_RETRY_INTERVAL);
                }
                written => return Poll::Ready(written),
            }
        }
    }
}

/// Returns whether the limit has changed, which it does only on Linux.
#[cfg(target_os = "linux")]
fn set_unsent_limit(socket: &Socket, bytes: u32) -> bool {
    socket.tcp_notsent_lowat().is_ok_and(|limit| limit != bytes)
        && socket.set_tcp_notsent_lowat(bytes).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn set_unsent_limit(_socket: &Socket, _bytes: u32) -> bool {
    false
}

fn must_wait(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// Whether input may remain from before the socket was accepted.
#[derive(Debug)]
enum EarlyInput {
    Unread,
    Drained,
}

/// `None` once it has completed.
type Signal = Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>;

/// Controls the end of a forwarded client's link from outside, whichever task it has been passed to.
struct Cutoff {
    link: NonZeroU64,
    cut: Signal,
    before_end: Signal,
}

fn has_completed(signal: &mut Signal, cx: &mut Context<'_>) -> bool {
    signal.take_if(|signal| signal.as_mut().poll(cx).is_ready());
    signal.is_none()
}

impl fmt::Debug for Cutoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cutoff").finish_non_exhaustive()
    }
}

#[derive(Debug)]
enum State {
    Watched(TcpStream),
    /// Read and written directly. The first operation that would block registers the socket again.
    Unwatched(std::net::TcpStream),
    /// The reactor refused a change, which closed the socket.
    Failed,
}

fn failed() -> io::Error {
    io::Error::other("cannot register the socket for readiness events")
}

impl From<TcpStream> for Tcp {
    fn from(stream: TcpStream) -> Self {
        Self(State::Watched(stream), None, EarlyInput::Unread, WriteRetry::default())
    }
}

impl Tcp {
    /// Stops readiness events. Wakers of pending operations are forgotten, so the caller must poll again.
    pub(crate) fn unwatch(&mut self) {
        self.0 = match mem::replace(&mut self.0, State::Failed) {
            State::Watched(stream) => stream.into_std().map_or(State::Failed, State::Unwatched),
            state => state,
        };
    }

    /// Makes this the link of a forwarded client. Every read or write that has to wait fails once `cut` is set.
    /// `before_end` runs at the end of the input or the first error, which is withheld until it has completed.
    pub(crate) fn supervise(
        &mut self,
        link: NonZeroU64,
        mut cut: watch::Receiver<bool>,
        before_end: impl Future<Output = ()> + Send + Sync + 'static,
    ) {
        let cut: Signal = Some(Box::pin(async move { signalled(&mut cut).await }));
        self.1 = Some(Box::new(Cutoff { link, cut, before_end: Some(Box::pin(before_end)) }));
    }

    /// Returns the id that was passed to [`Self::supervise`].
    pub(crate) fn link(&self) -> Option<NonZeroU64> {
        self.1.as_ref().map(|cutoff| cutoff.link)
    }

    /// A withheld result need not be kept, because the repeated operation reports the end again.
    fn unless_cut_off<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
        is_end_of_input: bool,
    ) -> Poll<io::Result<T>> {
        let Some(cutoff) = &mut self.1 else { return result };
        let is_end = is_end_of_input || matches!(result, Poll::Ready(Err(_)));
        if result.is_ready() && (!is_end || has_completed(&mut cutoff.before_end, cx)) {
            result
        } else if has_completed(&mut cutoff.cut, cx) {
            Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
        } else {
            Poll::Pending
        }
    }

    /// Returns the peer's address and the local one.
    pub(crate) fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        match &self.0 {
            State::Watched(stream) => Ok((stream.peer_addr()?, stream.local_addr()?)),
            State::Unwatched(stream) => Ok((stream.peer_addr()?, stream.local_addr()?)),
            State::Failed => Err(failed()),
        }
    }

    /// Returns whether the reactor has seen the peer close its side, even if earlier input is still unread.
    pub(crate) fn is_closed_by_peer(&self) -> bool {
        let State::Watched(stream) = &self.0 else { return false };
        matches!(stream.ready(Interest::READABLE).now_or_never(), Some(Ok(ready)) if ready.is_read_closed())
    }

    /// Blocks writes while the kernel holds this many unsent bytes. Bytes in flight do not count, so the limit does
    /// not slow a distant peer. Returns whether the limit has changed.
    pub(crate) fn limit_unsent(&mut self, bytes: u32) -> bool {
        self.3.lifts_limit = false;
        self.watched().is_ok_and(|stream| set_unsent_limit(&SockRef::from(&*stream), bytes))
    }

    /// Limits the unsent bytes until the peer first pauses. It then gets the whole send buffer, which lets a busy consumer
    /// leave its prefetched messages unread for longer than the write timeout.
    pub(crate) fn limit_unsent_until_pause(&mut self) {
        self.3.lifts_limit = self.limit_unsent(UNSENT_BYTES_MAX);
    }

    /// Runs `operation` on an unwatched socket. Returns `None` if it must be polled through the reactor.
    fn try_direct<T>(
        &self,
        operation: impl FnOnce(&std::net::TcpStream) -> io::Result<T>,
    ) -> Option<io::Result<T>> {
        let State::Unwatched(stream) = &self.0 else { return None };
        match operation(stream) {
            Err(error) if must_wait(&error) => None,
            result => Some(result),
        }
    }

    /// Reads a new socket until that would block. After a short read, tokio would wait for the reactor, and so
    /// hide for a moment that a client has already closed.
    fn read_early_input(&mut self, buffer: &mut ReadBuf<'_>) -> Option<io::Result<()>> {
        let (State::Watched(stream), EarlyInput::Unread) = (&self.0, &self.2) else { return None };
        match stream.try_read_buf(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.2 = EarlyInput::Drained;
                None
            }
            read => Some(read.map(drop)),
        }
    }

    /// Writes with `direct` if the socket is unwatched or a retry is due, and otherwise with `watched`.
    fn write_with(
        &mut self,
        cx: &mut Context<'_>,
        direct: impl Fn(&Socket) -> io::Result<usize>,
        watched: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let mut written = match self.try_direct(|stream| direct(&SockRef::from(stream))) {
            Some(written) => Poll::Ready(written),
            None => watched(self.watched()?, cx),
        };
        match (&written, &self.0) {
            (Poll::Pending, State::Watched(stream)) => {
                written = self.3.poll(cx, &SockRef::from(stream), direct);
            }
            _ => self.3.timer = None,
        }
        self.unless_cut_off(cx, written, false)
    }

    fn watched(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if matches!(self.0, State::Unwatched(_))
            && let State::Unwatched(stream) = mem::replace(&mut self.0, State::Failed)
        {
            self.0 = State::Watched(TcpStream::from_std(stream)?);
        }
        match &mut self.0 {
            State::Watched(stream) => Ok(Pin::new(stream)),
            _ => Err(failed()),
        }
    }
}

impl AsyncRead for Tcp {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buffer.remaining();
        let direct = self.try_direct(|mut stream| stream.read(buffer.initialize_unfilled()));
        let direct = direct.map(|read| read.map(|bytes| buffer.advance(bytes)));
        let read = match direct.or_else(|| self.read_early_input(buffer)) {
            Some(read) => Poll::Ready(read),
            None => self.watched()?.poll_read(cx, buffer),
        };
        if read.is_ready() {
            report_peer_close(|| self.is_closed_by_peer());
        }
        let is_end_of_input = read.is_ready() && space > 0 && buffer.remaining() == space;
        self.unless_cut_off(cx, read, is_end_of_input)
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write_with(cx, |mut socket| socket.write(bytes), |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let direct = |mut socket: &Socket| socket.write_vectored(slices);
        self.write_with(cx, direct, |stream, cx| stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !is_last_flush() {
            return Poll::Ready(Ok(()));
        }
        // With this limit, the socket is writable only when everything is sent. Registering it again discards the
        // readiness that the reactor remembers.
        if self.limit_unsent(1) {
            self.unwatch();
        }
        let sent = self.watched()?.poll_write_ready(cx);
        self.unless_cut_off(cx, sent, false)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The session has ended, so the cause of the link's end no longer matters.
        if let Some(cutoff) = &mut self.1 {
            cutoff.before_end = None;
        }
        match self.try_direct(|stream| stream.shutdown(Shutdown::Write)) {
            Some(result) => Poll::Ready(result),
            None => self.watched()?.poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::internal::detect_peer_close;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn pair() -> (Tcp, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let client = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connect");
        (listener.accept().await.expect("accept").0.into(), client)
    }

    #[tokio::test]
    async fn a_read_that_would_block_watches_the_socket_again() {
        let (mut server, mut client) = pair().await;
        server.unwatch();
        server.write_u8(1).await.expect("write");
        assert!(matches!(server.0, State::Unwatched(_)));
        assert_eq!(client.read_u8().await.expect("read"), 1);

        assert!(server.read_u8().now_or_never().is_none());
        assert!(matches!(server.0, State::Watched(_)));
        let (read, _) = tokio::join!(server.read_u8(), client.write_u8(2));
        assert_eq!(read.expect("read"), 2);
    }

    #[tokio::test]
    async fn a_read_reports_a_close_behind_unread_input() {
        let (mut server, mut client) = pair().await;
        client.write_all(&[1, 2, 3, 4]).await.expect("write");
        assert_eq!(server.read_u8().await.expect("read"), 1);
        let read = |server: &mut Tcp| detect_peer_close(|| server.read_u8().now_or_never()?.ok());
        assert_eq!(read(&mut server), (Some(2), false));

        drop(client);
        let closed = async {
            while !server.is_closed_by_peer() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), closed).await.expect("the close");
        assert_eq!(read(&mut server), (Some(3), true));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_blocked_write_continues_before_the_socket_is_reported_as_writable() {
        let (mut server, mut client) = pair().await;
        SockRef::from(&client).set_recv_buffer_size(16 << 10).expect("receive buffer");
        SockRef::from(&*server.watched().expect("watched"))
            .set_send_buffer_size(200 << 10)
            .expect("send buffer");
        let mut chunk = [0; 4096];
        let limit = 2 * WRITE_RETRY_INTERVAL;
        tokio::time::pause();
        while let Ok(written) = tokio::time::timeout(limit, server.write(&chunk)).await {
            written.expect("write");
        }
        loop {
            client.read_exact(&mut chunk).await.expect("read");
            if let Ok(written) = tokio::time::timeout(limit, server.write(&chunk)).await {
                assert!(written.expect("write") > 0);
                break;
            }
        }
        assert!(server.watched().expect("watched").writable().now_or_never().is_none());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_peer_that_pauses_gets_the_whole_send_buffer() {
        let (mut server, client) = pair().await;
        SockRef::from(&client).set_recv_buffer_size(4096).expect("receive buffer");
        SockRef::from(&*server.watched().expect("watched"))
            .set_send_buffer_size(200 << 10)
            .expect("send buffer");
        server.limit_unsent_until_pause();
        tokio::time::pause();
        let mut fill = async |patience| {
            let mut total = 0;
            while let Ok(written) = tokio::time::timeout(patience, server.write(&[0; 4096])).await {
                total += written.expect("write");
            }
            total
        };
        let at_once = fill(WRITE_RETRY_INTERVAL / 4).await;
        let after_pause = fill(2 * WRITE_RETRY_INTERVAL).await;
        assert!(
            at_once < 2 * UNSENT_BYTES_MAX as usize && after_pause > 64 << 10,
            "{at_once}, {after_pause}"
        );
    }

    #[tokio::test]
    async fn a_write_that_fills_an_unwatched_socket_completes() {
        let (mut server, mut client) = pair().await;
        let sent: Vec<u8> = (0..=250).cycle().take(16 << 20).collect();
        server.unwatch();
        let mut received = Vec::new();
        let write = async {
            server.write_all(&sent).await.expect("write");
            server.unwatch();
            server.shutdown().await.expect("shut down");
        };
        tokio::join!(write, client.read_to_end(&mut received)).1.expect("read");
        assert!(received == sent);
    }
}
