//! Converts A2A 0.3 objects to 1.0. Values of an unexpected type pass through unchanged.

use serde_json::{Map, Value, json};

use super::state::State;

pub(super) fn convert_each(object: &mut Value, list: &str, convert: fn(&mut Value)) {
    if let Some(Value::Array(items)) = object.get_mut(list) {
        items.iter_mut().for_each(convert);
    }
}

pub(super) fn drop_kind(object: &mut Value) {
    if let Value::Object(members) = object {
        members.shift_remove("kind");
    }
}

fn part_to_v1(part: &mut Value) {
    drop_kind(part);
    let Value::Object(members) = part else { return };
    if let Some(Value::Object(file)) = members.shift_remove("file") {
        for (old, new) in [("bytes", "raw"), ("uri", "url"), ("name", "filename"), ("mimeType", "mediaType")]
        {
            if let Some(value) = file.get(old).filter(|value| !value.is_null()) {
                members.insert(new.to_owned(), value.clone());
            }
        }
    }
}

pub(crate) fn message_to_v1(message: &mut Value) {
    drop_kind(message);
    if let Some(role) = message.get_mut("role") {
        match role.as_str() {
            Some("user") => *role = "ROLE_USER".into(),
            Some("agent") => *role = "ROLE_AGENT".into(),
            _ => {}
        }
    }
    convert_each(message, "parts", part_to_v1);
}

fn status_to_v1(status: &mut Value) {
    if let Some(state) = status.get_mut("state")
        && let Some(parsed) = state.as_str().and_then(State::parse)
    {
        *state = parsed.v1_name().into();
    }
    if let Some(message) = status.get_mut("message") {
        message_to_v1(message);
    }
}

fn artifact_to_v1(artifact: &mut Value) {
    convert_each(artifact, "parts", part_to_v1);
}

fn task_to_v1(task: &mut Value) {
    drop_kind(task);
    if let Some(status) = task.get_mut("status") {
        status_to_v1(status);
    }
    convert_each(task, "history", message_to_v1);
    convert_each(task, "artifacts", artifact_to_v1);
}

/// Converts a result or a stream event.
pub(crate) fn result_to_v1(mut result: Value) -> Value {
    let kind = result.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
    match kind.as_str() {
        "task" => {
            task_to_v1(&mut result);
            json!({"task": result})
        }
        "message" => {
            message_to_v1(&mut result);
            json!({"message": result})
        }
        "status-update" => {
            drop_kind(&mut result);
            if let Value::Object(members) = &mut result {
                members.shift_remove("final");
            }
            if let Some(status) = result.get_mut("status") {
                status_to_v1(status);
            }
            json!({"statusUpdate": result})
        }
        "artifact-update" => {
            drop_kind(&mut result);
            if let Some(artifact) = result.get_mut("artifact") {
                artifact_to_v1(artifact);
            }
            json!({"artifactUpdate": result})
        }
        _ => result,
    }
}

/// Converts a push configuration, with or without its `{taskId, pushNotificationConfig}` wrapper.
pub(crate) fn push_to_v1(config: &Value) -> Value {
    let inner = config.get("pushNotificationConfig").unwrap_or(config);
    let mut out = Map::new();
    for name in ["id", "url", "token"] {
        if let Some(value) = inner.get(name).filter(|value| !value.is_null()) {
            out.insert(name.to_owned(), value.clone());
        }
    }
    if let Some(task) = config.get("taskId") {
        out.insert("taskId".to_owned(), task.clone());
    }
    if let Some(authentication) = inner.get("authentication").filter(|value| value.is_object()) {
        let scheme = authentication.pointer("/schemes/0").cloned().unwrap_or_else(|| "Bearer".into());
        let mut new = json!({"scheme": scheme});
        if let Some(credentials) = authentication.get("credentials").filter(|value| !value.is_null()) {
            new["credentials"] = credentials.clone();
        }
        out.insert("authentication".to_owned(), new);
    }
    Value::Object(out)
}

/// Converts the parameters of a send request.
pub(crate) fn params_to_v1(mut params: Value) -> Value {
    if let Some(message) = params.get_mut("message") {
        message_to_v1(message);
    }
    if !params.get("configuration").is_some_and(Value::is_object) {
        params["configuration"] = json!({});
    }
    if let Some(Value::Object(configuration)) = params.get_mut("configuration") {
        // Version 1.0 blocks by default and 0.3 does not, so the flag must be explicit.
        let blocking = configuration.shift_remove("blocking").and_then(|blocking| blocking.as_bool());
        configuration.insert("returnImmediately".to_owned(), (!blocking.unwrap_or(false)).into());
        if let Some(push) = configuration.shift_remove("pushNotificationConfig").filter(Value::is_object) {
            configuration.insert("taskPushNotificationConfig".to_owned(), push_to_v1(&push));
        }
    }
    params
}
