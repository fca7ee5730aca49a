//! An immutable snapshot of the exchanges, queues, topics, bindings and live subscriptions.
//!
//! Publishers route against a snapshot without locking, and `TopologyEditor` builds the next one. Snapshots
//! share their name maps, exchanges and binding tables, so a change copies only a few kilobytes.

use std::sync::{Arc, Mutex};

use super::consistent_hash::ConsistentHash;
use super::direct::Direct;
use super::entries::Entry;
use super::fanout::Fanout;
use super::headers::Headers;
use super::literal;
use super::pattern::pattern_matches;
use super::sessions::Audience;
use super::topic::Trie;
use crate::AMQ_TOPIC;
use crate::shared_map::SharedMap;
use crate::types::definition::{BindingSpec, ExchangeKind, ExchangeSpec};
use crate::types::event::AMQ_EVENT;
use crate::types::external::ExternalTopics;
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;
use crate::types::read_filter::FilterCache;

/// The name, type and `internal` flag of the durable exchanges in every vhost.
pub(super) const PREDECLARED: [(&str, ExchangeKind, bool); 8] = [
    ("", ExchangeKind::Direct, false),
    ("amq.direct", ExchangeKind::Direct, false),
    ("amq.fanout", ExchangeKind::Fanout, false),
    (AMQ_TOPIC, ExchangeKind::Topic, false),
    ("amq.headers", ExchangeKind::Headers, false),
    ("amq.match", ExchangeKind::Headers, false),
    // RabbitMQ clients expect this exchange. Nothing is published to it.
    ("amq.rabbitmq.trace", ExchangeKind::Topic, true),
    (AMQ_EVENT, ExchangeKind::Topic, true),
];

/// Returns whether the exchange is predeclared and therefore cannot be deleted.
pub(crate) fn is_predeclared(exchange: &str) -> bool {
    PREDECLARED.iter().any(|(name, _, _)| *name == exchange)
}

/// A snapshot of the definitions needed for routing. Cloning copies one pointer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Topology {
    /// Increases with each snapshot.
    pub(super) version: u64,
    pub(super) vhosts: SharedMap<Name, Arc<Vhost>>,
}

/// One vhost: three namespaces, and the patterns of live topic subscriptions.
#[derive(Debug, Clone, Default)]
pub(super) struct Vhost {
    pub(super) exchanges: SharedMap<Name, Arc<Exchange>>,
    pub(super) queues: SharedMap<Name, QueueId>,
    pub(super) queue_names: SharedMap<QueueId, Name>,
    /// The number of `queues` that are the reply addresses of devices.
    pub(super) connection_queues: usize,
    /// The dead-letter exchanges of the queues that declare no dead-letter key.
    pub(super) forwarding_exchanges: SharedMap<QueueId, ForwardingExchange>,
    pub(super) topics: SharedMap<Name, TopicId>,
    /// The names of the topics that are, or have been, the target of a binding.
    pub(super) bound_topics: SharedMap<TopicId, Name>,
    /// Subscription patterns, which `amq.topic` matches in addition to its bindings.
    pub(super) watches: Trie,
    /// The patterns of stored sessions, which `amq.topic` matches too.
    pub(super) sessions: Trie,
    /// Who receives from the queues of those patterns. A queue without an entry takes every message.
    pub(super) audiences: SharedMap<QueueId, Audience>,
    /// Shared by all snapshots. Only a message whose fate depends on a restricted session takes the lock.
    pub(super) filter_cache: Arc<Mutex<FilterCache>>,
    /// The engines that store topics of this vhost, each with its index among the broker's engines.
    pub(super) engines: Vec<(usize, Arc<ExternalTopics>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ForwardingExchange {
    pub(super) name: Name,
    /// Whether a policy supplies a dead-letter key.
    pub(super) is_suspended: bool,
}

/// An exchange and its bindings.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) spec: ExchangeSpec,
    pub(super) table: Table,
    /// The alternate exchange of a policy, used if `spec` names none.
    pub(super) policy_alternate: Option<Name>,
}

/// An exchange's bindings, in the lookup structure for its type.
#[derive(Debug, Clone)]
pub(super) enum Table {
    /// The default exchange, which routes by queue or topic name and has no bindings.
    DefaultExchange,
    /// `amq.topic`, which routes to its bindings, the named topic and matching live subscriptions.
    AmqTopic(Trie),
    Direct(Direct),
    Fanout(Fanout),
    Topic(Trie),
    Headers(Headers),
    ConsistentHash(ConsistentHash),
}

impl Topology {
    pub(crate) fn queue_name(&self, vhost: &str, id: QueueId) -> Option<&Name> {
        self.vhosts.get(vhost)?.queue_names.get(&id)
    }

    /// Lists the queues and exchanges of a vhost. The ids are sorted.
    pub(crate) fn queues_and_exchanges(&self, vhost: &str) -> (Vec<QueueId>, Vec<Name>) {
        let Some(tables) = self.vhosts.get(vhost) else { return Default::default() };
        let mut queues: Vec<_> = tables.queues.values().copied().collect();
        queues.sort_by_key(|id| id.0);
        (queues, tables.exchanges.keys().cloned().collect())
    }

    pub(crate) fn queue(&self, vhost: &str, name: &str) -> Option<QueueId> {
        self.vhosts.get(vhost)?.queues.get(name).copied()
    }

    /// Returns the exchange to which a queue dead-letters messages with their own keys.
    pub(crate) fn forwarding_exchange(&self, vhost: &str, queue: QueueId) -> Option<&Name> {
        let exchange = self.vhosts.get(vhost)?.forwarding_exchanges.get(&queue)?;
        (!exchange.is_suspended).then_some(&exchange.name)
    }

    /// Returns the [`Self::forwarding_exchange`] of every queue that has one, or would without its policy.
    pub(crate) fn forwarding_exchanges(&self, vhost: &str) -> impl Iterator<Item = &Name> {
        let tables = self.vhosts.get(vhost).into_iter();
        tables.flat_map(|tables| tables.forwarding_exchanges.values()).map(|exchange| &exchange.name)
    }

    pub(crate) fn topic(&self, vhost: &str, name: &str) -> Option<TopicId> {
        self.vhosts.get(vhost)?.topics.get(name).copied()
    }

    /// Returns whether a vhost has an exchange that is not predeclared.
    pub(crate) fn has_declared_exchange(&self, vhost: &str) -> bool {
        self.vhosts.get(vhost).is_some_and(|tables| tables.exchanges.keys().any(|name| !is_predeclared(name)))
    }

    /// Returns whether the name of a queue or topic matches `pattern`. This may visit every name.
    pub(crate) fn has_destination(&self, vhost: &str, pattern: &str) -> bool {
        self.vhosts.get(vhost).is_some_and(|tables| {
            tables.queues.keys().chain(tables.topics.keys()).any(|name| pattern_matches(pattern, name))
        })
    }

    /// Returns the name of a topic that is the target of a binding.
    pub(crate) fn topic_name(&self, vhost: &str, id: TopicId) -> Option<&Name> {
        self.vhosts.get(vhost)?.bound_topics.get(&id)
    }

    /// Looks up an exchange. The empty name is the default exchange.
    pub(crate) fn exchange(&self, vhost: &str, name: &str) -> Option<&ExchangeSpec> {
        self.vhosts.get(vhost)?.exchanges.get(name).map(|exchange| &exchange.spec)
    }

    pub(crate) fn has_vhost(&self, name: &str) -> bool {
        self.vhosts.contains_key(name)
    }
}

impl Vhost {
    /// Creates a vhost with the predeclared exchanges.
    pub(super) fn new() -> Self {
        let mut vhost = Self::default();
        for (name, kind, internal) in PREDECLARED {
            let name = Name::from_static(name);
            let durable = true;
            let spec = ExchangeSpec {
                name: name.clone(),
                kind,
                durable,
                auto_delete: false,
                internal,
                alternate: None,
            };
            vhost.exchanges.insert(name, Arc::new(Exchange::new(spec)));
        }
        vhost
    }

    pub(super) fn engine_of(&self, topic: &str) -> Option<&(usize, Arc<ExternalTopics>)> {
        self.engines.iter().find(|(_, topics)| topics.contains(topic))
    }
}

impl Exchange {
    pub(super) fn new(spec: ExchangeSpec) -> Self {
        let table = match (spec.kind.routes_as(), spec.name.as_str()) {
            (_, "") => Table::DefaultExchange,
            (_, AMQ_TOPIC) => Table::AmqTopic(Trie::default()),
            (ExchangeKind::Fanout, _) => Table::Fanout(Fanout::default()),
            (ExchangeKind::Topic, _) => Table::Topic(Trie::default()),
            (ExchangeKind::Headers, _) => Table::Headers(Headers::default()),
            (ExchangeKind::ConsistentHash(on), _) => Table::ConsistentHash(ConsistentHash::new(on.clone())),
            // `routes_as` never returns `Delayed`.
            (ExchangeKind::Direct | ExchangeKind::Delayed(_), _) => Table::Direct(Direct::default()),
        };
        Self { spec, table, policy_alternate: None }
    }

    pub(super) fn alternate(&self) -> Option<&Name> {
        self.spec.alternate.as_ref().or(self.policy_alternate.as_ref())
    }
}

impl Table {
    /// Adds a binding, which must have the highest order number in the exchange.
    pub(super) fn bind(&mut self, binding: &BindingSpec, entry: Entry) {
        match self {
            Self::DefaultExchange => {}
            Self::Direct(direct) => direct.bind(binding.key.clone(), entry),
            Self::Fanout(fanout) => fanout.bind(entry),
            Self::Topic(trie) if literal::adds_empty_key(binding) => {
                trie.bind("", entry.clone());
                trie.bind(&binding.key, entry);
            }
            Self::Topic(trie) | Self::AmqTopic(trie) => trie.bind(&binding.key, entry),
            Self::Headers(headers) => headers.bind(&binding.arguments, entry),
            Self::ConsistentHash(consistent_hash) => consistent_hash.bind(binding, entry),
        }
    }

    pub(super) fn unbind(&mut self, binding: &BindingSpec, order: u64) {
        match self {
            Self::DefaultExchange => {}
            Self::Direct(direct) => direct.unbind(&binding.key, order),
            Self::Fanout(fanout) => fanout.unbind(order),
            Self::Topic(trie) if literal::adds_empty_key(binding) => {
                trie.unbind("", order);
                trie.unbind(&binding.key, order);
            }
            Self::Topic(trie) | Self::AmqTopic(trie) => trie.unbind(&binding.key, order),
            Self::Headers(headers) => headers.unbind(&binding.arguments, order),
            Self::ConsistentHash(consistent_hash) => consistent_hash.unbind(&binding.key, order),
        }
    }
}
