//! Accepted sockets: their TCP options, and a stream type that keeps the connection's permit across an HTTP
//! upgrade.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use framegate_broker::Arrival;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::limiter::{ConnectionGuard, ConnectionSlot};
use super::proxy::{Proxied, ProxyProtocol};
use super::tcp::Tcp;
use super::tls::TlsSocket;

const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Disables Nagle's algorithm and enables TCP keep-alive, which detects a dead idle peer within two minutes.
///
/// `TCP_USER_TIMEOUT` stays unset: it also resets a live consumer that is too busy to read (see tcp(7)).
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIME)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

#[derive(Debug)]
pub(crate) enum Socket {
    Plain(Tcp),
    /// Boxed, so that plain connections do not pay for its size.
    Tls(Box<TlsSocket>),
}

/// A byte stream.
pub(crate) trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

impl Socket {
    fn io(&mut self) -> Pin<&mut dyn Io> {
        match self {
            Self::Plain(stream) => Pin::new(stream),
            Self::Tls(socket) => Pin::new(&mut socket.stream),
        }
    }
}

/// The peer of a listener that has the PROXY protocol.
#[derive(Debug)]
pub(super) enum Origin {
    Proxy(Proxied),
    /// A peer with this address, whose first input is still to be checked for a header.
    Untrusted(Arc<ProxyProtocol>, SocketAddr),
}

/// A socket that counts against the connection limit until it is dropped.
#[derive(Debug)]
pub(crate) struct AcceptedStream {
    socket: Socket,
    guard: ConnectionGuard,
    /// Boxed, so that the connections of other listeners do not pay for its size.
    origin: Option<Box<Origin>>,
    arrival: Option<Box<Arrival>>,
}

impl AcceptedStream {
    pub(crate) fn new(socket: Socket, guard: ConnectionGuard) -> Self {
        Self { socket, guard, origin: None, arrival: None }
    }

    pub(crate) fn with_arrival(mut self, arrival: Option<Arrival>) -> Self {
        self.arrival = arrival.map(Box::new);
        self
    }

    /// Returns when the client of a TCP protocol reached this node, or the node that forwards it.
    pub(crate) fn arrival(&self) -> Option<Arrival> {
        self.arrival.as_deref().copied()
    }

    pub(super) fn with_origin(mut self, origin: Option<Origin>) -> Self {
        self.origin = origin.map(Box::new);
        self
    }

    fn count_written(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.guard.stats().written(bytes);
        }
        written
    }

    pub(crate) fn slot(&self) -> Arc<ConnectionSlot> {
        self.guard.slot()
    }

    /// Returns the address that `client` connected to, or `None` if another node forwards its connection.
    pub(crate) fn local_addr_of(&self, client: SocketAddr) -> Option<SocketAddr> {
        if let Some(Origin::Proxy(proxied)) = self.origin.as_deref() {
            return proxied.local;
        }
        let stream = match &self.socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(socket) => socket.stream.get_ref().0,
        };
        stream.addresses().ok().and_then(|(peer, local)| (peer == client).then_some(local))
    }

    /// Returns the TCP stream, which is below TLS if there is any.
    pub(crate) fn tcp(&mut self) -> &mut Tcp {
        match &mut self.socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(socket) => socket.stream.get_mut().0,
        }
    }

    /// See [`Tcp::unwatch`].
    pub(crate) fn unwatch(&mut self) {
        self.tcp().unwatch();
    }

    /// Returns the user name from the client's verified certificate.
    pub(crate) fn certificate_name(&self) -> Option<String> {
        match &self.socket {
            Socket::Plain(_) => None,
            Socket::Tls(socket) => socket.certificate_name.clone(),
        }
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        match ready!(self.socket.io().poll_read(context, buffer)) {
            // Many clients close without a TLS `close_notify`. Every protocol's framing detects truncation
            // itself.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Poll::Ready(Ok(())),
            read => read?,
        }
        self.guard.stats().read(buffer.filled().len() - filled);
        if let Some(Origin::Untrusted(proxy, peer)) = self.origin.as_deref() {
            let checked = proxy.refuse_header(&buffer.filled()[filled..], *peer);
            self.origin = None;
            checked.inspect_err(|_| buffer.set_filled(filled))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.socket.io().poll_write(context, bytes);
        self.count_written(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.socket.io().poll_write_vectored(context, slices);
        self.count_written(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.io().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.io().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_options_are_applied_on_accept() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind failed");
        let client =
            TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connect failed");
        let (stream, _) = listener.accept().await.expect("accepted");
        set_options(&stream).expect("set");
        assert!(stream.nodelay().expect("read"));
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().expect("read"));
        #[cfg(target_os = "linux")]
        {
            assert_eq!(socket.tcp_keepalive_time().expect("read"), KEEPALIVE_TIME);
            assert_eq!(socket.tcp_keepalive_interval().expect("read"), KEEPALIVE_INTERVAL);
            assert_eq!(socket.tcp_keepalive_retries().expect("read"), KEEPALIVE_PROBES);
            assert_eq!(socket.tcp_user_timeout().expect("read"), None, "would reset busy consumers");
        }
        drop(client);
    }
}
