//! Tasks: submitted, listed, looked at, waited for, followed, cancelled.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Response;
use bytes::Bytes;
use futures_util::stream::unfold;
use serde_json::{Value, json};
use tokio::time::timeout;
use uuid::Uuid;

use super::answer_json;
use crate::desk::{Agent, Found, Record};
use crate::document;
use crate::http::stream::of;
use crate::limits::WAIT_MAX;
use crate::rpc::{Fault, Method, Wrong};
use crate::serve::{Asked, Caller, Gateway, Sending};
use crate::shape::{State, Version};

/// Longest wait for the result, unless the client says how long: newer and older revision.
const SYNC_WAIT: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(30)];

/// The states have other names here.
fn state_of(record: &Record) -> &'static str {
    match record.state() {
        State::Submitted | State::Unspecified => "SUBMITTED",
        State::Working | State::InputRequired | State::AuthRequired => "WORKING",
        State::Completed => "COMPLETED",
        State::Failed | State::Rejected => "FAILED",
        State::Canceled => "CANCELLED",
    }
}

/// The text that an agent has given: artifacts, else what it said last.
fn output(record: &Record) -> String {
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

fn view(record: &Record) -> Value {
    let mut view = json!({
        "taskId": record.id(), "state": state_of(record), "targetAgent": record.agent,
        "createdAt": record.created_ms, "updatedAt": record.changed_ms, "contextId": record.context(),
    });
    if let Some(parent) = record.task.pointer("/history/0/metadata/parentTaskId") {
        view["parentTaskId"] = parent.clone();
    }
    view
}

/// The view with what the agent gave, under the names of both revisions. A task that failed has an error instead.
fn whole(record: &Record, given: [&str; 2], failed: [&str; 2]) -> Value {
    let (mut view, output) = (view(record), output(record));
    let is_failed = record.is_over() && record.state() != State::Completed;
    if is_failed || !output.is_empty() {
        for name in if is_failed { failed } else { given } {
            view[name] = output.as_str().into();
        }
    }
    view
}

fn snapshot(record: &Record) -> Value {
    whole(record, ["output", "result"], ["output", "error"])
}

/// A task of the caller.
fn find(gateway: &Gateway, caller: &Caller, id: &str) -> Result<Found, Fault> {
    gateway.desk.find(caller.name(), None, id)
}

/// The agent by its name in the registry, or the one whose card has that name.
fn target(gateway: &Gateway, name: &str) -> Result<Agent, Fault> {
    let agent = gateway.desk.agent(name).or_else(|| gateway.desk.agent_titled(name));
    agent.ok_or_else(|| Fault::new(Wrong::AgentNotFound, format!("agent '{name}' is not registered")))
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
    let mut message = json!({"messageId": Uuid::now_v7().to_string(), "role": "ROLE_USER", "parts": [part]});
    if let Some(context) = body["contextId"].as_str() {
        message["contextId"] = context.into();
    }
    if let Some(parent) = body["parentTaskId"].as_str() {
        message["metadata"] = json!({"parentTaskId": parent});
    }
    let params = json!({"message": message});
    let (version, method) = (Version::V1, Method::Send);
    let sending = Sending { params: &params, body: None, version, method, exposed: true, extensions: None };
    let mut found = gateway.begin(caller, &agent, sending).await?;
    // the newer revision asks in the body and waits for less
    let (sync, limit, late) = match (body["sync"].as_bool(), mode) {
        (Some(sync), _) => (sync, SYNC_WAIT[0], 504),
        (None, mode) => (mode == Some("sync"), SYNC_WAIT[1], 202),
    };
    if !sync {
        let body = json!({"taskId": found.record.id(), "state": "SUBMITTED", "status": "accepted", "message": "Task submitted"});
        return Ok(answer_json(202, document::to_string(&body)));
    }
    let Some(record) = ended(gateway, &mut found, limit).await else {
        let text = "the agent has not answered yet";
        let body =
            json!({"taskId": found.record.id(), "state": "TIMEOUT", "errorMessage": text, "error": text});
        return Ok(answer_json(late, document::to_string(&body)));
    };
    let body = whole(&record, ["data", "data"], ["errorMessage", "error"]);
    Ok(answer_json(200, document::to_string(&body)))
}

/// Waits for the end of a task; None: it takes longer.
async fn ended(gateway: &Gateway, found: &mut Found, limit: Duration) -> Option<Record> {
    let ended = async {
        while gateway.desk.is_open(&found.key) {
            found.follow.next().await;
        }
        Some(gateway.desk.look(&found.key)?.record)
    };
    timeout(limit, ended).await.ok()?
}

pub(super) fn get(gateway: &Gateway, caller: &Caller, id: &str) -> Result<Response<Body>, Fault> {
    Ok(answer_json(200, document::to_string(&snapshot(&find(gateway, caller, id)?.record))))
}

/// `ms`: how long a client of the older revision wants to wait. It takes any answer but 200 for an error, the newer one wants 303.
pub(super) async fn wait(
    gateway: &Gateway,
    caller: &Caller,
    id: &str,
    ms: Option<u64>,
) -> Result<Response<Body>, Fault> {
    let mut found = find(gateway, caller, id)?;
    let limit = ms.map_or(SYNC_WAIT[1], Duration::from_millis).min(WAIT_MAX);
    if let Some(record) = ended(gateway, &mut found, limit).await {
        return Ok(answer_json(200, document::to_string(&snapshot(&record))));
    }
    let (state, hint) = (state_of(&find(gateway, caller, id)?.record), "still running; ask again");
    let body = json!({"taskId": id, "state": state, "hint": hint, "error": hint});
    Ok(answer_json(if ms.is_some() { 200 } else { 303 }, document::to_string(&body)))
}

pub(super) fn list(
    gateway: &Gateway,
    caller: &Caller,
    state: Option<&str>,
    (limit, offset): (usize, usize),
) -> Response<Body> {
    let is_wanted = |record: &Record| state.is_none_or(|state| state.eq_ignore_ascii_case(state_of(record)));
    let (tasks, total) =
        gateway.desk.newest(caller.name(), is_wanted, offset..offset.saturating_add(limit), view);
    let count = tasks.len();
    let body = json!({
        "tasks": tasks, "totalListed": count, "total": total, "count": count, "limit": limit, "offset": offset,
        "hasMore": offset.saturating_add(count) < total,
    });
    answer_json(200, document::to_string(&body))
}

pub(super) async fn cancel(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    id: &str,
) -> Result<Response<Body>, Fault> {
    let refused = || Fault::new(Wrong::NotCancelable, "there is no such task, or it has ended");
    let found = find(gateway, caller, id).map_err(|_| refused())?;
    let agent = gateway.desk.agent(&found.record.agent).ok_or_else(refused)?;
    let (method, version, params) = (Method::Cancel, Version::V1, json!({"id": id}));
    let asked = Asked { method, version, params, body: None, last_event: None, wait: None, extensions: None };
    gateway.operate(caller, &agent, asked).await?;
    // the agent may have been faster, or have refused
    match gateway.desk.look(&found.key) {
        Some(found) if found.record.state() == State::Canceled => {
            Ok(answer_json(200, json!({"taskId": id, "state": "CANCELLED"}).to_string()))
        }
        _ => Err(refused()),
    }
}

/// The task as it is, then its state at each event.
pub(super) fn stream(gateway: &Arc<Gateway>, caller: &Caller, id: &str) -> Result<Response<Body>, Fault> {
    let found = find(gateway, caller, id)?;
    let told = |record: &Record| whole(record, ["data", "data"], ["data", "error"]);
    let line = |body: &Value| Bytes::from(format!("data: {}\n\n", document::to_string(body)));
    let over = found.record.is_over();
    let mut first = vec![line(&told(&found.record))];
    if over {
        first.push(Bytes::from_static(b"event: end\ndata: {}\n\n"));
    }
    let state = (Arc::clone(gateway), found, Some(Bytes::from(first.concat())), over);
    let events = unfold(state, move |(gateway, mut found, first, over)| async move {
        if let Some(first) = first {
            return Some((Ok::<_, Infallible>(first), (gateway, found, None, over)));
        }
        if over || *gateway.http.stopping.borrow() {
            return None;
        }
        if timeout(gateway.settings.heartbeat, found.follow.next()).await.is_err() {
            return Some((Ok(Bytes::from_static(b": \n\n")), (gateway, found, None, false)));
        }
        let record = gateway.desk.look(&found.key)?.record;
        let mut body = told(&record);
        body["state"] = state_of(&record).to_lowercase().into();
        Some((Ok(line(&body)), (gateway, found, None, record.is_over())))
    });
    Ok(of(Body::from_stream(events)))
}
