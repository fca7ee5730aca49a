//! Who may join a consumer group. A member takes events away from the others, so reading is not always enough.

use super::Principal;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;

/// Recognizes the consumer groups that a plugin keeps for one subscriber. A client needs `configure` on the
/// topic to join one by name. Register it with `inventory::submit!`.
#[derive(Debug)]
#[non_exhaustive]
pub struct PrivateGroups {
    contains: fn(&str) -> bool,
}

inventory::collect!(PrivateGroups);

impl PrivateGroups {
    /// `contains` returns whether the group of that name is private.
    #[must_use]
    pub const fn new(contains: fn(&str) -> bool) -> Self {
        Self { contains }
    }
}

impl Principal {
    /// Admits the user to [private groups](PrivateGroups), for a plugin that has checked their owner.
    #[must_use]
    pub fn with_private_groups(self) -> Self {
        Self { joins_private_groups: true, ..self }
    }

    /// Checks that the user may be a member of a consumer group.
    ///
    /// # Errors
    /// `Forbidden` if the user may not read the topic, reads it only through a browser scope or because it is
    /// public, or the group is [private](PrivateGroups).
    pub fn check_group(&self, topic: &Name, group: &str, vhost: &Name) -> Result<(), BrokerError> {
        self.check(Access::Read, Kind::Topic, topic, vhost)?;
        if self.is_anonymous_reader() || !self.own_rights().allows(Access::Read, Kind::Topic, topic, vhost) {
            return Err(self.forbidden(Access::Read, Kind::Group, topic, vhost));
        }
        if !self.joins_private_groups
            && inventory::iter::<PrivateGroups>.into_iter().any(|private| (private.contains)(group))
        {
            self.check(Access::Configure, Kind::Topic, topic, vhost)?;
        }
        Ok(())
    }
}
