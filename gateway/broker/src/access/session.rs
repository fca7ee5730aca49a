//! The rights of a client that has a stored session, and addresses topics as keys of `amq.topic`.

use std::sync::Arc;

use super::{AccessRules, Action, Principal};
use crate::AMQ_TOPIC;
use crate::types::error::{Access, Kind};
use crate::types::read_filter::ReadFilter;

#[derive(Debug)]
pub(super) struct SessionClient {
    id: Box<str>,
    /// The topic permission on `amq.topic` for this client, if it differs from the user's.
    keys: Option<Box<AccessRules>>,
}

impl Principal {
    /// Marks the login of a client that has a stored session in `vhost`, and uses no other vhost.
    ///
    /// `{client_id}` in its topic permission on `amq.topic` then matches exactly `client_id`. Its permission
    /// to write a topic also covers that key of `amq.topic`.
    #[must_use]
    pub fn with_client_id(mut self, client_id: &str, vhost: &str) -> Self {
        let grant = self.rights().topic_grant(vhost, AMQ_TOPIC);
        let keys = grant.and_then(|grant| grant.for_client(self.name(), vhost, client_id)).map(Box::new);
        self.client = Some(Arc::new(SessionClient { id: client_id.into(), keys }));
        self
    }

    /// Returns whether the topic permission contains `{client_id}`.
    #[must_use]
    pub fn depends_on_client_id(&self) -> bool {
        self.client_keys().is_some()
    }

    pub(crate) fn has_client_id(&self) -> bool {
        self.client.is_some()
    }

    pub(crate) fn client_id(&self) -> Option<&str> {
        self.client.as_ref().map(|client| &*client.id)
    }

    pub(super) fn client_keys(&self) -> Option<&AccessRules> {
        self.client.as_ref()?.keys.as_deref()
    }

    /// Returns the equivalent of [`may_receive`](Self::may_receive), unless that holds for every key, even
    /// without the public topics.
    pub(crate) fn read_filter(&self, vhost: &str) -> Option<ReadFilter> {
        let filter = self.key_filter(vhost);
        if let Some(own) = &self.rights().own
            && let Some(own) = own.key_filter(vhost)
        {
            return Some(filter.unwrap_or_else(ReadFilter::unrestricted).with_own(Some(own)));
        }
        filter
    }

    fn key_filter(&self, vhost: &str) -> Option<ReadFilter> {
        if self.may_receive_all(vhost) {
            return None;
        }
        let grant = self.rights().grant(vhost);
        let mut lists = Vec::<Vec<String>>::new();
        if !self.may(Action::UseName(Access::Read, Kind::Exchange, AMQ_TOPIC), vhost) {
            let names = grant.and_then(|grant| grant.pattern(Access::Read, Kind::Topic));
            lists.push(names.iter().map(ToString::to_string).collect());
        }
        let keys = match self.client_keys() {
            Some(keys) => Some(keys.pattern(Access::Read).map(ToString::to_string)),
            None => self
                .rights()
                .topic_grant(vhost, AMQ_TOPIC)
                .map(|grant| grant.read_pattern(self.name(), vhost)),
        };
        lists.extend(keys.map(Vec::from_iter));
        let rules = grant.into_iter().flat_map(|grant| grant.key_rules(Access::Read));
        let rules: Vec<_> = rules
            .filter(|rule| rule.exchanges.is_match(AMQ_TOPIC))
            .map(|rule| rule.keys.to_string())
            .collect();
        if !rules.is_empty() {
            lists.push(rules);
        }
        Some(ReadFilter::from_json(&serde_json::json!(lists)))
    }
}
