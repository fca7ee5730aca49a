//! The complete binding definitions of a vhost, indexed by source and by target.
//!
//! The editor uses this index for queries and removals. Routing uses the tables in the topology snapshot.
//! Each binding has an *order number*, which identifies it and increases in creation order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;
use std::sync::Arc;

use foldhash::HashMap;

use super::value::Value;
use crate::types::definition::{BindTarget, BindingSpec};
use crate::types::name::Name;

/// The identity of a binding within its exchange. Argument order is irrelevant.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Identity {
    target: BindTarget,
    key: Name,
    arguments: Vec<(Name, Value<'static>)>,
}

impl Identity {
    fn of(binding: &BindingSpec) -> Self {
        let mut arguments: Vec<_> =
            binding.arguments.iter().map(|(name, value)| (name.clone(), Value(value.clone()))).collect();
        arguments.sort_by(|a, b| a.0.cmp(&b.0));
        Self { target: binding.target.clone(), key: binding.key.clone(), arguments }
    }
}

/// Bindings of one exchange.
#[derive(Debug, Default)]
struct ExchangeBindings {
    by_order: BTreeMap<u64, Arc<BindingSpec>>,
    by_identity: HashMap<Identity, u64>,
}

/// All bindings of a vhost.
#[derive(Debug, Default)]
pub(super) struct BindingIndex {
    exchanges: HashMap<Name, ExchangeBindings>,
    by_target: HashMap<BindTarget, BTreeSet<(Name, u64)>>,
    last_order: u64,
    len: usize,
}

impl BindingIndex {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the exchange is the source of any binding.
    pub(super) fn is_used(&self, exchange: &str) -> bool {
        self.exchanges.contains_key(exchange)
    }

    pub(super) fn contains(&self, binding: &BindingSpec) -> bool {
        self.order_of(binding).is_some()
    }

    /// Adds a binding and returns its order number, or `None` if it already exists.
    pub(super) fn add(&mut self, binding: BindingSpec) -> Option<u64> {
        let bindings = self.exchanges.entry(binding.exchange.clone()).or_default();
        let identity = Identity::of(&binding);
        if bindings.by_identity.contains_key(&identity) {
            return None;
        }
        self.last_order += 1;
        self.len += 1;
        let order = self.last_order;
        bindings.by_identity.insert(identity, order);
        self.by_target.entry(binding.target.clone()).or_default().insert((binding.exchange.clone(), order));
        bindings.by_order.insert(order, Arc::new(binding));
        Some(order)
    }

    /// Returns the order number of a binding.
    pub(super) fn order_of(&self, binding: &BindingSpec) -> Option<u64> {
        self.exchanges.get(&binding.exchange)?.by_identity.get(&Identity::of(binding)).copied()
    }

    /// Iterates over the bindings of an exchange that have an order number in `orders`.
    pub(super) fn of_exchange(
        &self,
        exchange: &str,
        orders: RangeFrom<u64>,
    ) -> impl Iterator<Item = &BindingSpec> {
        let bindings = self.exchanges.get(exchange).map(|bindings| bindings.by_order.range(orders));
        bindings.into_iter().flatten().map(|(_, binding)| &**binding)
    }

    pub(super) fn remove(&mut self, exchange: &str, order: u64) -> Option<Arc<BindingSpec>> {
        let bindings = self.exchanges.get_mut(exchange)?;
        let binding = bindings.by_order.remove(&order)?;
        bindings.by_identity.remove(&Identity::of(&binding));
        if bindings.by_order.is_empty() {
            self.exchanges.remove(exchange);
        }
        if let Some(ids) = self.by_target.get_mut(&binding.target) {
            ids.remove(&(binding.exchange.clone(), order));
            if ids.is_empty() {
                self.by_target.remove(&binding.target);
            }
        }
        self.len -= 1;
        Some(binding)
    }

    /// Returns the exchange and order number of every binding to `target`.
    pub(super) fn with_target(&self, target: &BindTarget) -> Vec<(Name, u64)> {
        self.by_target.get(target).map(|ids| ids.iter().cloned().collect()).unwrap_or_default()
    }

    /// Returns the order number of every binding from `exchange`.
    pub(super) fn with_source(&self, exchange: &str) -> Vec<u64> {
        self.exchanges
            .get(exchange)
            .map(|bindings| bindings.by_order.keys().copied().collect())
            .unwrap_or_default()
    }

    /// Lists bindings in creation order, optionally filtered by exchange and by target queue or topic name.
    pub(super) fn list(&self, exchange: Option<&str>, queue: Option<&Name>) -> Vec<Arc<BindingSpec>> {
        let mut bindings: Vec<(u64, Arc<BindingSpec>)> = match (exchange, queue) {
            (_, Some(queue)) => self
                .with_target(&BindTarget::Queue(queue.clone()))
                .into_iter()
                .chain(self.with_target(&BindTarget::Topic(queue.clone())))
                .filter(|(source, _)| exchange.is_none_or(|exchange| source == exchange))
                .filter_map(|(source, order)| {
                    Some((order, self.exchanges.get(&source)?.by_order.get(&order)?.clone()))
                })
                .collect(),
            (Some(exchange), None) => {
                self.exchanges.get(exchange).into_iter().flat_map(ExchangeBindings::all).collect()
            }
            (None, None) => self.exchanges.values().flat_map(ExchangeBindings::all).collect(),
        };
        bindings.sort_by_key(|(order, _)| *order);
        bindings.into_iter().map(|(_, binding)| binding).collect()
    }
}

impl ExchangeBindings {
    fn all(&self) -> impl Iterator<Item = (u64, Arc<BindingSpec>)> {
        self.by_order.iter().map(|(order, binding)| (*order, Arc::clone(binding)))
    }
}
