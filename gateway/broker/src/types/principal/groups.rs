//! The consumer groups that a plugin keeps for one subscriber.

use super::Principal;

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

pub(crate) fn is_private(group: &str) -> bool {
    inventory::iter::<PrivateGroups>.into_iter().any(|private| (private.contains)(group))
}

impl Principal {
    /// Admits the user to [private groups](PrivateGroups), for a plugin that has checked their owner.
    #[must_use]
    pub fn with_private_groups(self) -> Self {
        Self { joins_private_groups: true, ..self }
    }
}
