//! Connections and consumers.

use std::collections::BTreeMap;

use framegate_adaptor_api::connections::ConnectionStatus;
use framegate_broker::{ConnectionInfo, ConsumerInfo};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A client that has logged in, or a connection that the server itself holds, such as that of a route.
///
/// The server's own connections have no protocol, transport or addresses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Connection {
    /// The id within the shard, which broker events also use.
    pub id: u64,
    /// The value of `connection=` in the server's log.
    pub log_id: Option<u64>,
    /// A description, usually the protocol and the peer.
    pub label: String,
    /// The user.
    pub user: String,
    /// The vhost.
    pub vhost: String,
    /// The node that serves the connection.
    pub node: String,
    /// The number of consumers.
    pub consumers: u32,
    /// Messages that were delivered and are not settled yet.
    pub unacked: u64,
    /// The name that the client gave itself.
    pub name: Option<String>,
    /// The protocol.
    pub protocol: Option<String>,
    /// The listener that accepted the client.
    pub listener: Option<String>,
    /// `tcp`, `udp`, `websocket`, `sse` or `long-poll`.
    pub transport: Option<String>,
    /// The client's address.
    pub peer: Option<String>,
    /// The address that the client connected to.
    pub local: Option<String>,
    /// Whether the client uses TLS.
    pub tls: bool,
    /// When the client connected, in Unix milliseconds.
    pub connected_ms: Option<u64>,
    /// Bytes received from the client.
    pub bytes_in: u64,
    /// Bytes sent to the client.
    pub bytes_out: u64,
    /// The properties that the client announced.
    pub properties: Map<String, Value>,
    /// The topic patterns that the client subscribes to.
    pub subscriptions: Vec<String>,
    /// The protocol's name for each consumer, by consumer id.
    pub consumer_tags: BTreeMap<u32, String>,
    /// The protocol's own state, such as its channels.
    pub details: Map<String, Value>,
}

impl Connection {
    /// Returns the id of the broker connection, or the client's own if it has none, as a topic event stream.
    /// The server takes both from one sequence.
    pub(crate) fn id_of(status: &ConnectionStatus) -> u64 {
        status.broker_connection.map_or(status.id.0, |id| id.0)
    }

    /// Returns whether `id` names the client. Its own id is always valid, because the log shows it.
    pub(crate) fn has_id(status: &ConnectionStatus, id: u64) -> bool {
        id == Self::id_of(status) || id == status.id.0
    }

    pub(crate) fn of_broker(info: ConnectionInfo) -> Self {
        Self {
            id: info.id.0,
            label: info.label,
            user: info.user.to_string(),
            vhost: info.vhost.to_string(),
            consumers: info.consumers,
            unacked: info.unacked,
            ..Self::default()
        }
    }

    /// Combines a client with its broker connection. Returns `None` before the client has logged in.
    pub(crate) fn of_client(status: ConnectionStatus, info: Option<ConnectionInfo>) -> Option<Self> {
        let id = Self::id_of(&status);
        let endpoint = status.endpoint;
        let (principal, vhost) = status.principal.zip(status.vhost)?;
        let unknown =
            || Self { label: format!("{} {}", endpoint.protocol, endpoint.peer), ..Self::default() };
        Some(Self {
            id,
            log_id: Some(status.id.0),
            user: principal.name().to_string(),
            vhost: vhost.to_string(),
            node: status.node.as_deref().unwrap_or_default().to_owned(),
            name: status.details.name,
            protocol: Some(endpoint.protocol.to_owned()),
            listener: Some(endpoint.listener.to_owned()),
            transport: Some(status.transport.as_str().to_owned()),
            peer: Some(endpoint.peer.to_string()),
            local: endpoint.local.map(|address| address.to_string()),
            tls: endpoint.tls,
            connected_ms: Some(status.connected_at_ms),
            bytes_in: status.bytes_in,
            bytes_out: status.bytes_out,
            properties: status.details.properties,
            subscriptions: status.details.subscriptions,
            consumer_tags: status.details.consumer_tags,
            details: status.details.protocol,
            ..info.map_or_else(unknown, Self::of_broker)
        })
    }
}

/// A consumer of a queue, a member of a group, or a client that holds pulled messages.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Consumer {
    /// The vhost.
    pub vhost: String,
    /// The queue, unless the consumer is a member of a group.
    pub queue: Option<String>,
    /// The group's topic.
    pub topic: Option<String>,
    /// The group.
    pub group: Option<String>,
    /// The id within the connection.
    pub id: u32,
    /// The protocol's name for the consumer.
    pub tag: Option<String>,
    /// The id of the [`Connection`].
    pub connection: u64,
    /// When the client connected, in Unix milliseconds.
    #[serde(default)]
    pub connected_ms: Option<u64>,
    /// The name that the client gave itself.
    pub connection_name: Option<String>,
    /// The connection's label.
    pub label: String,
    /// The user.
    pub user: String,
    /// The protocol.
    pub protocol: Option<String>,
    /// The client's address.
    pub peer: Option<String>,
    /// The maximum number of unsettled deliveries.
    pub prefetch: Option<u32>,
    /// Messages that were delivered and are not settled yet.
    pub unacked: u64,
    /// The time since the oldest of them was delivered.
    pub oldest_unacked_ms: Option<u64>,
    /// Whether messages are acknowledged on delivery.
    pub auto_ack: bool,
    /// Whether this must be the queue's only consumer.
    pub exclusive: bool,
    /// Whether messages are pushed to the consumer. Otherwise, it pulls them or has been cancelled.
    pub push: bool,
    /// Whether the consumer currently receives messages.
    pub active: bool,
    /// Consumers of higher priority are served first.
    pub priority: i32,
}

impl Consumer {
    pub(crate) fn new(info: ConsumerInfo, client: Option<&ConnectionStatus>) -> Self {
        let source = Some(info.queue.to_string());
        let (queue, topic) = if info.group.is_some() { (None, source) } else { (source, None) };
        Self {
            vhost: info.vhost.to_string(),
            queue,
            topic,
            group: info.group.as_deref().map(str::to_owned),
            id: info.consumer.0,
            tag: client.and_then(|client| client.details.consumer_tags.get(&info.consumer.0).cloned()),
            connection: info.connection.0,
            connected_ms: client.map(|client| client.connected_at_ms),
            connection_name: client.and_then(|client| client.details.name.clone()),
            label: info.label,
            user: info.user.to_string(),
            protocol: client.map(|client| client.endpoint.protocol.to_owned()),
            peer: client.map(|client| client.endpoint.peer.to_string()),
            prefetch: info.prefetch,
            unacked: info.unacked,
            oldest_unacked_ms: info.oldest_unacked_ms,
            auto_ack: info.auto_ack,
            exclusive: info.exclusive,
            push: info.is_push,
            active: info.active,
            priority: info.priority,
        }
    }
}
