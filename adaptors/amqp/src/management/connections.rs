//! Connections of every protocol, and the channels and consumers of AMQP connections.

use std::collections::HashMap;
use std::net::SocketAddr;

use framegate_broker::Name;
use framegate_management::{Connection, Consumer, Role};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::error::{ApiError, ApiResult, no_content};
use super::request::Call;
use super::tables::present;
use crate::headers::ADAPTOR;
use crate::session::{ChannelStatus, SessionStatus};

/// The reason that RabbitMQ sends if the request has no `X-Reason` header.
const CLOSE_REASON: &str = "Closed via management plugin";

/// A client's connection, under the name that RabbitMQ would give it.
pub(super) struct Client {
    name: String,
    connection: Connection,
    /// Empty for other protocols.
    session: SessionStatus,
}

impl Client {
    /// Lists the clients that the user may see. The server's own connections, such as routes, are omitted.
    pub(super) async fn gather(call: &Call, vhost: Option<&Name>) -> ApiResult<Vec<Self>> {
        Ok(call.caller.connections(vhost).await?.into_iter().filter_map(Self::new).collect())
    }

    /// Lists the clients of the vhost, user or connection name in the path.
    async fn select(call: &Call) -> ApiResult<Vec<Self>> {
        let mut clients = Self::gather(call, call.scope()?.as_ref()).await?;
        if let Some(user) = call.parameter("user") {
            clients.retain(|client| client.connection.user == user);
        }
        if let Some(name) = call.parameter("connection") {
            clients.retain(|client| client.name == name);
            if clients.is_empty() {
                return Err(ApiError::not_found());
            }
        }
        Ok(clients)
    }

    fn new(mut connection: Connection) -> Option<Self> {
        let mut name =
            format!("{} -> {}", connection.peer.as_ref()?, connection.local.as_deref().unwrap_or("unknown"));
        if connection.local.is_none() {
            // Relays share a placeholder address, and an id is unique only within a shard.
            name = format!("{name} #{} in {}", connection.id, connection.vhost);
        } else if connection.transport.as_deref() != Some("tcp") {
            // The streams of an HTTP/2 connection share their addresses.
            name = format!("{name} #{}", connection.id);
        }
        let is_amqp = connection.protocol.as_deref() == Some(ADAPTOR);
        let details = Value::Object(std::mem::take(&mut connection.details));
        let session = is_amqp.then(|| SessionStatus::deserialize(details).ok()).flatten().unwrap_or_default();
        Some(Self { name, connection, session })
    }

    pub(super) fn channel_count(&self) -> usize {
        self.session.channels.len()
    }

    fn row(&self) -> Value {
        let Self { name, connection, session } = self;
        let (peer_host, peer_port) = split(connection.peer.as_ref());
        let (host, port) = split(connection.local.as_ref());
        let version = if session.amqp10 { "AMQP 1-0" } else { "AMQP 0-9-1" };
        let protocol =
            connection.protocol.as_deref().map(|name| if name == ADAPTOR { version } else { name });
        let mut row = json!({
            "name": name,
            "user_provided_name": connection.name,
            "user": connection.user,
            "vhost": connection.vhost,
            "node": connection.node,
            "type": "network",
            "state": if session.state.is_empty() { "running" } else { &session.state },
            "protocol": protocol,
            "channels": self.channel_count(),
            "peer_host": peer_host,
            "peer_port": peer_port,
            "host": host,
            "port": port,
            "ssl": connection.tls,
            "connected_at": connection.connected_ms,
            "timeout": session.heartbeat_s,
            "frame_max": session.frame_max,
            "channel_max": session.channel_max,
            "client_properties": connection.properties,
            "recv_oct": connection.bytes_in,
            "send_oct": connection.bytes_out,
        });
        if let Some(id) = &session.container_id {
            row["container_id"] = id.as_str().into();
        }
        row
    }

    fn channel_name(&self, number: u16) -> String {
        format!("{} ({number})", self.name)
    }

    fn channel_row(&self, channel: &ChannelStatus) -> Value {
        let (peer_host, peer_port) = split(self.connection.peer.as_ref());
        json!({
            "name": self.channel_name(channel.number),
            "number": channel.number,
            "user": self.connection.user,
            "vhost": self.connection.vhost,
            "node": self.connection.node,
            "state": "running",
            "consumer_count": channel.consumers.len(),
            "prefetch_count": channel.prefetch,
            "messages_unacknowledged": channel.unacked,
            "messages_unconfirmed": channel.unconfirmed,
            "confirm": channel.confirm,
            "transactional": channel.transactional,
            "connection_details": {"name": self.name, "peer_host": peer_host, "peer_port": peer_port},
        })
    }

    fn channel_rows(&self) -> impl Iterator<Item = Value> {
        self.session.channels.iter().map(|channel| self.channel_row(channel))
    }

    /// Returns the `channel_details` of a consumer. Protocols without channels have the number 0.
    fn channel_details(&self, number: u16) -> Value {
        let (peer_host, peer_port) = split(self.connection.peer.as_ref());
        json!({
            "name": self.channel_name(number),
            "number": number,
            "connection_name": self.name,
            "user": self.connection.user,
            "node": self.connection.node,
            "peer_host": peer_host,
            "peer_port": peer_port,
        })
    }
}

/// Splits a socket address into its host and port.
pub(super) fn split(address: Option<&String>) -> (Option<String>, Option<u16>) {
    let address = address.and_then(|text| text.parse::<SocketAddr>().ok());
    address.map(|address| (address.ip().to_string(), address.port())).unzip()
}

pub(super) async fn list(call: Call) -> ApiResult {
    call.list(Client::select(&call).await?.iter().map(Client::row))
}

pub(super) async fn get(call: Call) -> ApiResult {
    call.object(Client::select(&call).await?.first().ok_or_else(ApiError::not_found)?.row())
}

pub(super) async fn close(call: Call) -> ApiResult {
    // Other users' connections may be invisible to the caller, and closing none would look like a success.
    if call.parameter("user").is_some_and(|user| user != call.caller.principal().name().as_str()) {
        call.caller.require(Role::Administrator)?;
    }
    let reason = call.headers.get("x-reason").map(|value| String::from_utf8_lossy(value.as_bytes()));
    let reason = reason.as_deref().unwrap_or(CLOSE_REASON);
    for Client { connection, .. } in Client::select(&call).await? {
        match call.caller.close_connection(&Name::new(&connection.vhost)?, connection.id, reason).await {
            // A client that has left since it was listed needs no closing.
            Err(error) if error.status() != 404 => return Err(error.into()),
            _ => {}
        }
    }
    no_content()
}

pub(super) async fn channels(call: Call) -> ApiResult {
    call.list(Client::select(&call).await?.iter().flat_map(Client::channel_rows))
}

pub(super) async fn channel(call: Call) -> ApiResult {
    let name = call.required("channel")?;
    let clients = Client::gather(&call, None).await?;
    let candidates = clients.iter().filter(|client| name.starts_with(&client.name));
    let row = candidates.flat_map(Client::channel_rows).find(|row| row["name"] == name);
    call.object(row.ok_or_else(ApiError::not_found)?)
}

pub(super) async fn consumers(call: Call) -> ApiResult {
    call.list(consumer_rows(&call, call.scope()?.as_ref()).await?)
}

/// Lists the consumers of queues, which the broker knows, and those of streams, which only sessions know.
pub(super) async fn consumer_rows(call: &Call, vhost: Option<&Name>) -> ApiResult<Vec<Value>> {
    let consumers = call.caller.consumers(vhost).await?;
    let clients = Client::gather(call, vhost).await?;
    let by_id: HashMap<_, _> = clients.iter().map(|c| ((&c.connection.vhost, c.connection.id), c)).collect();
    let mut channel_of = HashMap::new();
    let mut rows = Vec::new();
    for client in &clients {
        let connection = &client.connection;
        let channels = client.session.channels.iter();
        for (channel, consumer) in
            channels.flat_map(|channel| channel.consumers.iter().map(move |c| (channel, c)))
        {
            channel_of.insert(
                (&connection.vhost, connection.id, consumer.id),
                (channel.number, consumer.timeout_ms),
            );
            if let Some((stream, prefetch)) = &consumer.stream {
                let mut entry = Consumer::default();
                entry.vhost = connection.vhost.clone();
                entry.queue = Some(stream.clone());
                entry.tag = Some(consumer.tag.clone());
                entry.prefetch = Some(*prefetch);
                entry.active = true;
                rows.push(consumer_row(&entry, client.channel_details(channel.number), consumer.timeout_ms));
            }
        }
    }
    for consumer in consumers.iter().filter(|consumer| consumer.push) {
        let (number, timeout_ms) =
            channel_of.get(&(&consumer.vhost, consumer.connection, consumer.id)).copied().unwrap_or_default();
        let client = by_id.get(&(&consumer.vhost, consumer.connection));
        let channel = client.map_or_else(|| json!({}), |client| client.channel_details(number));
        rows.push(consumer_row(consumer, channel, timeout_ms));
    }
    Ok(rows)
}

fn consumer_row(consumer: &Consumer, channel_details: Value, timeout_ms: u64) -> Value {
    json!({
        "arguments": present([("x-priority", (consumer.priority != 0).then(|| consumer.priority.into()))]),
        "consumer_timeout": timeout_ms,
        "consumer_tag": consumer.tag.clone().unwrap_or_else(|| consumer.id.to_string()),
        "queue": {"name": consumer.queue.as_ref().or(consumer.topic.as_ref()), "vhost": consumer.vhost},
        "channel_details": channel_details,
        "ack_required": !consumer.auto_ack,
        "prefetch_count": consumer.prefetch.unwrap_or(0),
        "active": consumer.active,
        "activity_status": if consumer.active { "up" } else { "waiting" },
        "exclusive": consumer.exclusive,
    })
}
