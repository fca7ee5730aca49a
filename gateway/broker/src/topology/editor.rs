//! The shard's mutable view of the topology.
//!
//! Edits are invisible to publishers until `publish` returns the next snapshot. Editing methods do not
//! validate their input; callers use `check_bind` first.
//!
//! A *watch* is a set of topic patterns that one or more live subscriptions share.

use std::sync::Arc;

use foldhash::HashMap;

use super::binding_index::BindingIndex;
use super::entries::{Destination, Entry};
use super::footprints::Footprints;
use super::pattern::pattern_matches;
use super::route::Matches;
use super::snapshot::{Exchange, ForwardingExchange, Table, Topology, Vhost};
use super::watches::Watches;
use super::{consistent_hash, headers};
use crate::types::definition::{BindTarget, BindingSpec, ExchangeKind, ExchangeSpec};
use crate::types::error::{BrokerError, Kind};
use crate::types::event::{AMQ_EVENT, EventKind};
use crate::types::external::ExternalTopics;
use crate::types::footprint;
use crate::types::ids::{QueueId, TopicId, WatchId};
use crate::types::internal;
use crate::types::name::Name;
use crate::types::properties::QueueProperties;
use crate::types::reply_address::CONNECTION_REPLY_PREFIX;

/// Applies topology changes and produces snapshots.
#[derive(Debug)]
pub(crate) struct TopologyEditor {
    pub(super) current: Arc<Topology>,
    dirty: bool,
    /// A bit mask of the broker event types that have a matching binding in any vhost.
    event_mask: u32,
    pub(super) binding_indexes: HashMap<Name, BindingIndex>,
    pub(super) watches: Watches,
    footprints: Footprints,
}

/// The side effects of a removal.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct Removed {
    /// The removed bindings, in creation order.
    pub(crate) bindings: Vec<BindingSpec>,
    /// Auto-delete exchanges that lost their last binding. The caller must delete them.
    pub(crate) unused: Vec<Name>,
}

impl TopologyEditor {
    /// Creates a topology with the given vhosts and their predeclared exchanges.
    pub(crate) fn new(vhosts: &[Name]) -> Self {
        let tables = vhosts.iter().map(|name| (name.clone(), Arc::new(Vhost::new()))).collect();
        Self {
            current: Arc::new(Topology { version: 0, vhosts: tables }),
            dirty: true,
            event_mask: 0,
            binding_indexes: vhosts.iter().map(|name| (name.clone(), BindingIndex::default())).collect(),
            watches: Watches::default(),
            footprints: Footprints::default(),
        }
    }

    /// Returns a new snapshot, or `None` if nothing has changed since the last one.
    pub(crate) fn publish(&mut self) -> Option<Arc<Topology>> {
        std::mem::take(&mut self.dirty).then(|| Arc::clone(&self.current))
    }

    /// Returns the topology version, including unpublished edits.
    pub(crate) fn version(&self) -> u64 {
        self.current.version
    }

    /// Returns the topology, including unpublished edits.
    pub(crate) fn current(&self) -> &Topology {
        &self.current
    }

    /// Returns the topology as it is now. Call `publish` first, so that the next edit starts a new version.
    pub(crate) fn snapshot(&self) -> Arc<Topology> {
        Arc::clone(&self.current)
    }

    /// Returns the estimated memory of the declared exchanges and the bindings.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.footprints.total()
    }

    /// Adds a vhost with the predeclared exchanges, unless it exists.
    pub(crate) fn add_vhost(&mut self, vhost: &Name) {
        if !self.current.vhosts.contains_key(vhost) {
            self.edit_topology().vhosts.insert(vhost.clone(), Arc::new(Vhost::new()));
            self.binding_indexes.insert(vhost.clone(), BindingIndex::default());
        }
    }

    /// Removes a vhost with everything in it, and returns the ids of its watches.
    pub(crate) fn remove_vhost(&mut self, vhost: &Name) -> Vec<WatchId> {
        self.edit_topology().vhosts.remove(vhost);
        self.footprints.remove_vhost(vhost);
        let index = self.binding_indexes.remove(vhost);
        if index.is_some_and(|index| index.is_used(AMQ_EVENT)) {
            self.update_event_mask(AMQ_EVENT);
        }
        self.watches.remove_vhost(vhost)
    }

    /// Adds an exchange unless one with that name exists. Returns whether it was added.
    pub(crate) fn declare_exchange(&mut self, vhost: &str, spec: ExchangeSpec) -> bool {
        let Some(tables) = self.edit(vhost) else { return false };
        if tables.exchanges.get(&*spec.name).is_some() {
            return false;
        }
        let bytes = footprint::of_exchange(&spec);
        tables.exchanges.insert(spec.name.clone(), Arc::new(Exchange::new(spec)));
        self.footprints.add(vhost, bytes);
        true
    }

    /// Sets the alternate exchange that a policy gives to an exchange.
    pub(crate) fn set_policy_alternate(&mut self, vhost: &str, name: &str, alternate: Option<Name>) {
        if let Some(exchange) = self.edit(vhost).and_then(|tables| tables.exchanges.get_mut(name)) {
            Arc::make_mut(exchange).policy_alternate = alternate;
        }
    }

    /// Records where a queue sends its dead letters. `properties` are the declared ones and those in force, or
    /// `None` after a deletion.
    pub(crate) fn set_dead_lettering(
        &mut self,
        vhost: &str,
        id: QueueId,
        properties: Option<[&QueueProperties; 2]>,
    ) {
        let entry = properties.and_then(|[declared, effective]| {
            let keyless = [effective, declared].into_iter().find(|p| p.dead_letter_key.is_none())?;
            let is_suspended = effective.dead_letter_key.is_some();
            Some(ForwardingExchange { name: keyless.dead_letter_exchange.clone()?, is_suspended })
        });
        let current = self.current.vhosts.get(vhost).and_then(|tables| tables.forwarding_exchanges.get(&id));
        if current != entry.as_ref()
            && let Some(tables) = self.edit(vhost)
        {
            tables.forwarding_exchanges.remove(&id);
            if let Some(entry) = entry {
                tables.forwarding_exchanges.insert(id, entry);
            }
        }
    }

    /// Deletes an exchange, if it exists, and all bindings from and to it.
    pub(crate) fn delete_exchange(&mut self, vhost: &str, name: &Name) -> Removed {
        let Some(index) = self.binding_indexes.get(vhost) else { return Removed::default() };
        let mut ids: Vec<(Name, u64)> =
            index.with_source(name).into_iter().map(|order| (name.clone(), order)).collect();
        let is_from_other = |id: &(Name, u64)| id.0 != *name;
        ids.extend(index.with_target(&BindTarget::Exchange(name.clone())).into_iter().filter(is_from_other));
        let mut removed = self.remove_bindings(vhost, ids);
        removed.unused.retain(|unused| unused != name);
        self.footprints.remove(vhost, self.current.exchange(vhost, name).map_or(0, footprint::of_exchange));
        if let Some(tables) = self.edit(vhost) {
            tables.exchanges.remove(&**name);
        }
        removed
    }

    /// Validates a binding and returns whether it is new.
    ///
    /// # Errors
    /// Returns `NotFound` for a missing source or target, `Reserved` for the default exchange, and `Invalid`
    /// for bad arguments.
    pub(crate) fn check_bind(&self, vhost: &Name, binding: &BindingSpec) -> Result<bool, BrokerError> {
        let missing =
            |kind, name: &Name| BrokerError::NotFound { kind, name: name.clone(), vhost: vhost.clone() };
        let tables = self.current.vhosts.get(vhost).ok_or_else(|| missing(Kind::Vhost, vhost))?;
        let reserved = || BrokerError::Reserved { kind: Kind::Exchange, name: Name::default() };
        if binding.exchange.is_empty() {
            return Err(reserved());
        }
        match &binding.target {
            BindTarget::Exchange(name) if name.is_empty() => return Err(reserved()),
            BindTarget::Exchange(name) if tables.exchanges.get(&**name).is_none() => {
                return Err(missing(Kind::Exchange, name));
            }
            BindTarget::Queue(name) if tables.queues.get(&**name).is_none() => {
                return Err(missing(Kind::Queue, name));
            }
            BindTarget::Topic(name) if tables.topics.get(&**name).is_none() => {
                return Err(missing(Kind::Topic, name));
            }
            BindTarget::Topic(name) if tables.engine_of(name).is_some() => {
                let reason =
                    "is stored in an engine, and receives only messages that are published under its name";
                return Err(BrokerError::Invalid { what: "topic", value: name.to_string(), reason });
            }
            BindTarget::Exchange(_) | BindTarget::Queue(_) | BindTarget::Topic(_) => {}
        }
        let exchange = tables
            .exchanges
            .get(&*binding.exchange)
            .ok_or_else(|| missing(Kind::Exchange, &binding.exchange))?;
        exchange.spec.kind.check_binding(binding)?;
        Ok(self.binding_indexes.get(vhost).is_some_and(|index| !index.contains(binding)))
    }

    /// Adds a binding. Returns `false` if it already exists or if its source or target is missing.
    pub(crate) fn bind(&mut self, vhost: &str, binding: &BindingSpec) -> bool {
        let Some(tables) = self.current.vhosts.get(vhost) else { return false };
        let destination = match &binding.target {
            // Private queues cannot be bound, but older data directories can contain such a binding.
            BindTarget::Queue(name)
                if internal::is_private(name) && !name.starts_with(internal::ROUTE_BACKLOG_PREFIX) =>
            {
                None
            }
            BindTarget::Queue(name) => tables.queues.get(&**name).copied().map(Destination::Queue),
            BindTarget::Exchange(name) => {
                tables.exchanges.get(&**name).map(|_| Destination::Exchange(name.clone()))
            }
            BindTarget::Topic(name) => tables.topics.get(&**name).copied().map(Destination::Topic),
        };
        let bindable = tables
            .exchanges
            .get(&*binding.exchange)
            .is_some_and(|e| !matches!(e.table, Table::DefaultExchange));
        let (Some(destination), true, Some(index)) =
            (destination, bindable, self.binding_indexes.get_mut(vhost))
        else {
            return false;
        };
        let Some(order) = index.add(binding.clone()) else { return false };
        if let (Destination::Topic(id), BindTarget::Topic(name)) = (&destination, &binding.target)
            && let Some(tables) = self.edit(vhost)
        {
            tables.bound_topics.insert(*id, name.clone());
        }
        self.edit_table(vhost, &binding.exchange, |table| table.bind(binding, Entry { order, destination }));
        self.footprints.add(vhost, footprint::of_binding(binding));
        if binding.exchange == AMQ_EVENT {
            let matched = EventKind::ALL.iter().filter(|kind| pattern_matches(&binding.key, kind.name()));
            self.event_mask = matched.fold(self.event_mask, |mask, kind| mask | kind.bit());
        }
        true
    }

    /// Removes a binding, if it exists.
    pub(crate) fn unbind(&mut self, vhost: &str, binding: &BindingSpec) -> Removed {
        match self.binding_indexes.get(vhost).and_then(|index| index.order_of(binding)) {
            Some(order) => self.remove_bindings(vhost, vec![(binding.exchange.clone(), order)]),
            None => Removed::default(),
        }
    }

    /// Routes messages for these topics to the engine with this index.
    pub(crate) fn add_engine(&mut self, index: usize, topics: ExternalTopics) {
        if let Some(tables) = self.edit(&topics.vhost) {
            tables.engines.push((index, Arc::new(topics)));
        }
    }

    /// Registers a queue name.
    pub(crate) fn add_queue(&mut self, vhost: &str, name: Name, id: QueueId) {
        if let Some(tables) = self.edit(vhost) {
            tables.queue_names.insert(id, name.clone());
            tables.connection_queues += usize::from(name.starts_with(CONNECTION_REPLY_PREFIX));
            tables.queues.insert(name, id);
        }
    }

    /// Removes a queue and its bindings.
    pub(crate) fn remove_queue(&mut self, vhost: &str, name: &Name) -> Removed {
        let Some(index) = self.binding_indexes.get(vhost) else { return Removed::default() };
        let ids = index.with_target(&BindTarget::Queue(name.clone()));
        let removed = self.remove_bindings(vhost, ids);
        if let Some(tables) = self.edit(vhost)
            && let Some(id) = tables.queues.remove(&**name)
        {
            tables.queue_names.remove(&id);
            tables.connection_queues -= usize::from(name.starts_with(CONNECTION_REPLY_PREFIX));
        }
        removed
    }

    /// Registers a topic name.
    pub(crate) fn add_topic(&mut self, vhost: &str, name: Name, id: TopicId) {
        if let Some(tables) = self.edit(vhost) {
            tables.topics.insert(name, id);
        }
    }

    /// Removes a topic and its bindings.
    pub(crate) fn remove_topic(&mut self, vhost: &str, name: &Name) -> Removed {
        let Some(index) = self.binding_indexes.get(vhost) else { return Removed::default() };
        let ids = index.with_target(&BindTarget::Topic(name.clone()));
        let removed = self.remove_bindings(vhost, ids);
        if let Some(tables) = self.edit(vhost)
            && let Some(id) = tables.topics.remove(&**name)
        {
            tables.bound_topics.remove(&id);
        }
        removed
    }

    /// Registers a subscription. Returns the watch for its set of patterns, and whether that watch is new.
    pub(crate) fn add_watch(&mut self, vhost: &Name, patterns: &[Name]) -> (WatchId, bool) {
        let (id, new) = self.watches.add(vhost, patterns);
        if let (true, Some(watch)) = (new, self.watches.get(id)) {
            let patterns = Arc::clone(&watch.patterns);
            if let Some(tables) = self.edit(vhost) {
                for pattern in patterns.iter() {
                    tables
                        .watches
                        .bind(pattern, Entry { order: id.0.into(), destination: Destination::Watch(id) });
                }
            }
        }
        (id, new)
    }

    /// Unregisters a subscription. Returns whether it was the watch's last. Unknown ids are ignored.
    pub(crate) fn remove_watch(&mut self, id: WatchId) -> bool {
        let Some(watch) = self.watches.remove(id) else { return false };
        if let Some(tables) = self.edit(&watch.vhost) {
            for pattern in watch.patterns.iter() {
                tables.watches.unbind(pattern, id.0.into());
            }
        }
        true
    }

    /// Returns whether any vhost has a binding for this type of broker event.
    #[inline]
    pub(crate) fn has_event_binding(&self, kind: EventKind) -> bool {
        self.event_mask & kind.bit() != 0
    }

    /// Recomputes the event mask if `exchange` is the event exchange.
    fn update_event_mask(&mut self, exchange: &str) {
        if exchange != AMQ_EVENT {
            return;
        }
        let is_bound = |kind: &EventKind| {
            self.current.vhosts.values().filter_map(|tables| tables.exchanges.get(AMQ_EVENT)).any(|events| {
                let mut matches = Matches::default();
                if let Table::Topic(trie) = &events.table {
                    trie.find(kind.name(), &mut matches);
                }
                !matches.entries.is_empty()
            })
        };
        self.event_mask =
            EventKind::ALL.iter().filter(|kind| is_bound(kind)).fold(0, |set, kind| set | kind.bit());
    }

    /// Returns a vhost's tables for modification, copying them if a snapshot shares them.
    pub(super) fn edit(&mut self, vhost: &str) -> Option<&mut Vhost> {
        self.edit_topology().vhosts.get_mut(vhost).map(Arc::make_mut)
    }

    fn edit_topology(&mut self) -> &mut Topology {
        let topology = Arc::make_mut(&mut self.current);
        // The first edit after a snapshot starts a new version.
        topology.version += u64::from(!std::mem::replace(&mut self.dirty, true));
        topology
    }

    fn edit_table(&mut self, vhost: &str, exchange: &str, change: impl FnOnce(&mut Table)) {
        let exchange = self.edit(vhost).and_then(|tables| tables.exchanges.get_mut(exchange));
        if let Some(exchange) = exchange {
            change(&mut Arc::make_mut(exchange).table);
        }
    }

    /// Removes the bindings identified by exchange and order number.
    fn remove_bindings(&mut self, vhost: &str, mut ids: Vec<(Name, u64)>) -> Removed {
        ids.sort_by_key(|(_, order)| *order);
        let mut removed = Removed::default();
        for (exchange, order) in ids {
            let binding =
                self.binding_indexes.get_mut(vhost).and_then(|index| index.remove(&exchange, order));
            let Some(binding) = binding else { continue };
            self.edit_table(vhost, &exchange, |table| table.unbind(&binding, order));
            self.footprints.remove(vhost, footprint::of_binding(&binding));
            self.update_event_mask(&exchange);
            let auto_delete = self.current.exchange(vhost, &exchange).is_some_and(|spec| spec.auto_delete);
            if auto_delete && !self.is_used(vhost, &exchange) {
                removed.unused.push(exchange);
            }
            removed.bindings.push(Arc::unwrap_or_clone(binding));
        }
        removed
    }
}

impl ExchangeKind {
    /// Checks that an exchange of this type accepts the key and the arguments of a binding.
    ///
    /// # Errors
    /// Returns `Invalid` for a bad `x-match` argument or a bad weight.
    pub fn check_binding(&self, binding: &BindingSpec) -> Result<(), BrokerError> {
        match self.routes_as() {
            Self::Headers => headers::check(&binding.arguments),
            Self::ConsistentHash(_) => consistent_hash::weight(&binding.key).map(drop),
            _ => Ok(()),
        }
    }
}
