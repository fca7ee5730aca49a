//! Compares the rights of two logins, so that a change that only grants access closes no connection.
//!
//! The patterns that are compiled from topic rules can only be compared for equality, so a login keeps the rules too.

use std::sync::Arc;

use super::{Action, Principal, Rights};
use crate::AMQ_TOPIC;
use crate::types::error::{Access, Kind};

impl Principal {
    /// Returns whether this principal has every tag of `earlier`, and certainly all its permissions in
    /// `vhost`. A changed pattern counts as a loss unless it now matches everything, or both are
    /// [globs](crate::NamePattern::from_globs) or come from topic rules.
    #[must_use]
    pub fn covers(&self, earlier: &Self, vhost: &str) -> bool {
        let new = self.rights();
        let old = earlier.rights();
        let keeps_objects =
            old.grant(vhost).is_none_or(|theirs| new.grant(vhost).is_some_and(|ours| ours.covers(theirs)));
        let keeps_keys = |exchange: &str| {
            new.topic_grant(vhost, exchange).is_none_or(|ours| match old.topic_grant(vhost, exchange) {
                Some(theirs) => ours.keys.covers(&theirs.keys),
                None => ours.allows(Access::Write, None) && ours.allows(Access::Read, None),
            })
        };
        let keeps_patterns =
            keeps_objects && new.topic_grants.iter().all(|grant| keeps_keys(&grant.exchange));
        let keeps_groups = new.own.as_ref().is_none_or(|own| own.covers(earlier.own_rights(), vhost));
        let keeps_topic_keys = new.has_topic_keys || !earlier.needs_topic_keys(vhost);
        (keeps_patterns || self.covers_rules(earlier, vhost))
            && ((keeps_groups && keeps_topic_keys) || earlier.is_anonymous_reader())
            && earlier.tags().iter().all(|tag| self.has_tag(tag))
    }

    /// Returns whether [`with_topic_keys`](Self::with_topic_keys) gives this user a right on `amq.topic`.
    fn needs_topic_keys(&self, vhost: &str) -> bool {
        let is_indirect = |access| {
            self.rights().pattern(access, Kind::Topic, vhost).is_some()
                && !self.may(Action::Use(access, Kind::Exchange, AMQ_TOPIC), vhost)
        };
        self.rights().has_topic_keys && [Access::Write, Access::Read].into_iter().any(is_indirect)
    }

    /// Records the rules, such as `read tele.#`, from which all of the user's permissions were compiled.
    #[must_use]
    pub fn with_topic_rules(mut self, rules: Arc<[String]>) -> Self {
        self.rights_mut().topic_rules = Some(rules);
        self
    }

    /// Returns the user's topic rules in the order in which they are checked.
    #[must_use]
    pub fn topic_rules(&self) -> Option<&[String]> {
        self.rights().topic_rules.as_deref()
    }

    /// Records the scopes from which all of the permissions of a user or token were compiled.
    #[must_use]
    pub fn with_scopes(mut self, scopes: Arc<[String]>) -> Self {
        self.rights_mut().scopes = Some(scopes);
        self
    }

    /// Returns the [scopes](Self::with_scopes) of a user or token.
    #[must_use]
    pub fn scopes(&self) -> Option<&[String]> {
        self.rights().scopes.as_deref()
    }

    /// Returns this login with its account's current topic rules or scopes, if they have changed and remove no access.
    /// The caller must set the [client id](Self::with_client_id) again.
    #[must_use]
    pub fn with_current_rules(&self, vhost: &str) -> Option<Self> {
        let source = if self.scopes().is_some() { Self::scopes } else { Self::topic_rules };
        let earlier = source(self)?;
        let current = self.current_rights()?;
        if source(&current)? == earlier || !current.covers(self, vhost) {
            return None;
        }
        let mut updated = self.clone().with_trust(current.trust());
        let are_partial = self.rights().are_partial;
        *updated.rights_mut() = Rights { are_partial, ..current.rights().clone() };
        Some(updated)
    }

    /// Returns whether both logins have topic rules, and these certainly allow all that those of `earlier` do.
    fn covers_rules(&self, earlier: &Self, vhost: &str) -> bool {
        let Some((new, old)) = self.topic_rules().zip(earlier.topic_rules()) else { return false };
        // With `{username}`, equal rules give different users different topics.
        self.name() == earlier.name()
            && self.may_enter(vhost)
            && keeps_access(new, old, "read")
            && keeps_access(new, old, "write")
    }
}

/// The first matching rule decides, so each rule that allowed `access` must remain, with no new `deny` before it.
fn keeps_access(new: &[String], old: &[String], access: &str) -> bool {
    old.iter().enumerate().all(|(old_index, rule)| {
        let Some(pattern) = allowed_pattern(rule, access) else { return true };
        let new_index = new.iter().position(|rule| allowed_pattern(rule, access) == Some(pattern));
        let is_new_deny = |rule: &String| rule.starts_with("deny") && !old[..old_index].contains(rule);
        new_index.is_some_and(|index| !new[..index].iter().any(is_new_deny))
    })
}

/// Returns the pattern of a rule that allows `access`. It is empty if the rule covers every topic.
fn allowed_pattern<'a>(rule: &'a str, access: &str) -> Option<&'a str> {
    let (effect, pattern) = rule.split_once(' ').unwrap_or((rule, ""));
    (effect == access || effect == "readwrite").then_some(pattern)
}
