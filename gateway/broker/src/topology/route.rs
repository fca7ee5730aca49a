//! Computes the targets of a message from a topology snapshot. Authorization and enqueueing happen elsewhere.
//!
//! A target is usually a queue, a topic or a *watch*: a set of topic patterns that has active subscribers.

use std::cell::RefCell;

use smallvec::SmallVec;

use super::entries::{Destination, Entry};
use super::headers::HeaderSource;
use super::seen::VisitedSet;
use super::snapshot::{Exchange, Table, Topology, Vhost};
use super::targets::{ExternalTarget, Targets};
use crate::types::definition::{ExchangeKind, HashProperty};
use crate::types::error::{BrokerError, Kind};
use crate::types::ids::{QueueId, TopicId, WatchId};
use crate::types::internal;
use crate::types::name::Name;
use crate::types::presence_key::{self, PRESENCE_PREFIX};

/// The bindings of one exchange that match a message.
#[derive(Debug, Default)]
pub(super) struct Matches<'t> {
    pub(super) entries: SmallVec<[&'t Entry; 8]>,
    pub(super) comparisons: u32,
}

/// The parts of a message that affect routing.
pub(crate) struct RoutingInput<'m> {
    /// Routing keys, at least one.
    pub(crate) keys: &'m [Name],
    /// Visits the headers. Called only by exchanges that use headers, at most twice each.
    pub(crate) headers: &'m HeaderSource<'m>,
    /// Looks up a message property.
    pub(crate) property: &'m dyn Fn(HashProperty) -> Option<String>,
    /// Whether the message has a pending delay, in which case a delayed exchange holds it.
    pub(crate) delayed: bool,
    /// Whether the message was read from an engine, in which case it goes to the local copies of topics.
    pub(crate) from_engine: bool,
}

/// An exchange that a message passes.
pub(crate) struct Visit {
    pub(crate) exchange: Name,
    /// The order numbers of the bindings that match.
    pub(crate) bindings: Vec<u64>,
    pub(crate) has_match: bool,
    pub(crate) alternate: Option<Name>,
}

impl Topology {
    /// Routes a message, and returns the exchanges that it passes instead of its targets.
    pub(crate) fn visits(&self, vhost: &str, exchange: &str, input: &RoutingInput<'_>) -> Vec<Visit> {
        let Ok(EntryExchange { vhost, first, .. }) = self.entry_exchange(vhost, exchange) else {
            return Vec::new();
        };
        let visits = RefCell::new(Vec::new());
        let out = &mut Targets::default();
        let mut traversal =
            Traversal { vhost, input, out, pending: SmallVec::new(), visited: VisitedSet::default() };
        traversal.run(first, |traversal, exchange| {
            let mut bindings = Vec::new();
            let observe =
                |matches: &Matches<'_>| bindings.extend(matches.entries.iter().map(|entry| entry.order));
            let has_match = traversal.visit_observed(exchange, observe);
            bindings.dedup();
            let alternate = exchange.alternate().cloned();
            visits.borrow_mut().push(Visit {
                exchange: exchange.spec.name.clone(),
                bindings,
                has_match,
                alternate,
            });
            has_match
        });
        visits.into_inner()
    }

    /// Like `route_message`, for a message without properties or a delay.
    pub(crate) fn route(
        &self,
        vhost: &str,
        exchange: &str,
        keys: &[Name],
        headers: &HeaderSource<'_>,
        out: &mut Targets,
    ) -> Result<(), BrokerError> {
        let input = RoutingInput { keys, headers, property: &|_| None, delayed: false, from_engine: false };
        self.route_message(vhost, exchange, &input, out)
    }

    /// Adds the targets of a message to `out`.
    ///
    /// Exchange-to-exchange bindings are followed, visiting each exchange once. An exchange without a match
    /// forwards to its alternate exchange. A delayed exchange holds a delayed message instead of routing it.
    ///
    /// # Errors
    /// Returns `NotFound`, leaving `out` unchanged, if the vhost or exchange does not exist.
    pub(crate) fn route_message(
        &self,
        vhost: &str,
        exchange: &str,
        input: &RoutingInput<'_>,
        out: &mut Targets,
    ) -> Result<(), BrokerError> {
        self.entry_exchange(vhost, exchange)?.route(input, out);
        Ok(())
    }

    /// Returns the targets that a message with `keys`, or with any key, can reach for some headers and
    /// properties. Without keys, the queues and topics that a key would name are left out. Also returns the
    /// names of the alternate exchanges on the way, which need not exist.
    pub(crate) fn possible_targets(
        &self,
        vhost: &str,
        exchange: &str,
        keys: Option<&[Name]>,
    ) -> (Targets, Vec<Name>) {
        let mut targets = Targets::default();
        let mut alternates = Vec::new();
        if let Ok(EntryExchange { vhost, first, .. }) = self.entry_exchange(vhost, exchange) {
            let input = &RoutingInput {
                keys: keys.unwrap_or_default(),
                headers: &|_| {},
                property: &|_| None,
                delayed: false,
                from_engine: false,
            };
            let pending = SmallVec::new();
            let visited = VisitedSet::default();
            let mut traversal = Traversal { vhost, input, out: &mut targets, pending, visited };
            traversal.run(first, |traversal, exchange| traversal.visit_possible(exchange, keys.is_some()));
            for exchange in &traversal.pending {
                alternates.extend(exchange.alternate().cloned());
            }
        }
        targets.dedup();
        (targets, alternates)
    }

    /// Returns the routing key and the targets of a topic's presence events, if there are any targets.
    ///
    /// Only patterns that start with `$presence` match, so that `#` receives only what clients publish.
    pub(crate) fn route_presence(&self, vhost: &str, topic: &str) -> Option<(Name, Targets)> {
        let EntryExchange { version, vhost, first } = self.entry_exchange(vhost, crate::AMQ_TOPIC).ok()?;
        let Table::AmqTopic(bindings) = &first.table else { return None };
        let tries = [bindings, &vhost.watches, &vhost.sessions];
        if !tries.iter().any(|trie| trie.has_first_word(presence_key::FIRST_WORD)) {
            return None;
        }
        let key = Name::new(&format!("{PRESENCE_PREFIX}{topic}")).ok()?;
        let mut targets = Targets { version, ..Targets::default() };
        vhost.route_to_watches(&key, &mut targets);
        vhost.route_to_sessions(&key, &mut targets);

        let keys = std::slice::from_ref(&key);
        let input =
            &RoutingInput { keys, headers: &|_| {}, property: &|_| None, delayed: false, from_engine: false };
        let pending = SmallVec::new();
        let visited = VisitedSet::default();
        Traversal { vhost, input, out: &mut targets, pending, visited }
            .run(first, Traversal::visit_for_presence);
        targets.dedup();
        (!targets.is_empty()).then_some((key, targets))
    }

    /// Looks up the exchange that a message is published to.
    ///
    /// # Errors
    /// Returns `NotFound` if the vhost or exchange does not exist.
    pub(crate) fn entry_exchange(
        &self,
        vhost: &str,
        exchange: &str,
    ) -> Result<EntryExchange<'_>, BrokerError> {
        let tables = self.vhosts.get(vhost).ok_or_else(|| not_found(Kind::Vhost, vhost, vhost))?;
        let first =
            tables.exchanges.get(exchange).ok_or_else(|| not_found(Kind::Exchange, exchange, vhost))?;
        Ok(EntryExchange { version: self.version, vhost: tables, first })
    }

    /// Returns the queues whose bindings on `amq.topic` match a topic name.
    pub(crate) fn bound_queues(&self, vhost: &str, topic: &str) -> impl Iterator<Item = QueueId> {
        self.bound_to(vhost, topic).filter_map(|destination| match destination {
            Destination::Queue(id) => Some(*id),
            Destination::Watch(_) | Destination::Exchange(_) | Destination::Topic(_) => None,
        })
    }

    /// Like `bound_queues`, for the topics that have such a binding.
    pub(crate) fn bound_topics(&self, vhost: &str, topic: &str) -> impl Iterator<Item = TopicId> {
        self.bound_to(vhost, topic).filter_map(|destination| match destination {
            Destination::Topic(id) => Some(*id),
            Destination::Watch(_) | Destination::Exchange(_) | Destination::Queue(_) => None,
        })
    }

    fn bound_to(&self, vhost: &str, topic: &str) -> impl Iterator<Item = &Destination> {
        let mut matches = Matches::default();
        if let Ok(exchange) = self.entry_exchange(vhost, crate::AMQ_TOPIC)
            && let Table::AmqTopic(trie) = &exchange.first.table
        {
            trie.find(topic, &mut matches);
        }
        matches.entries.sort_unstable_by_key(|entry| entry.order);
        matches.entries.dedup();
        matches.entries.into_iter().map(|entry| &entry.destination)
    }

    /// Adds the watches that match a topic name, without duplicates.
    pub(crate) fn watches(&self, vhost: &str, topic: &str, out: &mut SmallVec<[WatchId; 2]>) {
        let Some(vhost) = self.vhosts.get(vhost) else { return };
        let mut targets = Targets { watches: std::mem::take(out), ..Targets::default() };
        vhost.route_to_watches(topic, &mut targets);
        targets.dedup();
        *out = targets.watches;
    }
}

/// The exchange at which routing starts.
pub(crate) struct EntryExchange<'t> {
    version: u64,
    vhost: &'t Vhost,
    first: &'t Exchange,
}

impl EntryExchange<'_> {
    /// Returns whether clients are barred from publishing to the exchange.
    pub(crate) fn is_internal(&self) -> bool {
        self.first.spec.internal
    }

    /// Adds the message's targets to `out`.
    pub(crate) fn route(&self, input: &RoutingInput<'_>, out: &mut Targets) {
        out.version = self.version;
        let pending = SmallVec::new();
        Traversal { vhost: self.vhost, input, out, pending, visited: VisitedSet::default() }
            .run(self.first, Traversal::visit);
        out.dedup();
    }
}

fn not_found(kind: Kind, name: &str, vhost: &str) -> BrokerError {
    let to_name = |text: &str| Name::new(text).unwrap_or_default();
    BrokerError::NotFound { kind, name: to_name(name), vhost: to_name(vhost) }
}

/// A traversal of the exchange graph for one message.
struct Traversal<'t, 'm> {
    vhost: &'t Vhost,
    input: &'m RoutingInput<'m>,
    out: &'m mut Targets,
    /// The exchanges discovered so far, in visiting order.
    pending: SmallVec<[&'t Exchange; 4]>,
    visited: VisitedSet,
}

impl<'t> Traversal<'t, '_> {
    fn run(&mut self, first: &'t Exchange, visit: impl Fn(&mut Self, &'t Exchange) -> bool) {
        self.visited.insert_ref(first);
        self.pending.push(first);
        let mut next = 0;
        // Search breadth first. Each exchange is queued at most once, which bounds the list.
        while let Some(exchange) = self.pending.get(next).copied() {
            next += 1;
            if !visit(self, exchange)
                && let Some(alternate) = exchange.alternate()
            {
                self.follow(alternate);
            }
        }
    }

    /// Collects the targets of one exchange and returns whether there were any.
    fn visit(&mut self, exchange: &'t Exchange) -> bool {
        self.visit_observed(exchange, |_| {})
    }

    /// Like `visit`, and shows `observe` the bindings that match.
    #[inline]
    fn visit_observed(&mut self, exchange: &'t Exchange, observe: impl FnOnce(&Matches<'t>)) -> bool {
        if self.input.delayed && matches!(exchange.spec.kind, ExchangeKind::Delayed(_)) {
            self.out.delayed_exchanges.push(exchange.spec.name.clone());
            return true;
        }
        let mut matches = Matches::default();
        let mut reached = false;
        let keys = self.input.keys;
        match &exchange.table {
            // Permissions refuse such a publish. This also stops indirect ones, such as dead letters.
            Table::DefaultExchange | Table::AmqTopic(_)
                if keys.iter().any(|key| presence_key::is_reserved(key)) => {}
            Table::DefaultExchange => {
                keys.iter().for_each(|key| reached |= self.vhost.route_by_name(key, self.out));
            }
            Table::AmqTopic(trie) => {
                let mut has_sessions = false;
                for key in keys {
                    if !self.input.from_engine && self.vhost.route_to_engine(key, self.out) {
                        reached = true;
                        continue;
                    }
                    self.out.via_amq_topic = true;
                    trie.find(key, &mut matches);
                    reached |= self.vhost.route_to_topic(key, self.out);
                    reached |= self.vhost.route_to_watches(key, self.out);
                    has_sessions |= self.vhost.route_to_sessions(key, self.out);
                }
                // Permissions are slow to evaluate, and only an alternate exchange depends on the result.
                if has_sessions && !reached && matches.entries.is_empty() {
                    reached = exchange.alternate().is_none()
                        || self.vhost.has_session_receiver(keys, &self.out.sessions);
                }
            }
            Table::Direct(direct) => keys.iter().for_each(|key| direct.find(key, &mut matches)),
            Table::Fanout(fanout) => fanout.find(&mut matches),
            Table::Topic(trie) => keys.iter().for_each(|key| trie.find(key, &mut matches)),
            Table::Headers(headers) => headers.find(self.input.headers, &mut matches),
            Table::ConsistentHash(consistent_hash) => consistent_hash.find(self.input, &mut matches),
        }
        self.out.depends_on_content |= matches!(exchange.table, Table::Headers(_) | Table::ConsistentHash(_));
        self.out.comparisons += matches.comparisons;
        // Fanout exchanges and single-key direct exchanges yield sorted entries.
        if !matches.entries.is_sorted_by_key(|entry| entry.order) {
            matches.entries.sort_unstable_by_key(|entry| entry.order);
        }
        observe(&matches);
        self.collect(&matches);
        reached || !matches.entries.is_empty()
    }

    /// Like `visit`, for a presence event. It never takes the alternate exchange of `amq.topic`.
    fn visit_for_presence(&mut self, exchange: &'t Exchange) -> bool {
        let Table::AmqTopic(trie) = &exchange.table else { return self.visit(exchange) };
        let mut matches = Matches::default();
        self.input.keys.iter().for_each(|key| trie.find_by_first_word(key, &mut matches));
        self.collect(&matches);
        true
    }

    /// Collects the possible targets of one exchange. Returns `false`, because its bindings may be removed before the
    /// message arrives, which then takes the alternate exchange.
    fn visit_possible(&mut self, exchange: &'t Exchange, has_keys: bool) -> bool {
        let mut matches = Matches::default();
        match &exchange.table {
            Table::Headers(headers) => headers.find_all(&mut matches),
            Table::ConsistentHash(consistent_hash) => consistent_hash.find_all(&mut matches),
            Table::Direct(direct) if !has_keys => direct.find_all(&mut matches),
            Table::Topic(trie) | Table::AmqTopic(trie) if !has_keys => trie.find_all(&mut matches),
            _ => {
                self.visit(exchange);
                return false;
            }
        }
        self.out.via_amq_topic |= matches!(exchange.table, Table::AmqTopic(_));
        self.collect(&matches);
        false
    }

    #[inline]
    fn collect(&mut self, matches: &Matches<'t>) {
        for entry in &matches.entries {
            match &entry.destination {
                Destination::Queue(id) => self.out.queues.push(*id),
                Destination::Watch(id) => self.out.watches.push(*id),
                Destination::Topic(id) => self.out.topics.push(*id),
                Destination::Exchange(name) => self.follow(name),
            }
        }
    }

    fn follow(&mut self, name: &str) {
        if let Some(exchange) = self.vhost.exchanges.get(name)
            && self.visited.insert_ref(&**exchange)
        {
            self.pending.push(exchange);
        }
    }
}

impl Vhost {
    /// Routes through the default exchange: to the queue named `key`, or else to that topic and its watches.
    fn route_by_name(&self, key: &Name, out: &mut Targets) -> bool {
        out.comparisons += 1;
        if internal::is_private(key) {
            return false;
        }
        if let Some(id) = self.queues.get(key.as_str()) {
            out.queues.push(*id);
            return true;
        }
        if !self.engines.is_empty()
            && self.topics.get(key.as_str()).is_some()
            && self.route_to_engine(key, out)
        {
            return true;
        }
        let has_topic = self.route_to_topic(key, out);
        if has_topic {
            // Subscribers must see every event that the topic retains.
            self.route_to_watches(key, out);
        }
        has_topic
    }

    /// Adds the topic named `key` if an engine stores it.
    fn route_to_engine(&self, key: &Name, out: &mut Targets) -> bool {
        let Some((engine, topics)) = self.engine_of(key) else { return false };
        let outbound_queue = self.queues.get(topics.outbound_queue.as_str()).copied();
        let target = ExternalTarget { engine: *engine, topic: key.clone(), outbound_queue };
        if !out.external.contains(&target) {
            out.queues.extend(outbound_queue);
            out.external.push(target);
        }
        true
    }

    /// Adds the topic named `key`, if it exists.
    fn route_to_topic(&self, key: &str, out: &mut Targets) -> bool {
        if self.topics.is_empty() {
            return false;
        }
        out.comparisons += 1;
        let Some(id) = self.topics.get(key) else { return false };
        out.topics.push(*id);
        true
    }

    /// Adds the watches whose patterns match `key`.
    fn route_to_watches(&self, key: &str, out: &mut Targets) -> bool {
        let mut matches = Matches::default();
        if presence_key::is_reserved(key) {
            self.watches.find_by_first_word(key, &mut matches);
        } else {
            self.watches.find(key, &mut matches);
        }
        out.comparisons += matches.comparisons;
        matches.entries.sort_unstable_by_key(|entry| entry.order);
        out.watches.extend(matches.entries.iter().filter_map(|entry| match entry.destination {
            Destination::Watch(id) => Some(id),
            Destination::Queue(_) | Destination::Exchange(_) | Destination::Topic(_) => None,
        }));
        !matches.entries.is_empty()
    }
}
