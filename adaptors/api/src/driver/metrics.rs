//! Per-listener connection metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::datagram_drops::DatagramDrops;

/// The metrics of one listener. `connections_open` is a gauge, and the rest are counters.
#[derive(Debug, Default)]
pub struct DriverMetrics {
    /// Connections open now.
    pub connections_open: AtomicU64,
    /// Connections opened.
    pub connections_total: AtomicU64,
    /// Bytes read; payload bytes for WebSockets.
    pub bytes_in_total: AtomicU64,
    /// Bytes written; payload bytes for WebSockets.
    pub bytes_out_total: AtomicU64,
    /// Output bytes that were copied. Large bodies are written by reference.
    pub bytes_copied_total: AtomicU64,
    /// Socket reads that returned data, or batches of WebSocket messages.
    pub reads_total: AtomicU64,
    /// Logins refused.
    pub refused_total: AtomicU64,
    /// Connections closed by the write timeout.
    pub slow_closed_total: AtomicU64,
    /// Connections closed for a stalled message or missing pongs.
    pub stalled_closed_total: AtomicU64,
    /// Sessions that panicked.
    pub panics_total: AtomicU64,
    /// The datagrams that a UDP listener has dropped.
    pub datagram_drops: DatagramDrops,
}

impl DriverMetrics {
    pub(super) fn add(counter: &AtomicU64, n: usize) {
        counter.fetch_add(n as u64, Ordering::Relaxed);
    }

    /// Counts a connection for as long as the guard lives.
    pub(super) fn open(self: &Arc<Self>) -> OpenGuard {
        Self::add(&self.connections_open, 1);
        Self::add(&self.connections_total, 1);
        OpenGuard(Arc::clone(self))
    }
}

pub(super) struct OpenGuard(Arc<DriverMetrics>);

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.connections_open.fetch_sub(1, Ordering::Relaxed);
    }
}
