//! A topic as an agent: each part of a message sent to it is an event, and its events are the artifacts of a task that does not end. So
//! agents and clients of A2A reach every other protocol, and are reached by it.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Response};
use bytes::{Bytes, BytesMut};
use framegate_broker::feed::From as Start;
use framegate_broker::{FeedEvent, FeedItem, Name, Publish, Subscribe, Subscription};
use framegate_frame::names::{DATACONTENTTYPE, ID, SOURCE, SPECVERSION, TYPE};
use framegate_frame::{Frame, FrameKind, Limits};
use futures_util::stream::unfold;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use super::json as answer_json;
use super::rpc::text;
use super::stream::{Framing, of};
use crate::document;
use crate::rpc::{Fault, Method, Wrong, respond};
use crate::serve::{Caller, Gateway};
use crate::shape::{Part, State, Version, params_up, read_part, result_down, task_down};

/// Events that are taken at once.
const EVENTS_AT_ONCE: usize = 64;

/// Does what a JSON-RPC request with this id asks of a topic.
///
/// # Errors
/// The fault to answer.
pub(super) async fn operate(
    gateway: &Gateway,
    caller: &Caller,
    topic: &str,
    id: &str,
    (method, version, params): (Method, Version, Value),
    headers: &HeaderMap,
) -> Result<Response<Body>, Fault> {
    let name = Name::topic(topic)?;
    match method {
        Method::Send => {
            let params = if version == Version::V03 { params_up(params) } else { params };
            let result = publish(caller, &name, &params["message"]).await?;
            let result = if version == Version::V03 { result_down(result) } else { result };
            Ok(answer_json(200, respond(id, "result", document::to_string(&result).as_bytes())))
        }
        Method::Get => {
            let mut task = task(topic);
            if version == Version::V03 {
                task_down(&mut task);
            }
            Ok(answer_json(200, respond(id, "result", document::to_string(&task).as_bytes())))
        }
        Method::Subscribe => {
            let framing = Framing::Rpc(id.to_owned(), version);
            follow(gateway, caller, name, text(headers, "last-event-id"), framing).await
        }
        _ => Err(Fault::new(Wrong::Unsupported, "A topic takes messages and is followed, no more")),
    }
}

fn task(topic: &str) -> Value {
    json!({"id": topic, "contextId": topic, "status": {"state": State::Working.new_name()}})
}

/// Publishes each part of a message. Waits until all are stored.
async fn publish(caller: &Caller, topic: &Name, message: &Value) -> Result<Value, Fault> {
    let id = message["messageId"].as_str().filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| Fault::field("message.messageId", "is missing"))?;
    let parts = message["parts"].as_array().filter(|parts| !parts.is_empty());
    let parts =
        parts.ok_or_else(|| Fault::field("message.parts", "must be a list with at least one part"))?;
    let read: Option<Vec<Part>> = parts.iter().map(read_part).collect();
    let read =
        read.ok_or_else(|| Fault::field("message.parts", "a reference to a file has no content to publish"))?;
    let kind = message["metadata"]["type"].as_str().unwrap_or("a2a.message");
    let source = message["metadata"]["source"].as_str().unwrap_or("/a2a");
    let mut frames = Vec::new();
    for (place, part) in read.iter().enumerate() {
        let numbered = if place == 0 { id.to_owned() } else { format!("{id}-{place}") };
        let attributes = [
            (SPECVERSION, "1.0"),
            (ID, &numbered),
            (SOURCE, source),
            (TYPE, kind),
            (DATACONTENTTYPE, &part.media_type),
        ];
        let frame = Frame::build(FrameKind::Event, attributes, &part.content, &Limits::GATEWAY.public());
        frames.push(frame.map_err(|error| Fault::field("message", error.to_string()))?);
    }
    for frame in frames {
        caller.client.publish(Publish::to_topic(topic.clone(), frame)).await?;
    }
    let text = format!("{} published", read.len());
    Ok(
        json!({"message": {"messageId": format!("{id}-answer"), "role": "ROLE_AGENT", "parts": [{"text": text}]}}),
    )
}

/// An event as an artifact.
fn artifact(event: &FeedEvent) -> Value {
    let frame = &event.frame;
    let id =
        frame.attr(ID).map_or_else(|| format!("{}-{}", event.origin.id, event.origin.seq), str::to_owned);
    let media_type = frame.attr(DATACONTENTTYPE).unwrap_or("application/octet-stream");
    let metadata = json!({
        "type": frame.attr(TYPE).unwrap_or("framegate.message"), "source": frame.attr(SOURCE).unwrap_or("/"),
        "topic": event.topic.as_str(),
    });
    json!({"artifactUpdate": {
        "taskId": event.topic.as_str(), "contextId": event.topic.as_str(), "lastChunk": true,
        "artifact": {"artifactId": id, "parts": [Part::of(media_type, frame.data())], "metadata": metadata},
    }})
}

struct Source {
    feed: Subscription,
    framing: Framing,
    /// What the stream begins with.
    first: Option<Value>,
    stopping: watch::Receiver<bool>,
    heartbeat: Duration,
}

impl Source {
    fn put(&self, out: &mut BytesMut, number: &str, result: Value) {
        let is_old = matches!(self.framing, Framing::Rpc(_, Version::V03));
        let result = if is_old { result_down(result) } else { result };
        self.framing.put(out, Some(number), "result", document::to_string(&result).as_bytes());
    }

    async fn next(&mut self) -> Option<Bytes> {
        let mut out = BytesMut::new();
        if let Some(first) = self.first.take() {
            self.put(&mut out, &self.feed.cursor().to_string(), first);
            return Some(out.freeze());
        }
        let mut items = Vec::new();
        let taken = tokio::select! {
            taken = timeout(self.heartbeat, self.feed.next(&mut items, EVENTS_AT_ONCE)) => taken,
            _ = async { drop(self.stopping.wait_for(|stopping| *stopping).await) } => return None,
        };
        match taken {
            Ok(true) => {
                for item in items {
                    // who fell behind what the topic keeps goes on with what there is
                    if let FeedItem::Event(event) = item {
                        self.put(&mut out, &event.cursor.to_string(), artifact(&event));
                    }
                }
                Some(if out.is_empty() { Bytes::from_static(b": \n\n") } else { out.freeze() })
            }
            Ok(false) => None,
            Err(_) => Some(Bytes::from_static(b": \n\n")),
        }
    }
}

async fn follow(
    gateway: &Gateway,
    caller: &Caller,
    topic: Name,
    last: Option<&str>,
    framing: Framing,
) -> Result<Response<Body>, Fault> {
    let first = json!({"task": task(&topic)});
    let from = match last {
        Some(cursor) => Start::After(cursor.to_owned()),
        None => Start::Latest,
    };
    let feed = caller.client.subscribe(Subscribe { patterns: vec![topic], from }).await?;
    let (stopping, heartbeat) = (gateway.http.stopping.clone(), gateway.settings.heartbeat);
    let source = Source { feed, framing, first: Some(first), stopping, heartbeat };
    let events = unfold(source, |mut source| async {
        let bytes = source.next().await?;
        Some((Ok::<_, Infallible>(bytes), source))
    });
    Ok(of(Body::from_stream(events)))
}
