//! Topic permissions: restrictions on the routing keys that a user may use with an exchange.

use regex_lite::Regex;

use crate::types::error::Access;
use crate::types::name::Name;

/// Restricts the keys that a user may publish and bind with on one exchange. The user still needs the
/// permission on the exchange itself.
#[derive(Debug, Clone)]
pub struct TopicGrant {
    vhost: Name,
    exchange: Name,
    write: Option<Regex>,
    read: Option<Regex>,
}

impl TopicGrant {
    /// Creates a restriction for `vhost`, or for every vhost if it is `*`. `write` must match routing keys
    /// and `read` binding keys. `None` allows no key, and the empty pattern allows every key.
    #[must_use]
    pub fn new(vhost: Name, exchange: Name, write: Option<Regex>, read: Option<Regex>) -> Self {
        Self { vhost, exchange, write, read }
    }

    pub(super) fn applies_to(&self, vhost: &str, exchange: &str) -> bool {
        (self.vhost == vhost || self.vhost == "*") && self.exchange == exchange
    }

    /// Returns whether `key` is allowed, or every key if it is `None`.
    pub(super) fn allows(&self, access: Access, key: Option<&str>) -> bool {
        let pattern = if access == Access::Read { &self.read } else { &self.write };
        pattern.as_ref().is_some_and(|pattern| {
            pattern.as_str().is_empty() || key.is_some_and(|key| pattern.is_match(key))
        })
    }
}
