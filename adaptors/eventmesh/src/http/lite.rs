//! Lite topics: sub-topics with a single cursor that advances on every read.
//!
//! The lite topic `l` of parent `p` is the ordinary topic `p/l`, so every protocol can use it.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::http::{begin_removal, hold_for_response};
use framegate_adaptor_api::internal::task;
use framegate_broker::{
    Access, BrokerError, ConsumerId, Define, Delivery, Fetch, GroupSpec, GroupStart, Kind, Member, Name,
    Outcome, Publish, Reply, Request, TopicSpec,
};
use framegate_frame::FrameKind;
use serde_json::json;

use super::event;
use super::request::RequestContext;
use super::response::{HttpError, HttpResult, array_response, json_response, ok};
use super::state::HttpState;
use crate::adaptor::LiteMessage;
use crate::limits::{
    ACK_TIMEOUT_MS, POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX, POLL_WAIT_DEFAULT, POLL_WAIT_MAX, PUBLISH_BYTES_MAX,
};
use crate::subscriptions::stream::settle;

/// The consumer group that holds the cursor.
const GROUP: &str = "eventmesh.lite";

pub(crate) fn topic(parent: &str, lite: &str) -> Result<Name, BrokerError> {
    Name::topic(&format!("{parent}/{lite}"))
}

/// Handles a request under `/events/lite/`.
pub(crate) async fn handle(state: &HttpState, action: &str, request: RequestContext) -> HttpResult {
    let converter = &state.converter;
    let topic = topic(request.query.require("topic")?, request.query.require("lite")?)?;
    if action.starts_with("publish") {
        // Check the permission now, so that the body of an unauthorized request is never read.
        let client = &request.client;
        client
            .principal
            .check(Access::Write, Kind::Topic, &topic, &client.vhost)
            .inspect_err(|error| client.report_refusal(error))?;
    }
    match action {
        "create" => {
            if request.query.number("queueCount", 1, u32::MAX)? > 1 {
                state.warn_ignored("queueCount", "a lite topic is one ordered log");
            }
            request
                .client
                .call(Request::Define(Define::Topic(TopicSpec {
                    name: topic,
                    age_ms_max: None,
                    bytes_max: None,
                })))
                .await?;
            Ok(ok(&json!({"status": "created"})))
        }
        "publish" | "publish-bytes" => {
            let (client, head, body) = request.read(PUBLISH_BYTES_MAX).await?;
            let publish = if action == "publish" {
                event::read(converter, &head.headers, &body)?.into_topic_publish(topic.clone())
            } else if body.is_empty() {
                return Err(HttpError::bad_request("empty body"));
            } else {
                Publish::to_topic(topic.clone(), converter.decode_lite(&LiteMessage::Binary(body))?)
            };
            // Stream requests and chunks have no attributes to sign.
            if publish.frame.kind() == FrameKind::Event {
                state.guard.check(
                    (&client.principal, &client.vhost),
                    &topic,
                    [&publish.frame].into_iter(),
                )?;
            }
            client.publish(publish).await?;
            Ok(json_response(StatusCode::ACCEPTED, &json!({"status": "accepted"})))
        }
        _ => {
            let max = request.query.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
            let wait = request.query.timeout(POLL_WAIT_DEFAULT, POLL_WAIT_MAX)?;
            let converter = converter.with_accept(request.query.accept()?);
            let replies = Arc::clone(&state.replies);
            let is_json = action == "poll";
            let encode = move |delivery: &Delivery| {
                let frame = &delivery.frame;
                if !is_json {
                    let bytes = converter.encode_binary(frame).ok()?;
                    Some([format!("\"{}\"", STANDARD.encode(bytes)).into(), Bytes::new()])
                } else if frame.kind() == FrameKind::Event {
                    replies.track(delivery);
                    converter.encode_split(delivery).ok()
                } else {
                    Some([converter.encode_stream_frame(frame).ok()?, Bytes::new()])
                }
            };
            Ok(array_response(take(&request.client, topic, max, wait, encode).await?))
        }
    }
}

/// Reads and encodes events, and advances the cursor. If the caller is cancelled, the events are requeued. One
/// that cannot be encoded is not acknowledged.
async fn take(
    client: &Client,
    topic: Name,
    max: u32,
    wait: Duration,
    encode: impl Fn(&Delivery) -> Option<[Bytes; 2]> + Send,
) -> Result<Vec<[Bytes; 2]>, BrokerError> {
    let deliveries = fetch(client, topic, Name::from_static(GROUP), max, wait).await?;
    if deliveries.is_empty() {
        return Ok(Vec::new());
    }
    hold_for_response(&client.broker, &deliveries);
    let mut events = Vec::new();
    let mut leases = Vec::new();
    for delivery in deliveries {
        let event = encode(&delivery);
        let outcome = if event.is_some() { Outcome::Ack } else { Outcome::Undeliverable };
        leases.extend(delivery.token.map(|token| (token, outcome)));
        events.extend(event);
    }
    if !events.is_empty() {
        begin_removal().await;
    }
    let client = client.clone();
    // The response does not wait for the acks to be stored.
    task::spawn(async move {
        for (token, outcome) in leases {
            // If this fails, the event is redelivered after its lease expires.
            let _ = settle(&client, token, outcome).await;
        }
    });
    Ok(events)
}

/// Publishes the next events of `source` to `target`. The named cursor advances only if that succeeds.
pub(crate) async fn republish(
    client: &Client,
    source: Name,
    cursor: &'static str,
    max: u32,
    target: Name,
) -> Result<usize, BrokerError> {
    let client = client.clone();
    // A cancelled request must not leave published events unacknowledged.
    let task = task::run(async move {
        let events = fetch(&client, source, Name::from_static(cursor), max, Duration::ZERO).await?;
        let publishes = events.iter().map(|event| Publish::to_topic(target.clone(), event.frame.clone()));
        let result = client.publish_all(publishes.collect()).await;
        let outcome = if result.is_ok() { Outcome::Ack } else { Outcome::Requeue { delay_ms: 0 } };
        for token in events.iter().filter_map(|event| event.token) {
            // If this fails, the event is redelivered after its lease expires.
            let _ = settle(&client, token, outcome).await;
        }
        result.map(|_| events.len())
    });
    task.await.unwrap_or(Err(BrokerError::Stopping))
}

async fn fetch(
    client: &Client,
    topic: Name,
    cursor: Name,
    max: u32,
    wait: Duration,
) -> Result<Vec<Delivery>, BrokerError> {
    let group = GroupSpec {
        start: GroupStart::Earliest,
        lease_ms: Some(ACK_TIMEOUT_MS),
        ..GroupSpec::new(topic.clone(), cursor.clone())
    };
    // Checked first, so that a refused poll creates neither the group nor its topic.
    client.principal.check(Access::Read, Kind::Topic, &topic, &client.vhost)?;
    client.call(Request::Define(Define::Group(group))).await?;
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: topic,
        max,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        auto_ack: false,
        lease_ms: Some(ACK_TIMEOUT_MS),
        tokens: true,
    };
    match client.call(Request::FetchGroup(fetch, Member::of(cursor))).await? {
        Reply::Fetched { messages, .. } => Ok(messages),
        _ => Ok(Vec::new()),
    }
}
