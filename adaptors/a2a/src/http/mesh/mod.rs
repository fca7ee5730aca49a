//! The routes of EventMesh's agent gateway, which expose the same agents and tasks as plain JSON.
//!
//! That API has two revisions. Where they name a member differently, responses contain both names.

mod cards;
mod tasks;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, Response};
use framegate_adaptor_api::connections::HttpPeer;
use serde_json::{Value, json};

use super::{body, json_response};
use crate::document;
use crate::jsonrpc::{Fault, FaultKind};
use crate::limits::REQUEST_BYTES_MAX;
use crate::service::{Caller, Gateway};

/// Handles a request. `path` is relative to `/a2a/`.
pub(crate) async fn handle(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    path: &str,
    request: Request,
) -> Response<Body> {
    let query = super::rest::query(request.uri().query());
    let text = |name: &str| query.get(name).and_then(Value::as_str);
    let number = |name: &str, default| text(name).and_then(|n| n.parse::<usize>().ok()).unwrap_or(default);
    for name in ["limit", "offset", "timeout"] {
        if text(name).is_some_and(|value| value.parse::<u64>().is_err()) {
            gateway.warn_ignored(name, "expected a non-negative integer");
        }
    }
    let segments: Vec<&str> = path.split('/').collect();
    let method = request.method().clone();
    let result = match (&method, segments.as_slice()) {
        (&Method::GET, ["health"]) => {
            Ok(json_response(200, json!({"status": "ok", "gatewayId": "framegate"}).to_string()))
        }
        (&Method::POST, ["tasks"]) => tasks::submit(gateway, caller, text("mode"), request).await,
        (&Method::GET, ["tasks"]) => {
            let offset = number("offset", 0);
            let limit = number("limit", 100).clamp(1, 1000);
            Ok(tasks::list(gateway, caller, text("state"), offset, limit))
        }
        (&Method::GET, ["tasks", id]) => tasks::get(gateway, caller, id),
        (&Method::DELETE, ["tasks", id]) => tasks::cancel(gateway, caller, id).await,
        (&Method::GET, ["tasks", id, "wait"]) => {
            let peer = HttpPeer::new("a2a", request.headers(), request.extensions());
            tasks::wait(gateway, caller, &peer, id, text("timeout").and_then(|ms| ms.parse().ok())).await
        }
        (&Method::GET, ["tasks", id, "stream"]) => tasks::stream(gateway, caller, id),
        (&Method::POST, ["heartbeat"]) => cards::heartbeat(gateway, caller, request).await,
        (&Method::GET, ["agents"]) => Ok(cards::list(gateway, caller, [None; 3]).await),
        (&Method::GET, ["cards", "list"]) => {
            Ok(cards::list(gateway, caller, ["org_id", "unit_id", "agent_id"].map(text)).await)
        }
        (_, ["cards", "card", identity @ ..]) => cards::card(gateway, caller, identity, request).await,
        _ => Err(Fault::new(FaultKind::Method, "no such route")),
    };
    result.unwrap_or_else(|fault| error_response(&fault))
}

fn error_response(fault: &Fault) -> Response<Body> {
    let (status, code) = match fault.kind {
        FaultKind::AgentNotFound => (400, "bad_request"),
        FaultKind::NotCancelable => (404, "not_cancellable"),
        _ => match fault.status() {
            400 => (400, "bad_request"),
            403 => (403, "forbidden"),
            404 => (404, "not_found"),
            429 => (429, "too_many_requests"),
            status => (status, "internal_error"),
        },
    };
    json_response(status, json!({"error": code, "message": fault.text}).to_string())
}

async fn read(gateway: &Gateway, headers: &HeaderMap, body: Body) -> Result<Value, Fault> {
    let body = body::read(headers, body, REQUEST_BYTES_MAX, &gateway.http.budget).await?;
    document::parse_flat_request(&body).map_err(|error| Fault::new(FaultKind::Parse, error.to_string()))
}
