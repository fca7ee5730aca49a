//! Limits and counts the connections of all listeners.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::stats::ListenerStats;

/// The server-wide connection limit. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionLimiter {
    permits: Arc<Semaphore>,
    /// Each open connection holds a receiver, so the receiver count is the number of connections.
    alive: Arc<watch::Sender<()>>,
}

impl ConnectionLimiter {
    /// Creates a limiter for `connections_max` connections.
    ///
    /// Each accept loop holds a permit while it waits, so every loop after the first gets an extra permit.
    /// The limit can be exceeded by that many connections.
    pub(crate) fn new(connections_max: usize, loops: usize) -> Self {
        let permits = Semaphore::new(
            connections_max.saturating_add(loops.saturating_sub(1)).min(Semaphore::MAX_PERMITS),
        );
        Self { permits: Arc::new(permits), alive: Arc::new(watch::channel(()).0) }
    }

    /// Returns `true` if the next connection has to wait.
    pub(crate) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Waits for a permit to accept a connection. Cancel-safe.
    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Registers an accepted connection.
    pub(crate) fn register(
        &self,
        permit: OwnedSemaphorePermit,
        stats: &Arc<ListenerStats>,
    ) -> ConnectionGuard {
        stats.accepted();
        ConnectionGuard { permit, _alive: self.alive.subscribe(), stats: Arc::clone(stats) }
    }

    /// Returns the number of open connections.
    pub(crate) fn connections(&self) -> usize {
        self.alive.receiver_count()
    }

    /// Waits until all connections are closed. Cancel-safe.
    pub(crate) async fn all_closed(&self) {
        self.alive.closed().await;
    }
}

/// Holds a connection's permit until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    permit: OwnedSemaphorePermit,
    _alive: watch::Receiver<()>,
    stats: Arc<ListenerStats>,
}

impl ConnectionGuard {
    pub(super) fn stats(&self) -> &ListenerStats {
        &self.stats
    }

    pub(super) fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(self.permit.semaphore())
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.stats.closed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn counts_connections_until_their_guards_drop() {
        let limiter = ConnectionLimiter::new(2, 1);
        let stats = Arc::new(ListenerStats::new("toy"));
        limiter.all_closed().await;
        let first = limiter.register(limiter.permit().await.expect("permit"), &stats);
        let second = limiter.register(limiter.permit().await.expect("permit"), &stats);
        assert_eq!(limiter.connections(), 2);
        assert!(limiter.is_full());
        drop(first);
        assert_eq!(limiter.connections(), 1);
        assert_eq!(stats.snapshot()[1].2, 1);
        drop(second);
        limiter.all_closed().await;
        assert_eq!(stats.snapshot()[0].2, 2);
    }
}
