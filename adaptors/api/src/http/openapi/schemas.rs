//! Helpers for common JSON Schemas.

use serde_json::{Map, Value, json};

/// Returns the schema of a string.
#[must_use]
pub fn text() -> Value {
    json!({"type": "string"})
}

/// Returns the schema of an integer in `min..=max`.
#[must_use]
pub fn number(min: u64, max: u64) -> Value {
    json!({"type": "integer", "minimum": min, "maximum": max})
}

/// Returns the schema of a string enumeration.
#[must_use]
pub fn one_of(values: &[&str]) -> Value {
    json!({"type": "string", "enum": values})
}

/// Returns the schema of an RFC 3339 timestamp.
#[must_use]
pub fn time() -> Value {
    json!({"type": "string", "format": "date-time"})
}

/// Returns the schema of an array.
#[must_use]
pub fn list(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

/// Extends a schema to also accept null.
#[must_use]
pub fn or_null(schema: Value) -> Value {
    json!({"anyOf": [schema, {"type": "null"}]})
}

/// Returns the schema of an object without additional properties.
#[must_use]
pub fn closed(required: &[&str], properties: Value) -> Value {
    json!({"type": "object", "required": required, "properties": properties, "additionalProperties": false})
}

/// Applies [`or_null`] to every property.
#[must_use]
pub fn nullable(properties: Value) -> Map<String, Value> {
    let Value::Object(properties) = properties else { return Map::new() };
    properties.into_iter().map(|(name, schema)| (name, or_null(schema))).collect()
}
