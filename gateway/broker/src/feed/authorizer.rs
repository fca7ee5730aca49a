//! Per-topic authorization for wildcard subscriptions.
//!
//! A permission that matches the text of a pattern says nothing about the topics the pattern matches, so each
//! event's topic is checked.

use crate::access::Principal;
use crate::types::error::{Access, Kind};
use crate::types::name::Name;

/// Checks a user's read permission for each topic.
#[derive(Clone)]
pub(crate) struct TopicAuthorizer {
    principal: Principal,
    vhost: Name,
    /// The last result, cached because consecutive events usually share a topic.
    last: Option<(Name, bool)>,
}

impl TopicAuthorizer {
    pub(crate) fn new(principal: Principal, vhost: Name) -> Self {
        Self { principal, vhost, last: None }
    }

    pub(crate) fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(super) fn set_principal(&mut self, principal: &Principal) {
        self.principal = principal.clone();
        self.last = None;
    }

    /// Whether the user may read the topic.
    pub(crate) fn may_read(&mut self, topic: &Name) -> bool {
        if let Some((_, allowed)) = self.last.as_ref().filter(|(name, _)| name == topic) {
            return *allowed;
        }
        let allowed = self.principal.check(Access::Read, Kind::Topic, topic, &self.vhost).is_ok();
        self.last = Some((topic.clone(), allowed));
        allowed
    }
}
