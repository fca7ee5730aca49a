//! Admits subscribers: the event streams, WebSockets and long polls, which occupy a connection for long.
//!
//! Subscribers leave a tenth of `limits.connections_max` to publishers, health checks and operators. This reserve is
//! between 8 and 4,096 connections, and never more than half. A WebSocket counts even if it only publishes.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use framegate_adaptor_api::http::problem;
use framegate_adaptor_api::internal::asks_for_event_stream;

use super::event_stream::is_event_stream;
use crate::listeners::{ConnectionSlot, ListenerStats};

/// The extension of a response after which its connection closes, to make room for other clients.
#[derive(Clone, Copy)]
pub(super) struct RefusedConnection;

/// The limit that a subscriber has reached.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    pub(super) what: &'static str,
    pub(super) max: usize,
    closes_connection: bool,
}

impl Refusal {
    pub(super) fn of_listener(what: &'static str, max: usize) -> Self {
        Self { what, max, closes_connection: false }
    }

    /// Counts the refusal, and returns its response.
    pub(super) fn respond(self, stats: &ListenerStats) -> Response {
        let Self { what, max, closes_connection } = self;
        stats.refusals().record(what, max as u64);
        let detail = format!("the limit of {max} {what} is reached");
        let mut response = problem(StatusCode::SERVICE_UNAVAILABLE, "too_many_streams", &detail);
        if closes_connection {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            response.extensions_mut().insert(RefusedConnection);
        }
        response
    }

    /// Like [`Self::respond`], in place of the route's response.
    pub(super) fn replace(self, replaced: &Response, stats: &ListenerStats) -> Response {
        with_cors_of(replaced, self.respond(stats))
    }
}

/// Gives a refusal the CORS headers of the response that it replaces, so that a page of another origin can read it.
pub(super) fn with_cors_of(replaced: &Response, mut refusal: Response) -> Response {
    for (name, value) in replaced.headers() {
        if name == header::VARY || name.as_str().starts_with("access-control-") {
            refusal.headers_mut().append(name, value.clone());
        }
    }
    refusal
}

/// Returns whether a request asks for an event stream or a WebSocket.
pub(super) fn asks_for_stream(request: &Request) -> bool {
    request.method() == Method::GET
        && (asks_for_websocket(request.headers()) || asks_for_event_stream(request))
}

/// Returns whether a request asks for a WebSocket. It must be admitted before its route runs, because hyper
/// hands the socket to a route that awaits the upgrade, whatever the response is.
pub(super) fn asks_for_websocket(headers: &HeaderMap) -> bool {
    let mut protocols = headers.get_all(header::UPGRADE).iter().filter_map(|value| value.to_str().ok());
    protocols.any(|list| list.to_ascii_lowercase().contains("websocket"))
}

/// Returns whether a response starts an event stream or a WebSocket.
pub(super) fn starts_stream(response: &Response) -> bool {
    response.status() == StatusCode::SWITCHING_PROTOCOLS || is_event_stream(response.headers())
}

/// Counts a connection against the subscribers' share of all connections.
pub(super) fn admit_connection(slot: Option<&ConnectionSlot>) -> Result<(), Refusal> {
    let admitted = slot.map_or(Ok(()), ConnectionSlot::try_subscribe);
    admitted.map_err(|(what, max)| Refusal { what, max, closes_connection: true })
}
