//! Watches a task on a remote A2A server until it ends or needs input.
//!
//! To watch a task is to subscribe to its events, or else to poll it, and to relay each result to the reply
//! queue. A task is *settled* once it has ended or needs input.

use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::http::sse::Parser;
use framegate_adaptor_api::webhook::SendError;
use serde_json::json;
use tokio::time::sleep;

use super::request::{Failure, ForwardRequest, JSON, is_busy, is_stream, progress, read_body, too_large};
use crate::jsonrpc::{Call, Method};
use crate::limits::{REQUEST_BYTES_MAX, RETRY_DELAY};
use crate::model::{State, Version};
use crate::tasks::CallState;

/// Sends `GetTask`. It is idempotent, so every transport error can be retried.
async fn poll_task(request: &ForwardRequest, body: Bytes, version: Version) -> Result<Bytes, Failure> {
    let retryable = |error: SendError| Failure::Retryable(error.to_string(), Duration::ZERO);
    let mut response = request.send_jsonrpc(body, version).await.map_err(retryable)?;
    if is_busy(response.status) {
        return Err(Failure::busy(&response));
    }
    read_body(&mut response).await.map_err(retryable)?.ok_or_else(too_large)
}

/// Subscribes to a task, falling back to polling.
///
/// Retries happen here instead of through the queue: a redelivered request could overtake replies that
/// have not been applied yet, and would then be sent to the agent twice.
pub(super) async fn watch_task(
    request: &ForwardRequest,
    task: &str,
    version: Version,
) -> Result<(), Failure> {
    let body = |method: Method| {
        let params = json!({"id": task}).to_string();
        Bytes::from(Call::write("\"framegate\"", method.name(version), &params))
    };
    let mut wait = RETRY_DELAY / 4;
    let mut relayed_state = None;
    loop {
        if let Some(state) = relay_stream(request, body(Method::Subscribe), version).await?
            && state.is_settled()
        {
            return Ok(());
        }
        match poll_task(request, body(Method::Get), version).await {
            Ok(response) => {
                let Some((_, state)) = progress(&response, None) else {
                    return Err(Failure::Permanent("it no longer has the task".to_owned()));
                };
                if relayed_state.replace(state) != Some(state) || state.is_settled() {
                    request.relay(&response, JSON, false).await?;
                }
                if state.is_settled() {
                    return Ok(());
                }
                request.touch();
            }
            // The task was cancelled or has timed out.
            Err(Failure::Retryable(..)) if request.call_state() == CallState::Ended => return Ok(()),
            Err(Failure::Retryable(reason, requested)) => {
                wait = wait.max(requested);
                tracing::debug!(
                    agent = request.forwarder.agent.name,
                    reason,
                    "agent is unavailable; polling again later"
                );
            }
            Err(failure) => return Err(failure),
        }
        sleep(wait).await;
        wait = wait.saturating_mul(2).min(Duration::from_secs(10));
    }
}

/// Relays the task's event stream and returns its last state, if any.
async fn relay_stream(
    request: &ForwardRequest,
    body: Bytes,
    version: Version,
) -> Result<Option<State>, Failure> {
    let response = request.send_jsonrpc(body, version).await.ok().filter(is_stream);
    let Some(mut response) = response else { return Ok(None) };
    let mut parser = Parser::new(REQUEST_BYTES_MAX);
    let mut last = None;
    while let Some(Ok(bytes)) = response.data().await {
        request.touch();
        let Ok(events) = parser.push(&bytes) else { return Ok(None) };
        for event in events {
            let event = Bytes::from(event.data);
            last = progress(&event, last);
            if last.is_some() {
                request.relay(&event, JSON, false).await?;
            }
        }
    }
    Ok(last.map(|(_, state)| state))
}
