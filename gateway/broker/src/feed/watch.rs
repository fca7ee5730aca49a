//! Live event distribution for one set of topic patterns.
//!
//! The shard pushes events and wakes subscribers once per pass. A watch never waits for a subscriber and
//! never reads the store.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use framegate_storage::Lsn;

use super::hub::Queued;
use super::ring::{OVER_BUDGET_BYTES_MAX, Ring};
use super::waiters::{Slot, Waiters};
use crate::types::ids::WatchId;
use crate::types::message::SharedEvent;

/// The budget for all rings combined. While it is exceeded, each ring has a lower size limit. An event in two
/// rings counts twice.
pub(crate) const RINGS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The total frame bytes in all rings.
#[derive(Debug, Default)]
pub(crate) struct RingBudget(AtomicUsize);

/// The event ring and waiters shared by all subscriptions with the same patterns.
#[derive(Debug)]
pub(crate) struct Watch {
    id: WatchId,
    budget: Arc<RingBudget>,
    state: Mutex<State>,
    /// Whether the watch is in the `Hub`'s wake-up queue.
    queued: Queued,
    /// A scratch buffer that `wake` reuses.
    woken: Mutex<Vec<Waker>>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) ring: Ring,
    pub(super) waiters: Waiters,
    pub(super) closed: bool,
}

impl Watch {
    /// Creates an empty watch. Matching retained events after `floor` must be pushed, and earlier ones must
    /// be readable from the store.
    pub(crate) fn new(id: WatchId, floor: Lsn, budget: &Arc<RingBudget>) -> Arc<Self> {
        let state = State { ring: Ring::new(floor), waiters: Waiters::default(), closed: false };
        Arc::new(Self {
            id,
            budget: Arc::clone(budget),
            state: Mutex::new(state),
            queued: Queued::default(),
            woken: Mutex::default(),
        })
    }

    pub(crate) fn id(&self) -> WatchId {
        self.id
    }

    /// Appends events in log order without waking subscribers, and returns their number.
    pub(crate) fn push(&self, events: impl IntoIterator<Item = SharedEvent>) -> usize {
        let mut state = self.state();
        let mut count = 0;
        for event in events {
            let before = state.ring.bytes();
            let over_budget = self.budget.bytes() > RINGS_BYTES_MAX;
            state.ring.push(event, over_budget);
            self.budget.change(before, state.ring.bytes());
            count += 1;
        }
        count
    }

    /// Frees the ring's large events. A subscriber that has not read them replays them or gets a loss notice.
    pub(crate) fn shrink(&self) {
        let mut state = self.state();
        let before = state.ring.bytes();
        state.ring.shrink();
        self.budget.change(before, state.ring.bytes());
    }

    /// Wakes waiting subscriptions on the calling thread, at about 80 ns each. The shard uses `Hub::wake`.
    pub(crate) fn wake(&self) {
        self.wake_with(Waiters::take_waiting);
    }

    /// Closes the watch. Subscriptions end after reading the remaining events.
    pub(crate) fn close(&self) {
        self.state().closed = true;
        self.wake_with(Waiters::take_all);
    }

    /// Moves the wakers of waiting subscriptions to `wakers`. The caller must wake them.
    pub(super) fn take_waiting(&self, wakers: &mut Vec<Waker>) {
        self.state().waiters.take_waiting(wakers);
    }

    /// Returns the number of subscriptions waiting for an event.
    pub(crate) fn waiting(&self) -> usize {
        self.state().waiters.waiting()
    }

    pub(super) fn queued(&self) -> &Queued {
        &self.queued
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn join(&self) -> Slot {
        self.state().waiters.join()
    }

    pub(super) fn leave(&self, slot: Slot) {
        self.state().waiters.leave(slot);
    }

    fn wake_with(&self, take: fn(&mut Waiters, &mut Vec<Waker>)) {
        let scratch = || self.woken.lock().unwrap_or_else(PoisonError::into_inner);
        let mut woken = std::mem::take(&mut *scratch());
        take(&mut self.state().waiters, &mut woken);
        // Wake without holding a lock, because a woken task may read immediately.
        woken.drain(..).for_each(Waker::wake);
        *scratch() = woken;
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let bytes = self.state().ring.bytes();
        self.budget.change(bytes, 0);
    }
}

impl RingBudget {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether the rings must [shrink](Watch::shrink) before they take an event of `len` bytes. A ring
    /// keeps its newest event, so large ones on many patterns would otherwise add up without a limit.
    pub(crate) fn needs_room_for(&self, len: usize) -> bool {
        len > OVER_BUDGET_BYTES_MAX && self.bytes() > RINGS_BYTES_MAX
    }

    fn change(&self, before: usize, after: usize) {
        if after >= before {
            self.0.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.0.fetch_sub(before - after, Ordering::Relaxed);
        }
    }
}
