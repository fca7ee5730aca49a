//! Converts A2A 1.0 objects to 0.3. Values of an unexpected type pass through unchanged.
//!
//! Version 0.3 only allows objects as data, so other data is wrapped as `{"value": ..}`.

use serde_json::{Map, Value, json};

use super::state::State;
use super::to_v1::convert_each;
use crate::document;

/// Inserts the `kind` discriminator as the first member.
fn set_kind(object: &mut Value, kind: &str) {
    if let Value::Object(members) = object {
        members.shift_insert(0, "kind".to_owned(), kind.into());
    }
}

pub(crate) fn part_to_v03(part: &mut Value) {
    let Value::Object(members) = part else { return };
    let mut file = Map::new();
    for (new, old) in [("raw", "bytes"), ("url", "uri")] {
        if let Some(value) = members.shift_remove(new) {
            file.insert(old.to_owned(), value);
        }
    }
    // In 0.3, only file parts have a name and a media type.
    let file_info = [("filename", "name"), ("mediaType", "mimeType")]
        .map(|(new, old)| members.shift_remove(new).map(|value| (old.to_owned(), value)));
    let kind = if !file.is_empty() {
        file.extend(file_info.into_iter().flatten());
        members.insert("file".to_owned(), Value::Object(file));
        "file"
    } else if let Some(data) = members.get_mut("data") {
        if !document::is_object(data) {
            *data = json!({"value": data.take()});
        }
        "data"
    } else {
        members.entry("text").or_insert_with(|| "".into());
        "text"
    };
    set_kind(part, kind);
}

fn message_to_v03(message: &mut Value) {
    if let Some(role) = message.get_mut("role") {
        match role.as_str() {
            Some("ROLE_USER") => *role = "user".into(),
            Some("ROLE_AGENT") => *role = "agent".into(),
            _ => {}
        }
    }
    convert_each(message, "parts", part_to_v03);
    set_kind(message, "message");
}

fn status_to_v03(status: &mut Value) {
    if let Some(state) = status.get_mut("state")
        && let Some(parsed) = state.as_str().and_then(State::parse)
    {
        *state = parsed.v03_name().into();
    }
    if let Some(message) = status.get_mut("message") {
        message_to_v03(message);
    }
}

fn artifact_to_v03(artifact: &mut Value) {
    convert_each(artifact, "parts", part_to_v03);
}

pub(crate) fn task_to_v03(task: &mut Value) {
    if let Some(status) = task.get_mut("status") {
        status_to_v03(status);
    }
    convert_each(task, "history", message_to_v03);
    convert_each(task, "artifacts", artifact_to_v03);
    set_kind(task, "task");
}

/// Converts a result or a stream event.
pub(crate) fn result_to_v03(mut result: Value) -> Value {
    let Some((kind, mut inner)) = result.as_object_mut().and_then(|members| {
        ["task", "message", "statusUpdate", "artifactUpdate"]
            .into_iter()
            .find_map(|kind| Some((kind, members.shift_remove(kind)?)))
    }) else {
        return result;
    };
    match kind {
        "task" => task_to_v03(&mut inner),
        "message" => message_to_v03(&mut inner),
        "statusUpdate" => {
            let is_settled = State::of(&inner).is_settled();
            if let Some(status) = inner.get_mut("status") {
                status_to_v03(status);
            }
            inner["final"] = is_settled.into();
            set_kind(&mut inner, "status-update");
        }
        _ => {
            if let Some(artifact) = inner.get_mut("artifact") {
                artifact_to_v03(artifact);
            }
            set_kind(&mut inner, "artifact-update");
        }
    }
    inner
}

/// Converts a push configuration to `{taskId, pushNotificationConfig}`.
pub(crate) fn push_to_v03(config: &Value) -> Value {
    let mut inner = Map::new();
    for name in ["id", "url", "token"] {
        if let Some(value) = config.get(name) {
            inner.insert(name.to_owned(), value.clone());
        }
    }
    if let Some(authentication) = config.get("authentication").filter(|value| value.is_object()) {
        let mut old = json!({"schemes": [authentication["scheme"]]});
        if let Some(credentials) = authentication.get("credentials") {
            old["credentials"] = credentials.clone();
        }
        inner.insert("authentication".to_owned(), old);
    }
    json!({"taskId": config["taskId"], "pushNotificationConfig": inner})
}

/// Converts the parameters of a send request.
pub(crate) fn params_to_v03(mut params: Value) -> Value {
    if let Some(message) = params.get_mut("message") {
        message_to_v03(message);
    }
    if let Some(Value::Object(configuration)) = params.get_mut("configuration") {
        let immediate = configuration.shift_remove("returnImmediately").and_then(|value| value.as_bool());
        configuration.insert("blocking".to_owned(), (!immediate.unwrap_or(false)).into());
        if let Some(push) = configuration.shift_remove("taskPushNotificationConfig") {
            let inner = push_to_v03(&push)["pushNotificationConfig"].take();
            configuration.insert("pushNotificationConfig".to_owned(), inner);
        }
    }
    params
}

#[cfg(test)]
mod tests {
    use super::super::to_v1::{params_to_v1, push_to_v1, result_to_v1};
    use super::*;

    fn assert_round_trip(new: &Value, old: &Value) {
        assert_eq!(&result_to_v03(new.clone()), old);
        assert_eq!(&result_to_v1(old.clone()), new);
    }

    #[test]
    fn events_and_results_round_trip() {
        let new = json!({"task": {
            "id": "t", "contextId": "c",
            "status": {"state": "TASK_STATE_INPUT_REQUIRED", "timestamp": "2026-01-01T00:00:00Z",
                "message": {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "which?"}]}},
            "history": [{"messageId": "u", "role": "ROLE_USER", "parts": [
                {"data": {"n": 1}}, {"raw": "QQ==", "filename": "a.txt", "mediaType": "text/plain"},
                {"url": "https://a.example/b", "metadata": {"k": 1}},
            ]}],
            "artifacts": [{"artifactId": "a", "parts": [{"text": "x"}]}],
        }});
        let old = json!({
            "kind": "task", "id": "t", "contextId": "c",
            "status": {"state": "input-required", "timestamp": "2026-01-01T00:00:00Z",
                "message": {"kind": "message", "messageId": "m", "role": "agent",
                    "parts": [{"kind": "text", "text": "which?"}]}},
            "history": [{"kind": "message", "messageId": "u", "role": "user", "parts": [
                {"kind": "data", "data": {"n": 1}},
                {"kind": "file", "file": {"bytes": "QQ==", "name": "a.txt", "mimeType": "text/plain"}},
                {"kind": "file", "metadata": {"k": 1}, "file": {"uri": "https://a.example/b"}},
            ]}],
            "artifacts": [{"artifactId": "a", "parts": [{"kind": "text", "text": "x"}]}],
        });
        assert_round_trip(&new, &old);
        for (name, v03_name, last) in
            [("TASK_STATE_WORKING", "working", false), ("TASK_STATE_COMPLETED", "completed", true)]
        {
            assert_round_trip(
                &json!({"statusUpdate": {"taskId": "t", "contextId": "c", "status": {"state": name}}}),
                &json!({
                    "kind": "status-update",
                    "taskId": "t",
                    "contextId": "c",
                    "status": {"state": v03_name},
                    "final": last,
                }),
            );
        }
        assert_round_trip(
            &json!({
                "artifactUpdate": {"taskId": "t", "artifact": {"artifactId": "a", "parts": [{"text": ""}]},
                    "append": true},
            }),
            &json!({"kind": "artifact-update", "taskId": "t", "artifact": {"artifactId": "a",
                "parts": [{"kind": "text", "text": ""}]}, "append": true}),
        );
        assert_round_trip(
            &json!({"message": {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "hi"}]}}),
            &json!({
                "kind": "message",
                "messageId": "m",
                "role": "agent",
                "parts": [{"kind": "text", "text": "hi"}],
            }),
        );
    }

    #[test]
    fn non_object_data_is_wrapped() {
        let mut part = json!({"data": [1, 2]});
        part_to_v03(&mut part);
        assert_eq!(part, json!({"kind": "data", "data": {"value": [1, 2]}}));
    }

    #[test]
    fn blocking_is_the_inverse_of_return_immediately() {
        let new = json!({
            "message": {"role": "ROLE_USER", "parts": []},
            "configuration": {"returnImmediately": true},
        });
        let old = json!({
            "message": {"kind": "message", "role": "user", "parts": []},
            "configuration": {"blocking": false},
        });
        assert_eq!((params_to_v03(new.clone()), params_to_v1(old.clone())), (old, new));
    }

    #[test]
    fn push_configurations_round_trip() {
        let new = json!({"id": "p", "url": "https://a.example/", "token": "t", "taskId": "k",
            "authentication": {"scheme": "Bearer", "credentials": "s"}});
        let old = json!({"taskId": "k", "pushNotificationConfig": {"id": "p", "url": "https://a.example/",
            "token": "t", "authentication": {"schemes": ["Bearer"], "credentials": "s"}}});
        assert_eq!((push_to_v03(&new), push_to_v1(&old)), (old, new));
    }
}
