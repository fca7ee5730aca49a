//! Queues, exchanges, bindings, topics and policies.

use std::collections::BTreeMap;

use framegate_broker::internal::{Losses, Reason};
use framegate_broker::policy::{Applied, Policy};
use framegate_broker::{
    BindTarget, BindingInfo, ExchangeInfo, HeaderValue, Name, QueueInfo, QueueStats, TopicStats,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Counts, Rates};

/// A queue with its declared properties, its policies and its statistics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Queue {
    /// Distinguishes the queue from earlier ones of its name. Only the owner of its shard knows it.
    #[serde(skip)]
    pub id: u32,
    /// The queue's vhost.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The node that runs the queue.
    pub node: String,
    /// Whether the queue survives a restart.
    pub durable: bool,
    /// Whether the queue is private to one connection.
    pub exclusive: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// Whether the queue holds jobs.
    pub job_queue: bool,
    /// `durable` if a message is delivered only once it is durable, and otherwise `applied`.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["applied", "durable"])))]
    pub deliver: String,
    /// The exchange that receives dead letters.
    pub dead_letter_exchange: Option<String>,
    /// The routing key of dead letters.
    pub dead_letter_key: Option<String>,
    /// The highest priority.
    pub max_priority: Option<u8>,
    /// The time to live of messages.
    pub message_ttl_ms: Option<u64>,
    /// The time without use after which the queue is deleted.
    pub expires_ms: Option<u64>,
    /// The maximum number of ready messages.
    pub length_max: Option<u64>,
    /// The maximum size of the ready messages.
    pub bytes_max: Option<u64>,
    /// What happens to a publish when the queue is full.
    pub overflow: String,
    /// Whether only one consumer receives messages at a time.
    pub single_active: bool,
    /// The maximum number of redeliveries.
    pub delivery_limit: Option<u32>,
    /// The arguments that have an effect but no member of their own, as strings.
    pub arguments: Map<String, Value>,
    /// All arguments, as they were declared.
    #[serde(default)]
    pub declared_arguments: Map<String, Value>,
    /// The policy that applies.
    pub policy: Option<String>,
    /// The operator policy that applies.
    pub operator_policy: Option<String>,
    /// The merged definition of both policies.
    pub effective_policy: Map<String, Value>,
    /// The sum of `ready`, `unacked` and `parked`.
    pub messages: u64,
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that were delivered and are not settled yet.
    pub unacked: u64,
    /// Messages whose delivery time has not come, and the parked ones.
    pub delayed: u64,
    /// Messages that no dead-letter target has accepted, such as exhausted ones without a target.
    #[serde(default)]
    pub parked: u64,
    /// The size of the messages.
    pub bytes: u64,
    /// The size of the payloads. Jobs, and messages from before the last start, count with their attributes.
    pub payload_bytes: Option<u64>,
    /// The part of `payload_bytes` that is in unacknowledged messages.
    pub unacked_payload_bytes: Option<u64>,
    /// The change of `ready` per second.
    #[serde(default)]
    pub ready_rate: f64,
    /// The change of `unacked` per second.
    #[serde(default)]
    pub unacked_rate: f64,
    /// The number of consumers.
    pub consumers: u32,
    /// The age of the oldest message.
    pub oldest_age_ms: Option<u64>,
    /// The time since the last publish, delivery or acknowledgement.
    pub idle_ms: u64,
    /// Message counts.
    pub counts: Counts,
    /// Message rates.
    pub rates: Rates,
    /// The messages that the queue has discarded since its declaration or the shard's start, by reason.
    #[serde(default)]
    pub discarded: BTreeMap<String, u64>,
    /// The publishes and other requests that it has refused in that time, by reason.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
}

impl Queue {
    pub(crate) fn new(
        vhost: &str,
        info: QueueInfo,
        stats: Option<&QueueStats>,
        applied: Applied,
        losses: Losses,
    ) -> Self {
        let properties = info.properties;
        let parked = stats.map_or(0, |stats| stats.parked);
        let default_limit = properties.quorum_default_limit(&applied.definition);
        let declared_arguments = properties.declared_arguments();
        let max_priority = properties.effective_max_priority();
        let arguments = properties.other_arguments().into_iter();
        let arguments = arguments.map(|(key, value)| (key.to_string(), value.into())).collect();
        Self {
            id: stats.map_or(0, |stats| stats.id),
            vhost: vhost.to_owned(),
            name: info.name.to_string(),
            node: String::new(),
            durable: info.durable,
            exclusive: info.exclusive,
            auto_delete: info.auto_delete,
            job_queue: properties.is_job_queue,
            deliver: if properties.deliver_durable { "durable" } else { "applied" }.to_owned(),
            dead_letter_exchange: text(properties.dead_letter_exchange),
            dead_letter_key: text(properties.dead_letter_key),
            max_priority,
            message_ttl_ms: properties.message_ttl_ms,
            expires_ms: properties.expires_ms,
            length_max: properties.length_max,
            bytes_max: properties.bytes_max,
            overflow: properties.overflow.as_str().to_owned(),
            single_active: properties.single_active,
            delivery_limit: properties.delivery_limit.or(default_limit),
            arguments,
            declared_arguments,
            policy: text(applied.policy),
            operator_policy: text(applied.operator_policy),
            effective_policy: applied.definition,
            messages: info.ready + info.unacked + parked,
            ready: info.ready,
            unacked: info.unacked,
            delayed: stats.map_or(0, |stats| stats.delayed),
            parked,
            bytes: info.bytes,
            payload_bytes: stats.map(|stats| stats.payload_bytes),
            unacked_payload_bytes: stats.map(|stats| stats.unacked_payload_bytes),
            ready_rate: 0.0,
            unacked_rate: 0.0,
            consumers: info.consumers,
            oldest_age_ms: stats.and_then(|stats| stats.oldest_age_ms),
            idle_ms: stats.map_or(0, |stats| stats.idle_ms),
            counts: stats.map(|stats| stats.traffic.into()).unwrap_or_default(),
            rates: Rates::default(),
            discarded: losses.discarded,
            refused: losses.refused,
        }
    }

    /// Returns whether this is a quorum queue.
    #[must_use]
    pub fn is_quorum(&self) -> bool {
        self.arguments.get("x-queue-type").is_some_and(|kind| kind == "quorum")
    }
}

/// An exchange.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Exchange {
    /// The exchange's vhost.
    pub vhost: String,
    /// The exchange's name, which is empty for the default exchange.
    pub name: String,
    /// The routing algorithm, such as `topic`.
    pub kind: String,
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Whether clients are barred from publishing to the exchange.
    pub internal: bool,
    /// The declared exchange for unroutable messages.
    pub alternate: Option<String>,
    /// The arguments of `kind`.
    pub arguments: Map<String, Value>,
    /// The policy that applies.
    pub policy: Option<String>,
    /// The operator policy that applies.
    pub operator_policy: Option<String>,
    /// The merged definition of both policies.
    pub effective_policy: Map<String, Value>,
    /// The messages that the exchange has discarded since its declaration or the shard's start, by reason.
    #[serde(default)]
    pub discarded: BTreeMap<String, u64>,
    /// The publishes and other requests that it has refused in that time, by reason.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
}

impl Exchange {
    pub(crate) fn new(vhost: &str, info: ExchangeInfo, applied: Applied, losses: Losses) -> Self {
        Self {
            vhost: vhost.to_owned(),
            name: info.name.to_string(),
            kind: info.kind.as_str().to_owned(),
            durable: info.durable,
            auto_delete: info.auto_delete,
            internal: info.internal,
            alternate: text(info.alternate),
            arguments: argument_map(&info.kind.arguments()),
            policy: text(applied.policy),
            operator_policy: text(applied.operator_policy),
            effective_policy: applied.definition,
            discarded: losses.discarded,
            refused: losses.refused,
        }
    }
}

/// A binding, whose destination is either `queue` or `to_exchange`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Binding {
    /// The binding's vhost.
    pub vhost: String,
    /// The source exchange.
    pub exchange: String,
    /// The destination queue or stream.
    pub queue: Option<String>,
    /// The destination exchange.
    pub to_exchange: Option<String>,
    /// The binding key or pattern.
    pub key: String,
    /// The binding's arguments.
    pub arguments: Map<String, Value>,
}

impl Binding {
    pub(crate) fn new(vhost: &str, info: BindingInfo) -> Self {
        let (queue, to_exchange) = match info.target {
            // Streams are bound by a queue name, so they are reported as queues.
            BindTarget::Queue(name) | BindTarget::Topic(name) => (Some(name), None),
            BindTarget::Exchange(name) => (None, Some(name)),
        };
        Self {
            vhost: vhost.to_owned(),
            exchange: info.exchange.to_string(),
            queue: text(queue),
            to_exchange: text(to_exchange),
            key: info.key.to_string(),
            arguments: argument_map(&info.arguments),
        }
    }
}

/// A topic or stream.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Topic {
    /// Distinguishes the topic from earlier ones of its name. Only the owner of its shard knows it.
    #[serde(skip)]
    pub id: u32,
    /// The topic's vhost.
    pub vhost: String,
    /// The topic's name.
    pub name: String,
    /// The node that runs the topic.
    pub node: String,
    /// The oldest retained offset.
    pub first_offset: u64,
    /// The offset of the next event.
    pub next_offset: u64,
    /// The number of retained events.
    pub events: u64,
    /// The change of `events` per second.
    #[serde(default)]
    pub events_rate: f64,
    /// The size of the retained events.
    pub bytes: u64,
    /// The live subscriptions that match the topic.
    pub subscribers: u32,
    /// The maximum age of an event that is in force.
    pub age_ms_max: u64,
    /// The maximum size that is in force.
    pub bytes_max: u64,
    /// The policy that applies.
    pub policy: Option<String>,
    /// The operator policy that applies.
    pub operator_policy: Option<String>,
    /// The merged definition of both policies.
    pub effective_policy: Map<String, Value>,
    /// The age of the oldest retained event.
    pub oldest_age_ms: Option<u64>,
    /// Event counts. A topic counts only publishes; its groups count the rest.
    pub counts: Counts,
    /// Event rates.
    pub rates: Rates,
    /// The messages that the topic has discarded since its creation, by reason.
    #[serde(default)]
    pub discarded: BTreeMap<String, u64>,
    /// The publishes and other requests that it has refused since the shard's start, by reason.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
}

impl Topic {
    pub(crate) fn new(stats: &TopicStats, applied: Applied, mut losses: Losses) -> Self {
        let events = stats.events;
        let trimmed = stats.published.saturating_sub(events + stats.deleted);
        for (reason, count) in [(Reason::Deleted, stats.deleted), (Reason::Retention, trimmed)] {
            if count > 0 {
                losses.discarded.insert(reason.as_str().to_owned(), count);
            }
        }
        Self {
            id: stats.id,
            vhost: stats.vhost.to_string(),
            name: stats.name.to_string(),
            node: String::new(),
            first_offset: stats.first.0,
            next_offset: stats.next.0,
            events,
            events_rate: 0.0,
            bytes: stats.bytes,
            subscribers: stats.subscribers,
            age_ms_max: stats.age_ms_max,
            bytes_max: stats.bytes_max,
            policy: text(applied.policy),
            operator_policy: text(applied.operator_policy),
            effective_policy: applied.definition,
            oldest_age_ms: stats.oldest_age_ms,
            counts: Counts::published(stats.published),
            discarded: losses.discarded,
            refused: losses.refused,
            rates: Rates::default(),
        }
    }
}

/// A policy or an operator policy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Policy"))]
#[non_exhaustive]
pub struct PolicyEntry {
    /// The policy's vhost.
    pub vhost: String,
    /// The policy's name.
    pub name: String,
    /// The regular expression that is searched in object names.
    pub pattern: String,
    /// The kind of object, such as `queues`.
    pub apply_to: String,
    /// Among the matching policies, the one with the highest priority applies.
    pub priority: i64,
    /// The settings.
    pub definition: Map<String, Value>,
    /// The keys of `definition` that have no effect.
    pub ignored_keys: Vec<String>,
}

impl PolicyEntry {
    pub(crate) fn new(vhost: &str, policy: &Policy) -> Self {
        Self {
            vhost: vhost.to_owned(),
            name: policy.name().to_string(),
            pattern: policy.pattern().to_owned(),
            apply_to: policy.apply_to().as_str().to_owned(),
            priority: policy.priority(),
            definition: policy.definition().clone(),
            ignored_keys: policy.ignored_keys().into_iter().map(str::to_owned).collect(),
        }
    }
}

fn text(name: Option<Name>) -> Option<String> {
    name.as_deref().map(str::to_owned)
}

fn argument_map(arguments: &[(Name, HeaderValue<'_>)]) -> Map<String, Value> {
    arguments.iter().map(|(name, value)| (name.to_string(), header_json(value))).collect()
}

/// Converts a header or an argument to JSON. Bytes become text, and a time becomes Unix seconds.
#[must_use]
pub fn header_json(value: &HeaderValue<'_>) -> Value {
    match value {
        HeaderValue::Null => Value::Null,
        HeaderValue::Bool(value) => json!(value),
        HeaderValue::Int(value) => json!(value),
        HeaderValue::Float(value) => json!(value),
        HeaderValue::Text(value) => json!(value),
        HeaderValue::Bytes(value) => json!(String::from_utf8_lossy(value)),
        HeaderValue::Time(value) => json!(value),
    }
}
