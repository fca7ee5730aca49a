//! RabbitMQ's destination names.

use framegate_adaptor_api::broker::{AMQ_TOPIC, Answer, Name, Publish};
use framegate_adaptor_api::{Egress, Inbound, metadata};

use crate::codec::invalid;

pub(crate) const TEMP_QUEUE: &str = "/temp-queue/";
pub(crate) const REPLY_QUEUE: &str = "/reply-queue/";

pub(crate) enum Destination {
    /// `/queue/NAME` or just `NAME`, which is created if it is missing.
    Queue(Name),
    /// `/amq/queue/NAME`, which must exist.
    ExistingQueue(Name),
    /// `/reply-queue/NAME`, whose owner may have gone.
    ReplyQueue(Name),
    /// `/topic/KEY`.
    Topic(Name),
    /// `/exchange/NAME` or `/exchange/NAME/KEY`.
    Exchange { exchange: Name, key: Name },
}

impl Destination {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let name =
            |part: &str| Name::declared(&unescape(part)).map_err(|error| invalid("destination", text, error));
        if let Some(queue) = text.strip_prefix("/queue/") {
            name(queue).map(Self::Queue)
        } else if let Some(queue) = text.strip_prefix("/amq/queue/") {
            name(queue).map(Self::ExistingQueue)
        } else if let Some(queue) = text.strip_prefix(REPLY_QUEUE) {
            name(queue).map(Self::ReplyQueue)
        } else if let Some(key) = text.strip_prefix("/topic/") {
            name(key).map(Self::Topic)
        } else if let Some(rest) = text.strip_prefix("/exchange/") {
            let (exchange, key) = rest.split_once('/').unwrap_or((rest, ""));
            let key = if key.is_empty() { Name::default() } else { name(key)? };
            Ok(Self::Exchange { exchange: name(exchange)?, key })
        } else if text.starts_with(TEMP_QUEUE) {
            Err(invalid("destination", text, "a temporary queue is only valid in reply-to"))
        } else if !text.contains('/') {
            name(text).map(Self::Queue)
        } else {
            Err(invalid(
                "destination",
                text,
                "expected /queue/, /amq/queue/, /topic/, /exchange/ or /reply-queue/",
            ))
        }
    }

    /// Creates a publish that the broker confirms with a reply.
    pub(crate) fn publish(self, message: Inbound) -> Publish {
        let publish = match self {
            Self::Queue(queue) => message.into_queue_publish(queue),
            Self::ExistingQueue(queue) => {
                Publish { needs_queue: true, ..message.into_publish(Name::default(), queue) }
            }
            Self::ReplyQueue(queue) => message.into_publish(Name::default(), queue),
            Self::Topic(topic) => message.into_topic_publish(topic),
            Self::Exchange { exchange, key } => message.into_publish(exchange, key),
        };
        Publish { answer: Answer::Reply, ..publish }
    }
}

/// Returns the destination that a message was published to.
pub(crate) fn of_message(message: Egress<'_>) -> String {
    match (message.envelope.exchange.as_str(), message.envelope.key()) {
        ("", _) => format!("/queue/{}", escape(metadata::topic(message))),
        (AMQ_TOPIC, key) => format!("/topic/{}", escape(key)),
        (exchange, "") => format!("/exchange/{}", escape(exchange)),
        (exchange, key) => format!("/exchange/{}/{}", escape(exchange), escape(key)),
    }
}

fn escape(name: &str) -> String {
    name.replace('/', "%2F")
}

fn unescape(name: &str) -> String {
    name.replace("%2F", "/")
}
