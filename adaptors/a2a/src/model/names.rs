//! Normalizes member names. A2A 1.0 is defined in protobuf, whose JSON mapping also accepts the original
//! field names, such as `task_id`.

use serde_json::{Map, Value};

/// Members that contain user data, which is never changed.
const USER_DATA: [&str; 3] = ["metadata", "data", "params"];

const MESSAGE_MEMBERS: [&str; 8] =
    ["messageId", "contextId", "taskId", "role", "parts", "metadata", "extensions", "referenceTaskIds"];
const PART_MEMBERS: [&str; 7] = ["text", "raw", "url", "data", "metadata", "filename", "mediaType"];

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut out = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        out.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        out.push_str(letters.as_str());
    }
    out
}

/// Converts member names to camel case, recursively.
pub(crate) fn normalize_names(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize_names),
        Value::Object(members) => {
            // A leading underscore marks an EventMesh extension.
            if members.keys().any(|name| name.contains('_') && !name.starts_with('_')) {
                let entries = std::mem::take(members).into_iter();
                *members = entries
                    .map(|(name, value)| {
                        (if name.starts_with('_') { name } else { camel_case(&name) }, value)
                    })
                    .collect();
            }
            members
                .iter_mut()
                .filter(|(name, _)| !USER_DATA.contains(&name.as_str()))
                .for_each(|(_, value)| normalize_names(value));
        }
        _ => {}
    }
}

fn retain_members(members: &mut Map<String, Value>, names: &[&str]) {
    members.retain(|name, _| names.contains(&name.as_str()));
}

/// Removes unknown members from a message, because clients read it back in the history.
pub(crate) fn strip_unknown_members(mut message: Value) -> Value {
    if let Value::Object(members) = &mut message {
        retain_members(members, &MESSAGE_MEMBERS);
    }
    for part in message.get_mut("parts").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Value::Object(members) = part {
            retain_members(members, &PART_MEMBERS);
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn normalizes_names_outside_user_data() {
        let mut params = json!({"task_id": "t", "_agentId": "a",
            "message": {"message_id": "m", "metadata": {"my_key": 1},
            "parts": [{"media_type": "text/plain", "data": {"a_b": 1}}]}});
        normalize_names(&mut params);
        assert_eq!(
            params,
            json!({"taskId": "t", "_agentId": "a", "message": {"messageId": "m", "metadata": {"my_key": 1},
            "parts": [{"mediaType": "text/plain", "data": {"a_b": 1}}]}})
        );
    }

    #[test]
    fn unknown_members_are_removed() {
        let message = json!({"messageId": "m", "other": 1, "parts": [{"text": "x", "more": 2}]});
        assert_eq!(strip_unknown_members(message), json!({"messageId": "m", "parts": [{"text": "x"}]}));
    }
}
