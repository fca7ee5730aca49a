//! Forwards a request to an agent's webhook as a signed CloudEvent in binary mode.
//!
//! The response body is the agent's reply. If it is empty, the agent replies later through the reply queue.

use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use framegate_adaptor_api::http::sse::Parser;
use framegate_adaptor_api::payload::has_media_prefix;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::{Response, Secret, sign};
use framegate_frame::names::ID;

use super::direct;
use super::request::{Failure, ForwardRequest, JSON, is_stream, read_body, too_large};
use crate::agents::Webhook;
use crate::jsonrpc::Method;
use crate::limits::REQUEST_BYTES_MAX;
use crate::model::resembles_call;
use crate::queues;
use crate::tasks::ReplyContent;

/// The headers by which the gateway vouches for a request's caller, task and method.
const VERIFIED_HEADERS: [&str; 5] =
    ["ce-a2auser", "ce-a2ataskid", "ce-a2acontextid", "ce-a2amethod", "ce-ema2amethod"];

/// Posts the request and relays the response.
pub(super) async fn deliver(request: &ForwardRequest, hook: &Webhook) -> Result<(), Failure> {
    let mut headers = HeaderMap::new();
    let mut body = request.forwarder.converter.encode(&request.delivery, &mut headers)?;
    if !queues::is_gateway_request(&request.delivery, &request.forwarder.agent.name) {
        for name in VERIFIED_HEADERS {
            headers.remove(name);
        }
        // The receiver of a structured event would take the attributes from the body.
        let kind = headers.get(header::CONTENT_TYPE);
        if resembles_call(&body) || kind.is_some_and(|kind| has_media_prefix(kind, "application/cloudevents"))
        {
            let (message, version) = direct::to_new_message(request)?;
            body = message;
            for (name, value) in [
                ("content-type", JSON),
                ("ce-a2amethod", Method::Send.name(version)),
                ("ce-ema2awire", version.as_str()),
            ] {
                headers.insert(name, HeaderValue::from_static(value));
            }
        }
    }
    if let Ok(secret) = Secret::parse(&hook.secret) {
        let id = request.delivery.frame.attr(ID).unwrap_or_default();
        sign(&mut headers, [&secret], id, now_ms() / 1000, &body);
    }
    let mut response = request.send(headers, body).await?;
    let status = response.status;
    if matches!(status, 408 | 425 | 429 | 500..) {
        return Err(Failure::busy(&response));
    }
    if !(200..300).contains(&status) {
        return Err(Failure::Permanent(format!("status {status}")));
    }
    if is_stream(&response) {
        return relay_stream(request, &mut response).await;
    }
    let content = read_body(&mut response).await?.ok_or_else(too_large)?;
    let kind = response.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    if !content.is_empty() {
        // A response that is plain content, not an A2A object, is the agent's complete result.
        let done = matches!(ReplyContent::parse(kind, &content), ReplyContent::Plain(_));
        request.relay(&content, kind.unwrap_or("text/plain"), done).await?;
    }
    Ok(())
}

/// Relays each event as a reply. For plain content, the end of the stream completes the task.
async fn relay_stream(request: &ForwardRequest, response: &mut Response) -> Result<(), Failure> {
    let mut parser = Parser::new(REQUEST_BYTES_MAX);
    let mut plain = false;
    while let Some(bytes) = response.data().await {
        for event in parser.push(&bytes?)? {
            let content = Bytes::from(event.data);
            plain |= matches!(ReplyContent::parse(None, &content), ReplyContent::Plain(_));
            request.relay(&content, "text/plain", false).await?;
        }
    }
    if plain {
        request.relay(b"", "text/plain", true).await?;
    }
    Ok(())
}
