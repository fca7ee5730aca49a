//! Who may join a consumer group. A member takes events away from the others, so reading is not always enough.

use super::Principal;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;

/// Recognizes the consumer groups that a plugin keeps for one subscriber. Other users need `configure` on the
/// topic to join one. Register it with `inventory::submit!`.
#[derive(Debug)]
#[non_exhaustive]
pub struct PrivateGroups {
    excludes: fn(&str, &str) -> bool,
}

inventory::collect!(PrivateGroups);

impl PrivateGroups {
    /// `excludes` gets the names of a group and a user, and returns whether the group is closed to that user.
    #[must_use]
    pub const fn new(excludes: fn(&str, &str) -> bool) -> Self {
        Self { excludes }
    }
}

impl Principal {
    /// Checks that the user may be a member of a consumer group.
    ///
    /// # Errors
    /// `Forbidden` if the user may not read the topic, reads it only because it is public, or the group is
    /// [private](PrivateGroups).
    pub fn check_group(&self, topic: &Name, group: &str, vhost: &Name) -> Result<(), BrokerError> {
        self.check(Access::Read, Kind::Topic, topic, vhost)?;
        if self.is_anonymous_reader() || !self.own_rights().allows(Access::Read, Kind::Topic, topic, vhost) {
            return Err(self.forbidden(Access::Read, Kind::Group, topic, vhost));
        }
        if inventory::iter::<PrivateGroups>.into_iter().any(|private| (private.excludes)(group, self.name()))
        {
            self.check(Access::Configure, Kind::Topic, topic, vhost)?;
        }
        Ok(())
    }
}
