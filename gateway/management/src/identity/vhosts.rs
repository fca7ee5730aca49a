//! Makes a shard serve the stored vhosts that are placed on it, and deletes the data of deleted ones.
//!
//! The shard records each stored vhost before serving it, and forgets it only after deleting its data. A
//! deletion therefore completes after a crash, and also if the shard had no owner at the time.
//!
//! Data is deleted only if the directory records a deletion that is later than the vhost's creation. A vhost
//! that is merely absent keeps its data, because shard 0 may have been created again or restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_broker::routes::Routes;
use framegate_broker::{Broker, KvReplica, KvStore, Name, Principal};

use super::change::IdentityError;
use super::deletions::apply_deletions;
use super::directory::Directory;
use super::records::{Records, Table, VhostRecord, system_vhost};

const NAMESPACE: &str = "vhosts";

/// When a vhost was created, which tells it from a later one of the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Creation {
    /// 0 if release 0.1.1 created the vhost.
    time_ms: u64,
    revision: u64,
}

impl Creation {
    fn of(name: &str, directory: &Directory) -> Option<Self> {
        let record = directory.records.vhosts.get(name)?;
        Some(Self { time_ms: record.created_at_ms, revision: record.created_in? })
    }

    fn is_deleted(self, name: &str, directory: &Directory) -> bool {
        directory.records.settings.deleted_vhosts.iter().flatten().any(|deletion| {
            deletion.name == name
                && deletion.time_ms > self.time_ms
                && (self.time_ms > 0 || deletion.revision > self.revision)
        })
    }

    /// Returns the revision, followed by the time if there is one.
    fn encode(self) -> Vec<u8> {
        let time = (self.time_ms > 0).then_some(self.time_ms);
        [self.revision].into_iter().chain(time).flat_map(u64::to_be_bytes).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (revision, time) = bytes.split_first_chunk()?;
        let time_ms = time.first_chunk().map_or(0, |time| u64::from_be_bytes(*time));
        Some(Self { time_ms, revision: u64::from_be_bytes(*revision) })
    }
}

/// The stored vhosts of one shard.
pub struct ServedVhosts {
    broker: Broker,
    routes: Option<Arc<Routes>>,
    store: KvStore,
    recorded: BTreeMap<Name, Creation>,
    served: BTreeSet<Name>,
    /// The entries of the last update, if it succeeded.
    applied: Option<Table<VhostRecord>>,
    /// The newest entries whose deleted users and tokens the shard knows of.
    accounts: Records,
    /// The revision up to which the relays of deleted vhosts have been deleted. `None` before the first update.
    detached_in: Option<u64>,
}

impl ServedVhosts {
    /// Creates a replica whose keys are the vhosts that a shard has recorded.
    #[must_use]
    pub fn replica() -> KvReplica {
        KvReplica::new(system_vhost(), Name::from_static(NAMESPACE))
    }

    /// Reads what the shard has recorded. None of those vhosts is served before [`update`](Self::update).
    ///
    /// # Errors
    /// `Unavailable` if the broker has stopped.
    pub async fn load(broker: Broker, routes: Option<Arc<Routes>>) -> Result<Self, IdentityError> {
        let store = broker.kv_store(&system_vhost(), NAMESPACE);
        let mut recorded = BTreeMap::new();
        store
            .for_each("", |entry| {
                recorded.extend(Name::new(&entry.key).ok().zip(Creation::decode(&entry.value)));
            })
            .await?;
        Ok(Self {
            broker,
            routes,
            store,
            recorded,
            served: BTreeSet::new(),
            applied: None,
            accounts: Records::default(),
            detached_in: None,
        })
    }

    /// Adds and removes vhosts to match `directory`. `is_placed_here` selects those of this shard. It must select
    /// the same vhosts in each call, because a call visits only those that have changed since the last update.
    ///
    /// # Errors
    /// `Unavailable` if the broker fails. Another call continues the work.
    pub async fn update(
        &mut self,
        directory: &Directory,
        is_placed_here: impl Fn(&str) -> bool,
    ) -> Result<(), IdentityError> {
        if directory.revision() > self.accounts.settings.revision {
            apply_deletions(&self.broker, &self.accounts, directory).await?;
            self.accounts = directory.records.clone();
        }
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
        // A vhost may have come and gone between two directories.
        let deletions = directory.records.settings.deleted_vhosts.iter().flatten();
        names.extend(deletions.filter_map(|deletion| Name::new(&deletion.name).ok()));
        for name in &names {
            let Some(recorded) = self.recorded.get(name) else { continue };
            let is_deleted = recorded.is_deleted(name, directory);
            if !is_deleted && is_placed_here(name) {
                continue;
            }
            // A vhost that was migrated to another shard, or that the configuration now lists, is only
            // forgotten.
            if is_deleted && !directory.configured.vhosts.contains(name.as_str()) {
                self.remove(name).await?;
            }
            self.store.delete(name).await?;
            self.recorded.remove(name);
        }

        self.detach_relays(directory).await?;

        let mut present = Vec::new();
        let mut writes = self.store.batch();
        for name in names.into_iter().filter(|name| is_placed_here(name)) {
            let Some(created) = Creation::of(&name, directory) else { continue };
            // An outdated directory must not date the data back to before a deletion.
            let recorded = self.recorded.get(&name).copied();
            let newest = recorded.map_or(created, |recorded| recorded.max(created));
            if recorded != Some(newest) {
                writes.put(&name, &newest.encode());
            }
            present.push((name, newest));
        }
        if !writes.is_empty() {
            self.store.commit(&Principal::internal(Name::from_static(NAMESPACE)), writes).await?;
        }
        for (name, newest) in present {
            self.recorded.insert(name.clone(), newest);
            if !self.served.contains(&name) {
                self.add(&name).await?;
            }
            self.served.insert(name);
        }
        if self.detached_in.is_none() {
            // The routes of this shard's stored vhosts have only just started.
            self.detach_relays(directory).await?;
        }
        self.detached_in = self.detached_in.max(Some(directory.revision()));
        self.applied = Some(current.clone());
        Ok(())
    }

    /// Whether `directory` lacks a vhost that has been served since the last update.
    pub fn has_lost_vhost(&self, directory: &Directory) -> bool {
        self.applied.as_ref().is_some_and(|applied| {
            let mut changes = directory.records.vhosts.changes_since(applied);
            changes.any(|(name, ..)| directory.vhost(name).is_none())
        })
    }

    /// Deletes this shard's relays to and from the vhosts that have been deleted since the last update. The first update
    /// spares a name that is in use again, because its relays may be new.
    async fn detach_relays(&self, directory: &Directory) -> Result<(), IdentityError> {
        let deletions = directory.records.settings.deleted_vhosts.iter().flatten();
        let recent = deletions.filter(|deletion| match self.detached_in {
            Some(revision) => deletion.revision > revision,
            None => directory.vhost(&deletion.name).is_none(),
        });
        let names: Vec<_> = recent.filter_map(|deletion| Name::new(&deletion.name).ok()).collect();
        let Some(routes) = self.routes.as_ref().filter(|_| !names.is_empty()) else { return Ok(()) };
        let failed = |error| {
            IdentityError::Unavailable(format!("cannot delete the routes of a deleted vhost: {error}"))
        };
        routes.detach_vhosts(names).await.map_err(failed)
    }

    async fn add(&self, name: &Name) -> Result<(), IdentityError> {
        self.broker.admin().add_vhost(name).await?;
        if let Some(routes) = &self.routes {
            let failed = |error| format!("cannot start the routes of vhost \"{name}\": {error}");
            routes.add_vhost(name).await.map_err(|error| IdentityError::Unavailable(failed(error)))?;
        }
        Ok(())
    }

    async fn remove(&mut self, name: &Name) -> Result<(), IdentityError> {
        if let Some(routes) = &self.routes {
            routes.remove_vhost(name).await;
        }
        self.broker.admin().remove_vhost(name).await?;
        self.served.remove(name);
        tracing::info!(vhost = %name, "deleted the data of a vhost");
        Ok(())
    }
}
