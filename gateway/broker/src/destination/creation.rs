//! Who may create a queue or topic by using it.
//!
//! Only the shard knows whether the object is missing when a request runs, so it asks these questions.
//!
//! A user with only `read` may create a topic or job queue while the vhost has fewer than half of those that its limit
//! allows. A reply queue needs some `write` permission.

use crate::AMQ_TOPIC;
use crate::access::{Action, Principal};
use crate::types::definition::QueueSpec;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::internal::{RESERVED_PREFIX, is_remote_relay_queue};
use crate::types::marks::Mark;
use crate::types::name::Name;
use crate::types::reply_address::has_reply_prefix;

/// What the shard creates for a publish if nothing has the name of its first key.
#[derive(Debug, Clone)]
pub(crate) enum Creation {
    Nothing,
    Topic,
    /// A topic that counts against this user's limit. The box keeps every other publish small.
    CountedTopic(Box<Principal>),
    /// A queue, on behalf of this user.
    Queue(Principal),
}

impl Creation {
    pub(super) fn topic(publisher: &Principal) -> Self {
        match publisher.limits().new_topics_per_hour {
            Some(_) => Self::CountedTopic(Box::new(publisher.clone())),
            None => Self::Topic,
        }
    }

    pub(crate) fn is_topic(&self) -> bool {
        matches!(self, Self::Topic | Self::CountedTopic(_))
    }

    pub(crate) fn is_queue(&self) -> bool {
        matches!(self, Self::Queue(_))
    }
}

/// Returns the definition of a missing queue, if its publisher could also have declared it.
pub(crate) fn new_queue(principal: &Principal, name: &Name, vhost: &Name) -> Result<QueueSpec, BrokerError> {
    // A missing reply queue means that its caller has disconnected, so a new one would have no consumer.
    if !principal.is_internal() && has_reply_prefix(name) {
        return Err(BrokerError::NotFound { kind: Kind::Queue, name: name.clone(), vhost: vhost.clone() });
    }
    principal.check(Access::Configure, Kind::Queue, name, vhost)?;
    if name.starts_with(RESERVED_PREFIX) {
        return Err(BrokerError::Reserved { kind: Kind::Queue, name: name.clone() });
    }
    let mut spec = QueueSpec { name: name.clone(), durable: true, ..QueueSpec::default() };
    restrict_queue(principal, vhost, &mut spec);
    Ok(spec)
}

/// Marks the ways in which a queue could later connect to a topic that its declarer's topic permission
/// excludes. Such a topic may be created at any time, so a check at the declaration is not enough.
///
/// Also exempts the queue of a remote relay from regular policies, if its declarer may change those.
pub(super) fn restrict_queue(principal: &Principal, vhost: &Name, spec: &mut QueueSpec) {
    let properties = &mut spec.properties;
    if properties.dead_letter_exchange.as_ref().is_some_and(|exchange| exchange.is_empty())
        && principal.check_key(Access::Write, AMQ_TOPIC, properties.dead_letter_key.as_ref(), vhost).is_err()
    {
        properties.marks.insert(Mark::DeadLettersToQueue);
    }
    if !spec.name.is_empty() && !principal.may(Action::ReadTopicThroughQueue(&spec.name), vhost) {
        properties.marks.insert(Mark::NoTopicEvents);
    }
    if is_remote_relay_queue(&spec.name)
        && (principal.has_tag("administrator") || principal.has_tag("policymaker"))
    {
        properties.marks.insert(Mark::PolicyExempt);
    }
}

/// The number of queues or topics in a vhost, and its limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) count: u64,
    pub(crate) max: u64,
}

/// Checks that a subscriber or worker may create the topic or queue that it waits on. Half of the limit is
/// reserved for users who may do more than read, and an anonymous reader creates nothing.
pub(crate) fn check_reader_creation(
    principal: &Principal,
    kind: Kind,
    name: &Name,
    vhost: &Name,
    usage: Usage,
) -> Result<(), BrokerError> {
    principal.authorize(Action::CreateByReading { kind, name, has_room: usage.count < usage.max / 2 }, vhost)
}
