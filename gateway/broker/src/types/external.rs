//! Topics that are stored outside the broker, in an engine such as Kafka.

use std::sync::{Arc, OnceLock};

use framegate_frame::Frame;

use crate::types::error::BrokerError;
use crate::types::event::AMQ_EVENT;
use crate::types::ids::Offset;
use crate::types::internal::OUTBOUND_QUEUE_PREFIX;
use crate::types::message::{Death, Dedup, Envelope};
use crate::types::name::Name;
use crate::types::request::Published;

/// The topics of one vhost that one engine stores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExternalTopics {
    /// The engine's name, which is unique in the broker.
    pub engine: Name,
    /// The vhost of the topics.
    pub vhost: Name,
    /// Topic patterns. A lite topic belongs to the engine if its [parent](parent_topic) matches.
    pub patterns: Vec<Name>,
    /// The private queue of the messages that wait for the engine without a publisher: dead letters, delayed
    /// messages and the output of routes.
    pub outbound_queue: Name,
}

impl ExternalTopics {
    /// Creates the description of an engine's topics.
    ///
    /// # Errors
    /// `Invalid` if the engine's name is too long to be part of a queue name.
    pub fn new(engine: Name, vhost: Name, patterns: Vec<Name>) -> Result<Self, BrokerError> {
        let outbound_queue = Name::declared(&format!("{OUTBOUND_QUEUE_PREFIX}{engine}"))?;
        Ok(Self { engine, vhost, patterns, outbound_queue })
    }
}

/// Returns the parent of the lite topic `parent/lite`, and any other topic unchanged.
#[must_use]
pub fn parent_topic(topic: &str) -> &str {
    topic.split_once('/').map_or(topic, |(parent, _)| parent)
}

/// A message on its way to or from an engine.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExternalMessage {
    /// The topic, which may be a lite topic.
    pub topic: Name,
    /// The message.
    pub frame: Frame,
    /// The publisher's priority.
    pub priority: Option<i32>,
    /// When the publisher's TTL ends, in Unix milliseconds. It is not in broker time, whose offset other
    /// gateways do not share.
    pub expires_at_ms: Option<u64>,
    /// The deduplication key. It takes effect when the message is read back.
    pub dedup: Option<Dedup>,
    /// The dead-letter history, newest first.
    pub deaths: Vec<Death>,
    /// How the message came to its topic.
    pub source: MessageSource,
}

/// How a message came to an engine's topic. The broker needs this to end loops that pass through the engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageSource {
    /// A client or a route published it.
    #[default]
    Publish,
    /// It was dead-lettered to the topic, so it does not return to a queue in which it died.
    DeadLetter,
    /// It is a broker event, which causes no further events.
    BrokerEvent,
    /// The client of a stored session published it as a transient message, such as MQTT's QoS 0. Sessions receive it
    /// as one, although it is persistent in topics and queues.
    BestEffort,
}

/// The exchange name recorded on a message that a route adds to an outbound queue. It replaces the original
/// name, so that `MessageSource::of` classifies the message as a publish.
pub(crate) const ROUTE_EXCHANGE: &str = "amq.framegate.route";

impl MessageSource {
    /// Returns the source of a message in an outbound queue.
    #[must_use]
    pub fn of(envelope: &Envelope) -> Self {
        match envelope.exchange.as_str() {
            AMQ_EVENT => Self::BrokerEvent,
            ROUTE_EXCHANGE => Self::Publish,
            _ if envelope.deaths.is_empty() => Self::Publish,
            _ => Self::DeadLetter,
        }
    }
}

impl ExternalMessage {
    /// Creates a message without options.
    #[must_use]
    pub fn new(topic: Name, frame: Frame) -> Self {
        let (deaths, source) = Default::default();
        Self { topic, frame, priority: None, expires_at_ms: None, dedup: None, deaths, source }
    }
}

/// Where an engine stored a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExternalPosition {
    /// The partition's number.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: u64,
}

impl ExternalPosition {
    /// Creates a position.
    #[must_use]
    pub fn new(partition: u32, offset: u64) -> Self {
        Self { partition, offset }
    }

    /// Adds this position to the result of a publish, which keeps the offset of a local topic if it has one.
    pub(crate) fn describe(self, published: &mut Published) {
        published.position = Some(self);
        published.offset.get_or_insert(Offset(self.offset));
    }
}

/// Why an engine did not acknowledge a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EngineFailure {
    /// The engine is unreachable or refuses the gateway. The message may still appear, and a retry may succeed.
    Unavailable,
    /// The topic does not exist, and publishing does not create it.
    UnknownTopic,
    /// The message exceeds a limit of the engine or the codec.
    TooLarge,
    /// The engine or the codec cannot represent the message or the topic's name.
    Invalid,
}

/// An engine's answer to a message.
pub type SendResult = Result<ExternalPosition, BrokerError>;

/// Receives a [`SendResult`]. It may be called on any thread, and does not block.
pub type SendCallback = Box<dyn FnOnce(SendResult) + Send>;

/// Sends messages to an engine.
pub trait TopicSink: Send + Sync {
    /// Starts sending a message, and calls `done` exactly once within a bounded time. Never blocks.
    fn send(&self, message: &ExternalMessage, done: SendCallback);
}

/// The answer that a publish's confirm waits for. It is empty until the engine has answered.
pub(crate) type Receipt = Arc<OnceLock<SendResult>>;
