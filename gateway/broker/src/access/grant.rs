//! A user's permissions in one vhost.

use super::key_rules::KeyRule;
use crate::access::name_pattern::{InvalidPattern, NamePattern};
use crate::types::error::{Access, Kind};
use crate::types::name::Name;

/// The names that a user may configure, write and read. The default allows nothing.
#[derive(Debug, Clone, Default)]
pub struct AccessRules(pub(super) [Option<NamePattern>; 3]);

impl AccessRules {
    /// Creates rules in which `None` denies all access.
    #[must_use]
    pub fn new(
        configure: Option<NamePattern>,
        write: Option<NamePattern>,
        read: Option<NamePattern>,
    ) -> Self {
        Self([configure, write, read])
    }

    pub(crate) fn pattern(&self, access: Access) -> Option<&NamePattern> {
        let [configure, write, read] = &self.0;
        match access {
            Access::Configure => configure.as_ref(),
            Access::Write => write.as_ref(),
            Access::Read => read.as_ref(),
        }
    }

    /// Returns whether these rules certainly allow all that `other` does.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(ours, theirs)| {
            theirs.as_ref().is_none_or(|theirs| ours.as_ref().is_some_and(|ours| ours.covers(theirs)))
        })
    }
}

/// A user's permissions in a vhost, which may differ between queues, topics and exchanges.
#[derive(Debug, Clone)]
pub struct Grant {
    pub(super) vhost: Name,
    pub(super) rules: [AccessRules; 3],
    pub(super) key_rules: Vec<KeyRule>,
}

impl Grant {
    /// Like [`new`](Self::new), with the text of each [pattern](NamePattern). As in RabbitMQ, a pattern is
    /// searched for in an object's name, and the empty one allows nothing.
    ///
    /// # Errors
    /// A pattern is malformed, or exceeds a size limit.
    pub fn parse(vhost: Name, configure: &str, write: &str, read: &str) -> Result<Self, InvalidPattern> {
        let pattern = |text: &str| (!text.is_empty()).then(|| NamePattern::strict(text)).transpose();
        Ok(Self::new(vhost, AccessRules::new(pattern(configure)?, pattern(write)?, pattern(read)?)))
    }

    /// Applies the same rules to every object of `vhost`, or of every vhost if it is `*`.
    #[must_use]
    pub fn new(vhost: Name, rules: AccessRules) -> Self {
        Self::by_kind(vhost, rules.clone(), rules.clone(), rules)
    }

    /// Applies separate rules to each kind of object.
    #[must_use]
    pub fn by_kind(vhost: Name, queues: AccessRules, topics: AccessRules, exchanges: AccessRules) -> Self {
        Self { vhost, rules: [queues, topics, exchanges], key_rules: Vec::new() }
    }

    pub(super) fn pattern(&self, access: Access, kind: Kind) -> Option<&NamePattern> {
        let [queues, topics, exchanges] = &self.rules;
        match kind {
            Kind::Queue | Kind::Consumer | Kind::Vhost => queues.pattern(access),
            Kind::Topic | Kind::Group => topics.pattern(access),
            Kind::Exchange => exchanges.pattern(access),
        }
    }

    /// Returns whether there is a write pattern other than RabbitMQ's `^$` for none.
    pub(super) fn has_write_pattern(&self) -> bool {
        let mut patterns = self.rules.iter().filter_map(|rules| rules.pattern(Access::Write));
        patterns.any(|pattern| !matches!(pattern.as_str(), "^$" | "^(?:^$)$"))
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        self.rules.iter().zip(&other.rules).all(|(ours, theirs)| ours.covers(theirs))
            && [Access::Write, Access::Read].into_iter().all(|access| self.covers_keys(other, access))
    }
}
