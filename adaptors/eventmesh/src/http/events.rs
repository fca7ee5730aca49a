//! The routes under `/events/`: publish, subscribe, poll, ack, stream, request and reply (reference `eventmesh.md` 4.1 to 4.6).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::WebSocketUpgrade;
use axum::extract::{FromRequestParts as _, Request};
use axum::http::{HeaderMap, Method, StatusCode, header};
use framegate_adaptor_api::http::LongPoll;
use framegate_broker::Outcome;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::answer::{Answer, Refusal, json_response, ok, typed};
use super::ask::Ask;
use super::surface::{Surface, who};
use super::{call, event, expect, lite, no_route, poll, sse, stream, told, ws};
use crate::limits::{
    CALL_TIMEOUT, CALL_TIMEOUT_MAX, CLIENT_ID_BYTES_MAX, COMMAND_BYTES_MAX, POLL_EVENTS_DEFAULT,
    POLL_EVENTS_MAX, POLL_WAIT_DEFAULT, POLL_WAIT_MAX, PUBLISH_BYTES_MAX, WORD_BYTES_MAX,
};

/// Answers a request; `path` is what follows `/events/`.
///
/// # Errors
/// The refusal in the original's words.
pub(crate) async fn answer(surface: Arc<Surface>, path: &[&str], request: Request) -> Answer {
    match path {
        ["poll" | "stream"] | ["lite", "poll" | "poll-bytes"] => expect(&request, &Method::GET)?,
        [
            "publish" | "publish-batch" | "subscribe" | "unsubscribe" | "ack" | "nack" | "request" | "reply",
        ]
        | ["lite", "create" | "publish" | "publish-bytes"] => expect(&request, &Method::POST)?,
        _ => return Err(no_route()),
    }
    let ask = Ask::new(&surface.context, request).await?;
    if matches!(path, [.., "poll" | "poll-bytes"]) && ask.query.get("timeoutMs") != Some("0") {
        LongPoll::begin(&ask.head.extensions);
    }
    match path {
        ["publish"] => publish(&surface, ask).await,
        ["publish-batch"] => publish_batch(&surface, ask).await,
        ["subscribe"] => {
            let (client, body) = ask.json(COMMAND_BYTES_MAX).await?;
            let id = surface.subscribe(&client, body).await?;
            Ok(ok(&json!({"subscriptionId": id, "instanceUrl": surface.settings.advertise_url})))
        }
        ["unsubscribe"] => unsubscribe(&surface, ask).await,
        ["poll"] => poll(&surface, ask).await,
        ["ack"] => settle(&surface, ask, Outcome::Ack, "acked").await,
        ["nack"] => settle(&surface, ask, Outcome::Requeue { delay_ms: 0 }, "nacked").await,
        ["stream"] => open(surface, ask).await,
        ["request"] => {
            let topic = ask.query.topic()?;
            let wait =
                ask.query.number("timeoutMs", CALL_TIMEOUT.as_millis(), CALL_TIMEOUT_MAX.as_millis())?;
            let (client, head, body) = ask.read(PUBLISH_BYTES_MAX).await?;
            let adaptors = &surface.writer.adaptors;
            let inbound = event::read(adaptors, &head.headers, &body)?;
            surface.guard.check(&topic, [&inbound.frame].into_iter())?;
            let wait = (Duration::from_millis(wait as u64), surface.context.stopping.clone());
            call::request(&client, (adaptors, &surface.writer.replies), topic, inbound, wait).await
        }
        ["reply"] => {
            let (client, reply) = ask.json(PUBLISH_BYTES_MAX).await?;
            call::reply(&client, &surface.writer.adaptors, &surface.writer.replies, reply).await
        }
        ["lite", ..] if !surface.settings.lite_topics => {
            let error = "storage does not support lite topic (lite_topics is off)";
            Err(Refusal::new(StatusCode::NOT_IMPLEMENTED, error))
        }
        ["lite", action] => lite::answer(action, &surface.writer.adaptors, ask).await,
        _ => Err(no_route()),
    }
}

async fn publish(surface: &Surface, ask: Ask) -> Answer {
    let topic = ask.query.topic()?;
    let (client, head, body) = ask.read(PUBLISH_BYTES_MAX).await?;
    let event = event::read(&surface.writer.adaptors, &head.headers, &body)?;
    surface.publish(&client, &topic, vec![event]).await?;
    Ok(json_response(StatusCode::ACCEPTED, &json!({"status": "accepted"})))
}

async fn publish_batch(surface: &Surface, ask: Ask) -> Answer {
    let topic = ask.query.topic()?;
    let (client, _, body) = ask.read(PUBLISH_BYTES_MAX).await?;
    let events: Vec<&RawValue> =
        serde_json::from_slice(&body).map_err(|_| Refusal::bad("expected a CloudEvent JSON array"))?;
    let read = |event: &RawValue| {
        let event = event.get().to_owned().into();
        event::read(&surface.writer.adaptors, &HeaderMap::new(), &event)
    };
    let events = events.into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
    surface.publish(&client, &topic, events).await?;
    Ok(json_response(StatusCode::ACCEPTED, &json!({"status": "accepted"})))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Named {
    client_id: String,
    topic: Option<String>,
    delivery_id: String,
}

async fn unsubscribe(surface: &Surface, ask: Ask) -> Answer {
    let (client, named): (_, Named) = ask.json(COMMAND_BYTES_MAX).await?;
    if named.client_id.is_empty() {
        return Err(Refusal::bad("missing clientId"));
    }
    let who = who(&client, &named.client_id);
    Ok(ok(&json!({"removed": surface.mailboxes.remove(&who, named.topic.as_deref()).await})))
}

async fn settle(surface: &Surface, ask: Ask, outcome: Outcome, word: &str) -> Answer {
    let (client, named): (_, Named) = ask.json(COMMAND_BYTES_MAX).await?;
    if named.delivery_id.is_empty() {
        return Err(Refusal::bad("missing deliveryId"));
    }
    surface.settle(&client, &named.delivery_id, outcome).await?;
    Ok(ok(&json!({"status": word})))
}

/// The client that a query names.
fn client_id(ask: &Ask) -> Result<&str, Refusal> {
    let id = ask.query.get("clientId").ok_or_else(|| Refusal::bad("missing clientId"))?;
    match id.len() <= CLIENT_ID_BYTES_MAX {
        true => Ok(id),
        false => Err(Refusal::bad(format!("clientId is longer than {CLIENT_ID_BYTES_MAX} bytes"))),
    }
}

async fn poll(surface: &Surface, ask: Ask) -> Answer {
    let who = who(&ask.client, client_id(&ask)?);
    let max = ask.query.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
    let wait = ask.query.number("timeoutMs", POLL_WAIT_DEFAULT.as_millis(), POLL_WAIT_MAX.as_millis())?;
    let mut shown = Vec::new();
    if let Some(mailbox) = surface.mailboxes.get(&who).await {
        let mut stopping = surface.context.stopping.clone();
        let deliveries = tokio::select! {
            deliveries = poll::poll(&ask.client, &mailbox, max, Duration::from_millis(wait as u64)) => deliveries?,
            () = told(&mut stopping) => Vec::new(),
        };
        for delivery in deliveries {
            let Some(token) = delivery.token else { continue };
            match surface.writer.write(&mailbox, token, &delivery) {
                Some(pushed) => shown.push(pushed.json),
                // three such failures, and it is a dead letter; what others took meanwhile is theirs
                None => drop(stream::settle(&ask.client, token, Outcome::Undeliverable).await),
            }
        }
        mailbox.touch();
    }
    Ok(typed(StatusCode::OK, "application/json", format!("[{}]", shown.join(",")).into()))
}

/// Other upgrade offers, such as `h2c`, are ignored (RFC 9110 7.8).
fn offers_websocket(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|offer| offer.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

async fn open(surface: Arc<Surface>, ask: Ask) -> Answer {
    let stream = surface.stream(&ask.client, client_id(&ask)?).await?;
    if !offers_websocket(&ask.head.headers) {
        return Ok(sse::answer(stream, surface.context.stopping.clone()));
    }
    let Ask { client, mut head, .. } = ask;
    let upgrade = WebSocketUpgrade::from_request_parts(&mut head, &()).await;
    let upgrade = upgrade.map_err(|error| Refusal::new(error.status(), error.body_text()))?;
    let upgrade = upgrade.max_message_size(WORD_BYTES_MAX).max_frame_size(WORD_BYTES_MAX);
    Ok(upgrade.on_upgrade(move |socket| ws::serve(socket, surface, client, stream)))
}
