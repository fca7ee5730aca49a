//! The common interface of the test clients that the protocol matrix (`matrix.rs`) connects in pairs.
//!
//! Each protocol defines its own in `adaptors/PROTOCOL/peer.rs`, and the build script collects them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::Gateway;
use crate::messagex::MessageX;

/// The parts of a message that conversion must preserve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Message id.
    pub id: String,
    /// Message type.
    pub kind: String,
    /// Content type.
    pub content_type: String,
    /// Payload bytes (JSON compared as value).
    pub data: Vec<u8>,
}

impl Sample {
    /// A line of text without id and type.
    #[must_use]
    pub fn text(line: &str) -> Self {
        let id = String::new();
        let kind = String::new();
        let content_type = "text/plain".to_owned();
        Self { id, kind, content_type, data: line.as_bytes().to_vec() }
    }

    /// Returns whether the payload is one non-empty line of text.
    #[must_use]
    pub fn is_line(&self) -> bool {
        self.content_type == "text/plain" && !self.data.is_empty() && !self.data.contains(&b'\n')
    }

    /// Parses the payload if its content type is JSON.
    #[must_use]
    pub fn value(&self) -> Option<Value> {
        self.content_type.contains("json").then(|| serde_json::from_slice(&self.data).ok()).flatten()
    }

    /// Compares all fields, with JSON payloads compared by value.
    #[must_use]
    pub fn matches(&self, other: &Self) -> bool {
        let payload = match (self.value(), other.value()) {
            (Some(a), Some(b)) => a == b,
            _ => self.data == other.data,
        };
        payload && self.id == other.id && self.kind == other.kind && self.content_type == other.content_type
    }
}

/// Publishes samples to a topic.
pub type Publish = fn(&Gateway, topic: &str, sample: &Sample);

/// A subscription that yields samples.
pub trait Consumer {
    /// Waits for the next sample.
    fn next(&mut self) -> Sample;
}

/// Subscribes to a topic, or to a bound queue named `to-TOPIC`, and returns once the subscription is active.
pub type Subscribe = fn(&Gateway, topic: &str) -> Box<dyn Consumer>;

/// One transport of a protocol.
pub struct Peer {
    /// Registry name of the protocol, or `amqp10` for the second protocol of the AMQP listener.
    pub protocol: &'static str,
    /// The name of the transport, for failure messages.
    pub transport: &'static str,
    /// The publisher, if the transport has one.
    pub publish: Option<Publish>,
    /// The consumer, if the transport has one.
    pub subscribe: Option<Subscribe>,
    /// What the transport preserves.
    pub preserves: PreservedParts,
}

/// The parts of a message that a transport preserves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreservedParts {
    /// Id, type, content type and payload.
    Everything,
    /// The type, and a payload of JSON or other text, without an id.
    TypeAndText,
    /// One line of text, without id and type.
    LineOfText,
}

// Defines `pub fn peers() -> Vec<Peer>`, which combines every protocol's `peer.rs`.
include!(concat!(env!("OUT_DIR"), "/peers.rs"));

/// Declares the queue `to-TOPIC` and binds it to the topic.
pub fn bound_queue(gateway: &Gateway, topic: &str) -> String {
    let queue = format!("to-{topic}");
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare(&queue);
    client.ok("QUEUE_BIND", json!({"queueName": queue, "exchangeName": "amq.topic", "routingKey": topic}));
    queue
}

/// Converts a sample to a structured CloudEvent.
#[must_use]
pub fn structured(sample: &Sample) -> Value {
    let mut event = json!({
        "specversion": "1.0", "id": sample.id, "source": "/tests", "type": sample.kind,
        "datacontenttype": sample.content_type,
    });
    match (sample.value(), std::str::from_utf8(&sample.data)) {
        (Some(value), _) => event["data"] = value,
        (None, Ok(text)) => event["data"] = json!(text),
        (None, Err(_)) => event["data_base64"] = json!(STANDARD.encode(&sample.data)),
    }
    event
}

/// Converts a structured CloudEvent to a sample.
#[must_use]
pub fn event_to_sample(event: &Value) -> Sample {
    let text = |key: &str| event[key].as_str().unwrap_or_default().to_owned();
    let content_type = text("datacontenttype");
    let data = match (&event["data_base64"], &event["data"]) {
        (Value::String(encoded), _) => STANDARD.decode(encoded).expect("valid base64"),
        (_, Value::String(text)) if !content_type.contains("json") => text.clone().into_bytes(),
        (_, value) => value.to_string().into_bytes(),
    };
    Sample { id: text("id"), kind: text("type"), content_type, data }
}
