//! Keeps an abandoned connection from replacing a retained message that was published after its stall.
//!
//! After a stall, such a connection and its successor are served at the same time, so either may publish first.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The number of topics that are remembered. One that loses its slot to another counts as unchanged.
const SLOTS: usize = 8192;
/// A successor may publish even before the abandoned connection is accepted. No stall is shorter than this, so
/// a message from before the stall is still replaced. Only the same client id gets this margin, because the
/// connection may also have been opened after the stall, to replace the message of another client.
const MARGIN_MS: u32 = 1000;
/// A time that seems to be later by more than this is an earlier one, because times wrap around.
const LATER_MS_MAX: u32 = 600_000;

/// Remembers when the retained messages of a shard's recent topics were published.
pub(super) struct RetainedOrder {
    slots: Vec<Slot>,
    hasher: RandomState,
}

#[derive(Default)]
struct Slot {
    /// The upper half of a topic's hash, and a time in the lower half.
    entry: AtomicU64,
    /// The hash of the publisher's client id.
    client: AtomicU32,
}

impl RetainedOrder {
    pub(super) fn new() -> Self {
        Self { slots: (0..SLOTS).map(|_| Slot::default()).collect(), hasher: RandomState::new() }
    }

    pub(super) fn client(&self, client_id: &str) -> u32 {
        self.hasher.hash_one(client_id) as u32
    }

    pub(super) fn record(&self, vhost: &str, key: &str, client: u32, now_ms: u32) {
        let (slot, tag) = self.slot(vhost, key);
        slot.client.store(client, Ordering::Relaxed);
        slot.entry.store((tag << 32) | u64::from(now_ms), Ordering::Relaxed);
    }

    /// Returns whether the retained message of `key` is newer than the input of an abandoned connection.
    pub(super) fn is_newer(&self, vhost: &str, key: &str, client: u32, accepted_ms: u32) -> bool {
        let (slot, tag) = self.slot(vhost, key);
        let entry = slot.entry.load(Ordering::Relaxed);
        let margin_ms = if slot.client.load(Ordering::Relaxed) == client { MARGIN_MS } else { 0 };
        let later_ms = (entry as u32).wrapping_sub(accepted_ms.wrapping_sub(margin_ms));
        entry >> 32 == tag && later_ms < LATER_MS_MAX
    }

    fn slot(&self, vhost: &str, key: &str) -> (&Slot, u64) {
        let hash = self.hasher.hash_one((vhost, key));
        (&self.slots[hash as usize % SLOTS], hash >> 32)
    }
}
