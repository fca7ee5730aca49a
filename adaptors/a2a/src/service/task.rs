//! The `GetTask`, `CancelTask` and `SubscribeToTask` operations.
//!
//! Tasks are served from the gateway's table. An agent with a URL is also queried, because its task may have
//! advanced without a reply.

use bytes::Bytes;
use serde_json::{Value, json};

use super::query::query_agent;
use super::{Caller, Gateway, Operation, Output, TaskStream};
use crate::agents::Agent;
use crate::document;
use crate::jsonrpc::{Fault, FaultKind, Method};
use crate::model::{Version, View, task_to_v03};
use crate::tasks::{ReplyContent, TaskSnapshot};

fn task_id(params: &Value) -> Result<&str, Fault> {
    let id = params["id"].as_str().filter(|id| !id.is_empty());
    id.ok_or_else(|| Fault::field("id", "must be a non-empty string"))
}

fn history_length(params: &Value) -> Result<Option<usize>, Fault> {
    match params.get("historyLength") {
        None | Some(Value::Null) => Ok(None),
        Some(length) => match length.as_u64().and_then(|length| usize::try_from(length).ok()) {
            Some(length) => Ok(Some(length)),
            None => Err(Fault::field("historyLength", "must be a non-negative integer")),
        },
    }
}

/// Encodes a task without the `task` wrapper.
fn encode_task(snapshot: TaskSnapshot, version: Version) -> Bytes {
    let mut task = snapshot.record.task;
    if version == Version::V03 {
        task_to_v03(&mut task);
    }
    Bytes::from(document::to_string(&task))
}

pub(super) async fn get(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    operation: &Operation,
) -> Result<Output, Fault> {
    let id = task_id(&operation.params)?;
    let history = history_length(&operation.params)?;
    let mut snapshot =
        gateway.tasks.find(caller.owner(), Some(&agent.name), id, View::with_history(history))?;
    if agent.url.is_some() && !snapshot.record.has_ended() {
        let params = history.map_or_else(|| json!({}), |length| json!({"historyLength": length}));
        let reply = query_agent(gateway, agent, &snapshot.record, Method::Get, params).await?;
        if let Some(ReplyContent::Object { raw, version, value, bare_task, .. }) = reply {
            if gateway
                .tasks
                .modify(&snapshot.key, |task| task.apply_query_result(&value, gateway.clock.now()))?
            {
                gateway.store.save_task(&snapshot.key).await?;
            }
            let is_task = bare_task || version == Version::V03;
            if is_task && version == operation.version && snapshot.record.remote.is_none() {
                return Ok(Output::Result(raw));
            }
            snapshot = gateway
                .tasks
                .snapshot(&snapshot.key, View::with_history(history))
                .ok_or_else(Fault::task_not_found)?;
        }
    }
    Ok(Output::Result(encode_task(snapshot, operation.version)))
}

pub(super) async fn cancel(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    operation: &Operation,
) -> Result<Output, Fault> {
    let snapshot =
        gateway.tasks.find(caller.owner(), Some(&agent.name), task_id(&operation.params)?, View::SUMMARY)?;
    if snapshot.record.has_ended() {
        let state = snapshot.record.state().v03_name();
        return Err(Fault::new(
            FaultKind::NotCancelable,
            format!("Task cannot be canceled - current state: {state}"),
        ));
    }
    let params =
        operation.params.get("metadata").map_or_else(|| json!({}), |metadata| json!({"metadata": metadata}));
    let reply = query_agent(gateway, agent, &snapshot.record, Method::Cancel, params).await?;
    let mut verbatim = None;
    match reply {
        // Pass on the agent's `TaskNotCancelable` error. After any other error, the gateway cancels the task
        // itself.
        Some(ReplyContent::Error(raw)) if code(&raw) == -32002 => return Ok(Output::Error(raw)),
        Some(ReplyContent::Object { raw, version, value, bare_task, .. }) => {
            gateway
                .tasks
                .modify(&snapshot.key, |task| task.apply_query_result(&value, gateway.clock.now()))?;
            let is_task = bare_task || (version == Version::V03 && value.get("task").is_some());
            let can_forward = is_task && version == operation.version && snapshot.record.remote.is_none();
            verbatim = can_forward.then_some(raw);
        }
        _ => {}
    }
    gateway.tasks.modify(&snapshot.key, |task| task.cancel(gateway.clock.now()))?;
    gateway.store.save_task(&snapshot.key).await?;
    let snapshot = gateway.tasks.snapshot(&snapshot.key, View::FULL).ok_or_else(Fault::task_not_found)?;
    Ok(Output::Result(verbatim.unwrap_or_else(|| encode_task(snapshot, operation.version))))
}

pub(super) fn subscribe(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    operation: &Operation,
) -> Result<Output, Fault> {
    let mut snapshot =
        gateway.tasks.find(caller.owner(), Some(&agent.name), task_id(&operation.params)?, View::FULL)?;
    let key = snapshot.key;
    let end = snapshot.events.position();
    if let Some(next) = operation.last_event.and_then(|last| last.checked_add(1)).filter(|next| *next < end) {
        // If those events are no longer retained, the stream sends the current task instead.
        snapshot.events.skip_to(next);
        return Ok(Output::Stream(TaskStream { key, first: None, events: snapshot.events }));
    }
    if snapshot.record.has_ended() {
        let state = snapshot.record.state().v03_name();
        return Err(Fault::new(FaultKind::Unsupported, format!("The task is in the terminal state {state}")));
    }
    Ok(Output::Stream(TaskStream {
        key,
        first: Some(snapshot.record.into_result()),
        events: snapshot.events,
    }))
}

fn code(raw: &Bytes) -> i64 {
    document::parse_reply(raw).ok().and_then(|error| error["code"].as_i64()).unwrap_or_default()
}
