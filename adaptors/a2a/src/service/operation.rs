//! Dispatches a parsed request to its operation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;

use super::{Caller, Gateway, list, push, send, task};
use crate::agents::Agent;
use crate::jsonrpc::{Fault, FaultKind, Method};
use crate::model::{Version, normalize_names};
use crate::tasks::EventReader;

pub(crate) struct Operation {
    pub(crate) method: Method,
    pub(crate) version: Version,
    /// The parameters, in the form of `version`.
    pub(crate) params: Value,
    /// The original JSON-RPC request, if it can be forwarded unchanged.
    pub(crate) body: Option<Bytes>,
    /// The `Last-Event-ID` header.
    pub(crate) last_event: Option<u64>,
    /// The `Prefer: wait` header.
    pub(crate) wait: Option<Duration>,
    /// The `A2A-Extensions` header.
    pub(crate) extensions: Option<String>,
}

impl Operation {
    pub(crate) fn new(method: Method, version: Version, params: Value) -> Self {
        Self { method, version, params, body: None, last_event: None, wait: None, extensions: None }
    }
}

pub(crate) enum Output {
    /// The JSON of a result.
    Result(Bytes),
    /// The JSON of an agent's error.
    Error(Bytes),
    Stream(TaskStream),
}

pub(crate) struct TaskStream {
    pub(crate) key: String,
    /// The current task, if the stream starts with it.
    pub(crate) first: Option<Value>,
    pub(crate) events: EventReader,
}

/// Authorizes and executes an operation.
pub(crate) async fn execute(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &Agent,
    mut operation: Operation,
) -> Result<Output, Fault> {
    gateway.admit(caller, &agent.name)?;
    if operation.version == Version::V1 {
        normalize_names(&mut operation.params);
        gateway.counters.requests_v1.increment();
    } else {
        gateway.counters.requests_v03.increment();
    }
    match operation.method {
        Method::Send | Method::Stream => send::send(gateway, caller, agent, operation).await,
        Method::Get => once_durable(gateway, task::get(gateway, caller, agent, &operation).await).await,
        Method::List => once_durable(gateway, list::list(gateway, caller, agent, &operation)).await,
        Method::Cancel => task::cancel(gateway, caller, agent, &operation).await,
        Method::Subscribe => task::subscribe(gateway, caller, agent, &operation),
        Method::PushSet | Method::PushGet | Method::PushList | Method::PushDelete => {
            push::execute(gateway, caller, agent, &operation).await
        }
        // The HTTP layer serves cards, because they contain the request's URL.
        Method::ExtendedCard => Err(Fault::new(FaultKind::Method, "Method not found")),
    }
}

/// Holds back what was read from the table of tasks, which runs ahead of the disk.
async fn once_durable(gateway: &Gateway, read: Result<Output, Fault>) -> Result<Output, Fault> {
    gateway.http.broker.admin().wait_until_durable().await?;
    read
}
