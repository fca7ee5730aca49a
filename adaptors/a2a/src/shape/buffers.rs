//! Objects of 0.3 as its protocol buffers write them, which is how its HTTP+JSON binding has them: `content` where JSON-RPC has `parts`,
//! files and data one level deeper, `TASK_STATE_CANCELLED`. Its readers refuse members that they do not know, so nothing else is written.
//! Total: what has another shape than expected stays as it is.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::state::State;
use crate::document;

type Members = Map<String, Value>;

fn take(from: &mut Members, to: &mut Members, names: &[(&str, &str)]) {
    for (old, new) in names {
        if let Some(value) = from.shift_remove(*old).filter(|value| !value.is_null()) {
            to.insert((*new).to_owned(), value);
        }
    }
}

/// An object with some of its members, under these names.
fn only(object: &mut Value, names: &[(&str, &str)]) {
    if let Value::Object(members) = object {
        let mut from = std::mem::take(members);
        take(&mut from, members, names);
    }
}

fn each(object: &mut Value, list: &str, convert: fn(&mut Value)) {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().for_each(convert);
}

/// The bytes of a file are written as base64 twice: the SDK's objects have them as text in base64, and protocol buffers write bytes so.
fn twice(raw: Value) -> Value {
    raw.as_str().map_or(Value::Null, |text| STANDARD.encode(text).into())
}

/// Others write them once.
fn once(raw: &Value) -> Value {
    let text = raw.as_str().and_then(|text| String::from_utf8(STANDARD.decode(text).ok()?).ok());
    text.filter(|text| !text.is_empty() && STANDARD.decode(text).is_ok())
        .map_or_else(|| raw.clone(), Value::from)
}

fn part_out(part: &mut Value) {
    let Value::Object(members) = part else { return };
    let mut from = std::mem::take(members);
    let mut file = Map::new();
    if let Some(raw) = from.shift_remove("raw") {
        file.insert("fileWithBytes".to_owned(), twice(raw));
    }
    take(&mut from, &mut file, &[("url", "fileWithUri")]);
    if !file.is_empty() {
        take(&mut from, &mut file, &[("mediaType", "mimeType"), ("filename", "name")]);
        members.insert("file".to_owned(), file.into());
    } else if let Some(data) = from.shift_remove("data") {
        let data = if document::is_object(&data) { data } else { json!({"value": data}) };
        members.insert("data".to_owned(), json!({"data": data}));
    } else {
        members.insert("text".to_owned(), from.shift_remove("text").unwrap_or_else(|| "".into()));
    }
    take(&mut from, members, &[("metadata", "metadata")]);
}

fn message_out(message: &mut Value) {
    each(message, "parts", part_out);
    let names =
        ["messageId", "contextId", "taskId", "role", "metadata", "extensions"].map(|name| (name, name));
    only(message, &[&names[..], &[("parts", "content")][..]].concat());
}

fn artifact_out(artifact: &mut Value) {
    each(artifact, "parts", part_out);
    only(
        artifact,
        &["artifactId", "name", "description", "parts", "metadata", "extensions"].map(|name| (name, name)),
    );
}

fn status_out(status: &mut Value) {
    if State::of(status) == State::Canceled {
        status["state"] = "TASK_STATE_CANCELLED".into();
    }
    if let Some(message) = status.get_mut("message") {
        message_out(message);
    }
    only(status, &["state", "message", "timestamp"].map(|name| (name, name)));
}

/// A task of 1.0.
pub(crate) fn task_out(task: &mut Value) {
    if let Some(status) = task.get_mut("status") {
        status_out(status);
    }
    each(task, "history", message_out);
    each(task, "artifacts", artifact_out);
    only(task, &["id", "contextId", "status", "artifacts", "history", "metadata"].map(|name| (name, name)));
}

/// A result or an event of 1.0.
pub(crate) fn result_out(mut result: Value) -> Value {
    let Some((word, inner)) = result.as_object_mut().and_then(|members| members.iter_mut().next()) else {
        return result;
    };
    match word.as_str() {
        "task" => task_out(inner),
        "message" => message_out(inner),
        "statusUpdate" => {
            inner["final"] = State::of(inner).rests().into();
            if let Some(status) = inner.get_mut("status") {
                status_out(status);
            }
            only(inner, &["taskId", "contextId", "status", "final", "metadata"].map(|name| (name, name)));
        }
        "artifactUpdate" => {
            if let Some(artifact) = inner.get_mut("artifact") {
                artifact_out(artifact);
            }
            let names = ["taskId", "contextId", "artifact", "append", "lastChunk", "metadata"];
            only(inner, &names.map(|name| (name, name)));
        }
        _ => {}
    }
    result
}

fn part_in(part: &mut Value) {
    let Value::Object(members) = part else { return };
    // whoever says what kind a part is writes it as JSON-RPC does
    if members.contains_key("kind") {
        return;
    }
    if let Some(data) = members.get("data").and_then(document::wrapped_data) {
        members.insert("data".to_owned(), data);
    }
    if let Some(Value::Object(file)) = members.get_mut("file") {
        let mut from = std::mem::take(file);
        if let Some(raw) = from.shift_remove("fileWithBytes") {
            file.insert("bytes".to_owned(), once(&raw));
        }
        take(&mut from, file, &[("fileWithUri", "uri"), ("mimeType", "mimeType"), ("name", "name")]);
    }
}

/// Parameters of a request that sends a message, as those of JSON-RPC in 0.3.
pub(crate) fn params_in(params: &mut Members) {
    if let Some(Value::Object(message)) = params.get_mut("message") {
        let mut from = std::mem::take(message);
        take(&mut from, message, &[("content", "parts")]);
        message.extend(from);
    }
    if let Some(message) = params.get_mut("message") {
        each(message, "parts", part_in);
    }
    if let Some(Value::Object(configuration)) = params.get_mut("configuration")
        && let Some(push) = configuration.shift_remove("pushNotification")
    {
        configuration.insert("pushNotificationConfig".to_owned(), push);
    }
}

#[cfg(test)]
mod tests {
    use super::super::up::params_up;
    use super::*;

    #[test]
    fn a_message_comes_in_as_it_goes_out() {
        let new = json!({"messageId": "m", "role": "ROLE_USER", "parts": [
            {"text": "hi"}, {"data": {"n": 1}}, {"url": "https://a.example/", "mediaType": "text/plain"},
            {"raw": "QQ==", "filename": "a", "metadata": {"k": 1}}]});
        let out = result_out(json!({"message": new}));
        assert_eq!(
            out["message"]["content"],
            json!([
            {"text": "hi"}, {"data": {"data": {"n": 1}}}, {"file": {"fileWithUri": "https://a.example/", "mimeType": "text/plain"}},
            {"file": {"fileWithBytes": "UVE9PQ==", "name": "a"}, "metadata": {"k": 1}}])
        );
        let Value::Object(mut params) = out else { panic!("an object") };
        params_in(&mut params);
        let back = params_up(Value::Object(params));
        for (place, part) in new["parts"].as_array().unwrap().iter().enumerate() {
            assert_eq!(&back["message"]["parts"][place], part);
        }
        assert_eq!(back["message"]["role"], "ROLE_USER");
        // bytes that were written once stay what they are
        assert_eq!(once(&json!("AP8=")), "AP8=");
    }

    #[test]
    fn events_have_no_members_that_protocol_buffers_do_not_know() {
        let update = json!({"statusUpdate": {"taskId": "t", "contextId": "c", "other": 1,
            "status": {"state": "TASK_STATE_CANCELED", "message": {"messageId": "m", "parts": [], "referenceTaskIds": []}, "x": 1}}});
        assert_eq!(
            result_out(update),
            json!({"statusUpdate": {"taskId": "t", "contextId": "c", "final": true,
            "status": {"state": "TASK_STATE_CANCELLED", "message": {"messageId": "m", "content": []}}}})
        );
        let update = json!({"artifactUpdate": {"taskId": "t", "append": true,
            "artifact": {"artifactId": "a", "parts": [{"text": "x", "mediaType": "text/plain"}]}}});
        assert_eq!(result_out(update)["artifactUpdate"]["artifact"]["parts"], json!([{"text": "x"}]));
    }
}
