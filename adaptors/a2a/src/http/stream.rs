//! Streams task events as Server-Sent Events.
//!
//! Event IDs are sequence numbers, so a client can resume with `Last-Event-ID`. A disconnect does not affect
//! the task.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::Response;
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::http::{Clocks, Tick, sse};
use futures_util::Stream;
use http_body::Frame;
use serde_json::Value;

use crate::document;
use crate::jsonrpc::response_parts;
use crate::model::{Version, View, result_to_protobuf, result_to_v03, updates};
use crate::service::{Gateway, TaskStream};
use crate::tasks::{Event, EventBody, LogItem};

/// Events are batched into writes of about this size.
const COALESCE_BYTES: usize = 64 * 1024;
const KEEP_ALIVE: &[u8] = b": \n\n";

/// How events are wrapped.
#[derive(Debug, Clone)]
pub(crate) enum Framing {
    /// In a JSON-RPC response with this request ID.
    Rpc(String, Version),
    /// Not wrapped.
    Bare,
    /// Not wrapped, in the protobuf JSON encoding of A2A 0.3.
    Protobuf,
}

impl Framing {
    fn version(&self) -> Version {
        if let Self::Rpc(_, version) = self { *version } else { Version::V1 }
    }

    /// Writes one event. `member` is `result` or `error`.
    pub(crate) fn put(&self, out: &mut BytesMut, event_id: Option<&str>, member: &str, value: &[u8]) {
        let event = sse::Event::json().id(event_id);
        match self {
            Self::Rpc(id, _) => event.put_parts(out, &response_parts(id, member, value)),
            _ if member == "error" => event.name("error").put(out, value),
            Self::Bare => event.put(out, value),
            Self::Protobuf => {
                let result = result_to_protobuf(document::parse_trusted(value).unwrap_or_default());
                event.put(out, document::to_string(&result).as_bytes());
            }
        }
    }
}

/// A response body. The connection polls it, so it needs no Tokio task.
struct StreamBody {
    gateway: Arc<Gateway>,
    streaming: TaskStream,
    framing: Framing,
    clocks: Clocks,
    /// Whether nothing has been written yet.
    is_first_poll: bool,
    /// Whether the client has received the initial task.
    task_sent: bool,
    ended: bool,
}

impl StreamBody {
    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut out = BytesMut::new();
        if std::mem::take(&mut self.is_first_poll) {
            // Send a comment at once to flush the response headers.
            out.extend_from_slice(KEEP_ALIVE);
            if let Some(task) = self.streaming.first.take() {
                self.put_task(&mut out, task);
            }
            return Poll::Ready(Some(out.freeze()));
        }
        self.ended |= self.clocks.stopping();
        while !self.ended && out.len() < COALESCE_BYTES {
            match self.streaming.events.poll_next(context) {
                Poll::Ready(LogItem::Event(event)) => self.put(&mut out, &event),
                Poll::Ready(LogItem::Lagged) => self.catch_up(&mut out),
                Poll::Pending if !out.is_empty() => break,
                Poll::Pending => match ready!(self.clocks.poll(context)) {
                    Tick::Heartbeat if self.gateway.tasks.contains(&self.streaming.key) => {
                        out.extend_from_slice(KEEP_ALIVE);
                    }
                    Tick::Heartbeat | Tick::LifetimeOver | Tick::Stopping => self.ended = true,
                },
            }
        }
        Poll::Ready((!out.is_empty()).then(|| out.freeze()))
    }

    fn put(&mut self, out: &mut BytesMut, event: &Event) {
        let event_id = event.seq.to_string();
        match &event.body {
            EventBody::Result { is_task: true, .. } if self.task_sent => {
                let task = event.result(Version::V1).and_then(|raw| document::parse_trusted(&raw).ok());
                self.put_task(out, task.unwrap_or_default());
            }
            EventBody::Result { is_task, .. } => {
                self.task_sent |= is_task;
                let result = event.result(self.framing.version()).unwrap_or_default();
                self.framing.put(out, Some(&event_id), "result", &result);
                self.gateway.counters.streamed.increment();
            }
            EventBody::Error(raw) => self.framing.put(out, Some(&event_id), "error", raw),
            EventBody::End => {}
        }
        self.ended |= event.last;
    }

    /// Replaces missed events with the current task, and continues from there.
    fn catch_up(&mut self, out: &mut BytesMut) {
        let Some(snapshot) = self.gateway.tasks.snapshot(&self.streaming.key, View::FULL) else {
            self.ended = true;
            return;
        };
        self.streaming.events = snapshot.events;
        self.ended = snapshot.record.has_ended();
        self.put_task(out, snapshot.record.into_result());
    }

    /// Writes a 1.0 result. A stream contains the task only once, so a repeat is sent as updates.
    fn put_task(&mut self, out: &mut BytesMut, result: Value) {
        let is_repeat = self.task_sent && result.get("task").is_some();
        let results = if is_repeat { updates(&result["task"]) } else { vec![result] };
        self.task_sent = true;
        let event_id = self.streaming.events.position().checked_sub(1).map(|event_id| event_id.to_string());
        for result in results {
            let result = if self.framing.version() == Version::V03 { result_to_v03(result) } else { result };
            self.framing.put(out, event_id.as_deref(), "result", document::to_string(&result).as_bytes());
        }
    }
}

impl http_body::Body for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.get_mut().poll_bytes(context).map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }
}

pub(crate) fn response(gateway: &Arc<Gateway>, streaming: TaskStream, framing: Framing) -> Response<Body> {
    let clocks = clocks(gateway);
    let gateway = Arc::clone(gateway);
    sse_response(Body::new(StreamBody {
        gateway,
        streaming,
        framing,
        clocks,
        is_first_poll: true,
        task_sent: false,
        ended: false,
    }))
}

/// Streams encoded events, with keep-alive comments, until they end or the server stops.
pub(crate) fn with_keep_alive(
    gateway: &Gateway,
    events: impl Stream<Item = Bytes> + Send + 'static,
) -> Response<Body> {
    sse_response(sse::keep_alive(events, clocks(gateway), KEEP_ALIVE))
}

pub(crate) fn sse_response(body: Body) -> Response<Body> {
    sse::unbuffered_response(body, "no-store")
}

fn clocks(gateway: &Gateway) -> Clocks {
    Clocks::new(Some(gateway.settings.heartbeat), None, gateway.http.stopping.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_carry_their_number_and_the_id_of_the_request() {
        let mut out = BytesMut::new();
        Framing::Rpc("7".to_owned(), Version::V1).put(&mut out, Some("3"), "result", b"{\n\"a\":1}");
        assert_eq!(out, &b"id: 3\ndata: {\"jsonrpc\":\"2.0\",\"id\":7,\"result\":{\ndata: \"a\":1}}\n\n"[..]);
        let mut out = BytesMut::new();
        Framing::Bare.put(&mut out, None, "result", b"{}");
        assert_eq!(out, &b"data: {}\n\n"[..]);
    }
}
