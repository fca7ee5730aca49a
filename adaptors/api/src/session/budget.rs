//! Bounds the memory that all clients together make the server hold.
//!
//! Input that is still arriving or waits for the broker takes a [`Reservation`], and its sender waits while
//! the budget is exhausted. Memory that only its client can release, such as an open transaction, takes a
//! [`Hold`], which is refused instead.
//!
//! A connection or request that holds at most 32 KiB is always served, so logins, acknowledgements and small messages
//! continue. Holds may take half of the budget. One connection at a time may exceed the budget to finish its messages,
//! by half and at least by 128 MiB. A TCP connection that needs more is closed after 5 s, and any connection that waits
//! is closed after 60 s without progress.
//!
//! Like a socket's buffer, the window of each HTTP/2 request lies outside the budget.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use framegate_broker::lock::LockExt as _;
use framegate_broker::{BrokerError, LimitRefusals};
use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::task;

/// Default size of the budget in bytes.
pub const UNFINISHED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A connection or request of at most this size is served even while the budget is exhausted.
pub(crate) const SMALL_BYTES_MAX: usize = 32 * 1024;

/// What a connection or request may have reserved by the time that it first waits for the budget.
const FIRST_READS_BYTES: usize = 128 * 1024;
/// The smallest overdraft, so that a message of the default maximum size can finish under any budget.
const OVERDRAFT_BYTES_MIN: usize = UNFINISHED_BYTES_MAX / 2;

/// The memory budget for client input, shared by a server's connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct UnfinishedBudget {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    used: AtomicUsize,
    /// The part of `used` beyond the first reads of each reservation.
    used_beyond_first_reads: AtomicUsize,
    held: AtomicUsize,
    /// Whether a reservation is exceeding the budget to finish its message.
    is_overdrawn: AtomicBool,
    /// The task of that reservation. A byte stream over a WebSocket has two, which must not wait for each other.
    overdrawing_task: Mutex<Option<task::Id>>,
    max: usize,
    released: Notify,
    refusals: LimitRefusals,
}

impl UnfinishedBudget {
    /// Creates a budget of `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Self {
        let released = Notify::new();
        let refusals = LimitRefusals::default();
        Self {
            inner: Arc::new(Inner {
                used: 0.into(),
                used_beyond_first_reads: 0.into(),
                held: 0.into(),
                is_overdrawn: false.into(),
                overdrawing_task: Mutex::default(),
                max,
                released,
                refusals,
            }),
        }
    }

    /// Creates an empty reservation.
    #[must_use]
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0, has_overdraft: false }
    }

    /// Returns the bytes currently reserved.
    #[must_use]
    pub fn used(&self) -> usize {
        self.inner.used.load(Ordering::Relaxed)
    }

    /// Returns the bytes that open transactions and parsed requests hold.
    #[must_use]
    pub fn held(&self) -> usize {
        self.inner.held.load(Ordering::Relaxed)
    }

    /// Returns the size of the budget in bytes.
    #[must_use]
    pub fn max(&self) -> usize {
        self.inner.max
    }

    /// Returns the counts of what this budget has refused or delayed.
    #[must_use]
    pub fn refusals(&self) -> &LimitRefusals {
        &self.inner.refusals
    }

    pub(crate) fn hold(&self) -> Hold {
        Hold { budget: self.clone(), bytes: 0 }
    }

    /// Returns whether connections with an incomplete message may keep reading.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.used() + self.counted_holds() < self.max()
    }

    /// Waits until usage is below the limit.
    pub async fn room(&self) {
        self.until(Self::has_room).await;
    }

    /// Holds count only up to their share, so that they alone never stop input.
    fn counted_holds(&self) -> usize {
        self.held().min(self.max() / 2)
    }

    /// First reads do not count. Nothing delays them, so enough connections could otherwise use up the overdraft.
    fn allows_overdraft(&self) -> bool {
        let used = self.inner.used_beyond_first_reads.load(Ordering::Relaxed);
        used + self.counted_holds() < self.max().saturating_add(OVERDRAFT_BYTES_MIN.max(self.max() / 2))
    }

    async fn until(&self, condition: fn(&Self) -> bool) {
        loop {
            let notified = self.inner.released.notified();
            if condition(self) {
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
    has_overdraft: bool,
}

/// Completes when an exhausted budget has room again. Few connections ever wait, so they keep it behind a thin pointer.
pub(crate) struct RoomWait(BoxFuture<'static, ()>);

impl Reservation {
    pub(crate) fn budget(&self) -> &UnfinishedBudget {
        &self.budget
    }

    /// Resizes the reservation. This never fails, so usage can exceed the limit by one read per connection.
    pub fn set(&mut self, bytes: usize) {
        let before = self.bytes.max(FIRST_READS_BYTES);
        let after = bytes.max(FIRST_READS_BYTES);
        if after != before {
            let change = after.wrapping_sub(before);
            self.budget.inner.used_beyond_first_reads.fetch_add(change, Ordering::Relaxed);
        }
        if bytes > self.bytes {
            self.budget.inner.used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            self.budget.inner.used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
            // A buffer also shrinks between the frames of a message, which must still finish before another.
            if bytes <= FIRST_READS_BYTES {
                self.end_overdraft();
            }
            self.budget.inner.released.notify_waiters();
        }
        self.bytes = bytes;
    }

    /// Polls until more input may be read, keeping the future in `wait`.
    ///
    /// Incomplete messages that fill the budget would wait for each other forever, so one reservation at a
    /// time may exceed it by half, and at least by [`OVERDRAFT_BYTES_MIN`].
    pub(crate) fn poll_room(&mut self, wait: &mut Option<Box<RoomWait>>, cx: &mut Context<'_>) -> Poll<()> {
        while !self.budget.has_room() && !self.take_overdraft() {
            let future = wait.get_or_insert_with(|| {
                let budget = self.budget.clone();
                let max = self.budget.max() as u64;
                budget.refusals().record("bytes of unfinished messages", max);
                let may_continue: fn(&UnfinishedBudget) -> bool = if self.shares_overdraft() {
                    UnfinishedBudget::allows_overdraft
                } else {
                    |budget| {
                        let is_free = !budget.inner.is_overdrawn.load(Ordering::Relaxed);
                        budget.has_room() || (is_free && budget.allows_overdraft())
                    }
                };
                Box::new(RoomWait(Box::pin(async move { budget.until(may_continue).await })))
            });
            ready!(future.0.as_mut().poll(cx));
            *wait = None;
        }
        *wait = None;
        Poll::Ready(())
    }

    /// At the limit, the holder keeps its turn. Otherwise, several incomplete messages could use up the overdraft.
    fn take_overdraft(&mut self) -> bool {
        if !self.budget.allows_overdraft() {
            return false;
        }
        if !self.budget.inner.is_overdrawn.swap(true, Ordering::Acquire) {
            self.has_overdraft = true;
            *self.budget.inner.overdrawing_task.locked() = task::try_id();
        }
        self.shares_overdraft()
    }

    /// Returns whether this reservation has the overdraft, and has used it up.
    pub(crate) fn has_exhausted_overdraft(&self) -> bool {
        self.has_overdraft && !self.budget.allows_overdraft()
    }

    fn shares_overdraft(&self) -> bool {
        let holder = *self.budget.inner.overdrawing_task.locked();
        self.has_overdraft || (holder.is_some() && holder == task::try_id())
    }

    fn end_overdraft(&mut self) {
        if std::mem::take(&mut self.has_overdraft) {
            *self.budget.inner.overdrawing_task.locked() = None;
            self.budget.inner.is_overdrawn.store(false, Ordering::Release);
            self.budget.inner.released.notify_waiters();
        }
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
        self.end_overdraft();
    }
}

/// The memory that one connection or request keeps until its client acts. Released on drop.
#[derive(Debug)]
pub(crate) struct Hold {
    budget: UnfinishedBudget,
    bytes: usize,
}

impl Hold {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows the hold to `bytes`. All holds share half of the budget, but one may fill it while the others
    /// are small.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), BrokerError> {
        let own = charge(self.bytes);
        let wanted = charge(bytes);
        let max = self.budget.max();
        let grow = |held: usize| {
            let others = held - own;
            (others + wanted <= if others <= max / 8 { max } else { max / 2 }).then_some(others + wanted)
        };
        let held = &self.budget.inner.held;
        if wanted > own && held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_err() {
            let what = "bytes of transactions, channels and management requests";
            let error = BrokerError::Limit { what, max: if wanted > max { max } else { max / 2 } as u64 };
            self.budget.refusals().observe(&error);
            return Err(error);
        }
        self.bytes = self.bytes.max(bytes);
        Ok(())
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        let before = charge(self.bytes);
        self.bytes = self.bytes.saturating_sub(bytes);
        if before > 0 {
            self.budget.inner.held.fetch_sub(before - charge(self.bytes), Ordering::Relaxed);
            self.budget.inner.released.notify_waiters();
        }
    }
}

fn charge(bytes: usize) -> usize {
    bytes.saturating_sub(SMALL_BYTES_MAX)
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn overdraft_lasts_until_its_message_is_finished() {
        let budget = UnfinishedBudget::new(MIB);
        let mut first = budget.reservation();
        let mut second = budget.reservation();
        second.set(MIB);
        assert!(first.take_overdraft());
        first.set(400_000);
        first.set(300_000);
        assert!(!second.take_overdraft());
        second.set(130 * MIB);
        assert!(!first.take_overdraft());
        second.set(MIB);
        assert!(!second.take_overdraft() && first.take_overdraft());
        first.set(1000);
        assert!(second.take_overdraft());
    }

    #[tokio::test]
    async fn only_the_reservations_of_one_task_share_the_overdraft() {
        let budget = UnfinishedBudget::new(MIB);
        let [mut stream, mut socket, mut other] = [(); 3].map(|()| budget.reservation());
        let connection = tokio::spawn(async move {
            assert!(stream.take_overdraft() && socket.take_overdraft());
            assert!(!tokio::spawn(async move { other.take_overdraft() }).await.unwrap());
        });
        connection.await.unwrap();
    }
}
