//! Describes a session to the connection registry: its client properties, channels and consumers.

use std::collections::HashMap;

use framegate_adaptor_api::connections::ConnectionDetails;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::channel::{Channel, Mode, Phase};
use super::connection::split_id;
use super::{AmqpSession, State};
use crate::codec::{Table, Value};
use crate::json;

/// The protocol-specific details of a connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SessionStatus {
    /// RabbitMQ's name of the connection state.
    pub(crate) state: String,
    /// Whether the client speaks AMQP 1.0.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) amqp10: bool,
    /// The `container-id` of an AMQP 1.0 client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) container_id: Option<String>,
    pub(crate) heartbeat_s: u16,
    pub(crate) frame_max: usize,
    pub(crate) channel_max: u16,
    pub(crate) channels: Vec<ChannelStatus>,
}

/// An open channel.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChannelStatus {
    pub(crate) number: u16,
    pub(crate) prefetch: u16,
    pub(crate) unacked: usize,
    #[serde(default)]
    pub(crate) unconfirmed: usize,
    pub(crate) confirm: bool,
    pub(crate) transactional: bool,
    pub(crate) consumers: Vec<ConsumerStatus>,
}

/// A consumer of a channel. The broker knows the other properties of a queue's consumer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConsumerStatus {
    pub(crate) id: u32,
    pub(crate) tag: String,
    /// The acknowledgement timeout, or 0 for none.
    #[serde(default)]
    pub(crate) timeout_ms: u64,
    /// The name and the prefetch limit, if it consumes a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stream: Option<(String, u32)>,
}

pub(super) fn describe(session: &AmqpSession, details: &mut ConnectionDetails) {
    let properties = Table::parse(&session.client_properties).unwrap_or_default();
    if let Some(Value::Str(name)) = properties.get("connection_name") {
        details.name = Some(String::from_utf8_lossy(name).into_owned());
    }
    details.properties = json::to_object(&properties);
    let connection = &session.dispatcher.connection;
    details
        .consumer_tags
        .extend(connection.consumers.iter().map(|(id, entry)| (id.0, entry.tag.to_string())));
    let state = match session.state {
        State::Open if session.blocked && connection.has_published => "blocked",
        State::Open if session.blocked => "blocking",
        ref state => state.name(),
    };
    let mut unconfirmed = HashMap::<u16, usize>::new();
    for id in &connection.unconfirmed {
        *unconfirmed.entry(split_id(*id).0).or_default() += 1;
    }
    let channels = session.dispatcher.channels().filter(|channel| channel.phase == Phase::Open);
    let status = SessionStatus {
        state: state.to_owned(),
        amqp10: false,
        container_id: None,
        heartbeat_s: session.heartbeat_s,
        frame_max: connection.frame_max,
        channel_max: connection.channel_max,
        channels: channels.map(|channel| describe_channel(channel, session, &unconfirmed)).collect(),
    };
    if let Ok(Json::Object(status)) = serde_json::to_value(status) {
        details.protocol = status;
    }
}

fn describe_channel(
    channel: &Channel,
    session: &AmqpSession,
    unconfirmed: &HashMap<u16, usize>,
) -> ChannelStatus {
    let connection = &session.dispatcher.connection;
    let consumers = channel.consumers.iter().filter_map(|id| {
        let consumer = connection.consumers.get(id)?;
        let stream = consumer.stream.as_ref().map(|stream| (stream.name.to_string(), stream.prefetch));
        let timeout = channel.ack_timeouts.get(*id).unwrap_or(session.settings.ack_timeout);
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        Some(ConsumerStatus { id: id.0, tag: consumer.tag.to_string(), timeout_ms, stream })
    });
    ChannelStatus {
        number: channel.number,
        prefetch: channel.prefetch,
        unacked: channel.unacked.len(),
        unconfirmed: unconfirmed.get(&channel.number).copied().unwrap_or(0),
        confirm: matches!(channel.mode, Mode::Confirm { .. }),
        transactional: matches!(channel.mode, Mode::Tx(_)),
        consumers: consumers.collect(),
    }
}
