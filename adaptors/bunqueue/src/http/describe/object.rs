//! Helpers for building the JSON Schemas of responses.

use framegate_adaptor_api::openapi::{closed, list, text};
use serde_json::{Map, Value, json};

/// Builds a closed object schema. A property whose name ends in `?` is optional.
pub(super) fn all(members: Value) -> Value {
    let Value::Object(members) = members else { return members };
    let needed: Vec<&str> = members.keys().map(String::as_str).filter(|name| !name.ends_with('?')).collect();
    let own = members.iter().map(|(name, schema)| (name.trim_end_matches('?').to_owned(), schema.clone()));
    closed(&needed, own.collect::<Map<_, _>>().into())
}

/// Merges the properties of two object schemas.
pub(super) fn with(mut own: Value, mut more: Value) -> Value {
    for part in ["properties", "required"] {
        match (&mut own[part], more[part].take()) {
            (Value::Object(own), Value::Object(more)) => own.extend(more),
            (Value::Array(own), Value::Array(more)) => own.extend(more),
            _ => {}
        }
    }
    own
}

/// Builds the schema of a successful reply.
pub(super) fn ok(members: Value) -> Value {
    with(all(json!({"ok": {"const": true}})), all(members))
}

/// Builds an object whose properties all have the same schema.
pub(super) fn each(names: &[&str], schema: &Value) -> Value {
    all(names.iter().map(|name| ((*name).to_owned(), schema.clone())).collect::<Map<_, _>>().into())
}

/// Builds an object of non-negative integers.
pub(super) fn counts(names: &[&str]) -> Value {
    each(names, &count())
}

pub(super) fn count() -> Value {
    json!({"type": "integer", "minimum": 0})
}

pub(super) fn flag() -> Value {
    json!({"type": "boolean"})
}

pub(super) fn texts() -> Value {
    list(text())
}

/// Builds an object with arbitrary keys.
pub(super) fn table(value: Value) -> Value {
    json!({"type": "object", "additionalProperties": value})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_required_unless_marked_optional() {
        let object = with(all(json!({"a": flag(), "b?": {}})), counts(&["c"]));
        assert_eq!(object["required"], json!(["a", "c"]));
        assert_eq!(object["properties"], json!({"a": flag(), "b": {}, "c": count()}));
        assert_eq!(object["additionalProperties"], false);
    }
}
