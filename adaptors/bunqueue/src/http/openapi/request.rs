//! Request schemas. They are not used for validation, so `tests/interop/openapi` checks the server against
//! them.

use framegate_adaptor_api::openapi::{list, nullable, one_of, or_null, schema, text};
use serde_json::{Map, Value, json};

use super::super::field::{Field, JOB, Kind, Location};
use crate::limits::{
    BACKOFF_CAP_MS_MAX, DURATION_MS_MAX, GROUP_ID_UNITS_MAX, GROUP_PRIORITY_MAX, JOB_NAME_UNITS_MAX,
    QUEUE_NAME_CHARS_MAX, SAFE_INTEGER_MAX,
};
use crate::webhook::EVENTS;

/// Returns the schema of a query parameter. The server ignores values of the wrong type.
pub(super) fn parameter(field: &Field) -> Value {
    let loose =
        |kind: &str| json!({"anyOf": [{"type": kind}, {"type": "string", "description": "Ignored."}]});
    match field.kind {
        Kind::Number => loose("integer"),
        Kind::Flag => loose("boolean"),
        Kind::CommaSeparated => list(text()),
        _ => value(field),
    }
}

/// Returns the schema of a request body.
pub(super) fn body(fields: &[Field]) -> Value {
    match fields {
        [field] if field.location == Location::WholeBody => {
            let inner = value(field);
            json!({"anyOf": [inner, {"type": "object", "required": [field.name], "properties": {field.name: inner}}]})
        }
        _ => object(fields),
    }
}

/// Returns whether `field` is an alias of another field in the list.
pub(super) fn is_alias(field: &Field, siblings: &[Field]) -> bool {
    field.maps_to != field.name && siblings.iter().any(|other| other.name == field.maps_to)
}

fn object(fields: &[Field]) -> Value {
    let body_fields =
        fields.iter().filter(|field| field.location != Location::Query && !is_alias(field, fields));
    let members: Map<String, Value> =
        body_fields.clone().map(|field| (field.name.to_owned(), member(field, fields))).collect();
    let required: Vec<&str> = body_fields.filter(|field| field.is_required).map(|field| field.name).collect();
    json!({"type": "object", "required": required, "properties": members})
}

fn member(field: &Field, siblings: &[Field]) -> Value {
    // A required field must not be null, and the schemas of these kinds already allow any type.
    let omits_null_type = field.is_required || matches!(field.kind, Kind::Any | Kind::Flag | Kind::JobName);
    let mut schema = if omits_null_type { value(field) } else { or_null(value(field)) };
    let alias = siblings.iter().find(|other| other.maps_to == field.name && other.name != field.name);
    let alias = alias.map(|alias| format!("; `{}` is an alias", alias.name)).unwrap_or_default();
    schema["description"] = format!("{}{alias}.", field.description).into();
    schema
}

fn value(field: &Field) -> Value {
    match field.kind {
        Kind::String if field.is_required => json!({"type": "string", "minLength": 1}),
        Kind::String => text(),
        Kind::Format(name) => json!({"type": "string", "format": name}),
        Kind::Number => json!({"type": "number"}),
        Kind::Between(from, to) => json!({"type": "number", "minimum": from, "maximum": to}),
        Kind::Numeric => schema("Numeric"),
        Kind::Flag => schema("Flag"),
        Kind::Any => json!({}),
        Kind::StringList | Kind::CommaSeparated => list(text()),
        Kind::List => json!({"type": "array"}),
        Kind::Object(name) | Kind::Schema(name) => schema(name),
        // A name that is not a string is replaced by the default.
        Kind::JobName => json!({"minLength": 1, "maxLength": JOB_NAME_UNITS_MAX}),
        Kind::Jobs => list(schema("BatchJob")),
    }
}

/// Regular expressions for the numeric strings of each range.
const SIGNED: &str = r"[+-]?[0-9]+(\.[0-9]+)?";
const UNSIGNED: &str = r"\+?[0-9]+(\.[0-9]+)?";
const AT_LEAST_ONE: &str = r"\+?0*[1-9][0-9]{0,8}(\.[0-9]+)?";

/// Returns the schema of a number that may also be given as a string that matches `pattern`.
fn numeric(number: Value, pattern: &str) -> Value {
    json!({"anyOf": [number, {"type": "string", "pattern": format!(r"^[ \t\n\r]*{pattern}[ \t\n\r]*$")}]})
}

/// Returns the named schemas that fields refer to.
pub(super) fn named_schemas() -> [(&'static str, Value); 19] {
    let batch: Vec<Field> = JOB
        .iter()
        .map(|field| match field.name {
            "jobId" => Field { name: "customId", maps_to: "customId", ..*field },
            _ => *field,
        })
        .filter(|field| field.name == field.maps_to)
        .collect();
    let number = || schema("Numeric");
    // An integer is converted to a string.
    let key = || json!({"anyOf": [text(), {"type": "integer", "minimum": -SAFE_INTEGER_MAX, "maximum": SAFE_INTEGER_MAX}]});
    let max_delay = json!({"type": "number", "minimum": 0, "maximum": BACKOFF_CAP_MS_MAX});
    [
        (
            "Flag",
            json!({"description": "A boolean. Other values follow JavaScript truthiness.", "examples": [true]}),
        ),
        ("Accept", json!({"type": "string", "enum": ["application/json", "json", "*/*", "original"]})),
        (
            "QueueName",
            json!({"type": "string", "pattern": format!("^[A-Za-z0-9_.:-]{{1,{QUEUE_NAME_CHARS_MAX}}}$")}),
        ),
        (
            "AnyQueueName",
            json!({"type": "string", "maxLength": QUEUE_NAME_CHARS_MAX, "pattern": "^[^\\u0000-\\u001f\\u007f-\\u009f]+$"}),
        ),
        ("JobId", key()),
        ("Key", key()),
        ("Numeric", numeric(json!({"type": "number"}), SIGNED)),
        ("Duration", numeric(json!({"type": "number", "minimum": 0}), UNSIGNED)),
        ("Limit", numeric(json!({"type": "number", "minimum": 1, "maximum": u32::MAX}), AT_LEAST_ONE)),
        ("LogMessage", json!({"type": ["string", "number", "boolean", "array", "object"]})),
        ("GroupId", json!({"type": "string", "pattern": format!("^[^\\u0000]{{1,{GROUP_ID_UNITS_MAX}}}$")})),
        (
            "Backoff",
            json!({"anyOf": [schema("Duration"), {"type": "object", "properties": {
                "type": {"description": "`fixed`; any other value is exponential."},
                "delay": or_null(schema("Duration")),
                "maxDelay": or_null(numeric(max_delay, r"\+?0*[0-9]{1,7}(\.[0-9]+)?")),
            }}]}),
        ),
        ("Repeat", repeat()),
        (
            "Dedup",
            json!({"type": "object", "properties": {
                "ttl": or_null(number()),
                "extend": schema("Flag"),
                "replace": schema("Flag"),
            }}),
        ),
        (
            "CronJobOptions",
            options(json!({
                "maxAttempts": number(),
                "backoff": schema("Backoff"),
                "timeout": schema("Duration"),
                "delay": number(),
                "stallTimeout": number(),
            })),
        ),
        (
            "StallConfig",
            options(json!({
                "enabled": {"type": "boolean"}, "stallInterval": number(), "maxStalls": number(), "gracePeriod": number(),
            })),
        ),
        (
            "DlqConfig",
            options(json!({
                "autoRetry": {"type": "boolean"}, "autoRetryInterval": number(), "maxAutoRetries": number(), "maxAge": number(),
                "maxEntries": number(),
            })),
        ),
        ("WebhookEvents", list(one_of(&EVENTS))),
        ("BatchJob", job(&batch)),
    ]
}

fn options(members: Value) -> Value {
    json!({"type": "object", "properties": nullable(members)})
}

/// Returns the schema of a new job, including the constraints between its options.
pub(super) fn job(fields: &[Field]) -> Value {
    let mut job = object(fields);
    let has_property =
        |name: &str, kind: &str| json!({"required": [name], "properties": {name: {"type": kind}}});
    let named = fields.iter().filter(|field| field.kind == Kind::Schema("JobId"));
    let mut excluded: Map<String, Value> =
        named.map(|field| (field.name.to_owned(), json!({"enum": [null, "", 0]}))).collect();
    excluded.insert("dependsOn".to_owned(), json!({"maxItems": 0}));
    let group_priority = json!({"type": "integer", "minimum": 0, "maximum": GROUP_PRIORITY_MAX});
    job["allOf"] = json!([
        {
            "if": has_property("groupId", "string"),
            "then": {"properties": {"priority": or_null(numeric(group_priority, r"\+?0*[0-9]{1,6}(\.0+)?"))}},
        },
        {
            "if": has_property("repeat", "object"),
            "then": {"properties": excluded},
        },
    ]);
    job
}

/// Returns the schema of a schedule, which requires a cron expression or an interval.
pub(super) fn schedule(fields: &[Field]) -> Value {
    let mut schedule = object(fields);
    let every = json!({"type": "integer", "minimum": 1, "maximum": DURATION_MS_MAX});
    schedule["anyOf"] = json!([
        {"required": ["schedule"], "properties": {"schedule": {"type": "string", "minLength": 1}}},
        {"required": ["repeatEvery"], "properties": {"repeatEvery": every}},
    ]);
    schedule
}

fn repeat() -> Value {
    let time = || or_null(json!({"type": "number"}));
    let every = numeric(json!({"type": "number", "exclusiveMinimum": 0}), AT_LEAST_ONE);
    let pattern = json!({"type": "string", "format": "cron"});
    let zone = json!({"format": "timezone"});
    json!({
        "type": "object",
        "properties": {
            "every": {"description": "The interval in ms."},
            "pattern": {"description": "A cron expression, as an alternative to `every`."},
            "tz": {"description": "The time zone of the expression."},
            "limit": {"description": "The maximum number of repetitions."},
            "startDate": time(), "endDate": time(), "prevMillis": time(), "offset": time(),
        },
        "oneOf": [
            {"required": ["every"], "properties": {"every": every, "pattern": {"type": "null"}}},
            {"required": ["pattern"], "properties": {"pattern": pattern, "every": {"type": "null"}, "tz": zone}},
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::super::super::table::ROUTES;
    use super::*;

    #[test]
    fn referenced_schemas_are_defined() {
        let named = named_schemas().map(|(name, _)| name);
        for field in ROUTES.iter().flat_map(|route| route.fields) {
            if let Kind::Object(name) | Kind::Schema(name) = field.kind {
                assert!(named.contains(&name), "{name} of {}", field.name);
            }
        }
    }

    /// With an interval, `tz` is ignored and may have any value.
    #[test]
    fn time_zone_is_validated_only_with_a_pattern() {
        let shape = repeat();
        let format_of = |path: &str| shape.pointer(path).and_then(|zone| zone.get("format")).cloned();
        assert_eq!(format_of("/oneOf/1/properties/tz"), Some(json!("timezone")));
        assert_eq!((format_of("/properties/tz"), format_of("/oneOf/0/properties/tz")), (None, None));
    }
}
