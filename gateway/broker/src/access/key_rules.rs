//! Restrictions of routing keys that select exchanges by a pattern, as the scopes of RabbitMQ's tokens do.

use super::grant::Grant;
use crate::AMQ_TOPIC;
use crate::access::name_pattern::NamePattern;
use crate::types::error::{Access, Kind};

#[derive(Debug, Clone)]
pub(super) struct KeyRule {
    /// Whether the rule is for binding keys rather than routing keys.
    pub(super) is_read: bool,
    pub(super) exchanges: NamePattern,
    pub(super) keys: NamePattern,
}

impl Grant {
    /// Allows `keys` on `exchanges`: binding keys for `Read`, and otherwise routing keys. An exchange that
    /// any rule matches allows only the keys of such rules. On `amq.topic`, they also apply to topic names.
    ///
    /// If an access has rules, they must match every exchange on which the grant gives that access.
    #[must_use]
    pub fn with_key_rule(mut self, access: Access, exchanges: NamePattern, keys: NamePattern) -> Self {
        self.key_rules.push(KeyRule { is_read: access == Access::Read, exchanges, keys });
        self
    }

    pub(super) fn key_rules(&self, access: Access) -> impl Iterator<Item = &KeyRule> {
        self.key_rules.iter().filter(move |rule| rule.is_read == (access == Access::Read))
    }

    /// Returns whether `key` is allowed, or every key if it is `None`.
    pub(super) fn allows_key(&self, access: Access, exchange: &str, key: Option<&str>) -> bool {
        let mut rules = self.key_rules(access).filter(|rule| rule.exchanges.is_match(exchange)).peekable();
        rules.peek().is_none()
            || rules.any(|rule| rule.keys.matches_all() || key.is_some_and(|key| rule.keys.is_match(key)))
    }

    /// Returns whether these rules certainly allow every key that `other` does.
    pub(super) fn covers_keys(&self, other: &Self, access: Access) -> bool {
        let ours = || self.key_rules(access);
        if ours().next().is_none() {
            return true;
        }
        let keeps_exchanges = match other.key_rules(access).next() {
            Some(_) => other.key_rules(access).all(|theirs| {
                ours().any(|rule| rule.exchanges.covers(&theirs.exchanges) && rule.keys.covers(&theirs.keys))
            }),
            None => other.pattern(access, Kind::Exchange).is_none_or(|theirs| {
                ours().any(|rule| rule.exchanges.covers(theirs) && rule.keys.matches_all())
            }),
        };
        let is_for_topics = |rule: &KeyRule| rule.exchanges.is_match(AMQ_TOPIC);
        let keeps_topics = !ours().any(is_for_topics)
            || other.key_rules(access).any(is_for_topics)
            || other
                .pattern(access, Kind::Topic)
                .is_none_or(|theirs| ours().any(|rule| is_for_topics(rule) && rule.keys.covers(theirs)));
        keeps_exchanges && keeps_topics
    }
}
