//! The table of a listener's peers, which forgets the idle ones.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::queue::Queue;

/// Forgetting a peer closes its queue, so its session still gets what has arrived.
pub(super) struct Peers {
    /// The key of each peer in `by_activity`.
    keys: HashMap<SocketAddr, u64>,
    /// Each peer with the time of its last datagram, the longest idle one first.
    by_activity: BTreeMap<u64, (Arc<Queue>, Instant)>,
    last_key: u64,
    max: usize,
    idle_timeout: Duration,
}

impl Peers {
    pub(super) fn new(max: usize, idle_timeout: Duration) -> Self {
        Self { keys: HashMap::new(), by_activity: BTreeMap::new(), last_key: 0, max, idle_timeout }
    }

    /// Returns the queue of a known peer, and restarts its idle time.
    pub(super) fn refresh(&mut self, peer: SocketAddr, now: Instant) -> Option<&Queue> {
        let key = self.keys.get_mut(&peer)?;
        let (queue, _) = self.by_activity.remove(&*key)?;
        self.last_key += 1;
        *key = self.last_key;
        let (queue, _) = self.by_activity.entry(self.last_key).or_insert((queue, now));
        Some(&**queue)
    }

    /// Adds a new peer, in place of the longest idle one if the table is full.
    pub(super) fn insert(&mut self, queue: Arc<Queue>, now: Instant) {
        if self.keys.len() >= self.max {
            self.forget_first();
        }
        self.last_key += 1;
        self.keys.insert(queue.peer, self.last_key);
        self.by_activity.insert(self.last_key, (queue, now));
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.by_activity.first_key_value().map(|(_, (_, active_at))| *active_at + self.idle_timeout)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        while self.next_expiry().is_some_and(|expiry| expiry <= now) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        if let Some((_, (queue, _))) = self.by_activity.pop_first() {
            self.keys.remove(&queue.peer);
            queue.close();
        }
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        for (queue, _) in self.by_activity.values() {
            queue.close();
        }
    }
}
