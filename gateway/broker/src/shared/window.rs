//! Per-connection backpressure for deliveries.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The number of bytes that the shard may still send to a connection.
///
/// The shard takes bytes for each delivery, and the driver releases them after writing it to the socket.
#[derive(Debug)]
pub(crate) struct Window {
    available: AtomicI64,
    paused: AtomicBool,
}

impl Window {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { available: AtomicI64::new(signed(bytes)), paused: AtomicBool::new(false) }
    }

    /// Returns whether another delivery fits. If not, a later [`release`](Self::release) returns `true`.
    pub(crate) fn has_space(&self) -> bool {
        if self.available.load(Ordering::SeqCst) > 0 {
            return true;
        }
        // `release` accesses the two atomics in the opposite order. `SeqCst` guarantees that at least one
        // side sees the other's write, so no wakeup is lost.
        self.paused.store(true, Ordering::SeqCst);
        self.available.load(Ordering::SeqCst) > 0
    }

    /// Takes bytes. The window may go negative, so that an oversized message is still delivered.
    pub(crate) fn take(&self, bytes: usize) {
        self.available.fetch_sub(signed(bytes), Ordering::AcqRel);
    }

    /// Releases bytes. Returns `true` if the caller must notify the shard to resume deliveries.
    pub(crate) fn release(&self, bytes: usize) -> bool {
        let before = self.available.fetch_add(signed(bytes), Ordering::SeqCst);
        before + signed(bytes) > 0 && self.paused.swap(false, Ordering::SeqCst)
    }
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
