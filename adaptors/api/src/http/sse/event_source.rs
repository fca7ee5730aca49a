//! Keeps a browser's `EventSource` reconnecting through temporary refusals.
//!
//! An `EventSource` gives up after any status other than 200, but reconnects when a stream ends. The server therefore
//! replaces each temporary refusal with a stream that has the reason and a reconnection delay. Other clients act on
//! the status, and some of them stop at the end of a stream, so their responses are unchanged.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use uuid::Uuid;

use super::encode::{Event, put_retry};
use super::response::unbuffered_response;
use crate::http::origin::BrowserApi;
use crate::http::problem::is_retryable;
use crate::http::query::Query;
use crate::payload::has_media_prefix;
use crate::time::now_ms;

/// The longest `Retry-After` that becomes a reconnection delay.
const RETRY_AFTER_MAX_S: u64 = 30;
/// The largest random addition to that delay, which spreads out the reconnections.
const JITTER_MAX_MS: u64 = 4000;
/// The largest body of a refusal that is read for its reason.
const REASON_BYTES_MAX: usize = 16 * 1024;
/// The time to read that body, which may come from another node.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

/// The route of a [`BrowserApi`] that serves its event streams.
#[derive(Debug)]
pub struct StreamRoute {
    /// The path, without a trailing slash.
    pub path: &'static str,
    /// Returns the `Last-Event-ID` with which a request gets the events since a time in Unix milliseconds, or `None`
    /// if repeating the request loses nothing.
    pub id_since: fn(&Query, u64) -> Option<String>,
    /// Returns whether a request accepts control messages.
    pub has_control: fn(&Query) -> bool,
}

/// Returns whether a request asks for an event stream.
#[must_use]
pub fn asks_for_event_stream(request: &Request) -> bool {
    request.method() == Method::GET
        && (accepts_events(request.headers()) || BrowserApi::find_stream(request.uri().path()).is_some())
}

fn accepts_events(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).is_some_and(|accept| has_media_prefix(accept, "text/event-stream"))
}

/// Returns whether the headers are those of an `EventSource`, in a browser or on top of `fetch`. Unlike the libraries
/// that replace it, it bypasses the cache.
#[must_use]
pub fn is_event_source(headers: &HeaderMap) -> bool {
    let contains = |name, part| {
        headers.get(name).and_then(|value| value.to_str().ok()).is_some_and(|text| text.contains(part))
    };
    accepts_events(headers)
        && contains(header::CACHE_CONTROL, "no-cache")
        // Over plain HTTP, browsers send fetch metadata only to loopback. Every browser's name mentions Gecko.
        && (headers.contains_key("sec-fetch-mode") || contains(header::USER_AGENT, "Gecko"))
}

/// What an `EventSource` must be told if its request is refused.
#[derive(Debug)]
pub struct EventSourceRequest {
    uri: Uri,
    last_event_id: Option<String>,
    arrived_at_ms: u64,
}

/// The members of a problem document that explain it.
#[derive(Deserialize)]
struct Reason {
    code: String,
    detail: String,
}

impl EventSourceRequest {
    /// Returns `None` if another kind of client has sent the request.
    #[must_use]
    pub fn of(request: &Request) -> Option<Box<Self>> {
        if request.method() != Method::GET || !is_event_source(request.headers()) {
            return None;
        }
        let id = request.headers().get("last-event-id").filter(|id| !id.is_empty());
        let last_event_id = id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
        Some(Box::new(Self { uri: request.uri().clone(), last_event_id, arrived_at_ms: now_ms() }))
    }

    /// Replaces a temporary refusal with a stream that asks for another attempt. Its other headers remain, such as
    /// those for CORS.
    pub async fn retry_if_refused(&self, response: Response) -> Response {
        let status = response.status();
        let retry_after = response.headers().get(header::RETRY_AFTER);
        if !(is_retryable(status.as_u16()) || (status == StatusCode::CONFLICT && retry_after.is_some())) {
            return response;
        }
        let delay_ms = reconnection_delay_ms(retry_after);
        let (mut head, body) = response.into_parts();
        let reason = Reason::read(status, body).await;
        let stream = self.encode(status, &reason, delay_ms);
        let (stream_head, body) = unbuffered_response(stream.into(), "no-store, no-transform").into_parts();
        head.status = StatusCode::OK;
        head.headers.remove(header::CONTENT_LENGTH);
        head.headers.remove(header::CONTENT_ENCODING);
        head.headers.remove(header::TRANSFER_ENCODING);
        head.headers.extend(stream_head.headers);
        Response::from_parts(head, body)
    }

    fn encode(&self, status: StatusCode, Reason { code, detail }: &Reason, delay_ms: u64) -> Vec<u8> {
        let route = BrowserApi::find_stream(self.uri.path());
        let query = Query::parse(self.uri.query());
        // By the standard, an event without an id at the start of a stream clears the client's last id.
        let id = self.last_event_id.clone().or_else(|| (route?.id_since)(&query, self.arrived_at_ms));
        let notice = json!({
            "closing": true, "code": code, "detail": detail, "error": code, "status": status.as_u16(), "retryable": true,
        })
        .to_string();
        let mut out = Vec::new();
        put_retry(&mut out, delay_ms);
        if route.is_none_or(|route| (route.has_control)(&query)) {
            Event::json().id(id.as_deref()).name("framegate").put(&mut out, notice.as_bytes());
        } else {
            // Neither JSON nor a header can contain a line break.
            out.extend_from_slice(format!(": {notice}\n").as_bytes());
            out.extend(id.iter().flat_map(|id| format!("id: {id}\n\n").into_bytes()));
        }
        out
    }
}

impl Reason {
    async fn read(status: StatusCode, body: Body) -> Self {
        let bytes = timeout(REASON_TIMEOUT, to_bytes(body, REASON_BYTES_MAX)).await.ok().and_then(Result::ok);
        bytes
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_else(|| Self { code: "unavailable".to_owned(), detail: status.to_string() })
    }
}

fn reconnection_delay_ms(retry_after: Option<&HeaderValue>) -> u64 {
    let seconds: u64 = retry_after.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(1);
    let jitter_ms = Uuid::new_v4().as_u64_pair().1 % JITTER_MAX_MS;
    seconds.clamp(1, RETRY_AFTER_MAX_S) * 1000 + jitter_ms
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;
    use crate::http::problem::problem;
    use crate::http::sse::Parser;

    const ACCEPT: (&str, &str) = ("accept", "text/event-stream");
    const NO_CACHE: (&str, &str) = ("cache-control", "no-cache");
    const FETCH: (&str, &str) = ("sec-fetch-mode", "cors");

    fn request(headers: &[(&str, &str)]) -> Request {
        let builder = Request::builder().uri("/feed");
        let builder = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
        builder.body(Body::empty()).unwrap()
    }

    #[test]
    fn only_an_event_source_is_recognized() {
        let firefox =
            ("user-agent", "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0");
        for (client, headers, expected) in [
            ("EventSource", &[ACCEPT, NO_CACHE, FETCH][..], true),
            ("EventSource over plain HTTP", &[ACCEPT, NO_CACHE, firefox], true),
            ("fetch-event-source", &[ACCEPT, FETCH, firefox], false),
            ("the JavaScript client", &[("accept", "*/*"), NO_CACHE, FETCH, firefox], false),
            ("a Go library", &[ACCEPT, NO_CACHE, ("user-agent", "Go-http-client/1.1")], false),
        ] {
            assert_eq!(EventSourceRequest::of(&request(headers)).is_some(), expected, "{client}");
        }
    }

    #[tokio::test]
    async fn only_a_temporary_refusal_becomes_a_stream() {
        let source =
            EventSourceRequest::of(&request(&[ACCEPT, NO_CACHE, FETCH, ("last-event-id", "7")])).unwrap();
        for status in [204, 400, 401, 403, 404, 409, 410, 501] {
            let response = problem(StatusCode::from_u16(status).unwrap(), "final", "never");
            assert_eq!(source.retry_if_refused(response).await.status(), status);
        }
        let locked = (StatusCode::CONFLICT, [(header::RETRY_AFTER, "3600")], "not JSON").into_response();
        for (refusal, code, delays_ms) in [
            (problem(StatusCode::TOO_MANY_REQUESTS, "limit", "a\n\ndata: b"), "limit", 1000..5000),
            (problem(StatusCode::GATEWAY_TIMEOUT, "timeout", "late"), "timeout", 1000..5000),
            (locked, "unavailable", 30_000..34_000),
        ] {
            let response = source.retry_if_refused(refusal).await;
            assert_eq!(response.status(), 200);
            assert_eq!(response.headers()[header::CONTENT_TYPE], "text/event-stream");
            let bytes = to_bytes(response.into_body(), usize::MAX).await.unwrap();
            let text = String::from_utf8_lossy(&bytes);
            let delay_ms: u64 =
                text.lines().next().unwrap().strip_prefix("retry: ").unwrap().parse().unwrap();
            assert!(delays_ms.contains(&delay_ms), "{text}");
            let events = Parser::new(usize::MAX).push(&bytes).unwrap();
            let [event] = &events[..] else { panic!("{text}") };
            assert_eq!((event.name.as_str(), event.id.as_deref()), ("framegate", Some("7")));
            assert_eq!(serde_json::from_slice::<Reason>(&event.data).unwrap().code, code);
        }
    }
}
