//! Applies topic permissions to the keys with which the broker will later dead-letter a message.
//!
//! A queue that has a dead-letter exchange but no dead-letter key *forwards* the keys of its messages. A stored
//! message has no principal, so a key is checked when a user chooses it, or opens a way into such a queue.

use std::slice;

use crate::AMQ_TOPIC;
use crate::routing::{Targets, Topology};
use crate::types::definition::BindTarget;
use crate::types::error::{Access, BrokerError};
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::policy::Policy;
use crate::types::principal::Principal;
use crate::types::request::Define;

/// The checks of one user in one vhost.
pub(crate) struct Forwarding<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) principal: &'a Principal,
    pub(crate) vhost: &'a Name,
}

impl Forwarding<'_> {
    /// Checks the keys of a publish against the exchanges to which its queues forward them.
    #[inline]
    pub(super) fn check_publish(&self, keys: &[Name], queues: &[QueueId]) -> Result<(), BrokerError> {
        if !self.principal.has_key_rules(self.vhost) {
            return Ok(());
        }
        let mut exchanges = Vec::new();
        self.add_exchanges(queues, &mut exchanges);
        self.check_keys(keys, exchanges)
    }

    /// Checks a new queue's dead-letter key, or a binding to a queue that forwards keys.
    pub(super) fn check_define(&self, define: &Define) -> Result<(), BrokerError> {
        match define {
            Define::Queue(spec) => match &spec.properties.dead_letter_key {
                Some(key) => self.check_fixed_key(spec.properties.dead_letter_exchange.as_ref(), key),
                None => Ok(()),
            },
            Define::Bind(binding) => match &binding.target {
                BindTarget::Queue(queue) => self.check_entry(queue, Some(&binding.exchange)),
                BindTarget::Topic(_) | BindTarget::Exchange(_) => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Checks that the user may let messages with any key into a queue. If they come from the exchange to which
    /// the queue forwards them, their keys have been checked already.
    pub(crate) fn check_entry(&self, queue: &Name, source: Option<&Name>) -> Result<(), BrokerError> {
        let queue = self.topology.queue(self.vhost, queue);
        match queue.and_then(|queue| self.topology.forwarding_exchange(self.vhost, queue)) {
            Some(exchange) if Some(exchange) != source => self.check_any_key(exchange),
            _ => Ok(()),
        }
    }

    /// Checks the dead-letter and alternate exchanges of a policy.
    pub(crate) fn check_policy(&self, policy: &Policy) -> Result<(), BrokerError> {
        let name = |key: &str| Name::new(policy.definition().get(key)?.as_str()?).ok();
        if let Some(alternate) = name("alternate-exchange") {
            self.check_any_key(&alternate)?;
        }
        match (name("dead-letter-exchange"), name("dead-letter-routing-key")) {
            // A topic of that name may be created at any time.
            (Some(exchange), Some(key))
                if exchange.is_empty() && self.topology.queue(self.vhost, &key).is_none() =>
            {
                self.check_key(&exchange, Some(&key))?;
                self.check_key(AMQ_TOPIC, Some(&key))
            }
            (exchange, Some(key)) => self.check_fixed_key(exchange.as_ref(), &key),
            (Some(exchange), None) => self.check_any_key(&exchange),
            (None, None) => Ok(()),
        }
    }

    fn check_fixed_key(&self, exchange: Option<&Name>, key: &Name) -> Result<(), BrokerError> {
        match exchange {
            _ if !self.principal.has_key_rules(self.vhost) => Ok(()),
            Some(exchange) => self.check_keys(slice::from_ref(key), vec![exchange.clone()]),
            // Arguments and policies combine, so the other of the two may name the exchange.
            None => self.check_key(AMQ_TOPIC, Some(key)),
        }
    }

    /// Follows `keys` from `exchanges` through bindings, alternate exchanges and queues that forward them.
    fn check_keys(&self, keys: &[Name], mut exchanges: Vec<Name>) -> Result<(), BrokerError> {
        let (topology, vhost, mut next) = (self.topology, self.vhost, 0);
        while let Some(exchange) = exchanges.get(next) {
            next += 1;
            let mut targets = Targets::default();
            // A dead-letter exchange need not exist.
            let _ = topology.route(vhost, exchange, keys, &|_| {}, &mut targets);
            for key in keys {
                self.check_key(exchange, Some(key))?;
                let reaches_topic = match exchange.is_empty() {
                    true => topology.queue(vhost, key).is_none() && topology.topic(vhost, key).is_some(),
                    false => targets.via_amq_topic || !targets.external.is_empty(),
                };
                if reaches_topic {
                    self.check_key(AMQ_TOPIC, Some(key))?;
                }
            }
            self.add_exchanges(&targets.queues, &mut exchanges);
        }
        Ok(())
    }

    fn add_exchanges(&self, queues: &[QueueId], exchanges: &mut Vec<Name>) {
        for exchange in queues.iter().filter_map(|id| self.topology.forwarding_exchange(self.vhost, *id)) {
            if !exchanges.contains(exchange) {
                exchanges.push(exchange.clone());
            }
        }
    }

    fn check_any_key(&self, exchange: &str) -> Result<(), BrokerError> {
        if exchange.is_empty() {
            // With arbitrary keys, the default exchange reaches every topic.
            self.check_key(AMQ_TOPIC, None)?;
        }
        self.check_key(exchange, None)
    }

    fn check_key(&self, exchange: &str, key: Option<&Name>) -> Result<(), BrokerError> {
        self.principal.check_key(Access::Write, exchange, key, self.vhost)
    }
}
