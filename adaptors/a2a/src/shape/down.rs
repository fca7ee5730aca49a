//! From 1.0 to 0.3. Total: what has another shape than expected stays as it is. Data that is no object is wrapped as `{"value": ..}`,
//! because 0.3 has only objects there.

use serde_json::{Map, Value, json};

use super::state::State;
use crate::document;

fn each(object: &mut Value, list: &str, convert: fn(&mut Value)) {
    if let Some(Value::Array(items)) = object.get_mut(list) {
        items.iter_mut().for_each(convert);
    }
}

/// Says what an object is, in front of its members.
fn kind(object: &mut Value, kind: &str) {
    if let Value::Object(members) = object {
        members.shift_insert(0, "kind".to_owned(), kind.into());
    }
}

/// A part.
pub(crate) fn part_down(part: &mut Value) {
    let Value::Object(members) = part else { return };
    let mut file = Map::new();
    for (new, old) in [("raw", "bytes"), ("url", "uri")] {
        if let Some(value) = members.shift_remove(new) {
            file.insert(old.to_owned(), value);
        }
    }
    // 0.3 has no names and media types of other parts
    let described = [("filename", "name"), ("mediaType", "mimeType")]
        .map(|(new, old)| members.shift_remove(new).map(|value| (old.to_owned(), value)));
    let word = if !file.is_empty() {
        file.extend(described.into_iter().flatten());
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
    kind(part, word);
}

fn message_down(message: &mut Value) {
    if let Some(role) = message.get_mut("role") {
        match role.as_str() {
            Some("ROLE_USER") => *role = "user".into(),
            Some("ROLE_AGENT") => *role = "agent".into(),
            _ => {}
        }
    }
    each(message, "parts", part_down);
    kind(message, "message");
}

fn status_down(status: &mut Value) {
    if let Some(state) = status.get_mut("state")
        && let Some(known) = state.as_str().and_then(State::read)
    {
        *state = known.old_name().into();
    }
    if let Some(message) = status.get_mut("message") {
        message_down(message);
    }
}

fn artifact_down(artifact: &mut Value) {
    each(artifact, "parts", part_down);
}

/// A task.
pub(crate) fn task_down(task: &mut Value) {
    if let Some(status) = task.get_mut("status") {
        status_down(status);
    }
    each(task, "history", message_down);
    each(task, "artifacts", artifact_down);
    kind(task, "task");
}

/// A result or an event of a stream.
pub(crate) fn result_down(mut result: Value) -> Value {
    let Some((word, mut inner)) = result.as_object_mut().and_then(|members| {
        ["task", "message", "statusUpdate", "artifactUpdate"]
            .into_iter()
            .find_map(|word| Some((word, members.shift_remove(word)?)))
    }) else {
        return result;
    };
    match word {
        "task" => task_down(&mut inner),
        "message" => message_down(&mut inner),
        "statusUpdate" => {
            let rests = State::of(&inner).rests();
            if let Some(status) = inner.get_mut("status") {
                status_down(status);
            }
            inner["final"] = rests.into();
            kind(&mut inner, "status-update");
        }
        _ => {
            if let Some(artifact) = inner.get_mut("artifact") {
                artifact_down(artifact);
            }
            kind(&mut inner, "artifact-update");
        }
    }
    inner
}

/// A push configuration, as `{taskId, pushNotificationConfig}`.
pub(crate) fn push_down(config: &Value) -> Value {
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

/// Parameters of a request that sends a message.
pub(crate) fn params_down(mut params: Value) -> Value {
    if let Some(message) = params.get_mut("message") {
        message_down(message);
    }
    if let Some(Value::Object(configuration)) = params.get_mut("configuration") {
        let at_once = configuration.shift_remove("returnImmediately").and_then(|value| value.as_bool());
        configuration.insert("blocking".to_owned(), (!at_once.unwrap_or(false)).into());
        if let Some(push) = configuration.shift_remove("taskPushNotificationConfig") {
            let inner = push_down(&push)["pushNotificationConfig"].take();
            configuration.insert("pushNotificationConfig".to_owned(), inner);
        }
    }
    params
}

#[cfg(test)]
mod tests {
    use super::super::up::{params_up, push_up, result_up};
    use super::*;

    fn both_ways(new: &Value, old: &Value) {
        assert_eq!(&result_down(new.clone()), old);
        assert_eq!(&result_up(old.clone()), new);
    }

    #[test]
    fn events_and_results_cross_both_ways() {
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
        both_ways(&new, &old);
        for (name, word, last) in
            [("TASK_STATE_WORKING", "working", false), ("TASK_STATE_COMPLETED", "completed", true)]
        {
            both_ways(
                &json!({"statusUpdate": {"taskId": "t", "contextId": "c", "status": {"state": name}}}),
                &json!({"kind": "status-update", "taskId": "t", "contextId": "c", "status": {"state": word}, "final": last}),
            );
        }
        both_ways(
            &json!({"artifactUpdate": {"taskId": "t", "artifact": {"artifactId": "a", "parts": [{"text": ""}]}, "append": true}}),
            &json!({"kind": "artifact-update", "taskId": "t", "artifact": {"artifactId": "a",
                "parts": [{"kind": "text", "text": ""}]}, "append": true}),
        );
        both_ways(
            &json!({"message": {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "hi"}]}}),
            &json!({"kind": "message", "messageId": "m", "role": "agent", "parts": [{"kind": "text", "text": "hi"}]}),
        );
    }

    #[test]
    fn data_that_is_no_object_is_wrapped_on_the_way_down() {
        let mut part = json!({"data": [1, 2]});
        part_down(&mut part);
        assert_eq!(part, json!({"kind": "data", "data": {"value": [1, 2]}}));
    }

    #[test]
    fn blocking_is_the_contrary_of_returning_immediately() {
        let new = json!({"message": {"role": "ROLE_USER", "parts": []}, "configuration": {"returnImmediately": true}});
        let old = json!({"message": {"kind": "message", "role": "user", "parts": []}, "configuration": {"blocking": false}});
        assert_eq!((params_down(new.clone()), params_up(old.clone())), (old, new));
    }

    #[test]
    fn push_configurations_cross_both_ways() {
        let new = json!({"id": "p", "url": "https://a.example/", "token": "t", "taskId": "k",
            "authentication": {"scheme": "Bearer", "credentials": "s"}});
        let old = json!({"taskId": "k", "pushNotificationConfig": {"id": "p", "url": "https://a.example/",
            "token": "t", "authentication": {"schemes": ["Bearer"], "credentials": "s"}}});
        assert_eq!((push_down(&new), push_up(&old)), (old, new));
    }
}
