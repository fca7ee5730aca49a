//! Read-only topology queries. Results include unpublished edits.
//!
//! A *watch* is a set of topic patterns that one or more live subscriptions share.

use std::sync::Arc;

use super::editor::TopologyEditor;
use super::route::Matches;
use crate::types::definition::{BindTarget, BindingSpec, ExchangeSpec};
use crate::types::ids::WatchId;
use crate::types::name::Name;
use crate::types::request::BindingInfo;

/// The number of objects in a vhost.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) exchanges: usize,
    /// Without the reply addresses of devices.
    pub(crate) queues: usize,
    pub(crate) topics: usize,
    pub(crate) bindings: usize,
    pub(crate) watches: usize,
}

impl TopologyEditor {
    /// Returns the vhost and sorted patterns of a watch.
    pub(crate) fn watch(&self, id: WatchId) -> Option<(&Name, &[Name])> {
        self.watches.get(id).map(|watch| (&watch.vhost, &*watch.patterns))
    }

    /// Counts the live subscriptions that match a topic name.
    pub(crate) fn subscribers(&self, vhost: &str, topic: &str) -> u32 {
        self.matching_watches(vhost, topic).map(|id| self.watches.subscribers(id)).sum()
    }

    /// Returns whether a live subscription has the topic's exact name among its patterns.
    pub(crate) fn is_subscribed_by_name(&self, vhost: &str, topic: &Name) -> bool {
        self.matching_watches(vhost, topic)
            .filter_map(|id| self.watches.get(id))
            .any(|watch| watch.patterns.contains(topic))
    }

    fn matching_watches(&self, vhost: &str, topic: &str) -> impl Iterator<Item = WatchId> {
        let mut matches = Matches::default();
        if let Some(tables) = self.current.vhosts.get(vhost) {
            tables.watches.find(topic, &mut matches);
        }
        let mut ids: Vec<u64> = matches.entries.iter().map(|entry| entry.order).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter().map(|id| WatchId(id as u32))
    }

    /// Returns whether the exchange is the source of any binding.
    pub(crate) fn is_used(&self, vhost: &str, exchange: &str) -> bool {
        self.binding_indexes.get(vhost).is_some_and(|index| index.is_used(exchange))
    }

    /// Returns whether the topic is the target of any binding.
    pub(crate) fn is_bound(&self, vhost: &str, topic: &Name) -> bool {
        let target = BindTarget::Topic(topic.clone());
        self.binding_indexes.get(vhost).is_some_and(|index| !index.with_target(&target).is_empty())
    }

    /// Returns all exchanges, sorted by name.
    pub(crate) fn exchanges(&self, vhost: &str) -> Vec<&ExchangeSpec> {
        let Some(tables) = self.current.vhosts.get(vhost) else { return Vec::new() };
        let mut specs: Vec<&ExchangeSpec> =
            tables.exchanges.iter().map(|(_, exchange)| &exchange.spec).collect();
        specs.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        specs
    }

    /// Lists bindings in creation order, optionally filtered by exchange and queue.
    pub(crate) fn bindings(
        &self,
        vhost: &str,
        exchange: Option<&str>,
        queue: Option<&Name>,
    ) -> Vec<BindingInfo> {
        let Some(index) = self.binding_indexes.get(vhost) else { return Vec::new() };
        let info = |binding: Arc<BindingSpec>| BindingInfo {
            exchange: binding.exchange.clone(),
            target: binding.target.clone(),
            key: binding.key.clone(),
            arguments: binding.arguments.clone(),
        };
        index.list(exchange, queue).into_iter().map(info).collect()
    }

    /// Iterates over the bindings of an exchange, from the one with the order number `first`.
    pub(crate) fn bindings_from(
        &self,
        vhost: &str,
        exchange: &str,
        first: u64,
    ) -> impl Iterator<Item = &BindingSpec> {
        self.binding_indexes
            .get(vhost)
            .map(|index| index.of_exchange(exchange, first..))
            .into_iter()
            .flatten()
    }

    pub(crate) fn counts(&self, vhost: &str) -> Counts {
        let (Some(tables), Some(index)) = (self.current.vhosts.get(vhost), self.binding_indexes.get(vhost))
        else {
            return Counts::default();
        };
        Counts {
            exchanges: tables.exchanges.len(),
            queues: tables.queues.len().saturating_sub(tables.connection_queues),
            topics: tables.topics.len(),
            bindings: index.len(),
            watches: self.watches.count(vhost),
        }
    }
}
