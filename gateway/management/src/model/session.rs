//! Stored sessions, and their totals.

use framegate_adaptor_api::internal::spell;
use framegate_broker::{SessionInfo, SessionSpec};
use serde::Serialize;

/// A client's subscriptions and waiting messages, which can outlive its connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Session {
    /// The protocol that opened the session.
    pub protocol: String,
    /// The client's id, which is unique within the protocol and the vhost.
    pub id: String,
    /// The user who created the session.
    pub user: String,
    /// The id of the connection that holds the session, or `None` if the client is offline.
    pub connection: Option<u64>,
    /// How long the client has been offline.
    pub offline_ms: Option<u64>,
    /// How long the session outlives its connection, or `None` if it never expires.
    pub expiry_ms: Option<u64>,
    /// The first 100 subscriptions.
    pub subscriptions: Vec<SessionSubscription>,
    /// The number of subscriptions.
    pub subscription_count: u64,
    /// Messages that wait for delivery, without those of shared subscriptions.
    pub ready: u64,
    /// Messages that wait for an acknowledgement, without those of shared subscriptions.
    pub unacked: u64,
    /// Messages that the session's full queue has dropped since the shard started.
    pub dropped: u64,
    /// Whether the session has a will that is not published yet.
    pub has_will: bool,
}

/// A session's subscription to keys of `amq.topic`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SessionSubscription {
    /// The pattern, in the syntax of bindings.
    pub pattern: String,
    /// The pattern as the client wrote it, such as `rooms/+/heat` for MQTT.
    pub filter: String,
    /// The name under which sessions share the subscription.
    pub group: Option<String>,
    /// Messages that wait for a member of the group.
    pub group_ready: Option<u64>,
}

impl From<SessionInfo> for Session {
    fn from(info: SessionInfo) -> Self {
        let listed = info.subscriptions.iter().zip(info.group_ready);
        let subscriptions = listed.map(|(subscription, group_ready)| SessionSubscription {
            pattern: subscription.pattern.to_string(),
            filter: spell(&info.protocol, &subscription.pattern),
            group: (!subscription.group.is_empty()).then(|| subscription.group.to_string()),
            group_ready,
        });
        Self {
            subscriptions: subscriptions.collect(),
            protocol: info.protocol,
            id: info.id,
            user: info.user.to_string(),
            connection: info.connection.map(|id| id.0),
            offline_ms: info.offline_ms,
            expiry_ms: (info.expiry_ms != SessionSpec::NEVER).then_some(info.expiry_ms),
            subscription_count: info.subscription_count,
            ready: info.ready,
            unacked: info.unacked,
            dropped: info.dropped,
            has_will: info.has_will,
        }
    }
}

/// A page of sessions, sorted by protocol and id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SessionPage {
    /// The sessions of this page.
    pub sessions: Vec<Session>,
    /// The number of matching sessions on all pages.
    pub total: u64,
}

/// The sessions and retained messages of a vhost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SessionTotals {
    /// Sessions, connected or not.
    pub sessions: u64,
    /// Sessions that have a connection.
    pub connected: u64,
    /// The subscriptions of all sessions.
    pub subscriptions: u64,
    /// Messages in the queues of sessions and shared subscriptions.
    pub messages: u64,
    /// Messages that those queues have dropped since the shard started, because they were full.
    pub dropped: u64,
    /// Retained messages.
    pub retained: u64,
}

impl From<framegate_broker::SessionTotals> for SessionTotals {
    fn from(totals: framegate_broker::SessionTotals) -> Self {
        let framegate_broker::SessionTotals {
            sessions,
            connected,
            subscriptions,
            messages,
            dropped,
            retained,
            ..
        } = totals;
        Self { sessions, connected, subscriptions, messages, dropped, retained }
    }
}
