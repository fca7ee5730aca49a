//! Chooses how a user reaches `/topic/` destinations: as topics, or as keys of `amq.topic`, as in RabbitMQ.
//!
//! The broker authorizes either way.
//!
//! A JWT's topic scope replaces `read` on `amq.topic`. As in RabbitMQ, topic permissions apply to a durable
//! subscription only when its queue is bound.

use framegate_adaptor_api::broker::{AMQ_TOPIC, Access, BrokerError, Kind, Name, Principal};

use super::queue_names::QUEUE_PREFIX;
use crate::destination::Destination;

#[derive(Default)]
pub(super) struct TopicAccess {
    pub(super) principal: Option<Principal>,
    pub(super) vhost: Name,
}

impl TopicAccess {
    /// Sends to the exchange if the user may write to that, but not to the topic.
    pub(super) fn for_send(&self, destination: Destination) -> Destination {
        match destination {
            Destination::Topic(key)
                if !self.allows(Access::Write, Kind::Topic, &key) && self.allows_exchange(Access::Write) =>
            {
                Destination::Exchange { exchange: Name::from_static(AMQ_TOPIC), key }
            }
            other => other,
        }
    }

    /// Checks a subscription's key against the topic permissions. RabbitMQ refuses a forbidden pattern, whereas a
    /// feed would only skip events, and a binding could fail earlier with an error about its queue.
    pub(super) fn check_key(&self, exchange: &str, key: &Name) -> Result<(), BrokerError> {
        let Some(principal) = &self.principal else { return Ok(()) };
        principal.check_key(Access::Read, exchange, Some(key), &self.vhost)
    }

    /// Returns whether a subscription binds a queue instead of reading the topics directly.
    pub(super) fn needs_binding(&self, pattern: &Name) -> bool {
        let Some(principal) = &self.principal else { return false };
        let covers_topics = self.allows(Access::Read, Kind::Topic, pattern)
            && (!pattern.contains(['*', '#']) || principal.read_pattern(&self.vhost) == Some(""));
        !covers_topics
            && self.allows_exchange(Access::Read)
            && self.allows(Access::Configure, Kind::Queue, &Name::from_static(QUEUE_PREFIX))
    }

    fn allows_exchange(&self, access: Access) -> bool {
        self.allows(access, Kind::Exchange, &Name::from_static(AMQ_TOPIC))
    }

    fn allows(&self, access: Access, kind: Kind, name: &Name) -> bool {
        self.principal.as_ref().is_some_and(|user| user.check(access, kind, name, &self.vhost).is_ok())
    }
}
