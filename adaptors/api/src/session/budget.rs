//! Bounds the memory that all connections together use for incomplete messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// Default size of the budget in bytes.
pub const UNFINISHED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The memory budget for incomplete messages, shared by a server's connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct UnfinishedBudget {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    used: AtomicUsize,
    max: usize,
    released: Notify,
}

impl UnfinishedBudget {
    /// Creates a budget of `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { inner: Arc::new(Inner { used: AtomicUsize::new(0), max, released: Notify::new() }) }
    }

    /// Creates an empty reservation.
    #[must_use]
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }

    /// Returns the bytes currently reserved.
    #[must_use]
    pub fn used(&self) -> usize {
        self.inner.used.load(Ordering::Relaxed)
    }

    /// Returns whether connections with an incomplete message may keep reading.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.used() < self.inner.max
    }

    /// Waits until usage is below the limit.
    pub async fn room(&self) {
        loop {
            let notified = self.inner.released.notified();
            if self.has_room() {
                return;
            }
            notified.await;
        }
    }
}

impl Default for UnfinishedBudget {
    fn default() -> Self {
        Self::new(UNFINISHED_BYTES_MAX)
    }
}

/// One connection's share of the budget. Released on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: UnfinishedBudget,
    bytes: usize,
}

impl Reservation {
    /// Resizes the reservation. This never fails, so usage can exceed the limit by one read per connection.
    pub fn set(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.budget.inner.used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            self.budget.inner.used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
            self.budget.inner.released.notify_waiters();
        }
        self.bytes = bytes;
    }

    /// Returns the reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
