//! EventMesh's consumer group policy: a 30 s ack timeout and six attempts, followed by dead-lettering.

use framegate_broker::{BrokerError, GroupSpec, Name};

use crate::limits::ACK_TIMEOUT_MS;

/// The suffix of a dead-letter topic. Such a topic has no dead-letter topic of its own.
pub(crate) const DEAD_LETTER_SUFFIX: &str = "_DLQ";

/// Returns the definition of a load-balanced group. Fails if the dead-letter topic's name is too long.
pub(crate) fn group(topic: &Name, name: Name) -> Result<GroupSpec, BrokerError> {
    let dead_letter_topic = match topic.ends_with(DEAD_LETTER_SUFFIX) {
        true => None,
        false => Some(Name::new(&format!("{topic}{DEAD_LETTER_SUFFIX}"))?),
    };
    let spec = GroupSpec::new(topic.clone(), name);
    Ok(GroupSpec { dead_letter_topic, lease_ms: Some(ACK_TIMEOUT_MS), ..spec })
}
