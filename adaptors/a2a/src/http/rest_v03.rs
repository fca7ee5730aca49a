//! What the HTTP+JSON binding of 0.3 (under `v1/`) has otherwise than that of 1.0: objects as protocol buffers write them, names of push
//! configurations, statuses and bodies of errors. The operations are those of JSON-RPC in 0.3.

use axum::body::Body;
use axum::http::Response;
use serde_json::{Map, Value, json};

use super::json as answer_json;
use crate::document;
use crate::rpc::{Fault, Method};
use crate::shape::{params_in, result_out, result_up, task_out};

/// The parameters of an operation as JSON-RPC has them. `ids`: those of the path, by their names of 1.0.
pub(super) fn params(
    method: Method,
    mut given: Map<String, Value>,
    ids: Map<String, Value>,
) -> Map<String, Value> {
    match method {
        Method::Send | Method::Stream => params_in(&mut given),
        // {parent, configId, config: {name, pushNotificationConfig}}, or only what is inside
        Method::PushSet => {
            let id = given.shift_remove("configId");
            let mut inner = given.shift_remove("config").unwrap_or(Value::Object(given));
            let mut config = match inner.get_mut("pushNotificationConfig") {
                Some(config) => config.take(),
                None => inner,
            };
            if config.get("id").is_none()
                && let Some(id) = id
            {
                config["id"] = id;
            }
            given = Map::from_iter([("pushNotificationConfig".to_owned(), config)]);
        }
        Method::PushGet | Method::PushDelete => {
            given.extend(ids.get("id").map(|id| ("pushNotificationConfigId".to_owned(), id.clone())));
            given.extend(ids.get("taskId").map(|id| ("id".to_owned(), id.clone())));
            return given;
        }
        _ => {}
    }
    given.extend(ids);
    given
}

fn push(config: &Value) -> Value {
    let text = |pointer: &str| config.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let name =
        format!("tasks/{}/pushNotificationConfigs/{}", text("/taskId"), text("/pushNotificationConfig/id"));
    json!({"name": name, "pushNotificationConfig": config["pushNotificationConfig"]})
}

/// The result of an operation, from that of JSON-RPC.
pub(super) fn result(method: Method, result: &[u8]) -> String {
    let result = document::parse_trusted(result).unwrap_or_default();
    let task = |task: &Value| {
        let mut task = result_up(task.clone())["task"].take();
        task_out(&mut task);
        task
    };
    let written = match method {
        Method::Send | Method::Stream | Method::Subscribe => result_out(result_up(result)),
        Method::Get | Method::Cancel => task(&result),
        Method::List => {
            let tasks: Vec<Value> = result["tasks"].as_array().into_iter().flatten().map(task).collect();
            json!({"tasks": tasks, "nextPageToken": result["nextPageToken"], "totalSize": result["totalSize"]})
        }
        Method::PushSet | Method::PushGet => push(&result),
        Method::PushList => {
            let configs: Vec<Value> = result.as_array().into_iter().flatten().map(push).collect();
            json!({"configs": configs, "nextPageToken": ""})
        }
        Method::ExtendedCard => result,
        Method::PushDelete => json!({}),
    };
    document::to_string(&written)
}

/// An error.
pub(super) fn refused(fault: &Fault) -> Response<Body> {
    answer_json(fault.old_status(), json!({"message": fault.text}).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(value: Value) -> Map<String, Value> {
        let Value::Object(members) = value else { panic!("an object") };
        members
    }

    #[test]
    fn push_configurations_have_resource_names() {
        let ids = map(json!({"taskId": "t"}));
        let config = json!({"id": "p", "url": "https://a.example/"});
        for given in [
            json!({"parent": "tasks/t", "configId": "p", "config": {"name": "x", "pushNotificationConfig": config}}),
            json!({"pushNotificationConfig": config}),
            config.clone(),
        ] {
            let read = params(Method::PushSet, map(given), ids.clone());
            assert_eq!(Value::Object(read), json!({"pushNotificationConfig": config, "taskId": "t"}));
        }
        let read = params(Method::PushGet, Map::new(), map(json!({"taskId": "t", "id": "p"})));
        assert_eq!(Value::Object(read), json!({"pushNotificationConfigId": "p", "id": "t"}));
        let answer = json!({"taskId": "t", "pushNotificationConfig": config}).to_string();
        let written: Value = serde_json::from_str(&result(Method::PushGet, answer.as_bytes())).unwrap();
        assert_eq!(written["name"], "tasks/t/pushNotificationConfigs/p");
    }
}
