//! Request-reply over HTTP. `POST /events/request` waits for a reply from `POST /events/reply` or from any
//! other protocol.

use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use framegate_adaptor_api::http::{Call, CallError, SegmentedBody};
use framegate_adaptor_api::internal::{correlation_id, reply_address};
use framegate_adaptor_api::metadata::job_failure;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{Client, Inbound};
use framegate_broker::{BrokerError, Delivery, Name, Publish};
use framegate_frame::{Limits, names};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::event;
use super::response::{HttpError, HttpResult, json_response, with_content_type};
use super::state::HttpState;
use crate::subscriptions::replies::{AmbiguousReply, has_login};

pub(crate) const PREFIX: &str = "eventmesh.reply.";

/// Publishes a request and waits for its reply.
pub(crate) async fn send(
    state: &HttpState,
    client: &Client,
    topic: Name,
    inbound: Inbound,
    wait: Duration,
) -> Result<Delivery, CallError> {
    let call = Call::open(client, "eventmesh request", PREFIX).await?;
    let queue = call.reply_to().clone();
    let correlation = correlation_id(&inbound.frame, &queue);
    state.replies.put(&correlation, queue.clone(), Instant::now());
    let reply = call
        .send(inbound.into_topic_publish(topic), &correlation, wait, state.context.stopping.clone())
        .await;
    state.replies.end(&correlation, &queue);
    reply
}

/// Handles `POST /events/request`. A forbidden request is a 403 and a failed job a 502. Any other failure is a 504,
/// as the SDKs expect.
pub(crate) async fn request(
    state: &HttpState,
    client: &Client,
    topic: Name,
    inbound: Inbound,
    wait: Duration,
    accept: Accept,
) -> HttpResult {
    let failed = |error: String| {
        HttpError::new(StatusCode::GATEWAY_TIMEOUT, format!("request timeout/error: {error}"))
    };
    let reply = send(state, client, topic, inbound, wait).await.map_err(|error| match error {
        CallError::Broker(error @ (BrokerError::Forbidden { .. } | BrokerError::Reserved { .. })) => {
            HttpError::from(error)
        }
        error => failed(error.to_string()),
    })?;
    if let Some(reason) = job_failure(&reply.frame) {
        return Err(HttpError::new(StatusCode::BAD_GATEWAY, reason));
    }
    let event = state
        .converter
        .with_accept(accept)
        .encode_split(&reply)
        .map_err(|error| failed(error.to_string()))?;
    Ok(with_content_type(
        StatusCode::OK,
        "application/cloudevents+json",
        Body::new(SegmentedBody::new(event)),
    ))
}

/// The body of `POST /events/reply`.
#[derive(Deserialize)]
pub(crate) struct Reply {
    #[serde(rename = "correlationId")]
    correlation: String,
    event: Box<RawValue>,
}

/// Routes a reply to its caller. Returns `false` if no caller is waiting.
///
/// `reply_to`, or else the event's `replyto`, selects among callers with the same correlation ID.
pub(crate) async fn route_reply(
    state: &HttpState,
    client: &Client,
    correlation: &str,
    reply_to: Option<&str>,
    inbound: Inbound,
) -> Result<bool, HttpError> {
    let reply_to = reply_to.or_else(|| inbound.frame.attr(names::REPLYTO)).filter(|name| !name.is_empty());
    let queue = match reply_to.or_else(|| reply_address(correlation)) {
        Some(name) => {
            Ok(Name::declared(name).ok().filter(|queue| !state.replies.has_ended(correlation, queue)))
        }
        None if has_login(client.principal.name(), client.principal.account()) => Err(AmbiguousReply),
        None => state.replies.find(correlation),
    };
    let queue = queue.map_err(|AmbiguousReply| {
        let error = format!("ambiguous correlation id {correlation:?}: copy the request's replyto");
        HttpError::new(StatusCode::CONFLICT, error)
    })?;
    let Some(queue) = queue else { return Ok(false) };
    let overrides = [(names::EMCORRELATIONID, Some(correlation)), (names::REPLYTO, None)];
    let frame = inbound.frame.with_attributes(&overrides, &Limits::GATEWAY.public());
    let frame = frame.map_err(|error| HttpError::bad_request(error.to_string()))?;
    let published = client.publish(Publish::new(Name::default(), queue.clone(), frame)).await?;
    // A refused reply keeps the route, or any user could cancel another's request.
    state.replies.end(correlation, &queue);
    Ok(published.routed)
}

/// Handles `POST /events/reply`.
pub(crate) async fn reply(
    state: &HttpState,
    client: &Client,
    headers: &HeaderMap,
    reply: Reply,
) -> HttpResult {
    let inbound = event::read_embedded(&state.converter, headers, reply.event.get().to_owned())?;
    let is_awaited = route_reply(state, client, &reply.correlation, None, inbound).await?;
    // Apache EventMesh sends the same body with both statuses.
    let status = if is_awaited { StatusCode::OK } else { StatusCode::NOT_FOUND };
    Ok(json_response(status, &json!({"status": "ok"})))
}
