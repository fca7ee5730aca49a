//! Streams as Server-Sent Events. Each event has the number of its place in the task, so that a client that comes back can say where it
//! stopped. A client that goes ends nothing but its stream.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::{HeaderValue, Response, header};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{Clocks, Tick};
use http_body::Frame;
use serde_json::Value;

use crate::desk::{Body as Said, Event, Item};
use crate::document;
use crate::metrics::{COUNTERS, Counters};
use crate::rpc::put_head;
use crate::serve::{Gateway, Streaming};
use crate::shape::{Version, result_down, result_out, updates};

/// Bytes that are put together for one write.
const COALESCE_BYTES: usize = 64 * 1024;

/// How events are wrapped.
#[derive(Debug, Clone)]
pub(crate) enum Framing {
    /// As JSON-RPC responses with this id.
    Rpc(String, Version),
    /// Alone.
    Bare,
    /// Alone, as protocol buffers of 0.3.
    Buffers,
}

impl Framing {
    fn version(&self) -> Version {
        if let Self::Rpc(_, version) = self { *version } else { Version::V1 }
    }

    /// Writes one event. `member`: `result` or `error`.
    pub(crate) fn put(&self, out: &mut BytesMut, number: Option<&str>, member: &str, value: &[u8]) {
        if let Some(number) = number {
            out.extend_from_slice(b"id: ");
            out.extend_from_slice(number.as_bytes());
            out.extend_from_slice(b"\n");
        }
        if member == "error" && !matches!(self, Self::Rpc(..)) {
            out.extend_from_slice(b"event: error\n");
        }
        let written;
        let value = if matches!(self, Self::Buffers) && member == "result" {
            written = document::to_string(&result_out(document::parse_trusted(value).unwrap_or_default()))
                .into_bytes();
            &written
        } else {
            value
        };
        out.extend_from_slice(b"data: ");
        if let Self::Rpc(id, _) = self {
            put_head(out, id, member);
        }
        // a break can only stand between members: readers put it back
        for (place, line) in value.split(|byte| matches!(byte, b'\n' | b'\r')).enumerate() {
            if place > 0 {
                out.extend_from_slice(b"\ndata: ");
            }
            out.extend_from_slice(line);
        }
        let end: &[u8] = if matches!(self, Self::Rpc(..)) { b"}\n\n" } else { b"\n\n" };
        out.extend_from_slice(end);
    }
}

/// The body: polled when the connection has room, with no task of its own.
struct Source {
    gateway: Arc<Gateway>,
    streaming: Streaming,
    framing: Framing,
    clocks: Clocks,
    /// Nothing was written yet.
    fresh: bool,
    /// The client has had the task.
    begun: bool,
    ended: bool,
}

impl Source {
    /// The next bytes; None: it has ended.
    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut out = BytesMut::new();
        if std::mem::take(&mut self.fresh) {
            // the head leaves with the first bytes
            out.extend_from_slice(b": \n\n");
            if let Some(task) = self.streaming.first.take() {
                self.put_task(&mut out, task);
            }
            return Poll::Ready(Some(out.freeze()));
        }
        self.ended |= self.clocks.stopping();
        while !self.ended && out.len() < COALESCE_BYTES {
            match self.streaming.follow.poll_next(context) {
                Poll::Ready(Item::Event(event)) => self.put(&mut out, &event),
                Poll::Ready(Item::Gone) => self.catch_up(&mut out),
                Poll::Pending if !out.is_empty() => break,
                Poll::Pending => match ready!(self.clocks.poll(context)) {
                    Tick::Heartbeat if self.gateway.desk.has(&self.streaming.key) => {
                        out.extend_from_slice(b": \n\n");
                    }
                    Tick::Heartbeat | Tick::LifetimeOver | Tick::Stopping => self.ended = true,
                },
            }
        }
        Poll::Ready((!out.is_empty()).then(|| out.freeze()))
    }

    fn put(&mut self, out: &mut BytesMut, event: &Event) {
        let number = event.seq.to_string();
        match &event.body {
            Said::Result { whole: true, .. } if self.begun => {
                let task = event.result(Version::V1).and_then(|raw| document::parse_trusted(&raw).ok());
                self.put_task(out, task.unwrap_or_default());
            }
            Said::Result { whole, .. } => {
                self.begun |= whole;
                let result = event.result(self.framing.version()).unwrap_or_default();
                self.framing.put(out, Some(&number), "result", &result);
                Counters::add(&COUNTERS.streamed, 1);
            }
            Said::Error(raw) => self.framing.put(out, Some(&number), "error", raw),
            Said::End => {}
        }
        self.ended |= event.last;
    }

    /// Events are gone that this client has not seen: it gets the task as it is, and goes on behind that.
    fn catch_up(&mut self, out: &mut BytesMut) {
        let Some(found) = self.gateway.desk.look(&self.streaming.key) else {
            self.ended = true;
            return;
        };
        self.streaming.follow = found.follow;
        self.ended = found.record.is_over();
        self.put_task(out, found.record.result());
    }

    /// A task (or answer), as the result of 1.0: whole, or what is new in it for a client that has had it.
    fn put_task(&mut self, out: &mut BytesMut, result: Value) {
        let is_again = self.begun && result.get("task").is_some();
        let all = if is_again { updates(&result["task"]) } else { vec![result] };
        self.begun = true;
        let number = self.streaming.follow.position().checked_sub(1).map(|number| number.to_string());
        for result in all {
            let result = if self.framing.version() == Version::V03 { result_down(result) } else { result };
            self.framing.put(out, number.as_deref(), "result", document::to_string(&result).as_bytes());
        }
    }
}

impl http_body::Body for Source {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.get_mut().poll_bytes(context).map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }
}

/// The answer that is a stream.
pub(crate) fn response(gateway: &Arc<Gateway>, streaming: Streaming, framing: Framing) -> Response<Body> {
    let clocks = Clocks::new(Some(gateway.settings.heartbeat), None, gateway.http.stopping.clone());
    let gateway = Arc::clone(gateway);
    of(Body::new(Source { gateway, streaming, framing, clocks, fresh: true, begun: false, ended: false }))
}

/// An event stream with this body.
pub(crate) fn of(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    for (name, value) in [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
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
