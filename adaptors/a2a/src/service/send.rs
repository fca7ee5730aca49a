//! The `SendMessage` and `SendStreamingMessage` operations.
//!
//! The request and its task are committed atomically before the gateway waits for the agent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::http::extend_timeout;
use framegate_broker::Access;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::query::select_queue;
use super::{Caller, Gateway, Operation, Output, TaskStream, push};
use crate::agents::Agent;
use crate::convert::RequestMetadata;
use crate::document;
use crate::jsonrpc::{Call, Fault, FaultKind, Method};
use crate::limits::{FIRST_REPLY_TIMEOUT, ID_BYTES_MAX, WAIT_CHECK_INTERVAL, WAIT_MAX};
use crate::model::{
    Version, View, find_misspelled, is_unambiguous, params_to_v1, params_to_v03, result_to_v03,
};
use crate::queues;
use crate::tasks::{
    Event, EventBody, EventReader, LogItem, NewMessage, Resolution, Submission, TaskRecord, TaskSnapshot,
};

/// A message to send to an agent.
pub(crate) struct OutgoingMessage<'a> {
    /// The parameters in 1.0 form.
    pub(crate) params: &'a Value,
    /// The original JSON-RPC request, if it can be forwarded unchanged.
    pub(crate) body: Option<Bytes>,
    /// The client's protocol version.
    pub(crate) version: Version,
    pub(crate) method: Method,
    /// Whether the client learns the task ID before the agent replies.
    pub(crate) exposed: bool,
    pub(crate) extensions: Option<&'a str>,
}

#[derive(Clone, Copy)]
struct WaitOptions {
    /// Whether to return after the agent's first reply.
    immediate: bool,
    /// The number of recent messages to include in the returned task. `None` includes all.
    history: Option<usize>,
    /// `None` waits until the task ends or needs input. The task's own timeouts bound that wait.
    wait: Option<Duration>,
}

pub(super) async fn send(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &Agent,
    operation: Operation,
) -> Result<Output, Fault> {
    push::warn_about_extra_schemes(gateway, &operation.params["configuration"]);
    let mut params = match operation.version {
        Version::V1 => operation.params,
        Version::V03 => params_to_v1(operation.params),
    };
    // The gateway delivers push notifications itself, so the agent must not see the configuration.
    let push = params.get_mut("configuration").and_then(Value::as_object_mut);
    let push =
        push.and_then(|members| members.shift_remove("taskPushNotificationConfig")).filter(Value::is_object);
    if let Some(config) = &push {
        push::validate(gateway, caller, config)?;
    }
    let body = operation.body.filter(|body| push.is_none() && is_unambiguous(body));
    let Operation { method, version, .. } = operation;
    let extensions = operation.extensions.as_deref();
    let outgoing = OutgoingMessage { params: &params, body, version, method, exposed: false, extensions };
    let mut snapshot = submit(gateway, caller, agent, outgoing).await?;
    if let Some(config) = push {
        push::install(gateway, &snapshot.key, push::new_config(caller, config, version, &snapshot.record))
            .await?;
    }
    if operation.method == Method::Stream {
        if let Some(last) = operation.last_event.filter(|last| *last >= snapshot.events.position()) {
            snapshot.events.skip_to(last.saturating_add(1));
        }
        return Ok(Output::Stream(TaskStream { key: snapshot.key, first: None, events: snapshot.events }));
    }
    let configuration = &params["configuration"];
    let history = configuration["historyLength"].as_u64().and_then(|length| usize::try_from(length).ok());
    let immediate = configuration["returnImmediately"] == true;
    let wait = if immediate {
        [Some(FIRST_REPLY_TIMEOUT), gateway.settings.wait, operation.wait].into_iter().flatten().min()
    } else {
        operation.wait.map(|wait| wait.min(WAIT_MAX)).or(gateway.settings.wait)
    };
    let options = WaitOptions { immediate, history, wait };
    await_response(gateway, snapshot, operation.version, options).await
}

/// Creates or continues a task and enqueues the request. Returns once both are durable.
pub(crate) async fn submit(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    outgoing: OutgoingMessage<'_>,
) -> Result<TaskSnapshot, Fault> {
    let requested = || outgoing.extensions.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    if let Some(missing) =
        agent.required_extensions().iter().find(|uri| requested().all(|extension| extension != *uri))
    {
        return Err(Fault::new(FaultKind::Extension, format!("The agent requires the extension {missing}")));
    }
    let message = NewMessage {
        agent: &agent.name,
        owner: caller.owner(),
        message: validate(outgoing.params)?,
        stream: outgoing.method == Method::Stream,
        exposed: outgoing.exposed,
        now: gateway.clock.now(),
    };
    match gateway.tasks.submit(&message)? {
        Submission::Duplicate(snapshot) => Ok(snapshot),
        Submission::New(snapshot, call) => {
            if let Err(fault) = enqueue(gateway, caller, agent, outgoing, &snapshot.record, &call).await {
                gateway.tasks.abort(&snapshot.record, &call);
                // The error can be ignored, because the store writer retries failed writes.
                let _ = gateway.store.save_task(&snapshot.key).await;
                return Err(fault);
            }
            Ok(snapshot)
        }
    }
}

/// Enqueues the request in a protocol version that the agent supports.
async fn enqueue(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    outgoing: OutgoingMessage<'_>,
    record: &TaskRecord,
    call: &str,
) -> Result<(), Fault> {
    let OutgoingMessage { params, body, version, method, extensions, .. } = outgoing;
    let agent_version = match (version, agent.supports(version)) {
        (version, true) => version,
        (Version::V1, false) => Version::V03,
        (Version::V03, false) => Version::V1,
    };
    let references = restrict_references(gateway, caller, agent, &params["message"]["referenceTaskIds"]);
    let data = match body {
        Some(body) if agent_version == version && record.remote.is_none() && references.is_none() => body,
        _ => {
            let mut params = params.clone();
            if let Some(references) = references {
                params["message"]["referenceTaskIds"] = references.into();
            }
            if let Some(remote) = &record.remote {
                params["message"]["taskId"] = remote.task.as_str().into();
                if let Some(context) = &remote.context {
                    params["message"]["contextId"] = context.as_str().into();
                }
            }
            let params = if agent_version == Version::V1 { params } else { params_to_v03(params) };
            Bytes::from(Call::write(
                &format!("\"{call}\""),
                method.name(agent_version),
                &document::to_string(&params),
            ))
        }
    };
    let message_id = params["message"]["messageId"].as_str();
    let metadata = RequestMetadata {
        record,
        call,
        method,
        version: agent_version,
        message_id,
        extensions,
        trace: caller.trace.as_ref(),
    };
    let frame = gateway.converter.request_to_frame(&metadata, &data)?;
    let queue = select_queue(gateway, agent, record).await?;
    gateway.store.save_and_publish(&record.key, queues::publish(queue, frame)).await
}

/// Returns the references that the agent may load for the caller, or `None` if that is all of them.
///
/// The agent may remember a task that the gateway has removed, so its owner is unknown. Only a caller who may read
/// all of the agent's requests can refer to such a task.
fn restrict_references(
    gateway: &Gateway,
    caller: &Caller,
    agent: &Agent,
    references: &Value,
) -> Option<Vec<Value>> {
    if references.is_null() {
        return None;
    }
    let may_read = caller.check(Access::Read, &agent.name).is_ok();
    let is_allowed = |id: &str| gateway.tasks.is_owner(caller.owner(), &agent.name, id).unwrap_or(may_read);
    let ids = references.as_array();
    let allowed: Vec<_> =
        ids.into_iter().flatten().filter(|id| id.as_str().is_some_and(is_allowed)).cloned().collect();
    if ids.is_some_and(|ids| ids.len() == allowed.len()) {
        return None;
    }
    gateway.warn_ignored("referenceTaskIds", "a reference must name one of the caller's tasks of this agent");
    Some(allowed)
}

/// Waits for the agent's response. On timeout or shutdown, returns the current task so that the client can poll it.
async fn await_response(
    gateway: &Gateway,
    snapshot: TaskSnapshot,
    version: Version,
    options: WaitOptions,
) -> Result<Output, Fault> {
    let mut stopping = gateway.http.stopping.clone();
    let TaskSnapshot { key, mut events, .. } = snapshot;
    let response = resolve(gateway, &key, &mut events, options);
    let resolved = tokio::select! {
        resolved = response => resolved,
        _ = stopping.wait_for(|stopping| *stopping) => None,
    };
    match resolved {
        Some(Resolved::Event(event)) => match (&event.body, event.result(version)) {
            (EventBody::Error(raw), _) => return Ok(Output::Error(raw.clone())),
            (_, Some(result)) => return Ok(Output::Result(result)),
            _ => {}
        },
        Some(Resolved::Task) => {}
        None => {
            if gateway.tasks.modify(&key, |task| task.expose())? {
                gateway.store.save_task(&key).await?;
            }
        }
    }
    let snapshot = gateway.tasks.snapshot(&key, View::with_history(options.history));
    let result = snapshot.ok_or_else(Fault::task_not_found)?.record.into_result();
    let result = if version == Version::V1 { result } else { result_to_v03(result) };
    Ok(Output::Result(document::to_string(&result).into()))
}

/// Waits for the event that ends a blocking call, or returns `None` on timeout. With `immediate`, any event ends it.
async fn resolve(
    gateway: &Gateway,
    key: &str,
    events: &mut EventReader,
    options: WaitOptions,
) -> Option<Resolved> {
    let started = Instant::now();
    loop {
        let remaining = options.wait.map_or(Duration::MAX, |wait| wait.saturating_sub(started.elapsed()));
        let interval = remaining.min(WAIT_CHECK_INTERVAL);
        extend_timeout(interval);
        match timeout(interval, next_resolution(gateway, key, events, options.immediate)).await {
            Ok(resolved) => return Some(resolved),
            Err(_) if interval == remaining => return None,
            // A task that is removed, for example with its user, emits no event.
            Err(_) if gateway.tasks.snapshot(key, View::SUMMARY).is_none() => return Some(Resolved::Task),
            Err(_) => {}
        }
    }
}

/// Skips the events that do not end the call. This function is cancel safe.
async fn next_resolution(
    gateway: &Gateway,
    key: &str,
    events: &mut EventReader,
    immediate: bool,
) -> Resolved {
    loop {
        match events.next().await {
            LogItem::Event(event) => match event.resolution {
                Resolution::Event => return Resolved::Event(event),
                Resolution::Task => return Resolved::Task,
                Resolution::Pending if immediate => return Resolved::Task,
                Resolution::Pending => {}
            },
            LogItem::Lagged => {
                let record = gateway.tasks.snapshot(key, View::SUMMARY).map(|snapshot| snapshot.record);
                if record.is_none_or(|record| record.has_ended() || record.state().is_settled()) {
                    return Resolved::Task;
                }
            }
        }
    }
}

/// The result that a blocking call returns.
enum Resolved {
    Event(Arc<Event>),
    Task,
}

/// Validates the parameters and returns the message.
fn validate(params: &Value) -> Result<&Value, Fault> {
    if let Some((name, expected)) = find_misspelled(params) {
        return Err(Fault::new(
            FaultKind::Params,
            format!("The member {name:.64} must be spelled {expected}"),
        ));
    }
    let message = params.get("message").filter(|message| message.is_object());
    let message = message.ok_or_else(|| Fault::field("message", "is missing or not an object"))?;
    let id = |name: &'static str, field: &'static str, required: bool| match message.get(name) {
        None | Some(Value::Null) if !required => Ok(()),
        Some(Value::String(id)) if id.len() <= ID_BYTES_MAX && !(required && id.is_empty()) => Ok(()),
        _ => Err(Fault::field(field, "must be a string of 1 to 256 bytes")),
    };
    id("messageId", "message.messageId", true)?;
    id("taskId", "message.taskId", false)?;
    id("contextId", "message.contextId", false)?;
    if !matches!(message["role"].as_str(), Some("ROLE_USER" | "ROLE_AGENT")) {
        return Err(Fault::field("message.role", "must be the user or agent role"));
    }
    let parts = message["parts"].as_array().filter(|parts| !parts.is_empty());
    let parts =
        parts.ok_or_else(|| Fault::field("message.parts", "must be a list with at least one part"))?;
    let has_content =
        |part: &Value| ["text", "raw", "url", "data"].iter().any(|member| part.get(member).is_some());
    if !parts.iter().all(has_content) {
        return Err(Fault::field("message.parts", "must each contain text, a file or data"));
    }
    Ok(message)
}
