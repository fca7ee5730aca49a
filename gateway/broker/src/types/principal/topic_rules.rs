//! Compares the topic rules of two logins, so that a change that only grants access closes no connection.
//!
//! The patterns that are compiled from the rules enforce them, but can only be compared for equality.

use std::sync::Arc;

use super::Principal;

impl Principal {
    /// Records the rules, such as `read tele.#`, from which all of the user's permissions were compiled.
    #[doc(hidden)]
    #[must_use]
    pub fn with_topic_rules(mut self, rules: Arc<[String]>) -> Self {
        Arc::make_mut(&mut self.inner).terms.topic_rules = Some(rules);
        self
    }

    /// Returns the user's topic rules in the order in which they are checked.
    #[doc(hidden)]
    #[must_use]
    pub fn topic_rules(&self) -> Option<&[String]> {
        self.inner.terms.topic_rules.as_deref()
    }

    /// Returns this login with its user's current topic rules, if they have changed and remove no access.
    /// The caller must set the [client id](Self::with_client_id) again.
    #[doc(hidden)]
    #[must_use]
    pub fn with_current_rules(&self, vhost: &str) -> Option<Self> {
        let rules = self.topic_rules()?;
        let current = self.current_rights()?;
        if current.topic_rules()? == rules || !current.covers(self, vhost) {
            return None;
        }
        let mut updated = self.clone();
        let inner = Arc::make_mut(&mut updated.inner);
        inner.grants.clone_from(&current.inner.grants);
        inner.topic_grants.clone_from(&current.inner.topic_grants);
        inner.terms.topic_rules.clone_from(&current.inner.terms.topic_rules);
        Some(updated)
    }

    /// Returns whether both logins have topic rules, and these certainly allow all that those of `earlier` do.
    pub(super) fn covers_rules(&self, earlier: &Self, vhost: &str) -> bool {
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
