//! Delays the acknowledgements of relays while a backup captures the shards.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::lock::LockExt as _;

/// The holds on the relays of one broker, with their deadlines. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct AckHolds(Arc<Mutex<BTreeMap<u64, Instant>>>);

impl AckHolds {
    /// Adds a hold, which ends by itself after `duration`.
    pub fn hold(&self, id: u64, duration: Duration) {
        let mut holds = self.0.locked();
        let now = Instant::now();
        holds.retain(|_, deadline| now < *deadline);
        holds.insert(id, now + duration);
    }

    /// Ends a hold, and returns whether it has lasted until now.
    #[must_use]
    pub fn release(&self, id: u64) -> bool {
        self.0.locked().remove(&id).is_some_and(|deadline| Instant::now() < deadline)
    }

    /// Returns whether any hold is in force.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.locked().values().any(|deadline| Instant::now() < *deadline)
    }
}
