//! Builds spans with the attribute names of OpenTelemetry's messaging conventions.
//!
//! A span has no payload, header or error text, because these may hold users' data.

use std::sync::OnceLock;

use framegate_frame::{Frame, names};

use super::budget::Share;
use super::parent::TraceParent;
use super::tracer::Tracer;
use crate::AMQ_TOPIC;
use crate::limits::SPAN_TEXT_BYTES_MAX;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::reply_address::{ANONYMOUS_ADDRESS, is_secret_address};
use crate::types::request::Publish;

/// A finished span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The trace id in the message's `traceparent`.
    pub trace_id: u128,
    /// A random id, which is never zero.
    pub span_id: u64,
    /// The message's publish span. For that span itself, the id in the `traceparent`.
    pub parent_id: u64,
    /// The operation and its destination, such as `deliver orders`.
    pub name: String,
    /// The span's role in the trace.
    pub kind: SpanKind,
    /// The start, in Unix milliseconds.
    pub start_ms: u64,
    /// The end, in Unix milliseconds.
    pub end_ms: u64,
    /// The attributes, with distinct names.
    pub attributes: Vec<(&'static str, AttributeValue)>,
    /// Why the operation failed. This is also the attribute `error.type`.
    pub error: Option<&'static str>,
}

/// The kind of a span, with its number in OTLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// A step within the broker.
    Internal = 1,
    /// A publish.
    Producer = 4,
    /// A delivery.
    Consumer = 5,
}

/// The value of a span's attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeValue {
    /// A string.
    Text(String),
    /// A count or size.
    Integer(u64),
}

/// What a span covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Publish,
    Broadcast,
    Wait,
    Deliver { attempt: u32 },
    Route { name: &'a str },
    Move,
    DeadLetter,
    Discard,
}

impl Operation<'_> {
    fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Broadcast => "broadcast",
            Self::Wait => "wait",
            Self::Deliver { .. } => "deliver",
            Self::Route { .. } => "route",
            Self::Move => "move",
            Self::DeadLetter => "dead-letter",
            Self::Discard => "discard",
        }
    }
}

/// The queue, topic or exchange of a span, and the consumer group if there is one.
pub(crate) struct Destination {
    name: String,
    group: Option<Name>,
    /// The key of a publish to an exchange.
    routing_key: Option<String>,
}

impl Destination {
    pub(crate) fn new(name: &str) -> Self {
        Self { name: public_name(name), group: None, routing_key: None }
    }

    pub(crate) fn of_group(topic: &str, group: &Name) -> Self {
        Self { group: Some(group.clone()), ..Self::new(topic) }
    }

    pub(crate) fn of_publish(publish: &Publish) -> Self {
        let is_named_by_key = publish.exchange.is_empty() || publish.exchange == AMQ_TOPIC;
        match publish.keys.first() {
            Some(key) if is_named_by_key => Self::new(key),
            key => Self { routing_key: key.map(|key| public_name(key)), ..Self::new(&publish.exchange) },
        }
    }
}

/// What all spans of one published message have in common.
pub(crate) struct MessageTrace {
    tracer: Tracer,
    share: Share,
    parent: TraceParent,
    publish_span_id: u64,
    vhost: Name,
    message_id: Option<String>,
    /// A generated id is known only once the job is stored.
    job_id: OnceLock<String>,
    body_bytes: u64,
}

impl MessageTrace {
    /// Starts the trace of a message for which `Tracer::admit_message` has returned `share`.
    pub(crate) fn new(
        tracer: &Tracer,
        share: Share,
        parent: TraceParent,
        vhost: &Name,
        frame: &Frame,
    ) -> Self {
        Self {
            tracer: tracer.clone(),
            share,
            parent,
            publish_span_id: new_span_id(),
            vhost: vhost.clone(),
            message_id: frame.attr(names::ID).map(truncate),
            job_id: OnceLock::new(),
            body_bytes: frame.data().len() as u64,
        }
    }

    pub(crate) fn set_job_id(&self, id: &str) {
        self.job_id.get_or_init(|| truncate(id));
    }

    pub(crate) fn share(&self) -> Share {
        self.share
    }

    /// Counts an open span for which there is no room.
    pub(crate) fn count_overflow(&self) {
        self.tracer.count_overflow();
    }

    /// Records a finished span, if the rate limit allows it.
    pub(crate) fn record(
        &self,
        operation: Operation<'_>,
        destination: &Destination,
        (start_ms, end_ms): (u64, u64),
        error: Option<&'static str>,
    ) {
        let (span_id, parent_id) = match operation {
            Operation::Publish => (self.publish_span_id, self.parent.span_id),
            _ if self.tracer.admit_span(self.share) => (new_span_id(), self.publish_span_id),
            _ => return,
        };
        let (kind, operation_type) = match operation {
            Operation::Publish => (SpanKind::Producer, Some("send")),
            Operation::Deliver { .. } => (SpanKind::Consumer, Some("process")),
            _ => (SpanKind::Internal, None),
        };
        let texts = [
            ("messaging.system", Some("framegate")),
            ("messaging.operation.name", Some(operation.name())),
            ("messaging.operation.type", operation_type),
            ("messaging.destination.name", Some(destination.name.as_str())),
            ("messaging.rabbitmq.destination.routing_key", destination.routing_key.as_deref()),
            ("messaging.consumer.group.name", destination.group.as_deref()),
            ("messaging.message.id", self.message_id.as_deref()),
            ("framegate.job.id", self.job_id.get().map(String::as_str)),
            ("framegate.vhost", Some(self.vhost.as_str())),
            ("error.type", error),
        ];
        let mut attributes = Vec::with_capacity(texts.len() + 2);
        for (key, text) in texts {
            attributes.extend(text.map(|text| (key, AttributeValue::Text(text.to_owned()))));
        }
        attributes.push(("messaging.message.body.size", AttributeValue::Integer(self.body_bytes)));
        if let Operation::Deliver { attempt } = operation {
            attributes.push(("framegate.delivery.attempt", AttributeValue::Integer(attempt.into())));
        }
        let subject =
            if let Operation::Route { name } = operation { name } else { destination.name.as_str() };
        self.tracer.push(Span {
            trace_id: self.parent.trace_id,
            span_id,
            parent_id,
            name: format!("{} {subject}", operation.name()),
            kind,
            start_ms,
            end_ms: end_ms.max(start_ms),
            attributes,
            error,
        });
    }
}

/// Returns the `error.type` of a refused publish.
pub(crate) fn error_type(error: &BrokerError) -> &'static str {
    match error.cause() {
        BrokerError::NotFound { .. } => "not_found",
        BrokerError::Forbidden { .. } => "forbidden",
        BrokerError::QueueFull { .. } => "queue_full",
        BrokerError::Limit { .. } => "limit",
        BrokerError::TooLarge { .. } => "too_large",
        BrokerError::Invalid { .. } => "invalid",
        BrokerError::SchemaViolation { .. } => "schema_violation",
        BrokerError::Conflict => "conflict",
        _ => "refused",
    }
}

fn new_span_id() -> u64 {
    rand::random::<u64>().max(1)
}

fn public_name(name: &str) -> String {
    if is_secret_address(name) { ANONYMOUS_ADDRESS.to_owned() } else { truncate(name) }
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(SPAN_TEXT_BYTES_MAX)].to_owned()
}
