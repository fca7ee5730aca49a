//! Finds watches by topic, outside the shard's topology.

use foldhash::HashMap;
use smallvec::SmallVec;

use super::entries::{Destination, Entry};
use super::route::Matches;
use super::topic::Trie;
use crate::types::ids::WatchId;
use crate::types::name::Name;

/// An owner and a mirror each keep one, and rely on getting the same results, even in different releases.
#[derive(Default)]
pub(crate) struct WatchIndex {
    vhosts: HashMap<Name, Trie>,
    /// A trie needs ascending numbers, but watches arrive in any order.
    orders: HashMap<WatchId, u64>,
    last_order: u64,
}

impl WatchIndex {
    pub(crate) fn insert(&mut self, id: WatchId, vhost: &Name, patterns: &[Name]) {
        self.last_order += 1;
        self.orders.insert(id, self.last_order);
        let trie = self.vhosts.entry(vhost.clone()).or_default();
        for pattern in patterns {
            trie.bind(pattern, Entry { order: self.last_order, destination: Destination::Watch(id) });
        }
    }

    /// Ignores a watch that has not been inserted.
    pub(crate) fn remove(&mut self, id: WatchId, vhost: &Name, patterns: &[Name]) {
        let (Some(order), Some(trie)) = (self.orders.remove(&id), self.vhosts.get_mut(vhost)) else { return };
        for pattern in patterns {
            trie.unbind(pattern, order);
        }
        if trie.is_empty() {
            self.vhosts.remove(vhost);
        }
    }

    /// Returns the id of each watch that has a matching pattern.
    pub(crate) fn find(&self, vhost: &Name, topic: &str) -> SmallVec<[u32; 2]> {
        let mut matches = Matches::default();
        let mut ids = SmallVec::<[u32; 2]>::new();
        if let Some(trie) = self.vhosts.get(vhost) {
            trie.find(topic, &mut matches);
        }
        for entry in &matches.entries {
            if let Destination::Watch(id) = entry.destination {
                ids.push(id.0);
            }
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }
}
