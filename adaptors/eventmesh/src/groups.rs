//! EventMesh's consumer group policy: a 30 s ack timeout and six attempts, followed by dead-lettering.

use framegate_adaptor_api::Client;
use framegate_broker::{BrokerError, GroupSpec, Name};

use crate::limits::ACK_TIMEOUT_MS;

/// The suffix of a dead-letter topic. Such a topic has no dead-letter topic of its own.
pub(crate) const DEAD_LETTER_SUFFIX: &str = "_DLQ";

/// Precedes the id in the group name of a broadcast webhook.
pub(crate) const HOOK_PREFIX: &str = "eventmesh.hook.";
/// Precedes `USER.CLIENT` in the group name of a broadcast or multicast subscription.
pub(crate) const CLIENT_PREFIX: &str = "eventmesh.client.";

/// Returns whether a group belongs to a stored subscription, so that no other client may join it.
pub(crate) fn is_private(group: &str) -> bool {
    group.starts_with(HOOK_PREFIX) || group.starts_with(CLIENT_PREFIX)
}

/// Lets a client join the groups of its stored subscriptions, whose names were checked when it subscribed.
pub(crate) fn as_subscriber(client: &Client) -> Client {
    Client { principal: client.principal.clone().with_private_groups(), ..client.clone() }
}

/// Returns the definition of a load-balanced group. Fails if the dead-letter topic's name is too long.
pub(crate) fn group(topic: &Name, name: Name) -> Result<GroupSpec, BrokerError> {
    let dead_letter_topic = match topic.ends_with(DEAD_LETTER_SUFFIX) {
        true => None,
        false => Some(Name::new(&format!("{topic}{DEAD_LETTER_SUFFIX}"))?),
    };
    let spec = GroupSpec::new(topic.clone(), name);
    Ok(GroupSpec { dead_letter_topic, lease_ms: Some(ACK_TIMEOUT_MS), ..spec })
}
