//! Forwards one request to an agent's URL and relays the response or event stream.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, HeaderValue, Method as HttpMethod, header};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::AdaptError;
use framegate_adaptor_api::http::sse::{EventTooLarge, Parser};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::payload::has_media_prefix;
use framegate_adaptor_api::webhook::{ConnectionPool, Response, SendError, retry_after};
use framegate_broker::{Delivery, Outcome, Seq};
use framegate_frame::Frame;
use framegate_frame::names::EMCORRELATIONID;
use serde_json::Value;
use tokio::sync::mpsc;

use super::consumer::{Action, Forwarder};
use super::{direct, watch, webhook};
use crate::adaptor::EXTENSIONS;
use crate::clock::millis;
use crate::convert::Converter;
use crate::jsonrpc::{Fault, FaultKind, Method, respond};
use crate::limits::{REQUEST_BYTES_MAX, RETRY_AFTER_MAX, RETRY_DELAY, RETRY_MAX};
use crate::model::{State, Version};
use crate::queues;
use crate::tasks::{CallState, ReplyContent};

pub(super) const JSON: &str = "application/json";

/// A request that is being forwarded.
pub(super) struct ForwardRequest {
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) seq: Seq,
    pub(super) delivery: Delivery,
    pub(super) actions: mpsc::Sender<Action>,
}

/// Why an attempt failed.
pub(super) enum Failure {
    /// The agent did not accept the request; it can be retried after the delay.
    Retryable(String, Duration),
    /// The agent rejected the request or may have processed it, so it must not be retried.
    Permanent(String),
}

impl Failure {
    pub(super) fn busy(response: &Response) -> Self {
        Self::Retryable(format!("status {}", response.status), requested_delay(response))
    }
}

/// The delay that a response asks for with `Retry-After`, or zero.
fn requested_delay(response: &Response) -> Duration {
    retry_after(&response.headers, SystemTime::now()).unwrap_or_default().min(RETRY_AFTER_MAX)
}

impl From<AdaptError> for Failure {
    fn from(error: AdaptError) -> Self {
        Self::Permanent(error.to_string())
    }
}

impl From<EventTooLarge> for Failure {
    fn from(error: EventTooLarge) -> Self {
        Self::Permanent(error.to_string())
    }
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Connect { .. } | SendError::Unknown { .. } => {
                Self::Retryable(error.to_string(), Duration::ZERO)
            }
            _ => Self::Permanent(error.to_string()),
        }
    }
}

/// The agent's task ID and state, as of its latest reply.
type Progress = Option<(String, State)>;

impl ForwardRequest {
    pub(super) async fn run(self) {
        let version =
            Version::parse(self.delivery.frame.attr("ema2awire").unwrap_or_default()).unwrap_or(Version::V1);
        let mut result = match &self.forwarder.agent.hook {
            Some(hook) => webhook::deliver(&self, hook).await,
            None if queues::is_gateway_request(&self.delivery, &self.forwarder.agent.name) => {
                self.call(version).await
            }
            None => direct::call(&self).await,
        };
        let converter = &self.forwarder.converter;
        if let Err(Failure::Permanent(reason)) = result {
            result = self.relay_failure(converter, &reason, version).await;
        }
        if let Err(Failure::Permanent(_)) = result {
            // A layer has refused the error too, perhaps because of its reason.
            result = self.relay_failure(&converter.without_layers(), "its reply was refused", version).await;
        }
        let outcome = match result {
            Ok(()) | Err(Failure::Permanent(_)) => Outcome::Ack,
            Err(Failure::Retryable(reason, requested)) => {
                let delay = RETRY_DELAY
                    .saturating_mul(1 << self.delivery.attempt.min(10))
                    .min(RETRY_MAX)
                    .max(requested);
                tracing::debug!(
                    agent = self.forwarder.agent.name,
                    reason,
                    "agent is unavailable; requeueing the request"
                );
                Outcome::Requeue { delay_ms: millis(delay) }
            }
        };
        // If the forwarder has stopped, the broker requeues the request.
        let _ = self.actions.send(Action::Settle(self.seq, outcome)).await;
    }

    /// Calls an A2A server and watches the task until it ends or needs input.
    async fn call(&self, version: Version) -> Result<(), Failure> {
        let attribute = |name: &str| self.delivery.frame.attr(name).unwrap_or_default();
        let method = Method::parse(attribute("a2amethod"));
        // After a restart, the broker redelivers requests that the agent has already started. Those must not
        // be sent again.
        let task = match self.call_state() {
            CallState::Ended => None,
            CallState::Started(task) => Some(task),
            CallState::New => {
                let progress =
                    self.post(self.forwarder.converter.encode(&self.delivery, &mut ())?, version).await?;
                let is_send = matches!(method, Some((Method::Send | Method::Stream, _)));
                progress.filter(|(_, state)| is_send && !state.is_settled()).map(|(task, _)| task)
            }
        };
        match task {
            Some(task) => watch::watch_task(self, &task, version).await,
            None => Ok(()),
        }
    }

    pub(super) fn call_id(&self) -> &str {
        self.delivery.frame.attr(EMCORRELATIONID).unwrap_or_default()
    }

    pub(super) fn call_state(&self) -> CallState {
        self.forwarder.tasks.call_state(self.call_id())
    }

    /// Resets the task's silence timeout.
    pub(super) fn touch(&self) {
        self.forwarder.tasks.touch(self.call_id(), self.forwarder.clock.now());
    }

    /// Publishes a reply on the agent's behalf. `done` marks the last one. Fails if a layer refuses the reply, or
    /// if it is too large.
    pub(super) async fn relay(&self, data: &[u8], media_type: &str, done: bool) -> Result<(), Failure> {
        self.relay_with(&self.forwarder.converter, data, media_type, done).await
    }

    async fn relay_failure(
        &self,
        converter: &Converter,
        reason: &str,
        version: Version,
    ) -> Result<(), Failure> {
        let fault = Fault::new(FaultKind::AgentResponse, format!("The agent failed: {reason}"));
        let response = respond("null", "error", fault.to_rpc_json(version).as_bytes());
        self.relay_with(converter, &response, JSON, false).await
    }

    async fn relay_with(
        &self,
        converter: &Converter,
        data: &[u8],
        media_type: &str,
        done: bool,
    ) -> Result<(), Failure> {
        if let Some(address) = direct::reply_address(&self.delivery) {
            return direct::reply(self, converter, address, data, media_type).await;
        }
        let frame = self.reply_frame(converter, data, media_type, done)?;
        let _ = self.actions.send(Action::Reply(frame)).await;
        Ok(())
    }

    /// Converts a reply, and checks that the broker accepts its size.
    pub(super) fn reply_frame(
        &self,
        converter: &Converter,
        data: &[u8],
        media_type: &str,
        done: bool,
    ) -> Result<Frame, Failure> {
        let frame = converter
            .reply_to_frame(self.call_id(), media_type, done, data)
            .map_err(|error| Failure::Permanent(format!("its reply was refused: {error}")))?;
        let bytes = frame.as_bytes().len();
        let max = self.forwarder.http.broker.limits().message_bytes_max;
        if bytes > max {
            return Err(Failure::Permanent(format!("its reply has {bytes} bytes, of at most {max}")));
        }
        Ok(frame)
    }

    /// Posts a request and relays the replies.
    pub(super) async fn post(&self, body: Bytes, version: Version) -> Result<Progress, Failure> {
        let mut response = self.send_jsonrpc(body, version).await?;
        let status = response.status;
        if is_busy(status) {
            return Err(Failure::busy(&response));
        }
        if !is_stream(&response) {
            let body = read_body(&mut response).await?.ok_or_else(too_large)?;
            if crate::jsonrpc::RpcResponse::parse(&body).is_none() {
                return Err(Failure::Permanent(format!("status {status} without a JSON-RPC response")));
            }
            let progress = progress(&body, None);
            self.relay(&body, JSON, false).await?;
            return Ok(progress);
        }
        let mut parser = Parser::new(REQUEST_BYTES_MAX);
        let mut last = None;
        let mut is_empty = true;
        while let Some(bytes) = response.data().await {
            // If the stream breaks, the caller resumes by watching the task.
            let Ok(bytes) = bytes else { break };
            self.touch();
            for event in parser.push(&bytes)? {
                let event = Bytes::from(event.data);
                last = progress(&event, last);
                is_empty = false;
                self.relay(&event, JSON, false).await?;
            }
        }
        if is_empty {
            Err(Failure::Permanent("its stream ended without an event".to_owned()))
        } else {
            Ok(last)
        }
    }

    /// Sends a JSON-RPC request.
    pub(super) async fn send_jsonrpc(&self, body: Bytes, version: Version) -> Result<Response, SendError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json, text/event-stream"));
        headers.insert("a2a-version", HeaderValue::from_static(version.as_str()));
        if let Some(Ok(extensions)) = self.delivery.frame.attr(EXTENSIONS).map(HeaderValue::try_from) {
            let name = if version == Version::V1 { "a2a-extensions" } else { "x-a2a-extensions" };
            headers.insert(name, extensions);
        }
        self.send(headers, body).await
    }

    pub(super) async fn send(&self, mut headers: HeaderMap, body: Bytes) -> Result<Response, SendError> {
        let Forwarder { client, sink, agent, agents, http, .. } = &*self.forwarder;
        if let Some(trace) = TraceContext::from_frame(&self.delivery.frame, http.adaptors.headers()) {
            trace.write_http(&mut headers);
        }
        if let Some(current) = agents.get(&agent.name)
            && let Some(credentials) = current.credentials_for(agent)
        {
            credentials.apply(&mut headers);
        }
        // A pooled connection may turn out to be closed, and these requests are not safe to repeat.
        client.send(sink, HttpMethod::POST, &headers, body, &ConnectionPool::default()).await
    }
}

/// Reads the task ID and state from a reply, falling back to `previous`.
pub(super) fn progress(response: &Bytes, previous: Progress) -> Progress {
    let ReplyContent::Object { value, .. } = ReplyContent::parse(None, response) else { return previous };
    let inner = value.as_object()?.values().next()?;
    let id = inner.get("id").or(inner.get("taskId")).and_then(Value::as_str);
    let status = inner.get("status").map(State::of);
    match (id, status, previous) {
        (Some(id), Some(state), _) => Some((id.to_owned(), state)),
        (_, _, previous) => previous,
    }
}

pub(super) fn is_stream(response: &Response) -> bool {
    let kind = response.headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| has_media_prefix(kind, "text/event-stream"))
}

/// Returns whether an HTTP status means that the agent is overloaded or temporarily unreachable.
pub(super) fn is_busy(status: u16) -> bool {
    matches!(status, 429 | 502 | 503 | 504)
}

pub(super) fn too_large() -> Failure {
    Failure::Permanent("the response is too large".to_owned())
}

/// Reads the response body, or returns `None` if it is too large.
pub(super) async fn read_body(response: &mut Response) -> Result<Option<Bytes>, SendError> {
    let mut body = BytesMut::new();
    while let Some(bytes) = response.data().await {
        body.extend_from_slice(&bytes?);
        if body.len() > REQUEST_BYTES_MAX {
            return Ok(None);
        }
    }
    Ok(Some(body.freeze()))
}
