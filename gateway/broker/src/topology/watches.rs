//! Reference-counted sets of subscription patterns. Subscriptions with the same set share one watch.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;

use crate::types::ids::WatchId;
use crate::types::name::Name;

/// The patterns of one watch.
#[derive(Debug)]
pub(super) struct Patterns {
    pub(super) vhost: Name,
    /// Sorted and deduplicated.
    pub(super) patterns: Arc<[Name]>,
    subscribers: u32,
}

/// All active watches. Unlike hash tables, the trees never stop the shard to grow.
#[derive(Debug, Default)]
pub(super) struct Watches {
    by_id: BTreeMap<WatchId, Patterns>,
    ids: BTreeMap<(Name, Arc<[Name]>), WatchId>,
    counts: HashMap<Name, usize>,
    last: u32,
}

impl Watches {
    pub(super) fn get(&self, id: WatchId) -> Option<&Patterns> {
        self.by_id.get(&id)
    }

    /// Returns the number of subscriptions to a watch.
    pub(super) fn subscribers(&self, id: WatchId) -> u32 {
        self.by_id.get(&id).map_or(0, |watch| watch.subscribers)
    }

    /// Returns the number of watches in a vhost.
    pub(super) fn count(&self, vhost: &str) -> usize {
        self.counts.get(vhost).copied().unwrap_or(0)
    }

    /// Adds a subscription. Returns its watch and whether that watch is new.
    pub(super) fn add(&mut self, vhost: &Name, patterns: &[Name]) -> (WatchId, bool) {
        let mut patterns = patterns.to_vec();
        patterns.sort();
        patterns.dedup();
        let key = (vhost.clone(), Arc::<[Name]>::from(patterns));
        if let Some(id) = self.ids.get(&key).copied()
            && let Some(watch) = self.by_id.get_mut(&id)
        {
            watch.subscribers += 1;
            return (id, false);
        }
        // Ids are reused only after the counter wraps.
        loop {
            self.last = self.last.wrapping_add(1);
            if !self.by_id.contains_key(&WatchId(self.last)) {
                break;
            }
        }
        let id = WatchId(self.last);
        self.by_id
            .insert(id, Patterns { vhost: vhost.clone(), patterns: Arc::clone(&key.1), subscribers: 1 });
        self.ids.insert(key, id);
        *self.counts.entry(vhost.clone()).or_default() += 1;
        (id, true)
    }

    /// Removes all watches of a vhost, and returns their ids.
    pub(super) fn remove_vhost(&mut self, vhost: &Name) -> Vec<WatchId> {
        self.counts.remove(vhost);
        let keys = self.ids.range((vhost.clone(), Arc::<[Name]>::from([]))..);
        let ids: Vec<_> = keys.take_while(|((owner, _), _)| owner == vhost).map(|(_, id)| *id).collect();
        for watch in ids.iter().filter_map(|id| self.by_id.remove(id)) {
            self.ids.remove(&(watch.vhost, watch.patterns));
        }
        ids
    }

    /// Removes a subscription. Returns the watch's patterns if it was the last.
    pub(super) fn remove(&mut self, id: WatchId) -> Option<Patterns> {
        let watch = self.by_id.get_mut(&id)?;
        watch.subscribers -= 1;
        if watch.subscribers > 0 {
            return None;
        }
        let watch = self.by_id.remove(&id)?;
        self.ids.remove(&(watch.vhost.clone(), Arc::clone(&watch.patterns)));
        if let Some(count) = self.counts.get_mut(&watch.vhost) {
            *count -= 1;
        }
        Some(watch)
    }
}
