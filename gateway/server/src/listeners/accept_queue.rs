//! Accepts connections, and tells when each one arrived.
//!
//! The kernel goes on queueing connections while the process is frozen, and does not say for how long. The queue is
//! therefore checked periodically, and whatever an overdue check finds in it dates from when that check was due.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use framegate_broker::Arrival;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

/// Shorter than any time after which a client gives up and tries another node.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct AcceptQueue {
    socket: TcpListener,
    id: u64,
    accepted: u64,
    /// `None` if arrivals are not tracked.
    check_at: Option<Instant>,
}

impl AcceptQueue {
    pub(super) fn new(socket: TcpListener, tracks_arrivals: bool) -> Self {
        let check_at = tracks_arrivals.then(|| Instant::now() + CHECK_INTERVAL);
        Self { socket, id: RandomState::new().hash_one(()), accepted: 0, check_at }
    }

    /// Waits for the next connection. This is cancel safe.
    pub(super) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        while let Some(check_at) = self.check_at {
            let now = Instant::now();
            if now < check_at {
                if let Ok(accepted) = timeout_at(check_at, self.socket.accept()).await {
                    return accepted;
                }
            } else if let Ok((socket, peer)) = SockRef::from(&self.socket).accept() {
                // After a freeze, the reactor may not have noticed this connection yet.
                socket.set_nonblocking(true)?;
                let peer = peer.as_socket().ok_or(io::ErrorKind::ConnectionAborted)?;
                return Ok((TcpStream::from_std(socket.into())?, peer));
            } else {
                self.check_at = Some(now + CHECK_INTERVAL);
            }
        }
        self.socket.accept().await
    }

    /// Returns the arrival of the connection that was just accepted.
    pub(super) fn arrival(&mut self) -> Option<Arrival> {
        let time = self.check_at?.min(Instant::now());
        self.accepted += 1;
        Some(Arrival::new(time.into_std(), Some((self.id, self.accepted))))
    }
}
