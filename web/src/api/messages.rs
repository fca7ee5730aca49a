//! Publishes, reads, takes and moves messages.
//!
//! A page of messages has 20 by default and at most 1,000, and ends after 1 MiB. `get` takes at most 1,000 messages
//! or 8 MiB, and settles them before it responds. A stop or takeover may leave them queued.
//!
//! With `search`, a request examines at most 10,000 messages or 32 MiB, so a page can be empty although more follow.
//!
//! `move` takes parked and ready messages. With `origin`, it takes only those that this queue was the last to
//! dead-letter. A move outlasts the request's timeout, and `stopped_by` says why it ended early. It restarts the
//! publisher's TTL and ends a dead-letter cycle. Jobs keep their identity.

use std::collections::BTreeMap;

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{Extensions, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, post};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::http::LongPoll;
use framegate_broker::{Browsed, Delivery, HeaderTable, Name, Offset, Outcome, Publish, Reply, Seq};
use framegate_frame::names::DATACONTENTTYPE;
use framegate_frame::{Frame, FrameKind, Limits, is_reserved_from_clients};
use framegate_management::internal::{Found, MessageSource};
use framegate_management::{Error, VhostAdmin, header_json};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json};

use super::input::{body, default_true, flag, integer};
use super::payload::Excerpt;
use super::{Admin, ApiResult, Json, exchange_name, name, queue_name};

const DEFAULT_PAGE_SIZE: u64 = 20;
/// A smaller `data_max` still leaves this much space for a message's attributes, and for its headers.
const METADATA_BYTES_MIN: usize = 16 * 1024;
/// The private attribute that lists the types of a frame's attributes, as for a CloudEvent.
const TYPE_HINTS: &str = "~cloudevents";
/// The header that a delayed exchange reads.
const X_DELAY: &str = "x-delay";

pub(super) fn routes() -> Router {
    Router::new()
        .route("/queues/{name}/messages", get(peek))
        .route("/topics/{name}/messages", get(peek_topic).delete(clear_topic))
        .route("/topics/{name}/messages/{offset}", delete(remove_event))
        .route("/queues/{name}/messages/{seq}", delete(remove_one))
        .route("/queues/{name}/messages/{seq}/move", post(move_one))
        .route("/queues/{name}/get", post(take))
        .route("/queues/{name}/move", post(move_messages))
        .route("/queues/{name}/publish", post(publish_to_queue))
        .route("/exchanges/{name}/publish", post(publish_to_exchange))
}

/// Reads messages without changing their leases, attempts or order.
async fn peek(admin: Admin, Path(queue): Path<String>) -> Result<Response, Error> {
    page(&admin, &MessageSource::Queue(queue_name(&queue)?)).await
}

async fn peek_topic(admin: Admin, Path(topic): Path<String>) -> Result<Response, Error> {
    page(&admin, &MessageSource::Topic(name(&topic)?)).await
}

pub(super) fn page_size(admin: &Admin) -> Result<u32, Error> {
    Ok(u32::try_from(integer(&admin.query, "max")?.unwrap_or(DEFAULT_PAGE_SIZE)).unwrap_or(u32::MAX))
}

/// Returns the parameter `search`, unless it is empty.
pub(super) fn search_text(admin: &Admin) -> Option<&str> {
    admin.query.get("search").map(String::as_str).filter(|text| !text.is_empty())
}

#[derive(Serialize)]
struct Peeked<'a> {
    messages: Vec<Message<'a>>,
    more: bool,
    next: Option<u64>,
}

async fn page(admin: &Admin, source: &MessageSource) -> Result<Response, Error> {
    let after = integer(&admin.query, "after")?;
    let max = page_size(admin)?;
    let Found { messages, excerpts, next, .. } =
        admin.vhost()?.find_messages(source, search_text(admin), after, max).await?;
    let data_max = integer(&admin.query, "data_max")?.unwrap_or(usize::MAX);
    let headers = admin.context.adaptors.headers();
    let mut excerpts = excerpts.into_iter();
    let describe = |browsed| Message { excerpt: excerpts.next(), ..message(browsed, headers, data_max) };
    let messages: Vec<_> = messages.iter().map(describe).collect();
    Ok(Json(StatusCode::OK, Peeked { messages, more: next.is_some(), next }).into_response())
}

fn position(text: &str) -> Result<Seq, Error> {
    let invalid = |_| Error::bad_request(format!("invalid seq {text:?}: expected a non-negative integer"));
    text.parse().map(Seq).map_err(invalid)
}

async fn remove_one(admin: Admin, Path((queue, seq)): Path<(String, String)>) -> ApiResult {
    admin.vhost()?.delete_message(&queue_name(&queue)?, position(&seq)?).await?;
    Ok(Json::empty())
}

async fn clear_topic(admin: Admin, Path(topic): Path<String>) -> ApiResult {
    let messages = admin.vhost()?.remove_events(&name(&topic)?, None, flag(&admin.query, "notify")?).await?;
    Ok(Json::removed(&Reply::Removed { messages }))
}

async fn remove_event(admin: Admin, Path((topic, offset)): Path<(String, String)>) -> ApiResult {
    let offset = Offset(position(&offset)?.0);
    let messages =
        admin.vhost()?.remove_events(&name(&topic)?, Some(offset), flag(&admin.query, "notify")?).await?;
    Ok(Json::removed(&Reply::Removed { messages }))
}

/// Where to move one message.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "MoveOne"))]
#[serde(deny_unknown_fields)]
pub(super) struct MoveOneBody {
    /// The target queue. The default is the queue that was the last to dead-letter the message.
    target: Option<String>,
}

async fn move_one(admin: Admin, Path((queue, seq)): Path<(String, String)>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let MoveOneBody { target } = if bytes.is_empty() { MoveOneBody::default() } else { body(&bytes)? };
    let target = target.as_deref().map(queue_name).transpose()?;
    let target = vhost.move_message(&queue_name(&queue)?, position(&seq)?, target).await?;
    Ok(Json::ok(json!({ "target": target.as_str() })))
}

#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Take"))]
#[serde(deny_unknown_fields)]
pub(super) struct GetBody {
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = framegate_broker::limits::BROWSE_MESSAGES_MAX)))]
    count: Option<u32>,
    #[cfg_attr(feature = "schema", schemars(required, extend("enum" = ["ack", "requeue", "reject"])))]
    outcome: Option<String>,
}

#[derive(Serialize)]
struct Taken<'a> {
    messages: Vec<Message<'a>>,
    remaining: u64,
}

async fn take(
    admin: Admin,
    Path(queue): Path<String>,
    extensions: Extensions,
    bytes: Bytes,
) -> Result<Response, Error> {
    let vhost = admin.vhost()?;
    let GetBody { count, outcome } = if bytes.is_empty() { GetBody::default() } else { body(&bytes)? };
    // There is no default, because every outcome can remove a message before the caller has handled it.
    let outcome = outcome.ok_or_else(|| {
        Error::bad_request("outcome is missing: expected ack, which removes the messages, requeue or reject")
    })?;
    let outcome = match outcome.as_str() {
        "ack" => Outcome::Ack,
        "requeue" => Outcome::Requeue { delay_ms: 0 },
        "reject" => Outcome::Reject,
        other => {
            return Err(Error::bad_request(format!(
                "invalid outcome {other:?}: expected ack, requeue or reject"
            )));
        }
    };
    // Even a requeue can remove a message, because it counts against the delivery limit.
    LongPoll::cancel_if_abandoned(&extensions, admin.context.state()).await;
    let leased =
        vhost.lease_messages(&queue_name(&queue)?, count.unwrap_or(1), outcome, &mut |_| true).await?;
    let to_browsed = |Delivery { redelivered, envelope, frame, origin, .. }| Browsed {
        seq: Seq(origin.seq),
        held: false,
        hold: None,
        redelivered,
        envelope,
        frame,
        origin,
    };
    let stored: Vec<Browsed> = leased.messages.iter().cloned().map(to_browsed).collect();
    let headers = admin.context.adaptors.headers();
    let messages = stored.iter().map(|browsed| message(browsed, headers, usize::MAX)).collect();
    let response = Json(StatusCode::OK, Taken { messages, remaining: leased.remaining }).into_response();
    vhost.settle_messages(&leased).await;
    Ok(response)
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Move"))]
#[serde(deny_unknown_fields)]
pub(super) struct MoveBody {
    /// The target queue. By default, each dead letter returns to the queue that was the last to dead-letter it.
    target: Option<String>,
    /// Moves only the dead letters of this queue.
    origin: Option<String>,
    count: Option<std::num::NonZeroU64>,
}

async fn move_messages(admin: Admin, Path(source): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let MoveBody { target, origin, count } = body(&bytes)?;
    let source = queue_name(&source)?;
    let origin = origin.as_deref().map(queue_name).transpose()?;
    let count = count.map(u64::from);
    let moved = match target.as_deref().map(queue_name).transpose()?.or_else(|| origin.clone()) {
        Some(target) => vhost.move_messages(&source, &target, origin, count).await?,
        None => vhost.return_dead_letters(&source, count).await?,
    };
    let stopped_by = moved.stopped_by.map(|error| error.to_string());
    Ok(Json::ok(json!({ "moved": moved.count, "remaining": moved.remaining, "stopped_by": stopped_by })))
}

/// A message to publish. Its payload is either `data` or `data_base64`.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewMessage"))]
#[serde(deny_unknown_fields)]
pub(super) struct PublishBody {
    data: Option<String>,
    data_base64: Option<String>,
    pub(super) key: Option<String>,
    #[serde(default)]
    headers: Map<String, Value>,
    content_type: Option<String>,
    #[serde(default = "default_true")]
    persistent: bool,
    priority: Option<i32>,
    ttl_ms: Option<u64>,
}

impl PublishBody {
    /// Refuses a key, for a destination that the path names.
    pub(super) fn without_key(self) -> Result<Self, Error> {
        match &self.key {
            Some(key) => Err(Error::bad_request(format!(
                "invalid key {key:?}: only a publish to an exchange has a key"
            ))),
            None => Ok(self),
        }
    }

    pub(super) fn into_publish(self, exchange: Name, key: Name) -> Result<Publish, Error> {
        let (data, default_type) = match (self.data, self.data_base64) {
            (Some(text), None) => (text.into_bytes(), Some("text/plain")),
            (None, Some(encoded)) => {
                let invalid = |error| Error::bad_request(format!("invalid data_base64: {error}"));
                (STANDARD.decode(encoded).map_err(invalid)?, None)
            }
            _ => return Err(Error::bad_request("expected either data or data_base64")),
        };
        let types: String = self.headers.iter().filter_map(type_hint).collect();
        let delay_ms = self.headers.get(X_DELAY).and_then(delay_ms).unwrap_or(0);
        let texts: Result<BTreeMap<_, _>, _> = self.headers.into_iter().map(header_text).collect();
        let texts = texts?;
        let content_type = self.content_type.as_deref().or(default_type);
        let mut attributes = Vec::from_iter((!types.is_empty()).then_some((TYPE_HINTS, types.as_str())));
        attributes.extend(content_type.map(|media| (DATACONTENTTYPE, media)));
        attributes.extend(texts.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        let publish = Publish::new(exchange, key, build_frame(&attributes, &data)?);
        Ok(Publish {
            persistent: self.persistent,
            priority: self.priority,
            ttl_ms: self.ttl_ms,
            delay_ms,
            delay_by_exchange: true,
            ..publish
        })
    }
}

/// Returns the part of [`TYPE_HINTS`] that keeps a number or boolean from becoming text.
fn type_hint((name, value): (&String, &Value)) -> Option<String> {
    let kind = match value {
        Value::Bool(_) => 'b',
        Value::Number(number) if number.is_i64() => 'i',
        Value::Number(number) if number.is_f64() => 'f',
        _ => return None,
    };
    Some(format!(";{kind}{name}"))
}

/// Reads a delay as AMQP does: a number, or an integer as text.
fn delay_ms(value: &Value) -> Option<u64> {
    value.as_f64().map(|ms| ms as u64).or_else(|| value.as_str()?.parse().ok())
}

/// Converts a header to an attribute of the frame, which is always text.
fn header_text((name, value): (String, Value)) -> Result<(String, String), Error> {
    let reason = match value {
        _ if name.is_empty() => "the name is empty",
        _ if name == DATACONTENTTYPE => "use content_type",
        _ if is_reserved_from_clients(&name) => "the name is reserved",
        Value::String(text) => return Ok((name, text)),
        _ if name.contains(';') => "expected a string, because the name has a semicolon",
        Value::Bool(_) | Value::Number(_) => return Ok((name, value.to_string())),
        _ => "expected a string, a number or a boolean",
    };
    Err(Error::bad_request(format!("invalid header {name:?}: {reason}")))
}

/// Builds a frame. The broker applies the configured size limit.
pub(super) fn build_frame(attributes: &[(&str, &str)], data: &[u8]) -> Result<Frame, Error> {
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    Frame::build(FrameKind::Event, attributes.iter().copied(), data, &limits)
        .map_err(|error| Error::invalid(format!("invalid message: {error}")))
}

async fn publish_to_queue(admin: Admin, Path(queue): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let message = body::<PublishBody>(&bytes)?.without_key()?;
    let publish = message.into_publish(Name::default(), queue_name(&queue)?)?;
    // With `mandatory`, a stream of that name also counts as a destination.
    send(&vhost, Publish { needs_queue: true, mandatory: true, ..publish }).await
}

async fn publish_to_exchange(admin: Admin, Path(exchange): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let message = body::<PublishBody>(&bytes)?;
    let key = Name::new(message.key.as_deref().unwrap_or_default())?;
    send(&vhost, message.into_publish(exchange_name(&exchange)?, key)?).await
}

pub(super) async fn send(vhost: &VhostAdmin, publish: Publish) -> ApiResult {
    let published = vhost.publish(publish).await?;
    Ok(Json::ok(json!({ "routed": published.routed, "queues": published.queues })))
}

/// A stored message. Times are in Unix milliseconds.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct Message<'a> {
    /// The position in the queue, or the offset in the topic.
    seq: u64,
    /// Whether the message is leased, delayed or parked.
    held: bool,
    /// Why the message is held: `unacked`, `delayed` or `parked`.
    hold: Option<&'a str>,
    redelivered: bool,
    attempts: u32,
    exchange: &'a str,
    keys: Vec<&'a str>,
    persistent: bool,
    priority: Option<i32>,
    time_ms: u64,
    expires_at_ms: Option<u64>,
    deliver_at_ms: Option<u64>,
    deaths: Vec<Death<'a>>,
    attributes: Map<String, Value>,
    // JSON text, because a map of short headers takes about 20 times their size, for each message of a page.
    #[cfg_attr(feature = "schema", schemars(with = "Map<String, Value>"))]
    headers: Box<RawValue>,
    /// The size of the whole payload.
    bytes: usize,
    /// Whether a part of the payload, attributes or headers is left out.
    truncated: bool,
    /// The payload, if it is UTF-8.
    data: Option<&'a str>,
    /// The payload, if it is not UTF-8.
    data_base64: Option<String>,
    /// After a search, the text around the match.
    #[serde(skip_serializing_if = "Option::is_none")]
    excerpt: Option<String>,
}

/// How often a queue has dead-lettered a message for one reason.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Death<'a> {
    queue: &'a str,
    reason: &'a str,
    count: u64,
    time_ms: u64,
}

/// Renders a message with at most `data_max` bytes of its payload.
pub(super) fn message<'a>(message: &'a Browsed, table: &HeaderTable, data_max: usize) -> Message<'a> {
    let envelope = &message.envelope;
    let frame = &message.frame;
    let keys: Vec<&str> = envelope.keys.iter().map(|key| key.as_str()).collect();
    // Attributes that start with `~` are private to their protocol.
    let mut attributes: Map<String, Value> = frame
        .attrs()
        .filter(|(name, _)| !name.starts_with('~'))
        .map(|(name, value)| (name.to_owned(), json!(value)))
        .collect();
    let mut headers = Map::new();
    table.read_annotated(frame, envelope, &mut |name, value| {
        headers.entry(name).or_insert_with(|| header_json(&value));
    });
    let data = Excerpt::new(frame.data(), data_max);
    let omitted = [&mut attributes, &mut headers].map(|map| limit(map, data_max.max(METADATA_BYTES_MIN)));
    let deaths = envelope
        .deaths
        .iter()
        .map(|death| Death {
            queue: death.queue.as_str(),
            reason: death.reason.as_str(),
            count: death.count,
            time_ms: death.time_ms,
        })
        .collect();
    Message {
        seq: message.seq.0,
        held: message.held,
        hold: message.hold,
        redelivered: message.redelivered,
        attempts: envelope.attempts,
        exchange: envelope.exchange.as_str(),
        keys,
        persistent: envelope.persistent,
        priority: envelope.priority,
        time_ms: envelope.time_ms,
        expires_at_ms: time(envelope.expires_at_ms),
        deliver_at_ms: time(envelope.deliver_at_ms),
        deaths,
        attributes,
        headers: to_raw_value(&headers).unwrap_or_default(),
        bytes: data.bytes,
        truncated: data.truncated || omitted.contains(&true),
        data: data.text,
        data_base64: data.base64,
        excerpt: None,
    }
}

/// Removes the members that do not fit into `space` bytes, and returns whether there were any.
fn limit(members: &mut Map<String, Value>, mut space: usize) -> bool {
    let before = members.len();
    members.retain(|name, value| {
        let left = space.checked_sub(name.len() + value.to_string().len());
        space = left.unwrap_or(space);
        left.is_some()
    });
    members.len() < before
}

/// Converts an envelope's timestamp, in which 0 means unset.
fn time(ms: u64) -> Option<u64> {
    (ms != 0).then_some(ms)
}
