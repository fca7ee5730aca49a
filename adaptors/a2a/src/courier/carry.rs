//! One request to an agent's URL: posted, its answer or stream passed on word by word, its task followed until it rests.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, HeaderValue, Method as HttpMethod, header};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::post::{Answer, Idle, SendError, retry_after};
use framegate_broker::{Outcome, Seq};
use framegate_frame::names::{DATACONTENTTYPE, EMCORRELATIONID, TYPE};
use framegate_frame::{Frame, FrameKind, Limits};
use serde_json::Value;
use tokio::sync::mpsc;

use super::events::Events;
use super::run::{Courier, Told};
use crate::clock::{ms_of, now_ms};
use crate::desk::{DONE, Said, Stands};
use crate::limits::{AGAIN, REQUEST_BYTES_MAX, RETRY_AFTER_MAX, RETRY_MAX};
use crate::rpc::{Fault, Method, Wrong, respond};
use crate::serve::EXTENSIONS;
use crate::shape::{State, Version};

pub(super) const JSON: &str = "application/json";

/// A request under way.
pub(super) struct Errand {
    pub(super) courier: Arc<Courier>,
    pub(super) seq: Seq,
    /// How often it was tried before, plus one.
    pub(super) attempt: u32,
    pub(super) frame: Frame,
    pub(super) tell: mpsc::Sender<Told>,
}

/// Why an attempt has come to nothing.
pub(super) enum Failure {
    /// The agent did not accept the request; it can be retried after the delay.
    Away(String, Duration),
    /// The agent has it, or does not want it.
    Lost(String),
}

impl Failure {
    pub(super) fn busy(answer: &Answer) -> Self {
        Self::Away(format!("status {}", answer.status), requested_delay(answer))
    }
}

/// The delay that a response asks for with `Retry-After`, or zero.
pub(crate) fn requested_delay(answer: &Answer) -> Duration {
    retry_after(&answer.headers, SystemTime::now()).unwrap_or_default().min(RETRY_AFTER_MAX)
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Connect { .. } | SendError::Unknown { .. } => {
                Self::Away(error.to_string(), Duration::ZERO)
            }
            _ => Self::Lost(error.to_string()),
        }
    }
}

/// Where the task stands that the answers were about.
type Seen = Option<(String, State)>;

impl Errand {
    pub(super) async fn run(self) {
        let version = Version::read(self.frame.attr("ema2awire").unwrap_or_default()).unwrap_or(Version::V1);
        let done = match &self.courier.agent.hook {
            Some(hook) => self.deliver(hook).await,
            None => self.call(version).await,
        };
        let outcome = match done {
            Ok(()) => Outcome::Ack,
            Err(Failure::Away(why, requested)) => {
                let delay = AGAIN.saturating_mul(1 << self.attempt.min(10)).min(RETRY_MAX).max(requested);
                tracing::debug!(agent = self.courier.agent.name, why, "an agent is away; its request waits");
                Outcome::Requeue { delay_ms: ms_of(delay) }
            }
            Err(Failure::Lost(why)) => {
                let fault = Fault::new(Wrong::AgentResponse, format!("The agent failed: {why}"));
                self.say(&respond("null", "error", fault.rpc(version).as_bytes()), JSON, false).await;
                Outcome::Ack
            }
        };
        // without a receiver the request goes back to the queue by itself
        let _ = self.tell.send(Told::Settled(self.seq, outcome)).await;
    }

    /// Has an A2A server do what is asked, and hears of the task until it rests.
    async fn call(&self, version: Version) -> Result<(), Failure> {
        let attribute = |name: &str| self.frame.attr(name).unwrap_or_default();
        let method = Method::read(attribute("a2amethod"));
        // a request that the agent has answered comes again when the gateway went: its task is followed, and not begun again
        let task = match self.stands() {
            Stands::Over => None,
            Stands::Begun(task) => Some(task),
            Stands::New => {
                let seen = self.post(self.frame.data_bytes(), version).await?;
                let is_send = matches!(method, Some((Method::Send | Method::Stream, _)));
                seen.filter(|(_, state)| is_send && !state.rests()).map(|(task, _)| task)
            }
        };
        match task {
            Some(task) => self.follow(&task, version).await,
            None => Ok(()),
        }
    }

    pub(super) fn stands(&self) -> Stands {
        self.courier.desk.stands(self.frame.attr(EMCORRELATIONID).unwrap_or_default())
    }

    /// The agent is there, whether it says something or not.
    pub(super) fn touch(&self) {
        self.courier.desk.touch(self.frame.attr(EMCORRELATIONID).unwrap_or_default(), now_ms());
    }

    /// Passes on what the agent says. `done`: it is its last word.
    pub(super) async fn say(&self, data: &[u8], kind: &str, done: bool) {
        let call = self.frame.attr(EMCORRELATIONID).unwrap_or_default();
        let attributes =
            [(TYPE, "a2a.response"), (DATACONTENTTYPE, kind), (EMCORRELATIONID, call), (DONE, "true")];
        let attributes = attributes.into_iter().take(if done { 4 } else { 3 });
        match Frame::build(FrameKind::Event, attributes, data, &Limits::GATEWAY) {
            Ok(frame) => drop(self.tell.send(Told::Word(frame)).await),
            Err(error) => {
                tracing::warn!(%error, agent = self.courier.agent.name, "an agent's answer is too large");
            }
        }
    }

    /// Posts a request and passes the answers on. Gives the task that they were about.
    async fn post(&self, body: Bytes, version: Version) -> Result<Seen, Failure> {
        let mut answer = self.ask(body, version).await?;
        let status = answer.status;
        if is_busy(status) {
            return Err(Failure::busy(&answer));
        }
        if !is_stream(&answer) {
            let body = whole(&mut answer).await?.ok_or_else(too_large)?;
            if crate::rpc::Answer::read(&body).is_none() {
                return Err(Failure::Lost(format!("status {status}, and no JSON-RPC response")));
            }
            let seen = seen(&body, None);
            self.say(&body, JSON, false).await;
            return Ok(seen);
        }
        let (mut events, mut last, mut is_silent) = (Events::default(), None, true);
        while let Some(bytes) = answer.data().await {
            // a stream that breaks off is taken up again by whoever follows the task
            let Ok(bytes) = bytes else { break };
            self.touch();
            let all = events.push(&bytes, REQUEST_BYTES_MAX);
            for event in all.ok_or_else(|| Failure::Lost("an event is too large".to_owned()))? {
                last = seen(&Bytes::copy_from_slice(&event), last);
                is_silent = false;
                self.say(&event, JSON, false).await;
            }
        }
        if is_silent { Err(Failure::Lost("its stream ended without an event".to_owned())) } else { Ok(last) }
    }

    /// Sends a JSON-RPC request.
    pub(super) async fn ask(&self, body: Bytes, version: Version) -> Result<Answer, SendError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json, text/event-stream"));
        headers.insert("a2a-version", HeaderValue::from_static(version.text()));
        if let Some(Ok(extensions)) = self.frame.attr(EXTENSIONS).map(HeaderValue::try_from) {
            let name = if version == Version::V1 { "a2a-extensions" } else { "x-a2a-extensions" };
            headers.insert(name, extensions);
        }
        self.send(&headers, body).await
    }

    pub(super) async fn send(&self, headers: &HeaderMap, body: Bytes) -> Result<Answer, SendError> {
        let Courier { sender, sink, .. } = &*self.courier;
        sender.send(sink, HttpMethod::POST, headers, body, &Idle::default()).await
    }
}

/// The task of an answer and its state; what the answer does not say is as before.
pub(super) fn seen(answer: &Bytes, before: Seen) -> Seen {
    let Said::Object { value, .. } = Said::read(None, answer) else { return before };
    let inner = value.as_object()?.values().next()?;
    let id = inner.get("id").or(inner.get("taskId")).and_then(Value::as_str);
    let status = inner.get("status").map(State::of);
    match (id, status, before) {
        (Some(id), Some(state), _) => Some((id.to_owned(), state)),
        (_, _, before) => before,
    }
}

pub(super) fn is_stream(answer: &Answer) -> bool {
    let kind = answer.headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

/// The server will take it later.
pub(super) fn is_busy(status: u16) -> bool {
    matches!(status, 429 | 502 | 503 | 504)
}

pub(super) fn too_large() -> Failure {
    Failure::Lost("its answer is too large".to_owned())
}

/// The body of an answer; None: it is too large.
pub(super) async fn whole(answer: &mut Answer) -> Result<Option<Bytes>, SendError> {
    let mut all = BytesMut::new();
    while let Some(bytes) = answer.data().await {
        all.extend_from_slice(&bytes?);
        if all.len() > REQUEST_BYTES_MAX {
            return Ok(None);
        }
    }
    Ok(Some(all.freeze()))
}
