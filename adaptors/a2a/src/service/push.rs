//! Creates, reads and deletes the push notification configurations of a task.

use std::sync::Arc;

use bytes::Bytes;
use framegate_adaptor_api::state::Owner;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{Caller, Gateway, Operation, Output, notify};
use crate::agents::Agent;
use crate::document;
use crate::jsonrpc::{Fault, Method};
use crate::model::{Version, View, push_to_v1, push_to_v03};
use crate::tasks::{PushConfig, TaskRecord, parse_secret};

/// Returns the first of `names` that is a string, unless it is empty.
fn text<'a>(params: &'a Value, names: &[&str]) -> Option<&'a str> {
    names.iter().find_map(|name| params[*name].as_str()).filter(|text| !text.is_empty())
}

/// Renders a configuration as a client of `version` expects it.
fn view(push: &PushConfig, task: &str, version: Version) -> Value {
    let mut config = push.config.clone();
    config["taskId"] = task.into();
    config["id"] = Some(push.id()).filter(|id| !id.is_empty()).unwrap_or(task).into();
    if version == Version::V1 { config } else { push_to_v03(&config) }
}

/// Returns the ID to store. As in the reference server, it defaults to the task ID. That default is stored as
/// an empty string, because the agent can still change the task ID.
fn stored_id<'a>(id: Option<&'a str>, task: &str) -> &'a str {
    id.filter(|id| *id != task).unwrap_or_default()
}

/// Creates a configuration that starts at the task's next event.
pub(super) fn new_config(
    caller: &Caller,
    mut config: Value,
    version: Version,
    record: &TaskRecord,
) -> PushConfig {
    config["id"] = stored_id(text(&config, &["id"]), record.id()).to_owned().into();
    let login = &caller.client.principal;
    let owner = json!(login.issued_at_ms().map(|_| Owner::new(login)));
    PushConfig { name: Uuid::new_v4().to_string(), config, owner, version, next: record.next }
}

/// Validates a configuration in 1.0 form.
pub(super) fn validate(gateway: &Gateway, caller: &Caller, config: &Value) -> Result<(), Fault> {
    let url = text(config, &["url"]).ok_or_else(|| Fault::field("url", "is missing"))?;
    gateway.settings.sink(url).map_err(|reason| Fault::field("url", format!("{url}: {reason}")))?;
    match parse_secret(config) {
        Some(Err(reason)) => Err(Fault::field("authentication.credentials", format!("the secret {reason}"))),
        _ => gateway.tasks.reserve(caller.owner(), document::heap_bytes(config), gateway.clock.now()),
    }
}

pub(super) async fn execute(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &Agent,
    operation: &Operation,
) -> Result<Output, Fault> {
    let version = operation.version;
    let params = &operation.params;
    let is_set = operation.method == Method::PushSet;
    // In 0.3, only `set` uses `taskId`; the other methods use `id`.
    let task = if is_set || version == Version::V1 {
        text(params, &["taskId"])
    } else {
        text(params, &["id", "taskId"])
    };
    let task = task.ok_or_else(|| Fault::field("taskId", "is missing"))?;
    let id_member = if version == Version::V1 { "id" } else { "pushNotificationConfigId" };
    let id = stored_id(text(params, &[id_member]), task);
    let snapshot = gateway.tasks.find(caller.owner(), Some(&agent.name), task, View::SUMMARY)?;
    let existing = snapshot.record.push.iter().find(|push| push.id() == id);
    let result = match operation.method {
        Method::PushSet => {
            let config = if version == Version::V1 { params.clone() } else { push_to_v1(params) };
            validate(gateway, caller, &config)?;
            warn_about_extra_schemes(gateway, params);
            let push = new_config(caller, config, version, &snapshot.record);
            let result = view(&push, task, version);
            install(gateway, &snapshot.key, push).await?;
            result
        }
        // The 0.3 reference server ignores the configuration ID.
        Method::PushGet if version == Version::V03 => {
            let config = existing.or(snapshot.record.push.first());
            view(config.ok_or_else(Fault::task_not_found)?, task, version)
        }
        Method::PushGet => view(existing.ok_or_else(Fault::task_not_found)?, task, version),
        Method::PushList => {
            if params["pageSize"].as_u64() > Some(0) || text(params, &["pageToken"]).is_some() {
                gateway.warn_ignored("pageSize and pageToken", "push configurations are listed in one page");
            }
            let configs: Vec<Value> =
                snapshot.record.push.iter().map(|push| view(push, task, version)).collect();
            if version == Version::V1 {
                json!({"configs": configs, "nextPageToken": ""})
            } else {
                json!(configs)
            }
        }
        _ => {
            gateway.tasks.modify(&snapshot.key, |task| task.delete_push(id))?;
            gateway.store.save_task(&snapshot.key).await?;
            Value::Null
        }
    };
    Ok(Output::Result(Bytes::from(document::to_string(&result))))
}

/// Stores a configuration and starts delivering its notifications.
pub(super) async fn install(gateway: &Arc<Gateway>, key: &str, push: PushConfig) -> Result<(), Fault> {
    let name = push.name.clone();
    gateway.tasks.modify(key, |task| task.set_push(push))??;
    gateway.store.save_task(key).await?;
    notify::spawn(gateway, key.to_owned(), name);
    Ok(())
}

/// Warns if the 0.3 configuration in `parent` lists more than one authentication scheme.
pub(super) fn warn_about_extra_schemes(gateway: &Gateway, parent: &Value) {
    if !parent["pushNotificationConfig"]["authentication"]["schemes"][1].is_null() {
        gateway.warn_ignored("authentication.schemes", "only the first scheme is used");
    }
}
