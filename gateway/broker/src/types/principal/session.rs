//! The rights of a client that has a stored session, and addresses topics as keys of `amq.topic`.

use std::sync::Arc;

use super::{Principal, ReadScope};
use crate::AMQ_TOPIC;
use crate::types::error::{Access, Kind};

impl Principal {
    /// Marks the login of a client that has a stored session in `vhost`, and uses no other vhost.
    ///
    /// `{client_id}` in its topic permission on `amq.topic` then matches exactly `client_id`, and `{username}`
    /// is one word, with a slash for each dot. Its permission to write a topic also covers that key of
    /// `amq.topic`.
    #[must_use]
    pub fn with_client_id(mut self, client_id: &str, vhost: &str) -> Self {
        let grant = self.topic_grant(vhost, AMQ_TOPIC);
        self.client_keys =
            grant.and_then(|grant| grant.for_client(self.name(), vhost, client_id)).map(Arc::new);
        self.has_client_id = true;
        self
    }

    pub(crate) fn has_client_id(&self) -> bool {
        self.has_client_id
    }

    /// Returns whether the user may receive a message that has this key on `amq.topic`.
    #[must_use]
    pub fn may_receive(&self, key: &str, vhost: &str) -> bool {
        (self.allows_name(Access::Read, Kind::Topic, key, vhost) || self.may_bind_topics(vhost))
            && self.allows_key(Access::Read, AMQ_TOPIC, Some(key), vhost)
    }

    /// Returns whether [`may_receive`](Self::may_receive) holds for every key.
    #[must_use]
    pub fn may_receive_all(&self, vhost: &str) -> bool {
        (self.read_scope(vhost) == ReadScope::Everything || self.may_bind_topics(vhost))
            && self.allows_key(Access::Read, AMQ_TOPIC, None, vhost)
    }

    /// Returns whether a session of the user may subscribe to a pattern. A wildcard needs only some read
    /// permission, because each delivery is checked.
    #[must_use]
    pub fn may_subscribe(&self, pattern: &str, vhost: &str) -> bool {
        match pattern.split('.').any(|word| matches!(word, "*" | "#")) {
            true => self.read_scope(vhost) != ReadScope::Nothing || self.may_bind_topics(vhost),
            false => self.may_receive(pattern, vhost),
        }
    }

    /// Returns whether the user may publish to the sessions that subscribe to this key.
    pub(crate) fn may_send_to_sessions(&self, key: &str, vhost: &str) -> bool {
        let allows = |kind, name| self.allows_name(Access::Write, kind, name, vhost);
        (allows(Kind::Topic, key) || allows(Kind::Exchange, AMQ_TOPIC))
            && self.allows_key(Access::Write, AMQ_TOPIC, Some(key), vhost)
    }

    fn may_bind_topics(&self, vhost: &str) -> bool {
        self.allows_name(Access::Read, Kind::Exchange, AMQ_TOPIC, vhost)
    }
}
