//! The permission checks that plugins call. Each asks for one [`Action`].

use super::{Action, Principal};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;

impl Principal {
    /// Returns whether the user has a grant in the vhost.
    #[must_use]
    pub fn may_enter(&self, vhost: &str) -> bool {
        self.may(Action::Enter, vhost)
    }

    /// Checks that the user has a grant in the vhost.
    ///
    /// # Errors
    /// `Forbidden` otherwise.
    pub fn check_vhost(&self, vhost: &Name) -> Result<(), BrokerError> {
        self.authorize(Action::Enter, vhost)
    }

    /// Checks a permission. Patterns match the default exchange as `amq.default`. Reading or writing a topic
    /// also needs the topic permission on `amq.topic`, with the topic's name as the key.
    ///
    /// # Errors
    /// Returns `Forbidden` if no grant in the vhost allows the access, or if the queue is internal.
    pub fn check(&self, access: Access, kind: Kind, name: &Name, vhost: &Name) -> Result<(), BrokerError> {
        // Some callers try several permissions for each message, so the error shares the name instead of copying it.
        if self.may(Action::Use(access, kind, name), vhost) {
            Ok(())
        } else {
            Err(self.forbidden(access, kind, name, vhost))
        }
    }

    /// Checks a routing or binding key against the topic permissions of `exchange`. A `key` of `None`
    /// requires every key, for a route that forwards messages with their own keys.
    ///
    /// # Errors
    /// `Forbidden` if the user has a topic permission for the exchange, and it does not allow the key.
    pub fn check_key(
        &self,
        access: Access,
        exchange: &str,
        key: Option<&Name>,
        vhost: &Name,
    ) -> Result<(), BrokerError> {
        self.authorize(Action::UseKey(access, exchange, key.map(Name::as_str)), vhost)
    }

    /// Returns whether the user has a write pattern in the vhost, other than RabbitMQ's `^$` for none.
    #[must_use]
    pub fn may_write(&self, vhost: &str) -> bool {
        self.may(Action::WriteAny, vhost)
    }

    /// Checks that a login that may publish to `topic` may also change its retained message.
    pub fn check_retain(&self, topic: &Name, vhost: &Name) -> Result<(), BrokerError> {
        self.authorize(Action::Retain(topic), vhost)
    }

    /// Checks that a subscription to these topic patterns can deliver anything. Only permissions that are
    /// [globs](crate::NamePattern::from_globs) are analysed, and others are assumed to match.
    ///
    /// # Errors
    /// `Forbidden` if no pattern matches any topic that the user may read.
    pub fn check_patterns(&self, patterns: &[Name], vhost: &Name) -> Result<(), BrokerError> {
        match patterns.split_first() {
            Some((first, others))
                if !others.iter().any(|other| self.may(Action::ReadSomeTopics(other), vhost)) =>
            {
                self.authorize(Action::ReadSomeTopics(first), vhost)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the user may read every topic that a pattern matches. Of the permissions that
    /// exclude some names, only prefixes and [globs](crate::NamePattern::from_globs) are analysed.
    ///
    /// # Errors
    /// `Forbidden` unless that is certain.
    pub fn check_whole_pattern(&self, pattern: &Name, vhost: &Name) -> Result<(), BrokerError> {
        self.authorize(Action::ReadAllTopics(pattern), vhost)
    }

    /// Checks that the user may be a member of a consumer group.
    ///
    /// # Errors
    /// `Forbidden` if the user may not read the topic, reads it only through a browser scope or because it is
    /// public, or the group is [private](crate::ReservedNames::is_private_group).
    pub fn check_group(&self, topic: &Name, group: &str, vhost: &Name) -> Result<(), BrokerError> {
        self.authorize(Action::JoinGroup(topic, group), vhost)
    }

    /// Returns whether the user may receive a message that has this key on `amq.topic`.
    #[must_use]
    pub fn may_receive(&self, key: &str, vhost: &str) -> bool {
        self.may(Action::Receive(Some(key)), vhost)
    }

    /// Returns whether [`may_receive`](Self::may_receive) holds for every key.
    #[must_use]
    pub fn may_receive_all(&self, vhost: &str) -> bool {
        self.may(Action::Receive(None), vhost)
    }

    /// Returns whether a session of the user may subscribe to a pattern. A wildcard needs only to be able to
    /// match a readable topic, because each delivery is checked.
    #[must_use]
    pub fn may_subscribe(&self, pattern: &str, vhost: &str) -> bool {
        self.may(Action::SubscribeSession(pattern), vhost)
    }

    /// Like [`may_subscribe`](Self::may_subscribe), with the error.
    pub fn check_subscription(&self, pattern: &str, vhost: &Name) -> Result<(), BrokerError> {
        self.authorize(Action::SubscribeSession(pattern), vhost)
    }

    /// Returns whether lists show the object to this user, which requires any permission on it or a monitoring tag.
    #[must_use]
    pub fn may_see(&self, kind: Kind, name: &str, vhost: &str) -> bool {
        self.may(Action::See(kind, name), vhost)
    }

    /// Returns `true` if [`may_see`](Self::may_see) holds for every topic name in the vhost.
    #[must_use]
    pub fn may_see_all_topics(&self, vhost: &str) -> bool {
        self.may(Action::SeeAllTopics, vhost)
    }
}
