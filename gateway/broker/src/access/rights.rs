//! What a login was granted. The rules that apply these rights are in `decision.rs`.

use std::sync::Arc;

use super::{AccessRules, Grant, Principal};
use crate::access::name_pattern::NamePattern;
use crate::access::topic_grant::TopicGrant;
use crate::types::error::{Access, Kind};
use crate::types::name::Name;

#[derive(Debug, Clone, Default)]
pub(super) struct Rights {
    pub(super) tags: Vec<Name>,
    pub(super) grants: Vec<Grant>,
    pub(super) topic_grants: Vec<TopicGrant>,
    /// The vhosts to which no grant applies, not even that for `*`.
    pub(super) excluded_vhosts: Vec<Box<str>>,
    pub(super) has_topic_keys: bool,
    pub(super) hides_presence: bool,
    pub(super) are_partial: bool,
    /// The login without public topics and browser scopes, if it has any.
    pub(super) own: Option<Principal>,
    /// The source of the permissions, if they were compiled from topic rules.
    pub(super) topic_rules: Option<Arc<[String]>>,
    /// The source of the permissions, if they were compiled from the scopes of a user or token.
    pub(super) scopes: Option<Arc<[String]>>,
}

impl Rights {
    pub(super) fn grant(&self, vhost: &str) -> Option<&Grant> {
        if self.excluded_vhosts.iter().any(|excluded| **excluded == *vhost) {
            return None;
        }
        self.grants.iter().find(|grant| grant.vhost == *vhost || grant.vhost == "*")
    }

    pub(super) fn pattern(&self, access: Access, kind: Kind, vhost: &str) -> Option<&NamePattern> {
        self.grant(vhost)?.pattern(access, kind)
    }

    pub(super) fn topic_grant(&self, vhost: &str, exchange: &str) -> Option<&TopicGrant> {
        self.topic_grants.iter().find(|grant| grant.applies_to(vhost, exchange))
    }

    fn exclude_vhost(&mut self, vhost: &str) {
        self.excluded_vhosts.push(vhost.into());
        if let Some(own) = &mut self.own {
            own.rights_mut().exclude_vhost(vhost);
        }
    }
}

impl Principal {
    /// The user's tags.
    #[must_use]
    pub fn tags(&self) -> &[Name] {
        &self.rights().tags
    }

    /// Returns whether the user has a tag, such as `administrator` or `monitoring`.
    #[must_use]
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags().iter().any(|own| own == tag)
    }

    pub(super) fn is_administrator(&self) -> bool {
        self.has_tag("administrator")
    }

    /// Whether the user has the tag `administrator` or `monitoring`.
    #[must_use]
    pub fn may_monitor(&self) -> bool {
        self.is_administrator() || self.has_tag("monitoring")
    }

    /// The regular expression of the read permission on a vhost's queues. It is empty if all are readable,
    /// and `None` if none is.
    #[must_use]
    pub fn read_pattern(&self, vhost: &str) -> Option<&str> {
        let pattern = self.rights().pattern(Access::Read, Kind::Queue, vhost)?;
        Some(if pattern.matches_all() { "" } else { pattern.as_str() })
    }

    /// Sets the user's topic permissions. The first one that names an exchange applies to it.
    #[must_use]
    pub fn with_topic_grants(mut self, grants: Vec<TopicGrant>) -> Self {
        self.rights_mut().topic_grants = grants;
        self
    }

    /// Returns whether [`check_key`](Self::check_key) can refuse a key in the vhost.
    pub(crate) fn has_key_rules(&self, vhost: &str) -> bool {
        let rights = self.rights();
        !rights.topic_grants.is_empty()
            || rights.grant(vhost).is_some_and(|grant| !grant.key_rules.is_empty())
    }

    /// Lets the user publish to and bind `amq.topic` without a permission on that exchange, with keys that
    /// match only topics on which the user has the permission.
    #[must_use]
    pub fn with_topic_keys(mut self) -> Self {
        self.rights_mut().has_topic_keys = true;
        self
    }

    /// Sets the rights that the user has apart from reading public topics. Only they admit it to consumer groups.
    #[must_use]
    pub fn with_own_rights(mut self, own: Self) -> Self {
        self.rights_mut().own = Some(own);
        self
    }

    /// Returns the user without its right to read public topics, and without its browser scopes.
    #[must_use]
    pub fn own_rights(&self) -> &Self {
        self.rights().own.as_ref().unwrap_or(self)
    }

    /// Marks a login that shares its objects with other logins, which may have more rights. The JWTs of one
    /// subject are an example.
    #[must_use]
    pub fn with_partial_rights(mut self) -> Self {
        self.rights_mut().are_partial = true;
        self
    }

    /// Returns whether the login needs the permissions of an object that it owns even to see or delete it,
    /// because it has [partial rights](Self::with_partial_rights) and is not an administrator. Other owners may
    /// remove what they can no longer use.
    #[must_use]
    pub fn has_partial_rights(&self) -> bool {
        self.rights().are_partial && !self.is_administrator()
    }

    /// Keeps the login from learning who subscribes to the topics that it may read.
    #[must_use]
    pub fn without_presence(mut self) -> Self {
        self.rights_mut().hides_presence = true;
        self
    }

    /// Lets the user enter every vhost, without any new permission on its objects. A user who
    /// [may monitor](Self::may_monitor) then sees the objects of all vhosts in lists.
    #[must_use]
    pub fn with_all_vhosts(mut self) -> Self {
        self.rights_mut().grants.push(Grant::new(Name::from_static("*"), AccessRules::default()));
        self
    }

    /// Removes every permission in `vhost`. Returns `None` if that was the login's last vhost.
    #[must_use]
    pub fn without_vhost(mut self, vhost: &str) -> Option<Self> {
        if !self.may_enter(vhost) {
            return Some(self);
        }
        self.rights_mut().exclude_vhost(vhost);
        self.rights().grants.iter().any(|grant| self.may_enter(&grant.vhost)).then_some(self)
    }
}
