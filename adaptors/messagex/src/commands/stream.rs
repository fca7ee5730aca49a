//! Commands on queues of type stream. The broker knows them as topics: a command that finds no queue of its name looks for a topic before
//! it fails.

use std::borrow::Cow;

use framegate_adaptor_api::{Egress, Outbound, Subscribed, span_ms};
use framegate_broker::{
    BrokerError, ConsumerId, Define, Delivery, FeedEvent, Happening, Kind, Name, Offset, Position, Query,
    QueueInfo, Reply, Request, Seq, Subscribe, TopicInfo, feed,
};
use serde_json::{Value, json};

use super::arguments::each;
use super::queue::{put_list, queue_json};
use crate::codec::{begin_event, put_failure, put_success};
use crate::conversation::{Conversation, Unexpected};
use crate::delivery::{Place, put_delivery};
use crate::errors::{Code, Failure};
use crate::json::{self, Shape};
use crate::limits::FILTER_VALUES_MAX;
use crate::pending::Waiting;
use crate::streams::{Filter, Start};

/// Reads the arguments of a consumer. On a queue that is no stream they mean nothing.
///
/// # Errors
/// `VALIDATION_ERROR` naming the argument.
pub(super) fn stream_start(object: Option<&str>, prefetch: u32) -> Result<Start, Failure> {
    let (mut from, mut values, mut unfiltered) = (feed::From::Latest, None, false);
    each(object, |name, raw| {
        match name {
            "streamOffset" | "x-stream-offset" => from = start_of(name, raw)?,
            "streamFilter" | "x-stream-filter" => values = Some(filter_values(name, raw)?),
            "streamMatchUnfiltered" | "x-stream-match-unfiltered" => unfiltered = raw == "true",
            _ => return Err(Failure::argument(name)),
        }
        Ok(())
    })?;
    Ok(Start { from, filter: values.map(|values| Filter { values, unfiltered }), prefetch })
}

/// `first`, `last`, `next`, an offset, a time span ago, or a time.
fn start_of(name: &str, raw: &str) -> Result<feed::From, Failure> {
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
            let words =
                "must be \"first\", \"last\", \"next\", an offset, a time span such as \"1h\" or a time";
            Failure::field(&format!("arguments.{name}"), words)
        }),
    }
}

fn filter_values(name: &str, raw: &str) -> Result<Vec<String>, Failure> {
    let refused = || {
        let most = format!("must be a string, or an array of at most {FILTER_VALUES_MAX} strings");
        Failure::field(&format!("arguments.{name}"), most)
    };
    if json::shape(raw) == Shape::Text {
        return Ok(vec![json::text(raw).map(Cow::into_owned).ok_or_else(refused)?]);
    }
    let values: Vec<String> = serde_json::from_str(raw).map_err(|_| refused())?;
    if values.len() > FILTER_VALUES_MAX { Err(refused()) } else { Ok(values) }
}

impl Conversation {
    /// No queue has the name that a command wants. Asks for a topic of that name, if the command has something to do with one; else
    /// gives the command back.
    pub(crate) fn look_for_stream(
        &mut self,
        request_id: &str,
        waiting: Waiting,
        name: &Name,
        out: &mut Outbound,
    ) -> Option<Waiting> {
        let of_queue = matches!(
            waiting,
            Waiting::QueueDeclared
                | Waiting::QueueInfo
                | Waiting::Deleted { .. }
                | Waiting::Purged(_)
                | Waiting::Consuming(_)
                | Waiting::Got { .. }
        );
        if !of_queue {
            return Some(waiting);
        }
        let id = self.in_progress.add(request_id, Waiting::Stream(Box::new(waiting)));
        out.request(id, Request::Query(Query::Topic(name.clone())));
        None
    }

    /// There is a stream of the name that a command wants.
    pub(crate) fn stream_found(
        &mut self,
        request_id: &str,
        waiting: Waiting,
        reply: Reply,
        out: &mut Outbound,
    ) -> Result<(), Unexpected> {
        let Reply::Topic(topic) = reply else { return Err(Unexpected) };
        let refusal = match waiting {
            Waiting::QueueDeclared => {
                put_success(request_id, out, &declared_stream_json(&topic));
                return Ok(());
            }
            Waiting::QueueInfo => {
                put_success(request_id, out, &stream_json(&topic));
                return Ok(());
            }
            Waiting::Consuming(consumer) => {
                self.subscribe(request_id, consumer, out);
                return Ok(());
            }
            Waiting::Deleted { name, if_unused: true, .. } if topic.subscribers > 0 => {
                BrokerError::InUse { kind: Kind::Queue, name }.into()
            }
            Waiting::Deleted { name, if_empty: true, .. } if events(&topic) > 0 => {
                BrokerError::NotEmpty { name, messages: events(&topic) }.into()
            }
            Waiting::Deleted { name, .. } => {
                let waiting = Waiting::StreamDeleted { name: name.clone(), messages: events(&topic) };
                let id = self.in_progress.add(request_id, waiting);
                out.request(id, Request::Define(Define::DeleteTopic(name)));
                return Ok(());
            }
            _ => {
                let message = format!("Queue '{}' is a stream: it can only be consumed", topic.name);
                Failure::new(Code::PreconditionFailed, message)
            }
        };
        put_failure(Some(request_id), &refusal, out);
        Ok(())
    }

    fn subscribe(&mut self, request_id: &str, consumer: ConsumerId, out: &mut Outbound) {
        let entry = self.consumers.get_mut(consumer);
        let Some((queue, start)) = entry.and_then(|entry| Some((entry.queue.clone(), entry.start.take()?)))
        else {
            let failure = Failure::new(Code::ConsumerNotFound, "Consumer was cancelled before");
            return put_failure(Some(request_id), &failure, out);
        };
        let consume = self.in_progress.add(request_id, Waiting::Consuming(consumer));
        let from = self.streams.start(consumer, *start, consume);
        out.subscribe.push((consumer, Subscribe { patterns: vec![queue], from }));
    }

    /// A subscription is live, or was refused: its CONSUME is answered.
    pub(crate) fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) {
        let Some(id) = self.streams.live(consumer) else { return };
        let result = result.map(|_| Reply::Done);
        if result.is_err() {
            self.streams.end(consumer);
        }
        self.reply(id, result, out);
    }

    /// An event of a stream. Whether there is room for more.
    pub(crate) fn stream_event(
        &mut self,
        consumer: ConsumerId,
        event: &FeedEvent,
        out: &mut Outbound,
    ) -> bool {
        let Some(entry) = self.consumers.get(consumer) else { return false };
        let (envelope, frame, origin) = (&event.envelope, &event.frame, &event.origin);
        if !self.streams.wants(consumer, &Egress { envelope, frame, origin, headers: &self.headers }) {
            return true;
        }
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
        let place = Place {
            queue: &entry.queue,
            tag,
            consumer_tag: Some(&entry.tag),
            adaptor: &*self.adaptor,
            headers: &self.headers,
            end: "}",
        };
        let begin = |out: &mut Outbound| begin_event("MESSAGE_DELIVERED", out);
        if put_delivery(&delivery, &place, begin, &mut self.format, out).is_err() {
            // What does not fit a packet is passed over: others see it all the same.
            self.unsettled.take_back(tag);
            let skipped = Happening::EventSkipped { topic: event.topic.clone() };
            out.request(self.in_progress.untracked(), Request::Report(skipped));
            return true;
        }
        seq.is_none() || self.streams.hold(consumer)
    }

    /// Ends a consumer of a stream.
    pub(super) fn unsubscribe(&mut self, request_id: &str, consumer: ConsumerId, out: &mut Outbound) {
        if let Some(consume) = self.streams.live(consumer) {
            self.reply(consume, Ok(Reply::Done), out);
        }
        out.unsubscribe.push(consumer);
        self.streams.end(consumer);
        self.cancelled_by_client(request_id, consumer, out);
    }

    /// Queues, then streams whose names no queue has.
    pub(crate) fn queues_reply(
        request_id: &str,
        queues: &[QueueInfo],
        reply: &Reply,
        out: &mut Outbound,
    ) -> Result<(), Unexpected> {
        let Reply::Topics(topics) = reply else { return Err(Unexpected) };
        put_list(request_id, "queues", &listed(queues, topics), listed_json, out);
        Ok(())
    }
}

/// A queue of either kind.
pub(crate) enum Listed<'a> {
    Queue(&'a QueueInfo),
    Stream(&'a TopicInfo),
}

/// All queues, streams behind the others. A topic whose name a queue has is hidden by it.
pub(crate) fn listed<'a>(queues: &'a [QueueInfo], topics: &'a [TopicInfo]) -> Vec<Listed<'a>> {
    let names: std::collections::HashSet<&Name> = queues.iter().map(|queue| &queue.name).collect();
    let streams = topics.iter().filter(|topic| !names.contains(&topic.name)).map(Listed::Stream);
    queues.iter().map(Listed::Queue).chain(streams).collect()
}

pub(crate) fn listed_json(item: &Listed<'_>) -> Value {
    match item {
        Listed::Queue(queue) => queue_json(queue),
        Listed::Stream(topic) => stream_json(topic),
    }
}

fn events(topic: &TopicInfo) -> u64 {
    topic.next.0.saturating_sub(topic.first.0)
}

fn stream_json(topic: &TopicInfo) -> Value {
    json!({
        "name": topic.name.as_str(),
        "durable": true,
        "exclusive": false,
        "autoDelete": false,
        "messageCount": events(topic),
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
