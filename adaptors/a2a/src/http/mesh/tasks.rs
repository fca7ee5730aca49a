//! EventMesh's task routes: submit, list, get, wait, stream and cancel.
//!
//! The API has an older and a newer revision. Both are served by the same routes.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Response;
use framegate_adaptor_api::connections::{HttpPeer, Transport};
use framegate_adaptor_api::http::{extend_timeout, sse};
use framegate_broker::Access;
use futures_util::stream::{StreamExt as _, iter, unfold};
use serde_json::{Value, json};
use tokio::time::timeout;
use uuid::Uuid;

use super::json_response;
use crate::agents::Agent;
use crate::document;
use crate::http::stream::with_keep_alive;
use crate::jsonrpc::{Fault, FaultKind, Method};
use crate::limits::WAIT_MAX;
use crate::model::{State, Version, View};
use crate::service::{self, Caller, Gateway, Operation, OutgoingMessage};
use crate::tasks::{TaskRecord, TaskSnapshot};

/// How long a synchronous call waits by default, in the newer and the older API revision.
const SYNC_WAIT: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(30)];

/// The text of the task's artifacts or, without any, of its status message.
fn output(record: &TaskRecord) -> String {
    let text = |object: &Value| -> String {
        let parts = object["parts"].as_array().into_iter().flatten();
        parts
            .map(|part| {
                part["text"].as_str().map_or_else(|| document::to_string(&part["data"]), str::to_owned)
            })
            .collect()
    };
    let artifacts: String = record.task["artifacts"].as_array().into_iter().flatten().map(text).collect();
    if artifacts.is_empty() { text(&record.task["status"]["message"]) } else { artifacts }
}

/// Renders a task without its output.
fn view(record: &TaskRecord) -> Value {
    let mut view = json!({
        "taskId": record.id(), "state": record.state().eventmesh_name(), "targetAgent": record.agent,
        "createdAt": record.created_ms, "updatedAt": record.changed_ms, "contextId": record.context(),
    });
    if let Some(parent) = record.task.pointer("/history/0/metadata/parentTaskId") {
        view["parentTaskId"] = parent.clone();
    }
    view
}

/// Renders a task with its output or error, under the member names of both revisions.
fn view_with_output(record: &TaskRecord, output_names: [&str; 2], error_names: [&str; 2]) -> Value {
    let mut view = view(record);
    let output = output(record);
    let is_failed = record.has_ended() && record.state() != State::Completed;
    if is_failed || !output.is_empty() {
        for name in if is_failed { error_names } else { output_names } {
            view[name] = output.as_str().into();
        }
    }
    view
}

/// Renders a task for the get and wait routes.
fn detail(record: &TaskRecord) -> Value {
    view_with_output(record, ["output", "result"], ["output", "error"])
}

fn find(gateway: &Gateway, caller: &Caller, id: &str) -> Result<TaskSnapshot, Fault> {
    let snapshot = gateway.tasks.find(caller.owner(), None, id, View::FULL)?;
    caller.check(Access::Write, &snapshot.record.agent)?;
    Ok(snapshot)
}

/// Finds an agent by its registry name or by the name on its card.
fn target(gateway: &Gateway, name: &str) -> Result<Arc<Agent>, Fault> {
    let agent = gateway.agents.get(name).or_else(|| gateway.agents.find_by_title(name));
    agent.ok_or_else(|| Fault::new(FaultKind::AgentNotFound, format!("agent '{name}' is not registered")))
}

pub(super) async fn submit(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    mode: Option<&str>,
    request: Request,
) -> Result<Response<Body>, Fault> {
    let (parts, body) = request.into_parts();
    let body = super::read(gateway, &parts.headers, body).await?;
    let name =
        body["targetAgent"].as_str().ok_or_else(|| Fault::field("targetAgent", "targetAgent is missing"))?;
    let part = match &body["message"] {
        Value::Null => return Err(Fault::field("message", "message is missing")),
        Value::String(text) => json!({"text": text}),
        data => json!({"data": data}),
    };
    let agent = target(gateway, name)?;
    gateway.admit(caller, &agent.name)?;
    warn_about_ignored_options(gateway, &body, mode);
    let mut message = json!({"messageId": Uuid::now_v7().to_string(), "role": "ROLE_USER", "parts": [part]});
    if let Some(context) = body["contextId"].as_str() {
        message["contextId"] = context.into();
    }
    if let Some(parent) = body["parentTaskId"].as_str() {
        message["metadata"] = json!({"parentTaskId": parent});
    }
    let params = json!({"message": message});
    let version = Version::V1;
    let method = Method::Send;
    let outgoing =
        OutgoingMessage { params: &params, body: None, version, method, exposed: true, extensions: None };
    let mut snapshot = service::submit(gateway, caller, &agent, outgoing).await?;
    // The newer revision sets `sync` in the body; the older one uses the query.
    let (sync, limit, timeout_status) = match (body["sync"].as_bool(), mode) {
        (Some(sync), _) => (sync, SYNC_WAIT[0], 504),
        (None, mode) => (mode == Some("sync"), SYNC_WAIT[1], 202),
    };
    if !sync {
        let body = json!({
            "taskId": snapshot.record.id(),
            "state": "SUBMITTED",
            "status": "accepted",
            "message": "Task submitted",
        });
        return Ok(json_response(202, document::to_string(&body)));
    }
    let Some(record) = wait_for_end(gateway, &mut snapshot, limit).await else {
        let text = "the agent has not answered yet";
        let body =
            json!({"taskId": snapshot.record.id(), "state": "TIMEOUT", "errorMessage": text, "error": text});
        return Ok(json_response(timeout_status, document::to_string(&body)));
    };
    let body = view_with_output(&record, ["data", "data"], ["errorMessage", "error"]);
    Ok(json_response(200, document::to_string(&body)))
}

/// Waits for a task to end. Returns `None` on timeout.
async fn wait_for_end(gateway: &Gateway, snapshot: &mut TaskSnapshot, limit: Duration) -> Option<TaskRecord> {
    extend_timeout(limit);
    let ended = async {
        while gateway.tasks.is_open(&snapshot.key) {
            snapshot.events.next().await;
        }
        Some(gateway.tasks.snapshot(&snapshot.key, View::FULL)?.record)
    };
    timeout(limit, ended).await.ok()?
}

pub(super) fn get(gateway: &Gateway, caller: &Caller, id: &str) -> Result<Response<Body>, Fault> {
    Ok(json_response(200, document::to_string(&detail(&find(gateway, caller, id)?.record))))
}

/// Long-polls a task. Only the older revision sends `timeout_ms`, and it treats any status but 200 as an
/// error. The newer one expects 303 on timeout.
pub(super) async fn wait(
    gateway: &Gateway,
    caller: &Caller,
    peer: &HttpPeer,
    id: &str,
    timeout_ms: Option<u64>,
) -> Result<Response<Body>, Fault> {
    let mut snapshot = find(gateway, caller, id)?;
    let limit = timeout_ms.map_or(SYNC_WAIT[1], Duration::from_millis).min(WAIT_MAX);
    let tracked = peer.track(gateway.http.state(), &caller.client, Transport::LongPoll)?;
    if let Some(record) = tracked.run(wait_for_end(gateway, &mut snapshot, limit)).await? {
        return Ok(json_response(200, document::to_string(&detail(&record))));
    }
    let state = find(gateway, caller, id)?.record.state().eventmesh_name();
    let hint = "still running; ask again";
    let body = json!({"taskId": id, "state": state, "hint": hint, "error": hint});
    Ok(json_response(if timeout_ms.is_some() { 200 } else { 303 }, document::to_string(&body)))
}

pub(super) fn list(
    gateway: &Gateway,
    caller: &Caller,
    state: Option<&str>,
    offset: usize,
    limit: usize,
) -> Response<Body> {
    let may_call = |agent: &str| caller.check(Access::Write, agent).is_ok();
    let page = gateway.tasks.newest(caller.owner(), &may_call, state, offset, limit, view);
    let tasks = page.items;
    let total = page.total;
    let count = tasks.len();
    let body = json!({
        "tasks": tasks, "totalListed": count, "total": total, "count": count, "limit": limit,
        "offset": offset,
        "hasMore": offset.saturating_add(count) < total,
    });
    json_response(200, document::to_string(&body))
}

pub(super) async fn cancel(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    id: &str,
) -> Result<Response<Body>, Fault> {
    let not_cancelable = || Fault::new(FaultKind::NotCancelable, "the task does not exist or has ended");
    let snapshot = find(gateway, caller, id).map_err(|_| not_cancelable())?;
    let agent = gateway.agents.get(&snapshot.record.agent).ok_or_else(not_cancelable)?;
    let operation = Operation::new(Method::Cancel, Version::V1, json!({"id": id}));
    service::execute(gateway, caller, &agent, operation).await?;
    // The agent may have finished first or refused to cancel.
    match gateway.tasks.snapshot(&snapshot.key, View::FULL) {
        Some(snapshot) if snapshot.record.state() == State::Canceled => {
            Ok(json_response(200, json!({"taskId": id, "state": "CANCELLED"}).to_string()))
        }
        _ => Err(not_cancelable()),
    }
}

/// Streams the current task, and then its state after each event.
pub(super) fn stream(gateway: &Arc<Gateway>, caller: &Caller, id: &str) -> Result<Response<Body>, Fault> {
    let snapshot = find(gateway, caller, id)?;
    let render = |record: &TaskRecord| view_with_output(record, ["data", "data"], ["data", "error"]);
    let encode = |body: &Value| sse::Event::json().encode(document::to_string(body).as_bytes());
    let TaskSnapshot { key, record, events } = snapshot;
    let first = encode(&render(&record));
    if record.has_ended() {
        return Ok(with_keep_alive(gateway, iter([first, sse::Event::new().name("end").encode(b"{}")])));
    }
    let updates = unfold(Some((Arc::clone(&gateway.tasks), key, events)), move |state| async move {
        let (tasks, key, mut events) = state?;
        events.next().await;
        let record = tasks.snapshot(&key, View::FULL)?.record;
        let mut body = render(&record);
        body["state"] = record.state().eventmesh_name().to_lowercase().into();
        Some((encode(&body), (!record.has_ended()).then_some((tasks, key, events))))
    });
    Ok(with_keep_alive(gateway, iter([first]).chain(updates)))
}

fn warn_about_ignored_options(gateway: &Gateway, body: &Value, mode: Option<&str>) {
    const SUPPORTED: [&str; 5] = ["targetAgent", "message", "contextId", "parentTaskId", "sync"];
    for (name, value) in body.as_object().into_iter().flatten() {
        if !value.is_null() && !SUPPORTED.contains(&name.as_str()) {
            gateway.warn_ignored(name, "POST /a2a/tasks does not support it");
        }
    }
    if !matches!(mode, None | Some("sync" | "async")) {
        gateway.warn_ignored("mode", "expected `sync` or `async`");
    }
}
