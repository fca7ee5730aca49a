//! The accept loop: acquires a permit, accepts a connection and spawns a task for it.

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::accept_queue::AcceptQueue;
use super::limiter::{ConnectionGuard, ConnectionLimiter};
use super::proxy::ProxyProtocol;
use super::socket::{AcceptedStream, Origin, Socket, set_options};
use super::stats::ListenerStats;
use super::tasks::ConnectionTasks;
use super::tls::Tls;
use crate::shutdown::{signalled, until_signalled};

/// The initial backoff after an error such as running out of file descriptors.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The protocol-independent state of an accept loop.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) limiter: ConnectionLimiter,
    pub(crate) stats: Arc<ListenerStats>,
    pub(crate) proxy: Option<Arc<ProxyProtocol>>,
    pub(crate) tls: Option<Tls>,
    /// Whether each stream gets its [`AcceptedStream::arrival`].
    pub(crate) tracks_arrivals: bool,
    /// Becomes `true` when shutdown begins, which ends the loop.
    pub(crate) stopping: watch::Receiver<bool>,
    /// Becomes `true` when the grace period is over, which drops the remaining connections.
    pub(crate) abort: watch::Receiver<bool>,
}

impl Acceptor {
    /// Reads the PROXY header and then starts TLS, where the listener has them. Returns the stream and the
    /// client's address, or `None` after a failure, which is logged.
    async fn handshake(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        guard: ConnectionGuard,
    ) -> Option<(AcceptedStream, SocketAddr)> {
        let mut proxied = None;
        if let Some(proxy) = self.proxy.as_ref().filter(|proxy| proxy.trusts(peer)) {
            let header = pin!(proxy.accept(&mut stream, peer));
            proxied = Some(until_signalled(&mut self.stopping.clone(), header).await??);
        }
        let client = proxied.map_or(peer, |proxied| proxied.client);
        let socket = match &self.tls {
            Some(tls) => Socket::Tls(Box::new(tls.handshake(stream, client).await?)),
            None => Socket::Plain(stream.into()),
        };
        let origin = match (proxied, &self.proxy) {
            (Some(proxied), _) => Some(Origin::Proxy(proxied)),
            (None, proxy) => proxy.clone().map(|proxy| Origin::Untrusted(proxy, peer)),
        };
        Some((AcceptedStream::new(socket, guard).with_origin(origin), client))
    }
}

/// Accepts connections until shutdown, and runs `serve` for each in its own task.
pub(crate) fn accept<F, C>(socket: TcpListener, acceptor: Acceptor, serve: F) -> impl Future<Output = ()>
where
    F: Fn(AcceptedStream, SocketAddr) -> C + Send + Sync + 'static,
    C: Future<Output = ()> + Send + 'static,
{
    accept_loop(socket, Arc::new(acceptor), Arc::new(move |stream, peer| Box::pin(serve(stream, peer))))
}

type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;
type Serve = Arc<dyn Fn(AcceptedStream, SocketAddr) -> Connection + Send + Sync>;

async fn accept_loop(socket: TcpListener, acceptor: Arc<Acceptor>, serve: Serve) {
    let mut socket = AcceptQueue::new(socket, acceptor.tracks_arrivals);
    let mut stopping = acceptor.stopping.clone();
    let tasks = ConnectionTasks::until(acceptor.abort.clone());
    let mut backoff = BACKOFF_MIN;
    let mut full = false;
    loop {
        if acceptor.limiter.is_full() != full {
            full = !full;
            if full {
                let open = acceptor.limiter.connections();
                tracing::warn!("{open} connections are open (limits.connections_max); new ones wait");
            }
        }
        let next = async {
            let permit = acceptor.limiter.permit().await;
            if full && let Some(accepted) = socket.accept().now_or_never() {
                // This client has waited for the permit.
                acceptor.stats.refusals().record("connections", acceptor.limiter.connections_max() as u64);
                return (permit, accepted);
            }
            (permit, socket.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            () = signalled(&mut stopping) => return,
            next = next => next,
        };
        let Some(permit) = permit else { return };
        match accepted {
            Ok((stream, peer)) => {
                backoff = BACKOFF_MIN;
                let arrival = socket.arrival();
                let guard = acceptor.limiter.register(permit, &acceptor.stats);
                if let Err(error) = set_options(&stream) {
                    tracing::debug!("{}: {peer} has already disconnected: {error}", acceptor.stats.name());
                    continue;
                }
                let connection: Connection = if acceptor.proxy.is_none() && acceptor.tls.is_none() {
                    // This may create a plugin's session, whose panic must not end the loop.
                    let stream =
                        AcceptedStream::new(Socket::Plain(stream.into()), guard).with_arrival(arrival);
                    let Some(connection) = framegate_broker::contain("session", || serve(stream, peer))
                    else {
                        continue;
                    };
                    connection
                } else {
                    let acceptor = Arc::clone(&acceptor);
                    let serve = Arc::clone(&serve);
                    Box::pin(async move {
                        let connection = Box::pin(acceptor.handshake(stream, peer, guard)).await;
                        if let Some(connection) =
                            connection.map(|(stream, client)| serve(stream.with_arrival(arrival), client))
                        {
                            connection.await;
                        }
                    })
                };
                tasks.spawn(connection);
            }
            Err(error) if is_connection_error(&error) => {
                tracing::debug!(
                    "{}: a connection failed before it was accepted: {error}",
                    acceptor.stats.name()
                );
            }
            Err(error) => {
                acceptor.stats.accept_error();
                tracing::warn!(
                    "{}: cannot accept: {error}; retrying in {} ms",
                    acceptor.stats.name(),
                    backoff.as_millis()
                );
                tokio::select! {
                    () = signalled(&mut stopping) => return,
                    () = tokio::time::sleep(backoff) => {}
                }
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }
}

fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionRefused
            | ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn connections_wait_for_a_permit_and_shutdown_ends_the_loop() {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("bind failed");
        let addr = socket.local_addr().expect("an address");
        let (stop, stopping) = watch::channel(false);
        let (_abort_sender, abort) = watch::channel(false);
        let limiter = ConnectionLimiter::with_max(1);
        let stats = Arc::new(ListenerStats::new("toy"));
        let acceptor = Acceptor {
            limiter: limiter.clone(),
            stats: Arc::clone(&stats),
            proxy: None,
            tls: None,
            tracks_arrivals: true,
            stopping,
            abort,
        };
        let running = tokio::spawn(accept(socket, acceptor, |mut stream, _| async move {
            let mut byte = [0_u8; 1];
            if stream.read_exact(&mut byte).await.is_ok() {
                let _ = stream.write_all(&byte).await;
            }
        }));
        let mut first = TcpStream::connect(addr).await.expect("connect failed");
        let mut second = TcpStream::connect(addr).await.expect("connect failed");
        second.write_all(b"2").await.expect("write failed");
        first.write_all(b"1").await.expect("write failed");
        let mut echo = [0_u8; 1];
        first.read_exact(&mut echo).await.expect("read failed");
        second.read_exact(&mut echo).await.expect("served after the first connection closes");
        assert_eq!(&echo, b"2");
        assert_eq!(stats.snapshot()[0].2, 2);
        stop.send_replace(true);
        running.await.expect("ended");
        limiter.all_closed().await;
    }

    #[tokio::test]
    async fn abort_drops_the_remaining_connections() {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("bind failed");
        let addr = socket.local_addr().expect("an address");
        let (_stop, stopping) = watch::channel(false);
        let (abort_sender, abort) = watch::channel(false);
        let limiter = ConnectionLimiter::with_max(4);
        let acceptor = Acceptor {
            limiter: limiter.clone(),
            stats: Arc::new(ListenerStats::new("toy")),
            proxy: None,
            tls: None,
            tracks_arrivals: true,
            stopping,
            abort,
        };
        let running = tokio::spawn(accept(socket, acceptor, |mut stream, _| async move {
            let _ = stream.write_all(b"x").await;
            std::future::pending::<()>().await;
        }));
        let mut client = TcpStream::connect(addr).await.expect("connect failed");
        client.read_exact(&mut [0_u8; 1]).await.expect("served");
        assert_eq!(limiter.connections(), 1);
        abort_sender.send_replace(true);
        limiter.all_closed().await;
        running.abort();
    }
}
