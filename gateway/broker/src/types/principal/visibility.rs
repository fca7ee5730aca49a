//! What a user may see in lists, and of topics through the queues of their names.

use std::sync::Arc;

use super::{AccessRules, Principal, VhostGrant};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::presence_key;

impl Principal {
    /// Lets the user enter every vhost, without any new permission on its objects. A user who
    /// [may monitor](Self::may_monitor) then sees the objects of all vhosts in lists.
    #[doc(hidden)]
    #[must_use]
    pub fn with_all_vhosts(mut self) -> Self {
        let grant = VhostGrant::new(Name::from_static("*"), AccessRules::new(None, None, None));
        Arc::make_mut(&mut self.inner).grants.push(grant);
        self
    }

    /// Returns whether a queue must not give the user the events of the topic of its name: a topic permission
    /// excludes the name, or scopes grant only the queue.
    pub(crate) fn is_barred_from_topic(&self, name: &str, vhost: &str) -> bool {
        !self.allows_key(Access::Read, crate::AMQ_TOPIC, Some(name), vhost)
            || (self.allows(Access::Read, Kind::Queue, name, vhost)
                && !self.allows(Access::Read, Kind::Topic, name, vhost))
    }

    /// Checks that the user may read every topic that a pattern matches. Of the permissions that
    /// exclude some names, only prefixes and [globs](crate::NamePattern::from_globs) are analysed.
    ///
    /// # Errors
    /// `Forbidden` unless that is certain.
    pub fn check_whole_pattern(&self, pattern: &Name, vhost: &Name) -> Result<(), BrokerError> {
        let readable = self.grant(vhost).and_then(|grant| grant.pattern(Access::Read, Kind::Topic));
        let key = presence_key::topic_of(pattern);
        let is_covered = readable.is_some_and(|readable| {
            readable.covers_binding(key)
                || readable.prefix_glob().is_some_and(|glob| glob.covers_binding(key))
        });
        if !is_covered {
            return Err(self.forbidden(Access::Read, Kind::Topic, pattern, vhost));
        }
        self.check_key(Access::Read, crate::AMQ_TOPIC, None, vhost)
    }

    /// Returns `true` if [`may_see`](Self::may_see) holds for every topic name in the vhost.
    #[must_use]
    pub fn may_see_all_topics(&self, vhost: &str) -> bool {
        self.grant(vhost).is_some_and(|grant| {
            let allows_all =
                |access| grant.pattern(access, Kind::Topic).is_some_and(|pattern| pattern.matches_all());
            self.may_monitor() || [Access::Read, Access::Write, Access::Configure].into_iter().any(allows_all)
        })
    }
}
