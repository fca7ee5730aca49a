//! Literal matching, which a binding selects with the argument `x-literal-match`.
//!
//! The argument holds the criteria as the text of a JSON object. In a headers exchange, every member but `x-match`
//! is a criterion, null equals only null, values are compared as JSON, and a binding without criteria matches
//! everything. In a topic exchange, the empty key has one empty word.
//!
//! The criteria are ordinary arguments too.

use serde_json::{Map, Value};

use super::pattern::words;
use crate::json::{TREE_BYTES_MAX, sanitize, tree_bytes};
use crate::types::definition::{Arguments, BindingSpec, HeaderValue};
use crate::types::error::BrokerError;
use crate::types::headers::JSON_HEADER_PREFIX;
use crate::types::name::Name;

const ARGUMENT: &str = "x-literal-match";

impl BindingSpec {
    /// Replaces the arguments with `criteria`, to be matched literally: every member but `x-match` must equal the
    /// header as JSON, and a topic pattern sees one empty word in the empty key.
    ///
    /// # Errors
    /// `Invalid` if a name is too long.
    pub fn with_literal_match(self, criteria: Map<String, Value>) -> Result<Self, BrokerError> {
        let mut criteria = Value::Object(criteria);
        normalize(&mut criteria);
        let mut arguments = Arguments::new();
        for (name, value) in criteria.as_object().into_iter().flatten().filter(|(name, _)| *name != ARGUMENT)
        {
            let value = scalar(value).unwrap_or_else(|| HeaderValue::Text(value.to_string().into()));
            arguments.push((Name::new(name)?, value));
        }
        // Otherwise both rules agree, and the binding stays the same as another protocol's.
        if criteria != Value::Object(Map::new()) || needs_one_empty_word(&self.key) {
            arguments.push((Name::from_static(ARGUMENT), HeaderValue::Text(criteria.to_string().into())));
        }
        Ok(Self { arguments, ..self })
    }
}

/// Returns the members of `x-literal-match`, if a binding has that argument.
pub(super) fn criteria(arguments: &Arguments) -> Result<Option<Arguments>, BrokerError> {
    let Some((_, value)) = arguments.iter().find(|(name, _)| name == ARGUMENT) else { return Ok(None) };
    let text = if let HeaderValue::Text(text) = value { &**text } else { "" };
    let Some(Value::Object(members)) = parse(text) else {
        let value = text.chars().take(40).collect();
        let reason = "must be the text of a JSON object";
        return Err(BrokerError::Invalid { what: ARGUMENT, value, reason });
    };
    let criterion = |(name, value): (&String, &Value)| Ok((Name::new(name)?, comparable(value)));
    members.iter().map(criterion).collect::<Result<_, _>>().map(Some)
}

/// Passes a header to `visit` in the form that [`criteria`] have.
pub(super) fn visit_header(name: &str, value: HeaderValue<'_>, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    match (name.strip_prefix(JSON_HEADER_PREFIX), value) {
        // JSON with too many values to parse equals only a criterion with the same text.
        (Some(name), HeaderValue::Text(json)) if tree_bytes(json.as_bytes()) > TREE_BYTES_MAX => {
            visit(name, HeaderValue::Bytes(json.as_bytes().into()));
        }
        // This comes before the same header as text, and the first occurrence wins. JSON that is too deep
        // to parse equals no criterion.
        (Some(name), HeaderValue::Text(json)) => {
            visit(name, parse(&json).map_or(HeaderValue::Bytes(Vec::new().into()), |json| comparable(&json)));
        }
        (_, HeaderValue::Float(number)) => {
            visit(name, integer(number).map_or(HeaderValue::Float(number), HeaderValue::Int));
        }
        (_, value) => visit(name, value),
    }
}

/// Returns whether a binding of a topic exchange matches the empty key only because it is literal.
pub(super) fn adds_empty_key(binding: &BindingSpec) -> bool {
    binding.arguments.iter().any(|(name, _)| name == ARGUMENT) && needs_one_empty_word(&binding.key)
}

/// Returns whether a pattern matches one empty word, but not zero words.
fn needs_one_empty_word(pattern: &str) -> bool {
    let mut required = words(pattern).filter(|word| *word != "#");
    matches!((required.next(), required.next()), (Some("*" | ""), None))
}

fn parse(json: &str) -> Option<Value> {
    let mut value = serde_json::from_slice(&sanitize(json.as_bytes())).ok()?;
    normalize(&mut value);
    Some(value)
}

/// Gives equal values the same text: members are sorted, and whole numbers have no fraction.
fn normalize(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().and_then(integer) {
                *number = whole.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(members) => {
            members.sort_keys();
            members.values_mut().for_each(normalize);
        }
        _ => {}
    }
}

fn integer(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() < i64::MAX as f64).then_some(number as i64)
}

/// Arrays and objects become bytes, so that they equal no string.
fn comparable(value: &Value) -> HeaderValue<'static> {
    scalar(value).unwrap_or_else(|| HeaderValue::Bytes(value.to_string().into_bytes().into()))
}

fn scalar(value: &Value) -> Option<HeaderValue<'static>> {
    match value {
        Value::Null => Some(HeaderValue::Null),
        Value::Bool(flag) => Some(HeaderValue::Bool(*flag)),
        Value::Number(number) => {
            number.as_i64().map(HeaderValue::Int).or(number.as_f64().map(HeaderValue::Float))
        }
        Value::String(text) => Some(HeaderValue::Text(text.clone().into())),
        Value::Array(_) | Value::Object(_) => None,
    }
}
