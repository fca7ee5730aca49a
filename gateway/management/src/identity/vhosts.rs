//! Makes a shard serve the stored vhosts that are placed on it, and deletes the data of deleted ones.
//!
//! The shard records each stored vhost before serving it, and forgets it only after deleting its data. A
//! deletion therefore completes after a crash, and also if the shard had no owner at the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_broker::routes::Routes;
use framegate_broker::{Broker, KvStore, Name, Principal};

use super::change::IdentityError;
use super::directory::Directory;
use super::records::{Table, VhostRecord, system_vhost};

const NAMESPACE: &str = "vhosts";

/// The stored vhosts of one shard.
pub struct ServedVhosts {
    broker: Broker,
    routes: Option<Arc<Routes>>,
    store: KvStore,
    /// The revision that created each recorded vhost, which tells it from a later one of the same name.
    recorded: BTreeMap<Name, u64>,
    served: BTreeSet<Name>,
    /// The newest revision that any recorded vhost may have.
    newest_revision: u64,
    /// The entries of the last update, if it has brought every recorded vhost in line with them.
    applied: Option<Table<VhostRecord>>,
}

impl ServedVhosts {
    /// Reads what the shard has recorded. None of those vhosts is served before [`update`](Self::update).
    ///
    /// # Errors
    /// `Unavailable` if the broker has stopped.
    pub async fn load(broker: Broker, routes: Option<Arc<Routes>>) -> Result<Self, IdentityError> {
        let store = broker.kv_store(&system_vhost(), NAMESPACE);
        let mut recorded = BTreeMap::new();
        store
            .for_each("", |entry| {
                let created_in = <[u8; 8]>::try_from(&entry.value[..]).map(u64::from_be_bytes);
                recorded.extend(Name::new(&entry.key).ok().zip(created_in.ok()));
            })
            .await?;
        let newest_revision = recorded.values().copied().max().unwrap_or(0);
        Ok(Self { broker, routes, store, recorded, served: BTreeSet::new(), newest_revision, applied: None })
    }

    /// Adds and removes vhosts to match `directory`. `is_placed_here` selects those of this shard.
    ///
    /// # Errors
    /// `Unavailable` if the broker fails. Another call continues the work.
    pub async fn update(
        &mut self,
        directory: &Directory,
        is_placed_here: impl Fn(&str) -> bool,
    ) -> Result<(), IdentityError> {
        self.applied = None;
        self.update_changed(directory, is_placed_here).await
    }

    /// Like [`update`](Self::update), but visits only the vhosts that have changed since the last update.
    /// `is_placed_here` must select the same vhosts as it did then.
    ///
    /// # Errors
    /// As for `update`.
    pub async fn update_changed(
        &mut self,
        directory: &Directory,
        is_placed_here: impl Fn(&str) -> bool,
    ) -> Result<(), IdentityError> {
        let current = &directory.records.vhosts;
        let mut names = BTreeSet::new();
        match self.applied.take() {
            Some(applied) => {
                names.extend(current.changes_since(&applied).filter_map(|(name, ..)| Name::new(name).ok()));
            }
            None => {
                names.extend(current.keys().filter_map(|name| Name::new(name).ok()));
                names.extend(self.recorded.keys().cloned());
            }
        }
        self.newest_revision = self.newest_revision.max(directory.revision());
        let created_in = |name: &str| directory.records.vhosts.get(name).and_then(|record| record.created_in);
        // A vhost that is newer than the directory was recorded by an owner who knew more than this node.
        let is_deleted = |name: &Name, recorded: u64| {
            recorded <= directory.revision() && created_in(name) != Some(recorded)
        };
        let is_gone = |(name, at): &(&Name, &u64)| is_deleted(name, **at) || !is_placed_here(name);
        let gone: Vec<_> = names
            .iter()
            .filter_map(|name| self.recorded.get_key_value(name))
            .filter(is_gone)
            .map(|(name, at)| (name.clone(), *at))
            .collect();
        for (name, recorded) in gone {
            // A vhost that was migrated to another shard, or that the configuration now lists, is only
            // forgotten.
            if is_deleted(&name, recorded) && !directory.configured.vhosts.contains(name.as_str()) {
                self.remove(&name).await?;
            }
            self.store.delete(&name).await?;
            self.recorded.remove(&name);
        }

        let (mut added, mut writes) = (Vec::new(), self.store.batch());
        for name in names.into_iter().filter(|name| is_placed_here(name)) {
            let Some(created_in) = created_in(&name) else { continue };
            match self.recorded.get(&name) {
                None => writes.put(&name, &created_in.to_be_bytes()),
                Some(recorded) if *recorded == created_in && !self.served.contains(&name) => {}
                Some(_) => continue,
            }
            added.push((name, created_in));
        }
        if !writes.is_empty() {
            self.store.commit(&Principal::internal(Name::from_static(NAMESPACE)), writes).await?;
        }
        self.recorded.extend(added.iter().cloned());
        for (name, _) in added {
            self.add(name).await?;
        }
        self.applied = (self.newest_revision == directory.revision()).then(|| current.clone());
        Ok(())
    }

    async fn add(&mut self, name: Name) -> Result<(), IdentityError> {
        self.broker.add_vhost(&name).await?;
        if let Some(routes) = &self.routes {
            let failed = |error| format!("cannot start the routes of vhost \"{name}\": {error}");
            routes.add_vhost(&name).await.map_err(|error| IdentityError::Unavailable(failed(error)))?;
        }
        self.served.insert(name);
        Ok(())
    }

    async fn remove(&mut self, name: &Name) -> Result<(), IdentityError> {
        if let Some(routes) = &self.routes {
            routes.remove_vhost(name).await;
        }
        self.broker.remove_vhost(name).await?;
        self.served.remove(name);
        tracing::info!(vhost = %name, "deleted the data of a vhost");
        Ok(())
    }
}
