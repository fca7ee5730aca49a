//! The routes under `/events/`: publish, subscribe, poll, ack, stream, request and reply.

mod sse;
mod ws;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use framegate_adaptor_api::connections::Transport;
use framegate_adaptor_api::http::{LongPoll, hold_for_response};
use framegate_adaptor_api::internal::ServerSocket;
use framegate_broker::Outcome;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::http::request::RequestContext;
use crate::http::response::{HttpError, HttpResult, array_response, json_response, ok};
use crate::http::state::HttpState;
use crate::http::{call, event, lite, not_found, require_method, shutdown};
use crate::limits::{
    CALL_TIMEOUT, CALL_TIMEOUT_MAX, CLIENT_ID_BYTES_MAX, COMMAND_BYTES_MAX, POLL_EVENTS_DEFAULT,
    POLL_EVENTS_MAX, POLL_WAIT_DEFAULT, POLL_WAIT_MAX, PUBLISH_BYTES_MAX, WS_MESSAGE_BYTES_MAX,
};
use crate::subscriptions::{poll, stream};

/// Handles a request. `path` is relative to `/events/`.
pub(crate) async fn handle(state: Arc<HttpState>, path: &[&str], request: Request) -> HttpResult {
    match path {
        ["poll" | "stream"] | ["lite", "poll" | "poll-bytes"] => require_method(&request, &Method::GET)?,
        [
            "publish" | "publish-batch" | "subscribe" | "unsubscribe" | "ack" | "nack" | "request" | "reply",
        ]
        | ["lite", "create" | "publish" | "publish-bytes"] => require_method(&request, &Method::POST)?,
        _ => return Err(not_found()),
    }
    let request = RequestContext::new(&state.context, request).await?;
    let waits = matches!(path, [.., "poll" | "poll-bytes"]) && request.query.get("timeoutMs") != Some("0");
    // The poll of a lite topic acknowledges what it returns.
    if !waits && matches!(path, ["lite", "poll" | "poll-bytes"]) {
        LongPoll::cancel_if_abandoned(&request.head.extensions, state.context.state()).await;
    }
    if waits {
        LongPoll::cancel_if_ended(&request.head.extensions, state.context.state()).await;
        LongPoll::begin(&request.head.extensions);
        let tracked = request.track(Transport::LongPoll)?;
        return tracked.run(Box::pin(dispatch(state, path, request))).await?;
    }
    dispatch(state, path, request).await
}

async fn dispatch(state: Arc<HttpState>, path: &[&str], request: RequestContext) -> HttpResult {
    match path {
        ["publish"] => publish(&state, request).await,
        ["publish-batch"] => publish_batch(&state, request).await,
        ["subscribe"] => {
            let (client, body) = request.json(COMMAND_BYTES_MAX).await?;
            let id = state.subscribe(&client, body).await?;
            Ok(ok(&json!({"subscriptionId": id, "instanceUrl": state.settings.advertise_url})))
        }
        ["unsubscribe"] => unsubscribe(&state, request).await,
        ["poll"] => poll(&state, request).await,
        ["ack"] => settle(&state, request, Outcome::Ack, "acked").await,
        ["nack"] => settle(&state, request, Outcome::Requeue { delay_ms: 0 }, "nacked").await,
        ["stream"] => open(state, request).await,
        ["request"] => {
            let topic = request.query.topic()?;
            let accept = request.query.accept()?;
            let wait = request.query.timeout(CALL_TIMEOUT, CALL_TIMEOUT_MAX)?;
            let (client, head, body) = request.read_publish(&topic, PUBLISH_BYTES_MAX).await?;
            let converter = &state.converter;
            let inbound = event::read(converter, &head.headers, &body)?;
            state.guard.check((&client.principal, &client.vhost), &topic, [&inbound.frame].into_iter())?;
            call::request(&state, &client, topic, inbound, wait, accept).await
        }
        ["reply"] => {
            let headers = request.head.headers.clone();
            let (client, reply) = request.json(PUBLISH_BYTES_MAX).await?;
            call::reply(&state, &client, &headers, reply).await
        }
        ["lite", ..] if !state.settings.lite_topics => {
            let error = "storage does not support lite topic (lite_topics is off)";
            Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, error))
        }
        ["lite", action] => lite::handle(&state, action, request).await,
        _ => Err(not_found()),
    }
}

async fn publish(state: &HttpState, request: RequestContext) -> HttpResult {
    let topic = request.query.topic()?;
    let (client, head, body) = request.read_publish(&topic, PUBLISH_BYTES_MAX).await?;
    let event = event::read(&state.converter, &head.headers, &body)?;
    state.publish(&client, &topic, vec![event]).await?;
    Ok(json_response(StatusCode::ACCEPTED, &json!({"status": "accepted"})))
}

async fn publish_batch(state: &HttpState, request: RequestContext) -> HttpResult {
    let topic = request.query.topic()?;
    let (client, head, body) = request.read_publish(&topic, PUBLISH_BYTES_MAX).await?;
    let events: Vec<&RawValue> = serde_json::from_slice(&body)
        .map_err(|_| HttpError::bad_request("expected a CloudEvent JSON array"))?;
    let read =
        |event: &RawValue| event::read_embedded(&state.converter, &head.headers, event.get().to_owned());
    let events = events.into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
    state.publish(&client, &topic, events).await?;
    Ok(json_response(StatusCode::ACCEPTED, &json!({"status": "accepted"})))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Identifiers {
    client_id: String,
    topic: Option<String>,
    delivery_id: String,
}

async fn unsubscribe(state: &HttpState, request: RequestContext) -> HttpResult {
    let (client, body): (_, Identifiers) = request.json(COMMAND_BYTES_MAX).await?;
    if body.client_id.is_empty() {
        return Err(HttpError::bad_request("missing clientId"));
    }
    let client_key = state.claim(&client, &body.client_id).await?;
    Ok(ok(
        &json!({"removed": state.mailboxes.unsubscribe(&client, &client_key, body.topic.as_deref()).await}),
    ))
}

async fn settle(state: &HttpState, request: RequestContext, outcome: Outcome, status: &str) -> HttpResult {
    let (client, body): (_, Identifiers) = request.json(COMMAND_BYTES_MAX).await?;
    if body.delivery_id.is_empty() {
        return Err(HttpError::bad_request("missing deliveryId"));
    }
    state.settle(&client, &body.delivery_id, outcome).await?;
    Ok(ok(&json!({"status": status})))
}

fn client_id(request: &RequestContext) -> Result<&str, HttpError> {
    let id = request.query.get("clientId").ok_or_else(|| HttpError::bad_request("missing clientId"))?;
    match id.len() <= CLIENT_ID_BYTES_MAX {
        true => Ok(id),
        false => Err(HttpError::bad_request(format!("clientId is longer than {CLIENT_ID_BYTES_MAX} bytes"))),
    }
}

async fn poll(state: &HttpState, request: RequestContext) -> HttpResult {
    let client_key = state.claim(&request.client, client_id(&request)?).await?;
    let max = request.query.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
    let deadline = Instant::now() + request.query.timeout(POLL_WAIT_DEFAULT, POLL_WAIT_MAX)?;
    let encoder = state.encoder.with_accept(request.query.accept()?);
    let mut events = Vec::new();
    let mut stopping = state.context.stopping.clone();
    // EventMesh's client does not pause between polls, so one without a subscription must wait too.
    let mailbox = tokio::select! {
        mailbox = state.mailboxes.wait_for(&client_key, deadline) => mailbox,
        () = shutdown(&mut stopping) => None,
    };
    if let Some(mailbox) = mailbox.filter(|mailbox| mailbox.belongs_to(&request.client.principal)) {
        let deliveries = tokio::select! {
            deliveries = poll::poll(&request.client, &mailbox, &state.converter.payloads, max, deadline) => deliveries?,
            () = shutdown(&mut stopping) => Vec::new(),
        };
        hold_for_response(&request.client.broker, &deliveries);
        for delivery in deliveries {
            let Some(token) = delivery.token else { continue };
            match encoder.write(&mailbox, token, &delivery) {
                Some(pushed) => events.push(pushed.segments),
                // The event is dead-lettered after three such failures. Settling fails if its lease has
                // expired, which needs no handling.
                None => drop(stream::settle(&request.client, token, Outcome::Undeliverable).await),
            }
        }
        mailbox.touch();
    }
    Ok(array_response(events))
}

/// Returns whether the request asks for a WebSocket. Other upgrades, such as `h2c`, are ignored (RFC 9110
/// 7.8).
fn offers_websocket(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|info| info.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

async fn open(state: Arc<HttpState>, request: RequestContext) -> HttpResult {
    let id = client_id(&request)?;
    let accept = request.query.accept()?;
    let is_websocket = offers_websocket(&request.head.headers);
    LongPoll::cancel_if_ended(&request.head.extensions, state.context.state()).await;
    let tracked = request.track(if is_websocket { Transport::WebSocket } else { Transport::EventStream })?;
    let stream = state.stream(&request.client, id, accept).await?;
    tracked.set_broker_connection(stream.connection_id());
    if !is_websocket {
        return Ok(tracked.stream(sse::serve(&state, stream)));
    }
    let RequestContext { client, mut head, .. } = request;
    let stopping = framegate_adaptor_api::sharding::client_stopping(&state.context.stopping);
    let serve = move |socket| ws::serve(socket, state, client, stream, tracked, stopping);
    ServerSocket::accept(&mut head, WS_MESSAGE_BYTES_MAX, serve)
        .await
        .map_err(|error| HttpError::new(error.status(), error.body_text()))
}
