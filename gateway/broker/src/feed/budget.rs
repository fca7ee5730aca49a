//! The memory budgets that all subscriptions of a shard share.
//!
//! A *ring* holds the events that some subscriber of one set of patterns, its *watch*, has yet to read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::watch::Watch;
use crate::limits::RINGS_BYTES_MAX;
use crate::lock::LockExt as _;
use crate::types::feed_event::{ChargeTotal, FeedEvent};
use crate::types::ids::WatchId;

/// The cost of an event's place in one ring, whose table is half full on average.
const ENTRY_BYTES: i64 = 64;

/// The budget for events that subscribers have yet to read.
#[derive(Debug)]
pub(crate) struct RingBudget {
    total: Arc<ChargeTotal>,
    /// The memory of all rings. An event in several rings counts once.
    bytes_max: usize,
    /// The number of entries pushed to any ring, which orders them by age.
    pushed: AtomicU64,
    /// The entries below this number belong to events that have reached all their rings.
    distributed: AtomicU64,
    /// The rings that are not empty. Each key is at most the number of the ring's oldest entry.
    rings: Mutex<BTreeMap<u64, WatchId>>,
    /// The memory of all full-size replay pages.
    pub(super) pages: Arc<Pool>,
}

impl Default for RingBudget {
    fn default() -> Self {
        Self::new(RINGS_BYTES_MAX)
    }
}

impl RingBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            total: Arc::new(ChargeTotal { bytes: 0.into(), event_bytes_max: bytes_max as u64 / 2 }),
            bytes_max,
            pushed: AtomicU64::new(0),
            distributed: AtomicU64::new(0),
            rings: Mutex::default(),
            pages: Pool::new(bytes_max / 2),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.total.bytes.load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// Evicts the oldest events of all rings until the budget is met. The cost does not depend on the number
    /// of watches.
    pub(crate) fn enforce<'a>(&self, find: impl Fn(WatchId) -> Option<&'a Watch>) {
        while self.bytes() > self.bytes_max {
            let Some((key, id)) = self.rings().pop_first() else { return };
            if let Some(watch) = find(id) {
                watch.state().ring.evict_listed(key);
            }
        }
    }

    /// Charges a new ring entry, and returns its number.
    pub(super) fn add(&self, event: &FeedEvent) -> u64 {
        event.hold(&self.total);
        self.total.bytes.fetch_add(ENTRY_BYTES, Ordering::Relaxed);
        self.pushed.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that the latest event has reached all its rings. Call it before waking their subscribers.
    pub(crate) fn mark_distributed(&self) {
        self.distributed.store(self.pushed.load(Ordering::Relaxed), Ordering::Release);
    }

    pub(super) fn is_distributed(&self, number: u64) -> bool {
        number < self.distributed.load(Ordering::Acquire)
    }

    pub(super) fn remove(&self, event: &FeedEvent) {
        event.release();
        self.total.bytes.fetch_sub(ENTRY_BYTES, Ordering::Relaxed);
    }

    /// The lock may be taken while a watch is locked, but not the other way round.
    pub(super) fn rings(&self) -> MutexGuard<'_, BTreeMap<u64, WatchId>> {
        self.rings.locked()
    }
}

/// Memory that speeds up replays. A replay that finds it used up continues in smaller steps.
#[derive(Debug)]
pub(crate) struct Pool {
    used_bytes: AtomicUsize,
    bytes_max: usize,
}

impl Pool {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { used_bytes: AtomicUsize::new(0), bytes_max })
    }

    /// Uses up the pool until the result is dropped.
    #[cfg(test)]
    pub(crate) fn exhaust(self: &Arc<Self>) -> impl Sized + use<> {
        let mut reservation = Reservation::new(self);
        reservation.resize(self.bytes_max);
        reservation
    }
}

/// A part of a [`Pool`], which is returned on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    pool: Arc<Pool>,
    bytes: usize,
}

impl Reservation {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        Self { pool: Arc::clone(pool), bytes: 0 }
    }

    /// Returns the size that the reservation can have within the pool's limit.
    pub(super) fn available_bytes(&self) -> usize {
        (self.pool.bytes_max + self.bytes).saturating_sub(self.pool.used_bytes.load(Ordering::Relaxed))
    }

    pub(super) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.pool.used_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}
