//! Topic permissions: restrictions on the routing keys that a user may use with an exchange.
//!
//! On `amq.topic`, `{username}` is always one word, so that the topics of `ann.lee` do not lie within those of `ann`.
//! Each `.` of the name becomes `/`, and `/`, `*`, `#` and `~` become `~2F`, `~2A`, `~23` and `~7E`. Other exchanges
//! use the name unchanged, as RabbitMQ always does.
//!
//! Unlike in RabbitMQ, a topic permission on `amq.topic` also covers streams.

use std::sync::{Arc, Mutex};

use crate::AMQ_TOPIC;
use crate::access::AccessRules;
use crate::access::name_pattern::NamePattern;
use crate::lock::LockExt as _;
use crate::types::error::Access;
use crate::types::name::Name;

const USERNAME: &str = "{username}";
const VHOST: &str = "{vhost}";
const CLIENT_ID: &str = "{client_id}";
/// The number of vhosts for which a grant keeps its compiled expansions.
const EXPANSIONS_MAX: usize = 64;

/// Restricts the keys that a user may publish and bind with on one exchange. The user still needs the
/// permission on the exchange itself. A restriction of `amq.topic` also applies to the names of topics.
///
/// In a pattern, `{username}` and `{vhost}` match exactly the name of the user and of the vhost. On `amq.topic`,
/// `{client_id}` matches the [id of a session](crate::Principal::with_client_id), and `{username}` is always one
/// word: each `.` of the name becomes `/`, and `/`, `*`, `#` and `~` become `~` and their hexadecimal code.
#[derive(Debug, Clone)]
pub struct TopicGrant {
    pub(super) vhost: Name,
    pub(super) exchange: Name,
    pub(super) keys: AccessRules,
    /// `None` if the patterns have no variables.
    expansions: Option<Arc<Mutex<Vec<Expansion>>>>,
}

/// The patterns of a grant for one user and vhost.
#[derive(Debug)]
struct Expansion {
    user: Box<str>,
    vhost: Box<str>,
    keys: AccessRules,
}

impl TopicGrant {
    /// Creates a restriction for `vhost`, or for every vhost if it is `*`. `write` must match routing keys
    /// and `read` binding keys. `None` allows no key, and the empty pattern allows every key.
    #[must_use]
    pub fn new(vhost: Name, exchange: Name, write: Option<NamePattern>, read: Option<NamePattern>) -> Self {
        let expansions = write.iter().chain(&read).any(has_variables).then(Arc::default);
        Self { vhost, exchange, keys: AccessRules::new(None, write, read), expansions }
    }

    pub(super) fn with_rules(vhost: Name, exchange: Name, keys: &AccessRules) -> Self {
        let pattern = |access| keys.pattern(access).cloned();
        Self::new(vhost, exchange, pattern(Access::Write), pattern(Access::Read))
    }

    pub(super) fn applies_to(&self, vhost: &str, exchange: &str) -> bool {
        (self.vhost == vhost || self.vhost == "*") && self.exchange == exchange
    }

    /// Returns whether `key` is allowed, or every key if it is `None`. Variables are not expanded.
    pub(super) fn allows(&self, access: Access, key: Option<&str>) -> bool {
        allows(&self.keys, access, key)
    }

    /// Returns the patterns for one client, or `None` if they are the same as for the user's other logins.
    pub(super) fn for_client(&self, user: &str, vhost: &str, client_id: &str) -> Option<AccessRules> {
        let patterns = [Access::Write, Access::Read].map(|access| self.keys.pattern(access));
        if !patterns.iter().flatten().any(|pattern| pattern.as_str().contains(CLIENT_ID)) {
            return None;
        }
        let [write, read] = patterns.map(|pattern| {
            let text = pattern?.as_str().replace(CLIENT_ID, &escape(client_id));
            NamePattern::new(&self.substitute(&text, user, vhost)).ok()
        });
        Some(AccessRules::new(None, write, read))
    }

    /// Returns the text of the read pattern, with the variables expanded for a user and vhost.
    pub(super) fn read_pattern(&self, user: &str, vhost: &str) -> Option<String> {
        self.keys.pattern(Access::Read).map(|pattern| self.substitute(pattern.as_str(), user, vhost))
    }

    /// Like `allows`, with the variables expanded for a user and vhost.
    pub(super) fn allows_user(&self, user: &str, vhost: &str, access: Access, key: Option<&str>) -> bool {
        let Some(expansions) = &self.expansions else { return self.allows(access, key) };
        let mut expansions = expansions.locked();
        let keys = match expansions.iter().find(|known| *known.user == *user && *known.vhost == *vhost) {
            Some(known) => known.keys.clone(),
            None => {
                let expand = |access| self.expand(self.keys.pattern(access)?, user, vhost);
                let keys = AccessRules::new(None, expand(Access::Write), expand(Access::Read));
                if expansions.len() == EXPANSIONS_MAX {
                    expansions.remove(0);
                }
                expansions.push(Expansion { user: user.into(), vhost: vhost.into(), keys: keys.clone() });
                keys
            }
        };
        drop(expansions);
        allows(&keys, access, key)
    }

    /// Substitutes the variables. Returns `None`, which allows no key, if the result does not compile.
    fn expand(&self, pattern: &NamePattern, user: &str, vhost: &str) -> Option<NamePattern> {
        if !has_variables(pattern) {
            return Some(pattern.clone());
        }
        NamePattern::new(&self.substitute(pattern.as_str(), user, vhost)).ok()
    }

    fn substitute(&self, pattern: &str, user: &str, vhost: &str) -> String {
        // Escaping also keeps a user whose name contains `{vhost}` from being substituted again.
        let user = if self.exchange == AMQ_TOPIC { escape(&to_word(user)) } else { escape(user) };
        pattern.replace(USERNAME, &user).replace(VHOST, &escape(vhost))
    }
}

pub(super) fn allows(keys: &AccessRules, access: Access, key: Option<&str>) -> bool {
    let pattern = keys.pattern(if access == Access::Read { access } else { Access::Write });
    pattern.is_some_and(|pattern| pattern.matches_all() || key.is_some_and(|key| pattern.is_match(key)))
}

fn has_variables(pattern: &NamePattern) -> bool {
    pattern.as_str().contains(USERNAME) || pattern.as_str().contains(VHOST)
}

/// Returns a user's name as one word of a key, which no other name shares. As two words, `ann.lee` would lie
/// within the topics of `ann`. MQTT swaps `/` and `.`, so its clients write such a name unchanged.
fn to_word(user: &str) -> String {
    let encode = |c: char| match c {
        '.' => "/".to_owned(),
        '/' | '*' | '#' | '~' => format!("~{:02X}", u32::from(c)),
        other => other.to_string(),
    };
    user.chars().map(encode).collect()
}

/// Returns a pattern that matches `literal`, also inside a character class and in verbose mode.
fn escape(literal: &str) -> String {
    let escape = |c: char| match c.is_alphanumeric() {
        true => c.to_string(),
        false => format!(r"\x{{{:x}}}", u32::from(c)),
    };
    literal.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(pattern: &str, user: &str, vhost: &str, key: &str) -> bool {
        let any = Name::from_static("*");
        let exchange = Name::from_static("logs");
        let grant = TopicGrant::new(any, exchange, NamePattern::new(pattern).ok(), None);
        // Another user's expansion must not be reused.
        grant.allows_user("other", "other", Access::Write, Some(key));
        grant.allows_user(user, vhost, Access::Write, Some(key))
    }

    #[test]
    fn variables_match_exactly_the_user_and_the_vhost() {
        for (pattern, user, vhost, allowed, refused) in [
            (r"^{username}\.", "ann", "/", "ann.a", "bob.a"),
            (r"^{username}\.", "a.n", "/", "a.n.a", "ann.a"),
            (r"^{username}\.", ".*|", "/", ".*|.a", "bob.a"),
            (r"^{username}$", "{vhost}", "shop", "{vhost}", "shop"),
            (r"^{vhost}-{username}$", "zoë (x)", "a+b", "a+b-zoë (x)", "aab-zoë x"),
            (r"^(?!{username}\.)", "ann", "/", "bob.a", "ann.a"),
            (r"^[{username}]$", "a-z", "/", "-", "m"),
            (r"^{username}\.{client_id}$", "ann", "/", "ann.{client_id}", "ann.1"),
        ] {
            assert!(allows(pattern, user, vhost, allowed), "{pattern} {allowed}");
            assert!(!allows(pattern, user, vhost, refused), "{pattern} {refused}");
        }
    }
}
