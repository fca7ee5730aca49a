//! EventMesh's own routes: tasks and cards as plain JSON, in both of its revisions. The tasks are the same that A2A clients see. Where the
//! revisions name a member differently, answers have both.

mod cards;
mod tasks;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, Response};
use serde_json::{Value, json};

use super::{body, json as answer_json};
use crate::document;
use crate::limits::REQUEST_BYTES_MAX;
use crate::rpc::{Fault, Wrong};
use crate::serve::{Caller, Gateway};

/// Answers a request to `path`, which stands behind `/a2a/`.
pub(crate) async fn answer(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    path: &str,
    request: Request,
) -> Response<Body> {
    let query = super::rest::query(request.uri().query());
    let text = |name: &str| query.get(name).and_then(Value::as_str);
    let number = |name: &str, default| text(name).and_then(|n| n.parse::<usize>().ok()).unwrap_or(default);
    let segments: Vec<&str> = path.split('/').collect();
    let method = request.method().clone();
    let answered = match (&method, segments.as_slice()) {
        (&Method::GET, ["health"]) => {
            Ok(answer_json(200, json!({"status": "ok", "gatewayId": "framegate"}).to_string()))
        }
        (&Method::POST, ["tasks"]) => tasks::submit(gateway, caller, text("mode"), request).await,
        (&Method::GET, ["tasks"]) => {
            let page = (number("limit", 100).clamp(1, 1000), number("offset", 0));
            Ok(tasks::list(gateway, caller, text("state"), page))
        }
        (&Method::GET, ["tasks", id]) => tasks::get(gateway, caller, id),
        (&Method::DELETE, ["tasks", id]) => tasks::cancel(gateway, caller, id).await,
        (&Method::GET, ["tasks", id, "wait"]) => {
            tasks::wait(gateway, caller, id, text("timeout").and_then(|ms| ms.parse().ok())).await
        }
        (&Method::GET, ["tasks", id, "stream"]) => tasks::stream(gateway, caller, id),
        (&Method::POST, ["heartbeat"]) => cards::heartbeat(gateway, caller, request).await,
        (&Method::GET, ["agents"]) => Ok(cards::list(gateway, caller, [None; 3]).await),
        (&Method::GET, ["cards", "list"]) => {
            Ok(cards::list(gateway, caller, ["org_id", "unit_id", "agent_id"].map(text)).await)
        }
        (_, ["cards", "card", identity @ ..]) => cards::card(gateway, caller, identity, request).await,
        _ => Err(Fault::new(Wrong::Method, "no such route")),
    };
    answered.unwrap_or_else(|fault| refuse(&fault))
}

fn refuse(fault: &Fault) -> Response<Body> {
    let (status, word) = match fault.wrong {
        Wrong::AgentNotFound => (400, "bad_request"),
        Wrong::NotCancelable => (404, "not_cancellable"),
        _ => match fault.status() {
            400 => (400, "bad_request"),
            403 => (403, "forbidden"),
            404 => (404, "not_found"),
            429 => (429, "too_many_requests"),
            status => (status, "internal_error"),
        },
    };
    answer_json(status, json!({"error": word, "message": fault.text}).to_string())
}

async fn read(gateway: &Gateway, headers: &HeaderMap, body: Body) -> Result<Value, Fault> {
    let body = body::read(headers, body, REQUEST_BYTES_MAX, &gateway.http.budget).await?;
    document::parse_flat_request(&body).map_err(|error| Fault::new(Wrong::Parse, error.to_string()))
}
