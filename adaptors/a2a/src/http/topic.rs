//! Presents a topic as an agent, which connects A2A to the other protocols.
//!
//! Each part of a message becomes an event. The topic's events are the artifacts of a task that never ends.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::{HeaderMap, Response};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::metadata::attribute_name;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::feed::From as Start;
use framegate_broker::{FeedItem, Name, Publish, Subscribe, Subscription};
use framegate_frame::names;
use futures_util::stream::{StreamExt as _, iter, unfold};
use serde_json::{Value, json};

use super::json_response;
use super::rpc::header_str;
use super::stream::{Framing, with_keep_alive};
use crate::convert::Converter;
use crate::document;
use crate::jsonrpc::{Fault, FaultKind, Method, respond};
use crate::limits::{TOPIC_ATTRIBUTE_BYTES_MAX, TOPIC_ATTRIBUTES_MAX};
use crate::model::{Part, State, Version, params_to_v1, read_part, result_to_v03, task_to_v03};
use crate::service::{Caller, Gateway, Operation};

const BATCH_SIZE: usize = 64;

/// Handles a JSON-RPC request to a topic.
pub(super) async fn execute(
    gateway: &Gateway,
    caller: &Caller,
    topic: &str,
    id: &str,
    Operation { method, version, params, .. }: Operation,
    headers: &HeaderMap,
) -> Result<Response<Body>, Fault> {
    let name = Name::topic(topic)?;
    match method {
        Method::Send => {
            let ema2amethod =
                params.get("_topic").map(|_| ("ema2amethod".to_owned(), method.name(version).to_owned()));
            let params = if version == Version::V03 { params_to_v1(params) } else { params };
            let mut attributes = attributes(gateway, caller, &params["message"]["metadata"]);
            attributes.extend(ema2amethod);
            let result = publish(gateway, caller, &name, &params["message"], &attributes).await?;
            warn_about_ignored_options(gateway, &params);
            let result = if version == Version::V03 { result_to_v03(result) } else { result };
            Ok(json_response(200, respond(id, "result", document::to_string(&result).as_bytes())))
        }
        Method::Get => {
            let mut task = task(topic);
            if version == Version::V03 {
                task_to_v03(&mut task);
            }
            Ok(json_response(200, respond(id, "result", document::to_string(&task).as_bytes())))
        }
        Method::Subscribe => {
            let framing = Framing::Rpc(id.to_owned(), version);
            let accept =
                params["accept"].as_str().or(header_str(headers, "x-accept")).map(str::parse::<Accept>);
            let accept =
                accept.transpose().map_err(|error| Fault::new(FaultKind::Params, error.to_string()))?;
            subscribe(
                gateway,
                caller,
                name,
                header_str(headers, "last-event-id"),
                framing,
                accept.unwrap_or_default(),
            )
            .await
        }
        _ => Err(Fault::new(
            FaultKind::Unsupported,
            "A topic supports only SendMessage, GetTask and SubscribeToTask",
        )),
    }
}

fn task(topic: &str) -> Value {
    json!({"id": topic, "contextId": topic, "status": {"state": State::Working.v1_name()}})
}

/// Publishes each part of a message and waits until all are stored.
async fn publish(
    gateway: &Gateway,
    caller: &Caller,
    topic: &Name,
    message: &Value,
    attributes: &BTreeMap<String, String>,
) -> Result<Value, Fault> {
    let id = message["messageId"].as_str().filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| Fault::field("message.messageId", "is missing"))?;
    let parts = message["parts"].as_array().filter(|parts| !parts.is_empty());
    let parts =
        parts.ok_or_else(|| Fault::field("message.parts", "must be a list with at least one part"))?;
    let contents: Option<Vec<Part>> = parts.iter().map(read_part).collect();
    let contents =
        contents.ok_or_else(|| Fault::field("message.parts", "file references cannot be published"))?;
    let mut frames = Vec::new();
    for (index, part) in contents.iter().enumerate() {
        let event_id = if index == 0 { id.to_owned() } else { format!("{id}-{index}") };
        let frame = gateway.converter.part_to_frame(&event_id, attributes, part);
        frames.push(frame.map_err(|error| Fault::field("message", error.to_string()))?);
    }
    for frame in frames {
        caller.client.publish(Publish::to_topic(topic.clone(), frame)).await?;
    }
    Ok(confirmation(id, contents.len()))
}

fn confirmation(id: &str, events: usize) -> Value {
    let parts = [json!({"text": format!("{events} published")})];
    json!({"message": {"messageId": format!("{id}-answer"), "role": "ROLE_AGENT", "parts": parts}})
}

/// Publishes a JSON-RPC request unchanged, as one event, and returns the JSON of its result.
pub(super) async fn publish_verbatim(
    gateway: &Gateway,
    caller: &Caller,
    topic: &str,
    version: Version,
    body: &[u8],
) -> Result<String, Fault> {
    let mut frame = gateway
        .converter
        .verbatim_to_frame(body)
        .map_err(|error| Fault::new(FaultKind::Params, error.to_string()))?;
    if let Some(trace) = &caller.trace {
        frame = trace.apply(frame);
    }
    let result = confirmation(frame.attr(names::ID).unwrap_or_default(), 1);
    caller.client.publish(Publish::to_topic(Name::topic(topic)?, frame)).await?;
    Ok(document::to_string(&if version == Version::V03 { result_to_v03(result) } else { result }))
}

/// Converts a message's metadata and the request's trace context to event attributes.
fn attributes(gateway: &Gateway, caller: &Caller, metadata: &Value) -> BTreeMap<String, String> {
    let mut attributes = BTreeMap::new();
    for (name, value) in metadata.as_object().into_iter().flatten() {
        if let (names::TYPE | names::SOURCE, Value::String(text)) = (name.as_str(), value) {
            attributes.insert(name.clone(), text.clone());
        } else if let Some((name, text)) =
            attribute(name, value).filter(|_| attributes.len() < TOPIC_ATTRIBUTES_MAX)
        {
            attributes.entry(name).or_insert(text);
        } else {
            gateway.warn_ignored("message.metadata", "a topic event carries only short scalar members");
        }
    }
    if let Some(trace) = caller.trace.as_ref().filter(|_| !attributes.contains_key(names::TRACEPARENT)) {
        for (name, value) in trace.attributes() {
            attributes.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    attributes
}

fn attribute(member: &str, value: &Value) -> Option<(String, String)> {
    let name = if member == names::SUBJECT { member.into() } else { attribute_name(member)? };
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        _ => return None,
    };
    // Do not copy the TTL, tenant and signature attributes, because A2A does not enforce them.
    let is_enforced = matches!(&*name, names::EMTTL | names::EMTENANTID | names::EMSIGNATURE);
    let fits = u8::try_from(name.len()).is_ok() && (1..=TOPIC_ATTRIBUTE_BYTES_MAX).contains(&text.len());
    (fits && !is_enforced && !text.contains(char::is_control)).then(|| (name.into_owned(), text))
}

fn warn_about_ignored_options(gateway: &Gateway, params: &Value) {
    let message = &params["message"];
    let warn = |object: &Value, names: &[&str]| {
        for name in names.iter().filter(|name| !object[**name].is_null()) {
            gateway.warn_ignored(name, "a topic event does not carry it");
        }
    };
    warn(&params["configuration"], &["taskPushNotificationConfig"]);
    warn(message, &["taskId", "contextId", "extensions", "referenceTaskIds"]);
    for part in message["parts"].as_array().into_iter().flatten() {
        warn(part, &["filename", "metadata"]);
    }
}

struct TopicStream {
    topic: Name,
    feed: Subscription,
    framing: Framing,
    accept: Accept,
    converter: Converter,
}

impl TopicStream {
    fn put(&self, out: &mut BytesMut, event_id: Option<&str>, result: Value) {
        let is_v03 = matches!(self.framing, Framing::Rpc(_, Version::V03));
        let result = if is_v03 { result_to_v03(result) } else { result };
        self.framing.put(out, event_id, "result", document::to_string(&result).as_bytes());
    }

    async fn next(&mut self) -> Option<Bytes> {
        let mut out = BytesMut::new();
        let mut items = Vec::new();
        while items.is_empty() {
            if !self.feed.next(&mut items, BATCH_SIZE).await {
                return None;
            }
        }
        for item in items {
            if let FeedItem::Event(event) = item
                && let Ok(mut artifact) = self.converter.to_artifact(&event, self.accept)
            {
                let topic = event.topic.as_str();
                artifact["metadata"]["topic"] = topic.into();
                let update = json!({"artifactUpdate": {
                    "taskId": topic, "contextId": topic, "lastChunk": true, "artifact": artifact,
                }});
                self.put(&mut out, Some(&event.cursor.to_string()), update);
            } else {
                self.put(&mut out, None, loss_notice(&self.topic));
            }
        }
        Some(out.freeze())
    }
}

async fn subscribe(
    gateway: &Gateway,
    caller: &Caller,
    topic: Name,
    last: Option<&str>,
    framing: Framing,
    accept: Accept,
) -> Result<Response<Body>, Fault> {
    let from = match last {
        Some(cursor) => Start::After(cursor.to_owned()),
        None => Start::Latest,
    };
    let feed = caller.client.subscribe(Subscribe { patterns: vec![topic.clone()], from }).await?;
    let stream = TopicStream { topic, feed, framing, accept, converter: gateway.converter.clone() };
    let mut first = BytesMut::new();
    stream.put(&mut first, Some(&stream.feed.cursor().to_string()), json!({"task": task(&stream.topic)}));
    let events = unfold(stream, |mut stream| async { Some((stream.next().await?, stream)) });
    Ok(with_keep_alive(gateway, iter([first.freeze()]).chain(events)))
}

/// Reports that the stream has skipped events, usually because they are no longer retained.
fn loss_notice(topic: &str) -> Value {
    let status = json!({"state": State::Working.v1_name()});
    json!({
        "statusUpdate": {"taskId": topic, "contextId": topic, "status": status, "metadata": {"lost": true}},
    })
}
