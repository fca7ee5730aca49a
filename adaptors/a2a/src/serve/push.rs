//! Push configurations of a task: made, read, removed. The task keeps them.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use uuid::Uuid;

use super::gateway::{Asked, Caller, Done, Gateway};
use crate::clock::now_ms;
use crate::desk::{Agent, Push, Record, secret_of};
use crate::document;
use crate::limits::PUSHES_MAX;
use crate::rpc::{Fault, Method, Wrong};
use crate::shape::{Version, push_down, push_up};

/// The id in the parameters: of the task, or of the configuration.
fn text<'a>(params: &'a Value, names: &[&str]) -> Option<&'a str> {
    names.iter().find_map(|name| params[*name].as_str()).filter(|text| !text.is_empty())
}

fn view(push: &Push, task: &str, version: Version) -> Value {
    let mut config = push.config.clone();
    config["taskId"] = task.into();
    config["id"] = Some(push.id()).filter(|id| !id.is_empty()).unwrap_or(task).into();
    if version == Version::V1 { config } else { push_down(&config) }
}

/// A configuration without an id has the task's, as at the reference server; it is kept without one, since a task may get its id later.
fn name<'a>(id: Option<&'a str>, task: &str) -> &'a str {
    id.filter(|id| *id != task).unwrap_or_default()
}

/// A configuration of 1.0 for what happens behind `record`.
pub(super) fn push(mut config: Value, version: Version, record: &Record) -> Push {
    config["id"] = name(text(&config, &["id"]), record.id()).to_owned().into();
    Push { name: Uuid::new_v4().to_string(), config, version, next: record.next }
}

impl Gateway {
    /// Checks a configuration of 1.0.
    pub(super) fn check_push(&self, config: &Value) -> Result<(), Fault> {
        let url = text(config, &["url"]).ok_or_else(|| Fault::field("url", "is missing"))?;
        self.settings.sink(url).map_err(|why| Fault::field("url", format!("{url}: {why}")))?;
        match secret_of(config) {
            Some(Err(why)) => Err(Fault::field("authentication.credentials", format!("the secret {why}"))),
            _ => self.desk.make_room(document::heap_bytes(config), now_ms()),
        }
    }

    pub(super) async fn pushes(
        self: &Arc<Self>,
        caller: &Caller,
        agent: &Agent,
        asked: &Asked,
    ) -> Result<Done, Fault> {
        let (version, params) = (asked.version, &asked.params);
        let is_set = asked.method == Method::PushSet;
        // in 0.3 only setting calls the task by its name
        let task = if is_set || version == Version::V1 {
            text(params, &["taskId"])
        } else {
            text(params, &["id", "taskId"])
        };
        let task = task.ok_or_else(|| Fault::field("taskId", "is missing"))?;
        let config = if version == Version::V1 { "id" } else { "pushNotificationConfigId" };
        let id = name(text(params, &[config]), task);
        let found = self.desk.find(caller.name(), Some(&agent.name), task)?;
        let known = found.record.push.iter().find(|push| push.id() == id);
        let result = match asked.method {
            Method::PushSet => {
                let given = if version == Version::V1 { params.clone() } else { push_up(params) };
                self.check_push(&given)?;
                let push = push(given, version, &found.record);
                let (made, result) = (push.name.clone(), view(&push, task, version));
                self.desk.change(&found.key, |record| {
                    record.push.retain(|other| other.id() != push.id());
                    if record.push.len() >= PUSHES_MAX {
                        return Err(Fault::new(
                            Wrong::Limit,
                            format!("A task has at most {PUSHES_MAX} push configurations"),
                        ));
                    }
                    record.push.push(push);
                    Ok(())
                })?;
                self.keep(&found.key, Vec::new()).await?;
                self.notify(&found.key, &made);
                result
            }
            // the reference server of 0.3 does not look at the id
            Method::PushGet if version == Version::V03 => {
                let any = known.or(found.record.push.first());
                view(any.ok_or_else(Fault::no_task)?, task, version)
            }
            Method::PushGet => view(known.ok_or_else(Fault::no_task)?, task, version),
            Method::PushList => {
                let all: Vec<Value> =
                    found.record.push.iter().map(|push| view(push, task, version)).collect();
                if version == Version::V1 { json!({"configs": all, "nextPageToken": ""}) } else { json!(all) }
            }
            _ => {
                self.desk.change(&found.key, |record| {
                    record.push.retain(|push| push.id() != id);
                    Ok(())
                })?;
                self.keep(&found.key, Vec::new()).await?;
                Value::Null
            }
        };
        Ok(Done::Result(Bytes::from(document::to_string(&result))))
    }
}
