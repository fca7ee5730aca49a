//! Job webhooks, which post job events to URLs that clients register.
//!
//! One task per vhost owns the webhooks. It executes their commands, persists them in the key-value store,
//! and watches jobs while any of them is enabled. Delivery counters and undelivered events are not persisted.

mod backlog;
mod command;
mod delivery;
mod migration;
mod service;
mod url;

pub(crate) use command::{WebhookCommand, WebhookResult};
use framegate_adaptor_api::state::Owner;
use framegate_adaptor_api::store::Record;
use framegate_broker::{Access, BrokerError, Kind, Name, Principal};
use serde::{Deserialize, Serialize};
pub(crate) use service::Webhooks;

/// The queue in which 0.1.0 stored webhooks. Permissions on its name still govern the webhook commands.
pub(crate) const LEGACY_QUEUE: &str = "framegate/webhooks/jobs";
/// The events that a webhook can subscribe to.
pub(crate) const EVENTS: [&str; 5] =
    ["job.pushed", "job.started", "job.completed", "job.failed", "job.progress"];

/// A webhook. The field names are part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Webhook {
    pub(crate) id: String,
    pub(crate) url: String,
    pub(crate) events: Vec<String>,
    /// Restricts events to one queue.
    pub(crate) queue: Option<String>,
    /// The HMAC signing key.
    pub(crate) secret: Option<String>,
    pub(crate) created_ms: u64,
    pub(crate) enabled: bool,
    /// `None` in records written by 0.1.0.
    #[serde(default, rename = "owner")]
    pub(crate) creator: Option<Creator>,
}

/// The user who added a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Creator {
    #[serde(flatten)]
    pub(crate) owner: Owner,
    /// The user's read permission at that time, which limits the queues whose events are sent.
    pub(crate) read_pattern: String,
}

impl Record for Webhook {
    const NAMESPACE: &'static str = crate::adaptor::ADAPTOR;
    const PREFIX: &'static str = "webhook/";

    fn key(&self) -> String {
        self.id.clone()
    }
}

impl Webhook {
    /// Whether the user may list, change and remove this webhook.
    fn is_managed_by(&self, principal: &Principal, vhost: &Name) -> bool {
        match &self.creator {
            Some(Creator { owner, .. }) => {
                owner.may_manage(principal)
                    && (!principal.has_partial_rights() || self.is_readable_by(principal, vhost))
            }
            None => principal.has_tag("administrator") || self.is_readable_by(principal, vhost),
        }
    }

    /// Whether the user may list this webhook, and thus see its URL in events.
    pub(crate) fn is_visible_to(&self, principal: &Principal, vhost: &Name) -> bool {
        authorize(principal, Access::Read, vhost).is_ok() && self.is_managed_by(principal, vhost)
    }

    /// Whether the user can certainly read all the events that this webhook sends.
    fn is_readable_by(&self, principal: &Principal, vhost: &Name) -> bool {
        match (principal.read_pattern(vhost), &self.queue) {
            (Some(""), _) => true,
            (_, Some(queue)) => Name::job_queue(queue)
                .is_ok_and(|queue| principal.check(Access::Read, Kind::Queue, &queue, vhost).is_ok()),
            (pattern, None) => {
                self.creator.as_ref().is_some_and(|creator| pattern == Some(creator.read_pattern.as_str()))
            }
        }
    }

    /// The principal that events are checked against before they are sent.
    fn reader(&self, vhost: &Name) -> Principal {
        let pattern = self.creator.as_ref().map_or("", |creator| &creator.read_pattern);
        Principal::reader(Name::from_static(LEGACY_QUEUE), vhost.clone(), pattern)
    }

    fn accepts(&self, event: &str, queue: &str) -> bool {
        self.enabled
            && self.events.iter().any(|filter| filter == event)
            && self.queue.as_deref().is_none_or(|filter| filter == queue)
    }
}

/// Checks the user's permission patterns against the name that governs webhooks.
fn authorize(principal: &Principal, access: Access, vhost: &Name) -> Result<(), BrokerError> {
    // A check as a queue would always deny this internal name, and one as a topic would apply topic
    // permissions. A group uses the same patterns without either.
    let mut result = principal.check(access, Kind::Group, &Name::from_static(LEGACY_QUEUE), vhost);
    if let Err(BrokerError::Forbidden { kind, .. }) = &mut result {
        *kind = Kind::Queue;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ownerless_webhook_is_accessible_to_queue_readers() {
        let stored =
            r#"{"id":"1","url":"u","events":[],"queue":"a.q","secret":null,"created_ms":0,"enabled":true}"#;
        let webhook: Webhook = serde_json::from_str(stored).unwrap();
        let vhost = Name::from_static("/");
        let managers = |webhook: &Webhook| {
            ["", "^a", "^b"].map(|pattern| {
                webhook.is_managed_by(
                    &Principal::reader(Name::from_static("user"), vhost.clone(), pattern),
                    &vhost,
                )
            })
        };
        assert_eq!(managers(&webhook), [true, true, false]);
        assert_eq!(webhook.reader(&vhost).read_pattern("/"), Some(""));
        assert_eq!(managers(&Webhook { queue: None, ..webhook }), [true, false, false]);
    }
}
