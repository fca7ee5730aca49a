//! Per-connection backpressure for deliveries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use super::unread::UnreadBudget;

/// The size of a window while all windows together exceed their share of the budget.
const SHRUNK_BYTES: i64 = 64 * 1024;

/// The number of bytes that the shard may still send to a connection.
///
/// The shard takes bytes for each delivery, and the driver releases them after writing it to the socket.
#[derive(Debug)]
pub(crate) struct Window {
    available: AtomicI64,
    /// The bytes that were taken for deliveries which have shrunk since, so that the driver will not release them.
    omitted: AtomicI64,
    size: i64,
    paused: AtomicBool,
    budget: Option<Arc<UnreadBudget>>,
}

impl Window {
    pub(crate) fn new(bytes: usize) -> Self {
        let size = signed(bytes);
        Self {
            available: AtomicI64::new(size),
            omitted: AtomicI64::new(0),
            size,
            paused: AtomicBool::new(false),
            budget: None,
        }
    }

    /// Creates a window whose bytes count towards `budget`.
    pub(crate) fn within(bytes: usize, budget: &Arc<UnreadBudget>) -> Self {
        let mut window = Self::new(bytes);
        window.budget = Some(Arc::clone(budget));
        window
    }

    /// Returns whether another delivery fits. If not, a later [`release`](Self::release) returns `true`.
    pub(crate) fn has_space(&self) -> bool {
        if self.is_open() {
            return true;
        }
        // `release` accesses the two atomics in the opposite order. `SeqCst` guarantees that at least one
        // side sees the other's write, so no wakeup is lost.
        self.paused.store(true, Ordering::SeqCst);
        self.is_open()
    }

    fn is_open(&self) -> bool {
        let available = self.available.load(Ordering::SeqCst);
        let is_shrunk = || self.budget.as_ref().is_some_and(|budget| budget.are_windows_full());
        available > 0 && (available > self.size - SHRUNK_BYTES || !is_shrunk())
    }

    /// Charges a change of `available`. The excess of an oversized message is charged with its frame.
    fn charge(&self, before: i64, after: i64) {
        if let Some(budget) = &self.budget {
            budget.add_window_bytes(before.clamp(0, self.size) - after.clamp(0, self.size));
        }
    }

    /// Takes bytes. The window may go negative, so that an oversized message is still delivered.
    pub(crate) fn take(&self, bytes: usize) {
        let before = self.available.fetch_sub(signed(bytes), Ordering::AcqRel);
        self.charge(before, before.saturating_sub(signed(bytes)));
    }

    /// Adds bytes to the next [`release`](Self::release).
    pub(crate) fn omit(&self, bytes: isize) {
        self.omitted.fetch_add(bytes as i64, Ordering::Relaxed);
    }

    /// Releases bytes. Returns `true` if the caller must notify the shard to resume deliveries.
    pub(crate) fn release(&self, bytes: usize) -> bool {
        let bytes = signed(bytes).saturating_add(self.omitted.swap(0, Ordering::Relaxed));
        let before = self.available.fetch_add(bytes, Ordering::SeqCst);
        self.charge(before, before.saturating_add(bytes));
        before + bytes > 0 && self.paused.swap(false, Ordering::SeqCst)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.charge(self.available.load(Ordering::SeqCst), self.size);
    }
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
