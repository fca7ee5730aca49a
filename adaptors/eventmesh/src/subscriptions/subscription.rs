//! An HTTP client's subscription, and the consumer group that implements it.

use std::sync::Arc;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::store::Record;
use framegate_broker::{
    BrokerError, Distribution, Envelope, Filter, GroupSpec, GroupStart, KeySource, Member, Name,
};
use framegate_frame::{Frame, names};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::groups;
use crate::limits::CLIENT_ID_BYTES_MAX;

/// The default groups of the load-balancing modes.
const SHARED: &str = "eventmesh";
const SHARED_STICKY: &str = "eventmesh.sticky";

/// How events are distributed among subscribers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Mode {
    /// Round robin.
    LoadBalance,
    /// Events with the same `partitionkey` go to the same subscriber.
    LoadBalanceSticky,
    /// Every subscriber.
    Broadcast,
    /// Every subscriber whose filter matches.
    Multicast,
}

/// Attribute values that an event must match exactly.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EventFilter {
    #[serde(rename = "type")]
    kind: Option<String>,
    subject: Option<String>,
}

/// Applies a filter to the event that the subscriber would receive.
struct MemberFilter {
    filter: EventFilter,
    converter: Converter,
}

impl Filter for MemberFilter {
    fn matches(&self, _envelope: &Envelope, frame: &Frame) -> bool {
        self.filter.matches(&self.converter.unwrap_event(frame))
    }

    fn describe(&self) -> String {
        serde_json::to_string(&self.filter).unwrap_or_default()
    }
}

impl EventFilter {
    fn matches(&self, frame: &Frame) -> bool {
        let matches = |value: &Option<String>, name| value.is_none() || value.as_deref() == frame.attr(name);
        matches(&self.kind, names::TYPE) && matches(&self.subject, names::SUBJECT)
    }
}

/// Identifies a client. Client IDs are scoped to their user.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ClientKey {
    pub(crate) user: String,
    #[serde(rename = "clientId")]
    pub(crate) client: String,
}

/// A stored subscription. The serialized names are part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) id: String,
    #[serde(flatten)]
    pub(crate) client_key: ClientKey,
    /// The user's account id. Releases 0.1.0 and 0.1.1 did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<u64>,
    pub(crate) topic: String,
    pub(crate) mode: Mode,
    /// The consumer group, if not the mode's default.
    group: Option<String>,
    filter: Option<EventFilter>,
}

/// The queue in which version 0.1.0 stored these records.
pub(crate) const LEGACY_QUEUE: &str = "framegate.eventmesh.subscriptions";

impl Record for Subscription {
    const NAMESPACE: &'static str = crate::store::NAMESPACE;
    const PREFIX: &'static str = "subscription/";
    const LEGACY_QUEUE: Option<&'static str> = Some(LEGACY_QUEUE);

    /// Keys a subscription by client and topic, so that a new one atomically replaces the old one.
    fn key(&self) -> String {
        serde_json::json!([self.client_key.user, self.client_key.client, self.topic]).to_string()
    }
}

/// The body of `POST /events/subscribe`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SubscribeRequest {
    #[serde(rename = "clientId")]
    client: String,
    topic: String,
    mode: String,
    group: Option<String>,
    filter: Option<EventFilter>,
    from: Option<String>,
    pub(crate) accept: Option<IgnoredAny>,
}

impl SubscribeRequest {
    pub(crate) fn with_client(self, client: &str) -> Self {
        Self { client: client.to_owned(), ..self }
    }

    /// Validates the request. Returns the subscription and the start position for a new group.
    pub(crate) fn validate(self, user: &str, id: String) -> Result<(Subscription, GroupStart), String> {
        if self.client.is_empty() || self.topic.is_empty() || self.mode.is_empty() {
            return Err("missing clientId/topic/mode".to_owned());
        }
        if self.client.len() > CLIENT_ID_BYTES_MAX {
            return Err(format!("clientId is longer than {CLIENT_ID_BYTES_MAX} bytes"));
        }
        let mode = match self.mode.as_str() {
            "LOAD_BALANCE" => Mode::LoadBalance,
            "LOAD_BALANCE_STICKY" => Mode::LoadBalanceSticky,
            "BROADCAST" => Mode::Broadcast,
            "MULTICAST" => Mode::Multicast,
            other => {
                let modes = "LOAD_BALANCE, LOAD_BALANCE_STICKY, BROADCAST or MULTICAST";
                return Err(format!("mode '{other}' must be {modes}"));
            }
        };
        let start = match self.from.as_deref() {
            None | Some("latest") => GroupStart::Latest,
            Some("earliest") => GroupStart::Earliest,
            Some(other) => return Err(format!("from '{other}' must be latest or earliest")),
        };
        if self.filter.is_some() && mode != Mode::Multicast {
            return Err("filter requires mode MULTICAST".to_owned());
        }
        let client_key = ClientKey { user: user.to_owned(), client: self.client };
        let topic = self.topic;
        let group = self.group;
        let filter = self.filter;
        let subscription = Subscription { id, client_key, account: None, topic, mode, group, filter };
        // Check that the topic and group names are valid.
        subscription.group(start).map_err(|error| error.to_string())?;
        Ok((subscription, start))
    }
}

impl Subscription {
    /// Compares all fields except the ID.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        *self == Self { id: self.id.clone(), ..other.clone() }
    }

    /// Whether the subscription has its own group, which is deleted with it.
    pub(crate) fn is_exclusive(&self) -> bool {
        matches!(self.mode, Mode::Broadcast | Mode::Multicast)
    }

    pub(crate) fn group(&self, start: GroupStart) -> Result<GroupSpec, BrokerError> {
        let exclusive =
            || format!("{}{}.{}", groups::CLIENT_PREFIX, self.client_key.user, self.client_key.client);
        let (name, distribution) = match self.mode {
            Mode::LoadBalance => (self.shared(SHARED), Distribution::LoadBalance),
            Mode::LoadBalanceSticky => {
                let key = KeySource::Attribute(Name::from_static(names::PARTITIONKEY));
                (self.shared(SHARED_STICKY), Distribution::Sticky(key))
            }
            Mode::Broadcast => (exclusive(), Distribution::LoadBalance),
            Mode::Multicast => (exclusive(), Distribution::Filtered),
        };
        let group = groups::group(&Name::topic(&self.topic)?, Name::declared(&name)?)?;
        Ok(GroupSpec { start, distribution, ..group })
    }

    /// Checks the permissions that subscribing needs.
    pub(crate) fn check_permissions(&self, client: &Client) -> Result<(), BrokerError> {
        let group = self.group(GroupStart::Latest)?;
        if self.is_exclusive() {
            // Polls join the client's own group, which a topic that is merely public does not allow.
            groups::as_subscriber(client).principal.check_group(&group.topic, &group.name, &client.vhost)
        } else {
            client.principal.check_group(&group.topic, &group.name, &client.vhost)
        }
    }

    pub(crate) fn has_ignored_group(&self) -> bool {
        self.group.is_some() && self.is_exclusive()
    }

    fn shared(&self, default: &str) -> String {
        self.group.clone().unwrap_or_else(|| default.to_owned())
    }

    pub(crate) fn member(&self, converter: &Converter) -> Result<Member, BrokerError> {
        let group = self.group(GroupStart::Latest)?.name;
        let filter = self
            .filter
            .clone()
            .map(|filter| Arc::new(MemberFilter { filter, converter: converter.clone() }) as Arc<dyn Filter>);
        Ok(Member { name: Some(Name::declared(&self.client_key.client)?), filter, ..Member::of(group) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Result<(Subscription, GroupStart), String> {
        serde_json::from_str::<SubscribeRequest>(json).unwrap().validate("ann", "1".to_owned())
    }

    #[test]
    fn shared_modes_share_a_group_and_others_have_their_own() {
        let group = |mode: &str, extra: &str| {
            let json = format!(r#"{{"clientId":"c","topic":"t","mode":"{mode}"{extra}}}"#);
            let (subscription, start) = read(&json).unwrap();
            let decoded: Subscription =
                serde_json::from_str(&serde_json::to_string(&subscription).unwrap()).unwrap();
            assert_eq!(decoded, subscription);
            let group = subscription.group(start).unwrap();
            (group.name.to_string(), group.distribution, group.start)
        };
        let latest = GroupStart::Latest;
        assert_eq!(group("LOAD_BALANCE", ""), ("eventmesh".to_owned(), Distribution::LoadBalance, latest));
        assert_eq!(group("LOAD_BALANCE", r#","group":"g","from":"earliest""#).0, "g");
        assert!(matches!(group("LOAD_BALANCE_STICKY", "").1, Distribution::Sticky(_)));
        assert_eq!(group("BROADCAST", "").0, "eventmesh.client.ann.c");
        assert_eq!(group("MULTICAST", r#","filter":{"type":"a"}"#).1, Distribution::Filtered);
    }

    #[test]
    fn rejects_invalid_requests() {
        let error = |json: &str| read(json).unwrap_err();
        assert_eq!(error(r#"{"clientId":"c","topic":"t"}"#), "missing clientId/topic/mode");
        assert!(error(r#"{"clientId":"c","topic":"t","mode":"NOPE"}"#).contains("'NOPE'"));
        assert!(error(r#"{"clientId":"c","topic":"t*","mode":"BROADCAST"}"#).contains("t*"));
        assert!(error(r#"{"clientId":"c","topic":"t","mode":"BROADCAST","from":"x"}"#).contains("'x'"));
        assert!(
            error(r#"{"clientId":"c","topic":"t","mode":"BROADCAST","filter":{}}"#).contains("MULTICAST")
        );
    }

    #[test]
    fn filter_compares_type_and_subject() {
        let frame = |kind: &str| {
            let attributes = [(names::TYPE, kind), (names::SUBJECT, "s")];
            Frame::build(
                framegate_frame::FrameKind::Event,
                attributes,
                b"",
                &framegate_frame::Limits::GATEWAY,
            )
        };
        let filter = EventFilter { kind: Some("a".to_owned()), subject: None };
        assert!(filter.matches(&frame("a").unwrap()));
        assert!(!filter.matches(&frame("b").unwrap()));
        assert!(EventFilter::default().matches(&frame("b").unwrap()));
    }
}
