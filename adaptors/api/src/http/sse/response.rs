//! Response headers and keep-alive for event streams.

use std::convert::Infallible;
use std::task::Poll;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _};

use crate::http::clocks::{Clocks, Tick};
use crate::payload::has_media_prefix;

/// The extension of a response whose events are acknowledged before the client has read them. A stream
/// acknowledges those of a chunk when it is polled for the next, and a long poll before it responds.
#[derive(Debug, Clone, Copy)]
pub struct AcksOnWrite;

/// Builds a `text/event-stream` response with the given `Cache-Control` header.
#[must_use]
pub fn response(body: Body, cache_control: &'static str) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(cache_control));
    response
}

/// Returns whether the headers are those of an event stream.
#[must_use]
pub fn is_event_stream(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|value| has_media_prefix(value, "text/event-stream"))
}

/// Like [`response`], but also tells reverse proxies not to buffer the stream.
#[must_use]
pub fn unbuffered_response(body: Body, cache_control: &'static str) -> Response<Body> {
    let mut response = response(body, cache_control);
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Turns encoded events into a body that sends `heartbeat` whenever one is due and no event is ready.
///
/// The body ends with `events`, at the end of its lifetime or at shutdown. A stream that must send a final
/// event polls [`Clocks`] itself.
pub fn keep_alive(
    events: impl Stream<Item = Bytes> + Send + 'static,
    mut clocks: Clocks,
    heartbeat: &'static [u8],
) -> Body {
    let mut events = Box::pin(events);
    let chunks = stream::poll_fn(move |cx| {
        if clocks.stopping() {
            return Poll::Ready(None);
        }
        match events.poll_next_unpin(cx) {
            Poll::Pending => {
                clocks.poll(cx).map(|tick| (tick == Tick::Heartbeat).then(|| Bytes::from_static(heartbeat)))
            }
            ready => ready,
        }
    });
    Body::from_stream(chunks.fuse().map(Ok::<_, Infallible>))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::watch;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_heartbeats_until_shutdown() {
        let start = Instant::now();
        let (shutdown, stopping) = watch::channel(false);
        let events = stream::iter([Bytes::from("data: a\n\n")]).chain(stream::pending());
        let clocks = Clocks::new(Some(Duration::from_secs(15)), None, stopping);
        let mut body = keep_alive(events, clocks, b":\n").into_data_stream();
        for (chunk, seconds) in [("data: a\n\n", 0), (":\n", 15), (":\n", 30)] {
            assert_eq!(body.next().await.unwrap().unwrap(), chunk);
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
        shutdown.send_replace(true);
        assert!(body.next().await.is_none());
    }
}
