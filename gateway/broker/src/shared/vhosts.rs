//! The set of vhosts that clients may use. Only the shard changes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::limits::VHOSTS_MAX;
use crate::shared_map::SharedMap;
use crate::types::error::{BrokerError, Kind};
use crate::types::name::Name;

pub(crate) struct ServedVhosts {
    /// The generation of each vhost.
    served: ArcSwap<SharedMap<Name, u64>>,
    last_generation: AtomicU64,
    /// Deleted vhosts. A request that was already on its way must not create state in one of them.
    removed: ArcSwap<SharedMap<Name, ()>>,
    changes: watch::Sender<()>,
}

impl ServedVhosts {
    pub(super) fn new(vhosts: &[Name]) -> Self {
        Self {
            served: ArcSwap::from_pointee(vhosts.iter().map(|vhost| (vhost.clone(), 0)).collect()),
            last_generation: AtomicU64::new(0),
            removed: ArcSwap::default(),
            changes: watch::Sender::default(),
        }
    }

    /// Lists the vhosts in sorted order.
    pub(crate) fn all(&self) -> Vec<Name> {
        let mut vhosts: Vec<Name> = self.served.load().keys().cloned().collect();
        vhosts.sort();
        vhosts
    }

    pub(crate) fn count(&self) -> usize {
        self.served.load().len()
    }

    pub(crate) fn contains(&self, vhost: &Name) -> bool {
        self.served.load().contains_key(vhost)
    }

    pub(crate) fn generation(&self, vhost: &Name) -> Option<u64> {
        self.served.load().get(vhost).copied()
    }

    /// Fails if the vhost is not served.
    pub(crate) fn check(&self, vhost: &Name) -> Result<(), BrokerError> {
        if self.contains(vhost) { Ok(()) } else { Err(not_found(vhost)) }
    }

    /// Fails if the vhost was deleted. Unlike `check`, this accepts key-value scopes that are never served.
    pub(crate) fn check_not_removed(&self, vhost: &Name) -> Result<(), BrokerError> {
        if self.removed.load().contains_key(vhost) { Err(not_found(vhost)) } else { Ok(()) }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn insert(&self, vhost: &Name) {
        update(&self.removed, |removed| removed.remove(vhost));
        let generation = self.last_generation.fetch_add(1, Ordering::Relaxed) + 1;
        update(&self.served, |served| served.insert(vhost.clone(), generation));
        self.changes.send_replace(());
    }

    pub(crate) fn remove(&self, vhost: &Name) {
        update(&self.served, |served| served.remove(vhost));
        update(&self.removed, |removed| {
            let evicted = removed.keys().next().filter(|_| removed.len() >= VHOSTS_MAX).cloned();
            if let Some(evicted) = evicted {
                removed.remove(&evicted);
            }
            removed.insert(vhost.clone(), ())
        });
        self.changes.send_replace(());
    }
}

/// Replaces a set with an edited copy.
fn update<V: Clone>(
    set: &ArcSwap<SharedMap<Name, V>>,
    edit: impl FnOnce(&mut SharedMap<Name, V>) -> Option<V>,
) {
    let mut copy = SharedMap::clone(&set.load());
    edit(&mut copy);
    set.store(Arc::new(copy));
}

fn not_found(vhost: &Name) -> BrokerError {
    BrokerError::NotFound { kind: Kind::Vhost, name: vhost.clone(), vhost: vhost.clone() }
}
