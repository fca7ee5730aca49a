//! Live event distribution for one set of topic patterns.
//!
//! The shard pushes events and wakes subscribers once per pass. A watch never waits for a subscriber and
//! never reads the store.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use framegate_storage::Lsn;

use super::budget::RingBudget;
use super::hub::Queued;
use super::ring::Ring;
use super::waiters::{Waiters, Wakers};
use crate::limits::REMOVALS_REMEMBERED_MAX;
use crate::lock::LockExt as _;
use crate::types::feed_event::FeedItem;
use crate::types::history::RemovedEvents;
use crate::types::ids::WatchId;
use crate::types::message::SharedEvent;

/// The event ring and waiters shared by all subscriptions with the same patterns.
#[derive(Debug)]
pub(crate) struct Watch {
    id: WatchId,
    state: Mutex<State>,
    /// Whether the watch is in the `Hub`'s wake-up queue.
    queued: Queued,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) ring: Ring,
    pub(super) waiters: Waiters,
    pub(super) closed: bool,
    /// The latest removals, for events that a subscriber has taken but not yet sent.
    removals: Vec<Arc<RemovedEvents>>,
}

impl Watch {
    /// Creates an empty watch. Matching retained events after `floor` must be pushed, and earlier ones must
    /// be readable from the store.
    pub(crate) fn new(id: WatchId, floor: Lsn, budget: &Arc<RingBudget>) -> Arc<Self> {
        let state = State {
            ring: Ring::new(id, floor, budget),
            waiters: Waiters::default(),
            closed: false,
            removals: Vec::new(),
        };
        Arc::new(Self { id, state: Mutex::new(state), queued: Queued::default() })
    }

    pub(crate) fn id(&self) -> WatchId {
        self.id
    }

    /// Appends the next event in log order, without waking subscribers.
    pub(crate) fn push(&self, event: SharedEvent) {
        self.state().ring.push(event);
    }

    /// Gives every subscription a loss notice for the events up to `position`, without waking it.
    pub(crate) fn skip_to(&self, position: Lsn) {
        self.state().ring.skip_to(position);
    }

    /// Makes every subscription skip the removed events that it has not read.
    pub(crate) fn withdraw(&self, removed: &Arc<RemovedEvents>) {
        let mut state = self.state();
        for event in state.ring.iter_from(state.ring.first()).filter(|event| removed.contains(event.kept)) {
            event.withdraw();
        }
        if state.removals.len() == REMOVALS_REMEMBERED_MAX {
            state.removals.remove(0);
        }
        state.removals.push(Arc::clone(removed));
    }

    /// Drops the events of the latest removals from `items`.
    pub(super) fn drop_removed(&self, items: &mut VecDeque<FeedItem>) {
        for removed in &self.state().removals {
            items.retain(|item| !matches!(item, FeedItem::Event(event) if removed.contains(event.kept)));
        }
    }

    /// Returns the position of the newest event, or the floor if there has been none.
    pub(crate) fn head(&self) -> Lsn {
        self.state().ring.head()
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
    pub(super) fn take_waiting(&self, wakers: &mut Wakers) {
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
        self.state.locked()
    }

    fn wake_with(&self, take: fn(&mut Waiters, &mut Wakers)) {
        let mut woken = Wakers::new();
        take(&mut self.state().waiters, &mut woken);
        // Wake without holding a lock, because a woken task may read immediately.
        woken.drain(..).for_each(Waker::wake);
    }
}
