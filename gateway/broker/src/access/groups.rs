//! The consumer groups that a plugin keeps for one subscriber, and the private topics of groups.

use super::Principal;
use crate::types::backlog::is_backlog;
use crate::types::reserved_names::ReservedNames;

/// Returns the id of the webhook that a group belongs to.
pub(crate) fn webhook_of_group(group: &str) -> Option<&str> {
    ReservedNames::all().find_map(|names| (names.webhook_of_group)(group))
}

pub(crate) fn has_dead_letter_store(group: &str) -> bool {
    webhook_of_group(group).is_some()
}

/// Returns whether a group belongs to one subscriber of a protocol.
#[must_use]
pub fn is_private(group: &str) -> bool {
    ReservedNames::all().any(|names| (names.is_private_group)(group))
}

impl Principal {
    /// Admits the user to [private groups](ReservedNames::is_private_group), for a plugin that has checked their owner.
    #[must_use]
    pub fn with_private_groups(self) -> Self {
        Self { joins_private_groups: true, ..self }
    }

    /// Returns whether lists show a topic that the user may see. They show a backlog's group instead of the backlog.
    pub(crate) fn may_list(&self, topic: &str) -> bool {
        self.is_internal() || !is_backlog(topic)
    }
}
