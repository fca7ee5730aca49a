//! The server's limit on outbound connections, which keeps file descriptors free for storage.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::ServerState;

/// Limits the connections of all clients created by
/// [`HttpClient::for_server`](super::HttpClient::for_server).
///
/// Must be called before the first client is created. Otherwise there is no limit.
pub fn set_connection_limit(state: &ServerState, max: usize) {
    state.get_or_init(|| Capacity::new(max));
}

/// No webhook raises its concurrency while this many connections are open, because each also takes memory.
const GROWTH_CONNECTIONS_MAX: usize = 4096;

pub(super) struct Capacity {
    permits: Arc<Semaphore>,
    total: usize,
}

impl Default for Capacity {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl Capacity {
    fn new(max: usize) -> Self {
        let total = max.clamp(1, Semaphore::MAX_PERMITS);
        Self { permits: Arc::new(Semaphore::new(total)), total }
    }

    /// Waits until another connection may be opened.
    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Returns whether a connection may be kept idle. Idle connections may take only half of the capacity, so
    /// that they cannot starve other receivers.
    pub(super) fn allows_idle(&self) -> bool {
        self.permits.available_permits() > self.total / 2
    }

    /// Returns how many connections are left for webhooks that raise their concurrency. They stop at a third of the
    /// capacity, so that they never cause a shortage, even if all their receivers hang.
    pub(super) fn spare(&self) -> usize {
        let open = self.total - self.permits.available_permits();
        (self.total / 3).min(GROWTH_CONNECTIONS_MAX).saturating_sub(open)
    }
}
