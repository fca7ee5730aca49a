//! The wakers of the subscriptions that share one event ring (a *watch*). Waking visits only those that are
//! waiting.

use std::task::Waker;

use smallvec::SmallVec;

/// Wakers that have been taken from a watch. Those that the shard wakes itself need no allocation.
pub(super) type Wakers = SmallVec<[Waker; 64]>;

/// A subscription's index in [`Waiters`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot(u32);

#[derive(Debug, Default)]
struct Entry {
    waker: Option<Waker>,
    /// Whether the slot is in `waiting`.
    is_waiting: bool,
}

/// Wakers by slot. A watch with one subscription allocates nothing here.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    entries: SmallVec<[Entry; 1]>,
    free: SmallVec<[u32; 2]>,
    /// Slots to wake for the next event.
    waiting: SmallVec<[u32; 2]>,
}

impl Waiters {
    pub(super) fn join(&mut self) -> Slot {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry::default());
            self.entries.len() as u32 - 1
        });
        Slot(index)
    }

    /// Frees a slot. If it is still in `waiting`, its next owner gets one spurious wake-up.
    pub(super) fn leave(&mut self, slot: Slot) {
        self.entries[slot.0 as usize].waker = None;
        self.free.push(slot.0);
    }

    /// Registers `waker` for the closing of the watch and, if `on_event` is set, for the next event.
    pub(super) fn wait(&mut self, slot: Slot, waker: &Waker, on_event: bool) {
        let entry = &mut self.entries[slot.0 as usize];
        match &mut entry.waker {
            Some(current) => current.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
        if on_event && !entry.is_waiting {
            entry.is_waiting = true;
            self.waiting.push(slot.0);
        }
    }

    /// Returns the number of subscriptions waiting for an event.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Moves the wakers that are waiting for an event to `wakers`.
    pub(super) fn take_waiting(&mut self, wakers: &mut Wakers) {
        // Slots roughly follow the order in which connections were allocated, so a large fan-out then has
        // fewer cache and TLB misses.
        self.waiting.sort_unstable();
        for index in self.waiting.drain(..) {
            let entry = &mut self.entries[index as usize];
            entry.is_waiting = false;
            wakers.extend(entry.waker.take());
        }
    }

    /// Moves all wakers to `wakers`.
    pub(super) fn take_all(&mut self, wakers: &mut Wakers) {
        self.take_waiting(wakers);
        wakers.extend(self.entries.iter_mut().filter_map(|entry| entry.waker.take()));
    }
}
