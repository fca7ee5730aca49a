//! Commands on stream queues, which the broker stores as topics.
//!
//! A command that finds no queue looks for a topic of the same name before it fails.
//!
//! CONSUME takes these arguments, also under their AMQP names:
//!
//! - `streamOffset` is `next` (the default), `first`, `last`, an offset, an age such as `1h`, or a timestamp.
//! - `streamFilter` lists the accepted values of the header `x-stream-filter-value`.
//! - `streamMatchUnfiltered` also accepts messages without that header.

use std::borrow::Cow;

use framegate_adaptor_api::Egress;
use framegate_adaptor_api::session::Subscribed;
use framegate_adaptor_api::util::span_ms;
use framegate_broker::{
    BrokerError, ConnectionEvent, ConsumerId, Define, Delivery, FeedEvent, Kind, Name, Offset, Position,
    Query, QueueInfo, Reply, Request, Seq, Subscribe, TopicInfo, feed,
};
use serde_json::{Value, json};

use super::arguments::for_each_argument;
use super::queue::{put_list, queue_json};
use crate::codec::{begin_event, put_failure, put_success};
use crate::delivery::{DeliveryContext, put_delivery};
use crate::errors::{Code, Failure};
use crate::handler::{Handler, UnexpectedReply};
use crate::json::{self, JsonType};
use crate::limits::FILTER_VALUES_MAX;
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::{Key, Payload};
use crate::streams::{Filter, StreamOptions};

const OFFSET: &str = "streamOffset";
const FILTER: &str = "streamFilter";
const UNFILTERED: &str = "streamMatchUnfiltered";
const ARGUMENTS: [[&str; 2]; 4] = [
    [OFFSET, "x-stream-offset"],
    [FILTER, "x-stream-filter"],
    [UNFILTERED, "x-stream-match-unfiltered"],
    ["accept", "x-accept"],
];

/// Parses the options of CONSUME that depend on whether its queue is a stream.
///
/// # Errors
/// `VALIDATION_ERROR` naming the argument.
pub(super) fn stream_options(payload: &Payload<'_>, prefetch: u32) -> Result<StreamOptions, Failure> {
    let mut from = feed::From::Latest;
    let mut values = None;
    let mut unfiltered = false;
    let mut stream_argument = None;
    for_each_argument(payload.raw(Key::Arguments), &ARGUMENTS, |index, name, raw| {
        let argument = ARGUMENTS[index][0];
        match argument {
            OFFSET => from = parse_start(name, raw)?,
            FILTER => values = Some(filter_values(name, raw)?),
            UNFILTERED => {
                let invalid = |_| Failure::field(&format!("arguments.{name}"), "must be true or false");
                unfiltered = raw.parse().map_err(invalid)?;
            }
            _ => return Ok(()),
        }
        stream_argument = Some(argument);
        Ok(())
    })?;
    if unfiltered && values.is_none() {
        return Err(Failure::field(&format!("arguments.{UNFILTERED}"), format_args!("requires '{FILTER}'")));
    }
    let has_priority = payload.integer(Key::Priority).is_some_and(|priority| priority != 0);
    let queue_field =
        payload.flag(Key::Exclusive).then_some("exclusive").or(has_priority.then_some("priority"));
    let filter = values.map(|values| Filter { values, unfiltered });
    Ok(StreamOptions { from, filter, prefetch, stream_argument, queue_field })
}

/// Parses `first`, `last`, `next`, an offset, an age or a timestamp.
fn parse_start(name: &str, raw: &str) -> Result<feed::From, Failure> {
    if let Some(offset) = json::integer(raw).and_then(|offset| u64::try_from(offset).ok()) {
        return Ok(feed::From::Offset(Offset(offset)));
    }
    let text = json::text(raw).unwrap_or_default();
    let time_ms = || {
        let time = text.parse::<jiff::Timestamp>().ok()?;
        Some(feed::From::Time(u64::try_from(time.as_millisecond()).unwrap_or(0)))
    };
    match &*text {
        "first" => Ok(feed::From::Earliest),
        "last" => Ok(feed::From::Last(1)),
        "next" => Ok(feed::From::Latest),
        _ => span_ms(&text).map(feed::From::Ago).or_else(time_ms).ok_or_else(|| {
            let expected =
                "must be \"first\", \"last\", \"next\", an offset, a time span such as \"1h\" or a time";
            Failure::field(&format!("arguments.{name}"), expected)
        }),
    }
}

fn filter_values(name: &str, raw: &str) -> Result<Vec<String>, Failure> {
    let invalid = || {
        let expected = format!("must be a string, or an array of at most {FILTER_VALUES_MAX} strings");
        Failure::field(&format!("arguments.{name}"), expected)
    };
    if json::type_of(raw) == JsonType::Text {
        return Ok(vec![json::text(raw).map(Cow::into_owned).ok_or_else(invalid)?]);
    }
    let values: Vec<String> = serde_json::from_str(raw).map_err(|_| invalid())?;
    if values.len() > FILTER_VALUES_MAX { Err(invalid()) } else { Ok(values) }
}

impl Handler {
    /// Looks for a topic after a command found no queue. Returns `continuation` unchanged if the command does
    /// not apply to streams.
    pub(crate) fn look_for_stream(
        &mut self,
        request_id: &str,
        continuation: Continuation,
        name: &Name,
        out: &mut Output<'_>,
    ) -> Option<Continuation> {
        let applies_to_streams = matches!(
            continuation,
            Continuation::QueueDeclared
                | Continuation::QueueInfo
                | Continuation::Deleted { .. }
                | Continuation::Purged(_)
                | Continuation::Consuming(_)
                | Continuation::Get { .. }
        );
        if !applies_to_streams {
            return Some(continuation);
        }
        let id = self.in_progress.add(request_id, Continuation::Stream(Box::new(continuation)));
        out.request(id, Request::Query(Query::Topic(name.clone())));
        None
    }

    /// Continues a command whose queue is a stream.
    pub(crate) fn stream_found(
        &mut self,
        request_id: &str,
        continuation: Continuation,
        reply: Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Topic(topic) = reply else { return Err(UnexpectedReply) };
        let failure = match continuation {
            Continuation::QueueDeclared => {
                put_success(request_id, out, &declared_stream_json(&topic));
                return Ok(());
            }
            Continuation::QueueInfo => {
                put_success(request_id, out, &stream_json(&topic));
                return Ok(());
            }
            Continuation::Consuming(consumer) => {
                self.subscribe(request_id, consumer, out);
                return Ok(());
            }
            Continuation::Deleted { name, if_unused: true, .. } if topic.subscribers > 0 => {
                BrokerError::InUse { kind: Kind::Queue, name }.into()
            }
            Continuation::Deleted { name, if_empty: true, .. } if event_count(&topic) > 0 => {
                BrokerError::NotEmpty { name, messages: event_count(&topic) }.into()
            }
            Continuation::Deleted { name, .. } => {
                let continuation =
                    Continuation::StreamDeleted { name: name.clone(), messages: event_count(&topic) };
                let id = self.in_progress.add(request_id, continuation);
                out.request(id, Request::Define(Define::DeleteTopic(name)));
                return Ok(());
            }
            _ => {
                let message = format!("Queue '{}' is a stream: it can only be consumed", topic.name);
                Failure::new(Code::PreconditionFailed, message)
            }
        };
        put_failure(Some(request_id), &failure, out);
        Ok(())
    }

    fn subscribe(&mut self, request_id: &str, consumer: ConsumerId, out: &mut Output<'_>) {
        let entry = self.consumers.get_mut(consumer);
        let Some((queue, start)) = entry.and_then(|entry| Some((entry.queue.clone(), entry.start.take()?)))
        else {
            let failure = Failure::new(Code::ConsumerNotFound, "Consumer is already cancelled");
            return put_failure(Some(request_id), &failure, out);
        };
        if let Some(field) = start.queue_field {
            self.consumers.remove(consumer);
            let failure = Failure::field(field, format_args!("has no effect, because '{queue}' is a stream"));
            return put_failure(Some(request_id), &failure, out);
        }
        let consume = self.in_progress.add(request_id, Continuation::Consuming(consumer));
        let from = self.streams.start(consumer, *start, consume);
        out.subscribe.push((consumer, Subscribe { patterns: vec![queue], from }));
    }

    /// Completes CONSUME or TOPIC_SUBSCRIBE with the result of the subscription.
    pub(crate) fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Output<'_>,
    ) {
        if self.topics.get_mut(consumer).is_some()
            && let Some(command) = self.topics.starting.take()
        {
            return self.topic_subscribed(command, consumer, result, out);
        }
        let Some(id) = self.streams.take_pending_consume(consumer) else { return };
        let result = result.map(|_| Reply::Done);
        if result.is_err() {
            self.streams.end(consumer);
        }
        self.reply(id, result, out);
    }

    /// Delivers a stream event. Returns whether the consumer has credit for more.
    pub(crate) fn stream_event(
        &mut self,
        consumer: ConsumerId,
        event: &FeedEvent,
        out: &mut Output<'_>,
    ) -> bool {
        let Some(entry) = self.consumers.get(consumer) else { return false };
        let envelope = &event.envelope;
        let frame = &event.frame;
        let origin = &event.origin;
        // An ephemeral event has no offset, so it is not part of the stream.
        if event.is_ephemeral()
            || !self
                .streams
                .matches(consumer, &Egress { envelope, frame, origin, headers: self.adaptors.headers() })
        {
            return true;
        }
        // `kept` is the topic id and offset of a stored event.
        let (topic, offset) = event.kept.unwrap_or_default();
        let seq = (!entry.auto_ack).then_some(Seq(offset.0));
        let tag = self.unsettled.push(consumer, seq);
        let delivery = Delivery {
            consumer,
            position: Position::Topic(topic, offset),
            token: None,
            attempt: 1,
            redelivered: false,
            envelope: envelope.clone(),
            frame: frame.clone(),
            origin: origin.clone(),
        };
        let context = DeliveryContext {
            queue: &entry.queue,
            tag,
            consumer_tag: Some(&entry.tag),
            adaptor: &*self.adaptor,
            headers: self.adaptors.headers(),
            converter: self.adaptors.converter(),
            accept: entry.accept,
            dialect: self.dialect,
            end: "}",
        };
        let begin = |out: &mut Output<'_>| begin_event("MESSAGE_DELIVERED", out);
        if put_delivery(&delivery, &context, begin, &mut self.format, out).is_err() {
            // The event stays in the stream for other consumers.
            self.unsettled.discard(tag);
            let skipped = ConnectionEvent::EventSkipped { topic: event.topic.clone() };
            out.request(self.in_progress.untracked(), Request::Report(skipped));
            return true;
        }
        seq.is_none() || self.streams.record_delivery(consumer)
    }

    /// Cancels a stream consumer.
    pub(super) fn unsubscribe(&mut self, request_id: &str, consumer: ConsumerId, out: &mut Output<'_>) {
        if let Some(consume) = self.streams.take_pending_consume(consumer) {
            self.reply(consume, Ok(Reply::Done), out);
        }
        out.unsubscribe.push(consumer);
        self.streams.end(consumer);
        self.cancelled_by_client(request_id, consumer, out);
    }

    /// Completes QUEUE_LIST.
    pub(crate) fn queues_reply(
        request_id: &str,
        queues: &[QueueInfo],
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Topics(topics) = reply else { return Err(UnexpectedReply) };
        put_list(request_id, "queues", &queue_entries(queues, topics), queue_entry_json, out);
        Ok(())
    }
}

pub(crate) enum QueueEntry<'a> {
    Queue(&'a QueueInfo),
    Stream(&'a TopicInfo),
}

/// Lists queues, then streams. A queue hides a topic of the same name.
pub(crate) fn queue_entries<'a>(queues: &'a [QueueInfo], topics: &'a [TopicInfo]) -> Vec<QueueEntry<'a>> {
    let names: std::collections::HashSet<&Name> = queues.iter().map(|queue| &queue.name).collect();
    let streams = topics.iter().filter(|topic| !names.contains(&topic.name)).map(QueueEntry::Stream);
    queues.iter().map(QueueEntry::Queue).chain(streams).collect()
}

pub(crate) fn queue_entry_json(item: &QueueEntry<'_>) -> Value {
    match item {
        QueueEntry::Queue(queue) => queue_json(queue),
        QueueEntry::Stream(topic) => stream_json(topic),
    }
}

fn event_count(topic: &TopicInfo) -> u64 {
    topic.next.0.saturating_sub(topic.first.0)
}

fn stream_json(topic: &TopicInfo) -> Value {
    json!({
        "name": topic.name.as_str(),
        "durable": true,
        "exclusive": false,
        "autoDelete": false,
        "messageCount": event_count(topic),
        "unackedCount": 0,
        "consumerCount": topic.subscribers,
        "arguments": {"queueType": "stream", "maxAge": topic.age_ms_max, "maxLengthBytes": topic.bytes_max},
    })
}

fn declared_stream_json(topic: &TopicInfo) -> Value {
    let mut stream = stream_json(topic);
    if let Value::Object(members) = &mut stream {
        members.retain(|name, _| name != "unackedCount" && name != "arguments");
    }
    stream
}
