//! Applies topic permissions to the keys with which the broker will later route a message.
//!
//! A queue that has a dead-letter exchange but no dead-letter key *forwards* the keys of its messages. So do
//! a delayed exchange, and a relay without a key of its own. A stored message has no principal, so a key is checked
//! when a user chooses it, or opens a way into such a queue.
//!
//! Unless a user's topic permission on an exchange allows every key, these rules apply:
//!
//! - The user cannot forward arbitrary keys into the exchange, directly or indirectly. That excludes an exchange
//!   binding, an alternate exchange and dead-lettering without a fixed key, also in a policy. Its routes to a queue in
//!   another vhost need `to_key`.
//! - If another user's queue or policy forwards into the exchange, the user may publish to that queue only with allowed
//!   keys, and bind or route to it only from that exchange. It may move no messages into it, and change no policies.
//! - The key of a job or an A2A request is the name of its queue. A queue that the user declares with a dead-letter
//!   exchange but no key is checked with its name, and with the dead-letter keys of matching policies.
//! - A message with `CC` or `BCC` keys that may reach the default exchange needs all its keys allowed on `amq.topic`.
//!
//! The check follows bindings, delayed exchanges, streams, routes, and relays without `to_key`. Where it cannot know a
//! message's way, it assumes the following:
//!
//! - Every binding of a headers or consistent-hash exchange matches.
//! - Dead letters and delayed messages take every alternate exchange on their way, even one that a policy would give to
//!   a missing exchange.
//! - A queue that a route or the default exchange finds by name exists, and dead-letters as its policy says.
//! - A relay takes every such message that reaches its source exchange by name.
//!
//! The check does not follow relays with a URL, nor the bindings and routes of another shard. As in RabbitMQ, another
//! user's exchange binding or alternate exchange passes any key into an exchange other than `amq.topic`. Existing
//! bindings, routes and messages are not checked again when another user opens a way.
//!
//! These checks prevent mistakes among services that cooperate, and are not meant to be extended. Parties that distrust
//! each other need separate vhosts.

use std::collections::BTreeSet;
use std::slice;

use smallvec::SmallVec;

use crate::AMQ_TOPIC;
use crate::access::Principal;
use crate::shared::{Hop, Shared};
use crate::topology::{Targets, Topology};
use crate::types::definition::BindTarget;
use crate::types::error::{Access, BrokerError};
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::policy::{ObjectClass, Policy};
use crate::types::properties::QueueProperties;
use crate::types::request::{Define, JobRequest};
use crate::types::route::Endpoint;

/// The keys with which messages travel.
#[derive(Clone, Copy)]
enum KeySet<'a> {
    Known(&'a [Name]),
    /// Any key. Those that come from the exchange `source` have been checked for it already.
    Any {
        source: Option<&'a str>,
    },
}

/// A vhost, and the name of an exchange in it.
type Exchange = (Name, Name);

fn add(exchanges: &mut Vec<Exchange>, exchange: Exchange) {
    if !exchanges.contains(&exchange) {
        exchanges.push(exchange);
    }
}

fn name_in(policy: &Policy, key: &str) -> Option<Name> {
    Name::new(policy.definition().get(key)?.as_str()?).ok()
}

/// A backtracking pattern is too slow for a client's task, so it is assumed to match.
fn may_match(policy: &Policy, name: &Name) -> bool {
    policy.may_backtrack() || policy.matches_name(name)
}

/// The checks of one user in one vhost.
#[derive(Clone, Copy)]
pub(crate) struct Forwarding<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) topology: &'a Topology,
    pub(crate) principal: &'a Principal,
    pub(crate) vhost: &'a Name,
}

impl Forwarding<'_> {
    /// Checks the keys of a publish against the exchanges to which its targets forward them.
    #[inline]
    pub(crate) fn check_targets(&self, keys: &[Name], targets: &Targets) -> Result<(), BrokerError> {
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        self.follow_hops(KeySet::Known(keys), &self.hops(keys, targets))
    }

    /// Like `check_targets`, for one queue.
    pub(crate) fn check_queue(&self, keys: &[Name], queue: Option<QueueId>) -> Result<(), BrokerError> {
        self.follow_hops(KeySet::Known(keys), queue.map(Hop::Queue).as_slice())
    }

    /// Checks the keys of a publish against what the delayed exchanges that hold it are bound to now.
    #[cold]
    pub(super) fn check_delayed(&self, keys: &[Name], exchanges: &[Name]) -> Result<(), BrokerError> {
        exchanges.iter().try_for_each(|exchange| self.follow_exchange(KeySet::Known(keys), exchange))
    }

    /// Like `check_targets`, for a queue that may not exist yet.
    pub(crate) fn check_named(&self, queue: &Name, keys: &[Name]) -> Result<(), BrokerError> {
        self.follow_queue(KeySet::Known(keys), queue)
    }

    /// Checks a request that adds jobs. The key of a job is the name of its queue.
    pub(crate) fn check_jobs(&self, request: &JobRequest) -> Result<(), BrokerError> {
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        let mut queues = BTreeSet::<&Name>::new();
        match request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                queues.extend(jobs.iter().map(|job| &job.queue));
            }
            JobRequest::Restore(jobs) => queues.extend(jobs.iter().map(|restored| &restored.job.queue)),
            JobRequest::Schedule { what, .. } => _ = queues.insert(&what.queue),
            JobRequest::RestoreSchedule(schedule) => _ = queues.insert(&schedule.what.queue),
            _ => {}
        }
        queues.into_iter().try_for_each(|queue| self.check_named(queue, slice::from_ref(queue)))
    }

    /// Checks the target of a new route. Without a `key`, messages keep those that they had in `source`.
    pub(crate) fn check_route(
        &self,
        source: Option<&str>,
        target: &Endpoint,
        key: Option<&Name>,
    ) -> Result<(), BrokerError> {
        let keys = key.map_or(KeySet::Any { source }, |key| KeySet::Known(slice::from_ref(key)));
        match target {
            Endpoint::Queue(name) | Endpoint::Jobs(name) => {
                self.follow_hops(keys, &[Hop::Named(name.clone())])
            }
            Endpoint::Topic(name) => self.check_fixed_key(Some(&Name::from_static(AMQ_TOPIC)), name),
            Endpoint::Exchange(name) => match key {
                Some(key) => self.check_fixed_key(Some(name), key),
                None => self.follow_exchange(keys, name),
            },
        }
    }

    /// Checks a new queue's dead-letter key, or a new way into a queue or exchange. Dead letters and stored messages
    /// take that way too, with keys that were checked before it existed.
    pub(super) fn check_define(&self, define: &Define) -> Result<(), BrokerError> {
        match define {
            Define::Queue(spec) => {
                match (&spec.properties.dead_letter_exchange, &spec.properties.dead_letter_key) {
                    (exchange, Some(key)) => self.check_fixed_key(exchange.as_ref(), key),
                    (Some(exchange), None) => self.check_keyless_queue(&spec.name, exchange),
                    (None, None) => Ok(()),
                }
            }
            Define::Exchange(spec) => match &spec.alternate {
                Some(alternate) => self.follow_exchange(KeySet::Any { source: Some(&spec.name) }, alternate),
                None => Ok(()),
            },
            Define::Bind(binding) => match &binding.target {
                BindTarget::Queue(queue) => self.check_entry(queue, Some(&binding.exchange)),
                BindTarget::Exchange(target) => {
                    self.follow_exchange(KeySet::Any { source: Some(&binding.exchange) }, target)
                }
                BindTarget::Topic(topic) => self.follow_hops(
                    KeySet::Any { source: Some(&binding.exchange) },
                    &[Hop::Topic(topic.clone())],
                ),
            },
            _ => Ok(()),
        }
    }

    /// Checks that the user may let messages with any key into a queue. If they come from the exchange to which
    /// the queue forwards them, their keys have been checked already.
    pub(crate) fn check_entry(&self, queue: &Name, source: Option<&Name>) -> Result<(), BrokerError> {
        self.follow_queue(KeySet::Any { source: source.map(Name::as_str) }, queue)
    }

    /// Checks the dead-letter and alternate exchanges of a policy.
    pub(crate) fn check_policy(&self, policy: &Policy) -> Result<(), BrokerError> {
        let name = |key: &str| name_in(policy, key);
        if let Some(alternate) = name("alternate-exchange") {
            self.follow_exchange(KeySet::Any { source: None }, &alternate)?;
        }
        match (name("dead-letter-exchange"), name("dead-letter-routing-key")) {
            (exchange, Some(key)) => {
                // A queue of that name may be deleted, and a queue's arguments may replace the exchange.
                self.check_key(AMQ_TOPIC, Some(&key))?;
                self.check_fixed_key(exchange.as_ref(), &key)
            }
            (Some(exchange), None) => self.follow_exchange(KeySet::Any { source: None }, &exchange),
            (None, None) => Ok(()),
        }
    }

    /// Checks that the user may change policies at all. A change can suspend another user's forwarding, and
    /// messages that enter a queue meanwhile are not checked when it resumes.
    pub(crate) fn check_policy_change(&self) -> Result<(), BrokerError> {
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        let mut exchanges: BTreeSet<Name> = self.topology.forwarding_exchanges(self.vhost).cloned().collect();
        for policy in self.shared.policies.set(self.vhost).unwrap_or_default().policies.values() {
            let text = |key: &str| policy.definition().get(key)?.as_str();
            if let (Some(exchange), None) = (text("dead-letter-exchange"), text("dead-letter-routing-key")) {
                exchanges.extend(Name::new(exchange));
            }
        }
        exchanges.iter().try_for_each(|exchange| self.follow_exchange(KeySet::Any { source: None }, exchange))
    }

    fn check_fixed_key(&self, exchange: Option<&Name>, key: &Name) -> Result<(), BrokerError> {
        // Arguments and policies combine, so the other of the two may name the exchange.
        let Some(exchange) = exchange else { return self.check_key(AMQ_TOPIC, Some(key)) };
        self.follow_exchange(KeySet::Known(slice::from_ref(key)), exchange)
    }

    /// Checks a queue whose arguments have a dead-letter exchange but no key.
    fn check_keyless_queue(&self, queue: &Name, exchange: &Name) -> Result<(), BrokerError> {
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        if self.shared.route_targets.contains(self.vhost, queue) {
            return self.follow_exchange(KeySet::Any { source: None }, exchange);
        }
        // A policy may supply the key. The name of a server-named queue is not known yet.
        for policy in self.shared.policies.set(self.vhost).unwrap_or_default().policies.values() {
            if let Some(key) = name_in(policy, "dead-letter-routing-key")
                && (queue.is_empty() || may_match(policy, queue))
            {
                self.check_fixed_key(Some(exchange), &key)?;
            }
        }
        // The default exchange binds the queue by its name.
        if queue.is_empty() { Ok(()) } else { self.check_fixed_key(Some(exchange), queue) }
    }

    fn follow_queue(&self, keys: KeySet<'_>, name: &Name) -> Result<(), BrokerError> {
        let queue = self.topology.queue(self.vhost, name);
        self.follow_hops(keys, &[queue.map_or_else(|| Hop::Named(name.clone()), Hop::Queue)])
    }

    fn follow_hops(&self, keys: KeySet<'_>, hops: &[Hop]) -> Result<(), BrokerError> {
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        let mut exchanges = Vec::new();
        self.add_exchanges(hops, &mut exchanges);
        self.follow(keys, exchanges)
    }

    /// Returns the targets that keep a message's keys. `keys` is empty if they are not known.
    fn hops(&self, keys: &[Name], targets: &Targets) -> SmallVec<[Hop; 4]> {
        let mut hops = SmallVec::new();
        for queue in &targets.queues {
            hops.push(Hop::Queue(*queue));
        }
        // Keys that pass through `amq.topic` are checked there.
        for topic in targets.topics.iter().filter(|_| !targets.via_amq_topic) {
            let by_key = || keys.iter().find(|key| self.topology.topic(self.vhost, key) == Some(*topic));
            if let Some(name) = self.topology.topic_name(self.vhost, *topic).or_else(by_key) {
                hops.push(Hop::Topic(name.clone()));
            }
        }
        hops
    }

    /// Adds the exchanges to which a new queue of this name would forward keys.
    fn add_policy_exchanges(&self, queue: &Name, exchanges: &mut Vec<Exchange>) {
        let forwards = |policy: &Policy| {
            let has = |key: &str| policy.definition().contains_key(key);
            has("dead-letter-exchange") && !has("dead-letter-routing-key")
        };
        let Some(set) =
            self.shared.policies.set(self.vhost).filter(|set| set.policies.values().any(forwards))
        else {
            return;
        };
        // A backtracking pattern is too slow for a client's task, so the stricter result is assumed.
        let mut is_match = |policy: &Policy| {
            if policy.may_backtrack() { forwards(policy) } else { policy.matches_name(queue) }
        };
        for class in [ObjectClass::ClassicQueue, ObjectClass::QuorumQueue] {
            let Some(selection) = set.select_with(class, &mut is_match) else { continue };
            let properties = selection.queue_properties(&QueueProperties::default());
            if let (Some(exchange), None) = (properties.dead_letter_exchange, properties.dead_letter_key) {
                add(exchanges, (self.vhost.clone(), exchange));
            }
        }
    }

    /// Adds the alternate exchanges that policies may give a new exchange of this name.
    fn add_policy_alternates(&self, exchange: &Name, exchanges: &mut Vec<Exchange>) {
        let Some(set) = self.shared.policies.set(self.vhost) else { return };
        for policy in set.policies.values() {
            if let Some(alternate) = name_in(policy, "alternate-exchange")
                && may_match(policy, exchange)
            {
                add(exchanges, (self.vhost.clone(), alternate));
            }
        }
    }

    fn follow_exchange(&self, keys: KeySet<'_>, exchange: &Name) -> Result<(), BrokerError> {
        self.follow(keys, vec![(self.vhost.clone(), exchange.clone())])
    }

    /// Follows `keys` from `exchanges` through bindings, alternate exchanges, routes and queues that forward them.
    /// Of a vhost on another shard, only the exchange that a relay names is known.
    fn follow(&self, keys: KeySet<'_>, mut exchanges: Vec<Exchange>) -> Result<(), BrokerError> {
        let topology = self.topology;
        let mut next = 0;
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        while let Some((vhost, exchange)) = &exchanges.get(next).cloned() {
            next += 1;
            let (known, source) = match keys {
                KeySet::Known(keys) => (Some(keys), None),
                // Another vhost has its own topic permissions.
                KeySet::Any { source } => (None, source.filter(|_| vhost == self.vhost)),
            };
            if source == Some(exchange.as_str()) {
                continue;
            }
            let there = Forwarding { vhost, ..*self };
            let (targets, alternates) = topology.possible_targets(vhost, exchange, known);
            let is_topic =
                |key: &Name| topology.queue(vhost, key).is_none() && topology.topic(vhost, key).is_some();
            let check = |key: Option<&Name>| {
                there.check_key(exchange, key)?;
                let reaches_topic = match exchange.is_empty() {
                    // A queue that is declared later is checked with its name, which covers only a single key.
                    true => key.is_none_or(is_topic) || known.is_some_and(|keys| keys.len() > 1),
                    false => {
                        source != Some(AMQ_TOPIC) && (targets.via_amq_topic || !targets.external.is_empty())
                    }
                };
                if reaches_topic { there.check_key(AMQ_TOPIC, key) } else { Ok(()) }
            };
            match known {
                Some(keys) => keys.iter().map(Some).try_for_each(check)?,
                None => check(None)?,
            }
            let keys = known.unwrap_or_default();
            let mut hops = there.hops(keys, &targets);
            for key in keys.iter().filter(|_| exchange.is_empty()) {
                hops.push(Hop::Named(key.clone()));
            }
            for name in alternates.iter().chain([exchange]).filter(|name| !name.is_empty()) {
                hops.push(Hop::Exchange(name.clone()));
            }
            there.add_exchanges(&hops, &mut exchanges);
        }
        Ok(())
    }

    /// Adds the exchanges to which `hops` forward keys, directly or through routes.
    fn add_exchanges(&self, hops: &[Hop], exchanges: &mut Vec<Exchange>) {
        for hop in hops {
            self.add_next_exchanges(hop, exchanges);
        }
        let routed = self.shared.route_links.downstream(self.topology, self.vhost, hops);
        for (vhost, queue) in routed.queues {
            Forwarding { vhost: &vhost, ..*self }.add_next_exchanges(&Hop::Named(queue), exchanges);
        }
        for exchange in routed.exchanges {
            add(exchanges, exchange);
        }
    }

    /// What is found by name may be deleted, and declared again without the arguments that override its policy.
    fn add_next_exchanges(&self, hop: &Hop, exchanges: &mut Vec<Exchange>) {
        let queue = match hop {
            Hop::Queue(queue) => Some(*queue),
            Hop::Named(name) => {
                self.add_policy_exchanges(name, exchanges);
                self.topology.queue(self.vhost, name)
            }
            Hop::Exchange(name) => return self.add_policy_alternates(name, exchanges),
            Hop::Topic(_) => None,
        };
        if let Some(exchange) = queue.and_then(|queue| self.topology.forwarding_exchange(self.vhost, queue)) {
            add(exchanges, (self.vhost.clone(), exchange.clone()));
        }
    }

    fn check_key(&self, exchange: &str, key: Option<&Name>) -> Result<(), BrokerError> {
        self.principal.check_key(Access::Write, exchange, key, self.vhost)
    }
}
