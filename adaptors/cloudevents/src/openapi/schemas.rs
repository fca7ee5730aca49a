//! JSON Schemas of request and response bodies.
//!
//! The server does not validate with them. `tests/interop/openapi` checks that they match its behavior.

use framegate_adaptor_api::openapi::{closed, number, one_of, or_null, schema, time};
use framegate_broker::limits::{RETRY_ATTEMPTS_MAX, RETRY_DELAY_MS_MAX};
use serde_json::{Value, json};

use crate::limits::{ACK_WAIT, DELAY_MAX, FILTER_DEPTH_MAX, FILTERS_MAX, POLL_EVENTS_MAX};

const NAME_BYTES_MAX: usize = 255;
/// A regex class of the characters that a CloudEvents string must not contain. Characters above U+FFFF are
/// literal because some regex engines cannot escape them.
const FORBIDDEN_CHARS: &str = concat!(
    "\\u0000-\\u001f\\u007f-\\u009f\\ufdd0-\\ufdef\\ufffe\\uffff",
    "\u{1fffe}\u{1ffff}\u{2fffe}\u{2ffff}\u{3fffe}\u{3ffff}\u{4fffe}\u{4ffff}\u{5fffe}\u{5ffff}",
    "\u{6fffe}\u{6ffff}\u{7fffe}\u{7ffff}\u{8fffe}\u{8ffff}\u{9fffe}\u{9ffff}\u{afffe}\u{affff}",
    "\u{bfffe}\u{bffff}\u{cfffe}\u{cffff}\u{dfffe}\u{dffff}\u{efffe}\u{effff}\u{ffffe}\u{fffff}\u{10fffe}\u{10ffff}",
);
const MEDIA_TOKEN: &str = "[!#$%&'*+.^_`{|}~0-9A-Za-z-]+";

/// A non-empty name without control characters.
pub(crate) fn name() -> Value {
    json!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX, "pattern": "^[^\\u0000-\\u001f\\u007f-\\u009f]+$"})
}

/// A name without wildcards.
pub(crate) fn topic() -> Value {
    json!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX, "pattern": "^[^\\u0000-\\u001f\\u007f-\\u009f*#]+$"})
}

/// A topic, or a pattern whose wildcards are whole words.
pub(crate) fn pattern() -> Value {
    let word = "(?:[*#]|[^\\u0000-\\u001f\\u007f-\\u009f*#.]*)";
    json!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX, "pattern": format!("^{word}(?:\\.{word})*$")})
}

pub(crate) fn max_attempts() -> Value {
    number(1, RETRY_ATTEMPTS_MAX.into())
}

pub(crate) fn retry_schedule() -> Value {
    json!({"type": "array", "minItems": 1, "maxItems": RETRY_ATTEMPTS_MAX, "items": number(1, RETRY_DELAY_MS_MAX)})
}

pub(crate) fn routing_key() -> Value {
    json!({"type": "string", "maxLength": NAME_BYTES_MAX})
}

pub(crate) fn accept() -> Value {
    one_of(&["json", "application/json", "original", "*/*"])
}

pub(crate) fn start_position() -> Value {
    let offset = json!({"type": "string", "pattern": "^offset:[0-9]{1,18}$"});
    let cursor = json!({"type": "string", "pattern": "^[0-9a-z]{1,13}\\.0:[0-9a-z]{1,13}$"});
    json!({"anyOf": [one_of(&["latest", "earliest"]), offset, time(), cursor]})
}

/// An event in the JSON format, whose subject matches the schema `subject`.
pub(crate) fn event(subject: Value) -> Value {
    let text = |pattern: &str| json!({"type": "string", "minLength": 1, "pattern": pattern});
    let uri = format!("(?:[^ \"%<>\\\\^`{{|}}{FORBIDDEN_CHARS}]|%[0-9A-Fa-f]{{2}})+");
    let media = format!("^ *{MEDIA_TOKEN}/{MEDIA_TOKEN} *(?:;[^{FORBIDDEN_CHARS}]*)?$");
    let base64 = "^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";
    let extension = json!({"anyOf": [
        {"type": "string", "pattern": format!("^[^{FORBIDDEN_CHARS}]*$")},
        {"type": "integer", "minimum": i32::MIN, "maximum": i32::MAX},
        {"type": ["boolean", "null"]},
    ]});
    // With a JSON content type or none, `data` is any JSON value. Otherwise it is a string.
    let json_type = format!("^ *{MEDIA_TOKEN}/(?:{MEDIA_TOKEN}\\+)?[Jj][Ss][Oo][Nn] *(?:;|$)");
    json!({
        "type": "object",
        "description": "Only the server sets the attribute framegateuser, which names the publisher.",
        "required": ["specversion", "id", "source", "type"],
        "properties": {
            "specversion": {"const": "1.0"},
            "id": text(&format!("^[^{FORBIDDEN_CHARS}]+$")),
            "source": text(&format!("^{uri}$")),
            "type": text(&format!("^[^{FORBIDDEN_CHARS}]+$")),
            "datacontenttype": or_null(text(&media)),
            "dataschema": or_null(text(&format!("^[A-Za-z][A-Za-z0-9+.-]*:{uri}$"))),
            "subject": subject,
            "time": or_null(time()),
            "data": {"description": "Any JSON value, or a string if datacontenttype is not a JSON type."},
            "data_base64": or_null(json!({"type": "string", "contentEncoding": "base64", "pattern": base64})),
        },
        "propertyNames": {"pattern": "^(?:[a-z0-9]+|data_base64)$"},
        "additionalProperties": extension,
        "not": {"required": ["data", "data_base64"]},
        "if": {
            "required": ["datacontenttype"],
            "properties": {"datacontenttype": {"type": "string", "not": {"pattern": json_type}}},
        },
        "then": {"properties": {"data": {"type": "string"}}},
    })
}

/// An event that is published, which may have the short form.
pub(crate) fn new_event(subject: Value) -> Value {
    let mut event = event(subject);
    event["required"] = json!(["type"]);
    event["dependentRequired"] = json!({"specversion": ["id", "source"], "source": ["specversion", "id"]});
    event
}

pub(crate) fn event_type() -> Value {
    json!({"type": "string", "pattern": format!("^[^{FORBIDDEN_CHARS}]*$")})
}

pub(crate) fn subject() -> Value {
    json!({"anyOf": [{"type": "string", "minLength": 1, "pattern": format!("^[^{FORBIDDEN_CHARS}]+$")}, {"type": "null"}]})
}

/// A subject that is used as the topic name.
pub(crate) fn topic_subject() -> Value {
    let name = json!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX, "pattern": format!("^[^*#{FORBIDDEN_CHARS}]+$")});
    json!({"anyOf": [name, {"type": "null"}]})
}

/// A filter. `schema_name` is the name by which the schema refers to itself.
pub(crate) fn filter(schema_name: &str, with_sql: bool) -> Value {
    let attributes = json!({
        "type": "object",
        "minProperties": 1,
        "propertyNames": {"minLength": 1},
        "additionalProperties": {"type": "string", "minLength": 1},
    });
    let array = json!({"type": "array", "minItems": 1, "items": schema(schema_name)});
    let mut dialects = json!({
        "exact": attributes, "prefix": attributes, "suffix": attributes, "all": array, "any": array, "not": schema(schema_name),
    });
    if with_sql {
        dialects["sql"] =
            json!({"type": "string", "format": "cesql", "description": "A CESQL 1.0 expression."});
    }
    json!({
        "type": "object",
        "description": format!(
            "One dialect of the CloudEvents Subscriptions API; at most {FILTERS_MAX} filters, {FILTER_DEPTH_MAX} deep."
        ),
        "properties": dialects,
        "additionalProperties": false,
        "minProperties": 1,
        "maxProperties": 1,
    })
}

/// A problem document (RFC 9457).
pub(crate) fn problem() -> Value {
    let text = json!({"type": "string"});
    let violation = json!({
        "type": "object",
        "description": "An error at a JSON Pointer, a header or a query parameter.",
        "required": ["detail"],
        "properties": {"pointer": text, "header": text, "parameter": text, "detail": text},
        "additionalProperties": false,
    });
    json!({
        "type": "object",
        "required": ["type", "title", "status", "detail", "code", "retryable"],
        "properties": {
            "type": {"type": "string", "format": "uri"},
            "title": text,
            "status": number(400, 599),
            "detail": text,
            "code": {"type": "string", "pattern": "^[a-z_]+$", "description": "A stable, machine-readable code."},
            "reason": {"type": "string", "pattern": "^[a-z_]+$", "description": "Why credentials were refused, such as token_expired."},
            "retryable": {"type": "boolean", "description": "The same request may work later."},
            "index": {"type": "integer", "minimum": 0, "description": "The position of the event or job that has caused the refusal of a batch."},
            "id": {"type": "string", "description": "The id that its publisher gave it."},
            "topic": {"type": "string", "description": "Its topic."},
            "errors": {"type": "array", "items": violation},
        },
        "additionalProperties": false,
    })
}

/// The response to publishing an event or a batch.
pub(crate) fn published() -> Value {
    let single = closed(
        &["id", "source", "offset", "duplicate"],
        json!({
            "id": {"type": "string"},
            "source": {"type": "string"},
            "offset": {"type": ["integer", "null"]},
            "warnings": warnings(),
            "duplicate": {"type": "boolean", "description": "Whether the event was already stored; the offset is then the original's."},
            "cursor": {"type": ["string", "null"], "description": "Null if an engine stored the event."},
            "partition": {"type": "integer", "minimum": 0, "description": "Present if an engine stored the event; the offset is then the engine's."},
        }),
    );
    let natural = json!({"type": "integer", "minimum": 0});
    let position = closed(
        &["partition", "offset", "cursor"],
        json!({"partition": natural, "offset": natural, "cursor": {"type": "null"}}),
    );
    let positions = json!({
        "type": "array",
        "items": {"anyOf": [position, {"type": "null"}]},
        "description": "Present if an engine stored any event: the position of each, or null for one that is stored locally.",
    });
    let results = json!({
        "type": "array",
        "items": single,
        "description": "Present with `Prefer: results=each`, instead of `positions`: the result of each event.",
    });
    let batch =
        json!({"accepted": natural, "positions": positions, "results": results, "warnings": warnings()});
    json!({"anyOf": [single, closed(&["accepted"], batch)]})
}

fn warnings() -> Value {
    json!({"type": "array", "items": {"type": "string"}, "description": "Likely mistakes in the request."})
}

pub(crate) fn partly_published() -> Value {
    let rejected = closed(
        &["index", "status", "code", "detail"],
        json!({
            "index": {"type": "integer", "minimum": 0},
            "id": {"type": "string"},
            "topic": {"type": "string"},
            "status": number(400, 599),
            "code": {"type": "string"},
            "detail": {"type": "string"},
            "errors": {"type": "array", "items": {"type": "object"}},
        }),
    );
    let members = json!({
        "accepted": {"type": "integer", "minimum": 0},
        "rejected": {"type": "array", "items": rejected},
        "warnings": warnings(),
    });
    closed(&["accepted", "rejected"], members)
}

/// The request body of `/v1/acks`.
pub(crate) fn settle() -> Value {
    let id = json!({"type": "string", "description": "A delivery's framegateackid."});
    let ms = json!({"type": "integer", "minimum": 0, "maximum": DELAY_MAX.as_millis() as u64});
    let result = json!({"description": "The result to store, if the delivery is a job."});
    let ack = json!({"anyOf": [id, closed(&["id"], json!({"id": id, "result": result}))]});
    let error =
        json!({"type": ["string", "null"], "description": "Fails the attempt, if the delivery is a job."});
    let nack = json!({"anyOf": [id, {
        "type": "object",
        "required": ["id"],
        "properties": {"id": id, "delay": ms, "requeue": {"type": "boolean", "default": true}, "error": error},
        "additionalProperties": false,
    }]});
    let by = json!({"type": ["integer", "null"], "minimum": 0, "maximum": DELAY_MAX.as_millis() as u64,
        "default": ACK_WAIT.as_millis() as u64});
    let extend = closed(&["id"], json!({"id": id, "by": by}));
    let array = |items: Value| json!({"type": "array", "items": items});
    let non_empty = |name: &str| json!({"required": [name], "properties": {name: {"minItems": 1}}});
    json!({
        "type": "object",
        "description": format!("At most {POLL_EVENTS_MAX} ids."),
        "properties": {"acks": array(ack), "nacks": array(nack), "extends": array(extend)},
        "additionalProperties": false,
        "anyOf": [non_empty("acks"), non_empty("nacks"), non_empty("extends")],
    })
}

#[cfg(test)]
mod tests {
    use framegate_broker::Name;
    use regex_lite::Regex;

    use super::*;
    use crate::event::check_value;

    #[test]
    fn subject_patterns_match_the_validator() {
        let pattern = |schema: Value| {
            Regex::new(schema["anyOf"][0]["pattern"].as_str().expect("text")).expect("a pattern")
        };
        let any = pattern(subject());
        let topic = pattern(topic_subject());
        let ends_of_planes = (1..=0x10).flat_map(|plane| (plane << 16 | 0xfffd)..=(plane << 16 | 0xffff));
        for character in ('\0'..='\u{10001}').chain(ends_of_planes.filter_map(char::from_u32)) {
            let text = character.to_string();
            let is_valid = check_value("subject", &text).is_ok();
            assert_eq!(any.is_match(&text), is_valid, "{character:?}");
            assert_eq!(topic.is_match(&text), is_valid && Name::topic(&text).is_ok(), "{character:?}");
        }
    }
}
