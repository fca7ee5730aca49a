//! Translates the values that RabbitMQ's definitions spell differently, or that its export distorts.
//!
//! In the arguments of headers bindings, binary values are restored and `"undefined"` becomes void. Each
//! float gets a warning, because RabbitMQ exports the decimal 1.5 as 1.15. Timestamps, and byte arrays that
//! are valid UTF-8, look like integers and strings, so their bindings stop matching without a warning.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_broker::{Arguments, HeaderValue};
use serde_json::{Value, json};

use crate::headers;
use crate::management::fields::Fields;
use crate::management::tables::{OwnedTable, arguments_to_json};

/// How RabbitMQ exports a void value.
const VOID: &str = "undefined";
/// What RabbitMQ exports before the base64 lines of a binary value.
const BINARY_PREFIX: &str = "Not UTF-8, base64 is: ";
/// Marks an exported binding whose floats and [`VOID`] strings mean what they say.
const EXACT: &str = "framegate_exact_arguments";
/// Marks an exported policy that applies to all topics. RabbitMQ knows only `streams`.
const ALL_TOPICS: &str = "framegate_all_topics";
const APPLY_TO: [&str; 2] = ["/apply-to", "/value/apply-to"];
const PATTERNS: [&str; 5] = ["/pattern", "/value/pattern", "/configure", "/write", "/read"];
const DELIVERY_LIMITS: [&str; 3] =
    ["/arguments/x-delivery-limit", "/definition/delivery-limit", "/value/definition/delivery-limit"];

/// Rewrites the patterns and delivery limits of an entry to equivalents that the broker accepts, and
/// undoes [`export_policy`].
pub(super) fn normalize(original: &Value) -> Cow<'_, Value> {
    let mut entry = Cow::Borrowed(original);
    let mut replace = |pointer, value| {
        if let Some(member) = entry.to_mut().pointer_mut(pointer) {
            *member = value;
        }
    };
    for pointer in PATTERNS {
        if let Some(text) = original.pointer(pointer).and_then(Value::as_str).filter(|t| t.contains(r"\Q")) {
            replace(pointer, Value::from(expand_quotes(text)));
        }
    }
    for pointer in DELIVERY_LIMITS {
        if original.pointer(pointer).and_then(Value::as_i64).is_some_and(|limit| limit < -1) {
            replace(pointer, Value::from(-1));
        }
    }
    for pointer in APPLY_TO {
        if original[ALL_TOPICS] == true && original.pointer(pointer).is_some_and(|value| value == "streams") {
            replace(pointer, Value::from("topics"));
        }
    }
    entry
}

/// Rewrites a policy or an operator policy's parameter with `apply-to: topics`, which RabbitMQ refuses.
pub(super) fn export_policy(mut entry: Value) -> Value {
    for pointer in APPLY_TO {
        if let Some(value) = entry.pointer_mut(pointer).filter(|value| **value == "topics") {
            *value = "streams".into();
            entry[ALL_TOPICS] = true.into();
        }
    }
    entry
}

/// Replaces PCRE's `\Q...\E` with escaped characters.
fn expand_quotes(pattern: &str) -> String {
    let mut expanded = String::new();
    let mut chars = pattern.chars().peekable();
    let mut is_quoted = false;
    while let Some(c) = chars.next() {
        if c == '\\' && chars.next_if_eq(&'E').is_some() {
            is_quoted = false;
        } else if is_quoted {
            expanded.extend(r"\.+*?()|[]{}^$#&~-".contains(c).then_some('\\'));
            expanded.push(c);
        } else if c == '\\' && chars.next_if_eq(&'Q').is_some() {
            is_quoted = true;
        } else {
            expanded.push(c);
            if c == '\\' {
                expanded.extend(chars.next());
            }
        }
    }
    expanded
}

/// Restores the values of a headers binding, and notes those that the file leaves in doubt.
pub(super) fn import_arguments(entry: Fields<'_>, arguments: &mut Arguments, notes: &mut Vec<String>) {
    let is_exact = entry.get(EXACT).is_some();
    for (name, value) in arguments {
        let doubt = match &*value {
            HeaderValue::Text(text) if text == VOID && !is_exact => {
                *value = HeaderValue::Null;
                "matches any value, because RabbitMQ exports void as \"undefined\"; bind again if it was that text"
            }
            HeaderValue::Text(text) => {
                let encoded = text.strip_prefix(BINARY_PREFIX);
                if let Some(Ok(bytes)) = encoded.map(|lines| STANDARD.decode(lines.replace('\n', ""))) {
                    *value = HeaderValue::Bytes(bytes.into());
                }
                continue;
            }
            HeaderValue::Float(_) if !is_exact => {
                "is imported as a float; bind again if it was a decimal, which RabbitMQ exports wrongly"
            }
            _ => continue,
        };
        notes.push(format!("the argument {name} {doubt}"));
    }
}

/// Adds the arguments to a binding's entry, in the form that [`import_arguments`] reads.
pub(super) fn export_arguments(arguments: &Arguments, entry: &mut Value) {
    entry["arguments"] = arguments_to_json(arguments).into();
    for (name, value) in arguments {
        match value {
            HeaderValue::Float(_) => entry[EXACT] = true.into(),
            HeaderValue::Text(text) if text == VOID => entry[EXACT] = true.into(),
            HeaderValue::Text(text) if name != "x-literal-match" => {
                if let Some(nested) = parse_nested(text) {
                    entry["arguments"][name.as_str()] = nested;
                }
            }
            HeaderValue::Bytes(bytes) => {
                entry["arguments"][name.as_str()] =
                    format!("{BINARY_PREFIX}{}", STANDARD.encode(bytes)).into();
            }
            _ => {}
        }
    }
}

/// Returns the array or table that a binding stores as exactly this text.
fn parse_nested(text: &str) -> Option<Value> {
    let nested: Value =
        framegate_broker::json::parse(text.as_bytes()).ok().filter(|_| text.starts_with(['[', '{']))?;
    let table = OwnedTable::read(Fields(&json!({"table": {"value": nested}})), "table").ok()?;
    let stored = headers::typed(&table.table().get("value")?);
    matches!(stored, HeaderValue::Text(stored) if stored == text).then_some(nested)
}
