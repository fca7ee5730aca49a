//! The consumer groups that a plugin keeps for one subscriber.

use super::Principal;

/// Recognizes the consumer groups that a plugin keeps for one subscriber. A client needs `configure` on the
/// topic to join one by name. Register it with `inventory::submit!`.
#[derive(Debug)]
#[non_exhaustive]
pub struct PrivateGroups {
    contains: fn(&str) -> bool,
    has_dead_letter_store: bool,
}

inventory::collect!(PrivateGroups);

impl PrivateGroups {
    /// `contains` returns whether the group of that name is private.
    #[must_use]
    pub const fn new(contains: fn(&str) -> bool) -> Self {
        Self { contains, has_dead_letter_store: false }
    }

    /// Makes each group keep the dead letters that have no other place. The plugin deletes the topics that hold them.
    #[must_use]
    pub const fn with_dead_letters(self) -> Self {
        Self { has_dead_letter_store: true, ..self }
    }
}

pub(crate) fn has_dead_letter_store(group: &str) -> bool {
    let mut registered = inventory::iter::<PrivateGroups>.into_iter();
    registered.any(|private| private.has_dead_letter_store && (private.contains)(group))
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
