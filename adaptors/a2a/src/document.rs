//! Parses and writes A2A documents without expanding their payloads.
//!
//! The gateway edits the protocol's structure as a `Value`, but a `Value` can take 60 times the size of its
//! text. User payloads (`data` members and metadata values) that are arrays or objects therefore stay text,
//! inside a placeholder object. **Write documents with [`to_string`]**, which expands the placeholders.

use std::cell::Cell;
use std::fmt;
use std::sync::LazyLock;

use framegate_adaptor_api::msgpack::replace_lone_surrogates;
use framegate_adaptor_api::util::CompactJson;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::limits::{REPLY_VALUES_MAX, REQUEST_VALUES_MAX};

/// The only key of a placeholder. It is random, so that no input can imitate one, and is never stored or
/// sent.
static PLACEHOLDER: LazyLock<String> = LazyLock::new(|| uuid::Uuid::new_v4().to_string());

/// Parses a client's request.
pub(crate) fn parse_request(json: &[u8]) -> serde_json::Result<Value> {
    parse_with(json, Position::Structure, REQUEST_VALUES_MAX)
}

/// Parses a client's request in which every top-level member is a payload.
pub(crate) fn parse_flat_request(json: &[u8]) -> serde_json::Result<Value> {
    parse_with(json, Position::Metadata, REQUEST_VALUES_MAX)
}

/// Parses an agent's reply.
pub(crate) fn parse_reply(json: &[u8]) -> serde_json::Result<Value> {
    parse_with(json, Position::Structure, REPLY_VALUES_MAX)
}

/// Parses a document that the gateway has written or has already accepted.
pub(crate) fn parse_trusted(json: &[u8]) -> serde_json::Result<Value> {
    parse_with(json, Position::Structure, usize::MAX)
}

/// Parses a payload for use in a document.
pub(crate) fn parse_payload(json: &[u8]) -> serde_json::Result<Value> {
    parse_with(json, Position::Payload, 1)
}

fn parse_with(json: &[u8], position: Position, max: usize) -> serde_json::Result<Value> {
    let json = replace_lone_surrogates(json);
    let mut deserializer = serde_json::Deserializer::from_slice(&json);
    let value = Parser { position, count: &Cell::new(0), max }.deserialize(&mut deserializer)?;
    deserializer.end().map(|()| value)
}

/// Writes a document as compact JSON.
pub(crate) fn to_string(document: &Value) -> String {
    // Placeholders hold valid JSON and keys are strings, so this cannot fail.
    serde_json::to_string(&Expanded(document)).unwrap_or_default()
}

fn placeholder_text(value: &Value) -> Option<&str> {
    let (key, text) = value.as_object()?.iter().next()?;
    text.as_str().filter(|_| *key == *PLACEHOLDER)
}

/// Whether a payload is a JSON object.
pub(crate) fn is_object(payload: &Value) -> bool {
    payload.is_object() && !is_array(payload)
}

/// Whether a payload is a JSON array.
pub(crate) fn is_array(payload: &Value) -> bool {
    placeholder_text(payload).map_or(payload.is_array(), |text| text.starts_with('['))
}

/// The `data` member of a payload, which the 0.3 HTTP binding wraps in another object.
pub(crate) fn wrapped_data(payload: &Value) -> Option<Value> {
    let Some(text) = placeholder_text(payload) else { return payload.get("data").cloned() };
    parse_flat_request(text.as_bytes()).ok()?.get_mut("data").map(Value::take)
}

/// Estimates the heap memory of a document.
pub(crate) fn heap_bytes(document: &Value) -> usize {
    const ALLOCATION: usize = 32;
    const ITEM: usize = size_of::<Value>();
    // A member also has a key, a hash and an index slot. Maps reserve room for at least three.
    const MEMBER: usize = ITEM + size_of::<String>() + 2 * size_of::<usize>();
    match document {
        Value::String(text) => ALLOCATION + text.len(),
        Value::Array(items) => {
            ALLOCATION + items.capacity() * ITEM + items.iter().map(heap_bytes).sum::<usize>()
        }
        Value::Object(members) => {
            let contents = members.iter().map(|(key, value)| ALLOCATION + key.len() + heap_bytes(value));
            2 * ALLOCATION + members.len().max(3) * MEMBER + contents.sum::<usize>()
        }
        _ => 0,
    }
}

/// For `#[serde(with = "document")]` on a stored field.
pub(crate) fn serialize<S: Serializer>(document: &Value, serializer: S) -> Result<S::Ok, S::Error> {
    Expanded(document).serialize(serializer)
}

/// For `#[serde(with = "document")]` on a stored field. Limits do not apply to stored data.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    Parser { position: Position::Structure, count: &Cell::new(0), max: usize::MAX }.deserialize(deserializer)
}

/// For `#[serde(with = "document::optional")]` on a stored field.
pub(crate) mod optional {
    use super::{Deserializer, Serializer, Value};

    pub(crate) fn serialize<S: Serializer>(
        document: &Option<Value>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        super::serialize(document.as_ref().unwrap_or(&Value::Null), serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
        Ok(Some(super::deserialize(deserializer)?).filter(|document| !document.is_null()))
    }
}

/// Serializes a document with its placeholders expanded.
pub(crate) struct Expanded<'a>(pub(crate) &'a Value);

impl Serialize for Expanded<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Some(text) = placeholder_text(self.0) {
            return serde_json::from_str::<&RawValue>(text)
                .map_err(ser::Error::custom)?
                .serialize(serializer);
        }
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(Expanded)),
            Value::Object(members) => {
                serializer.collect_map(members.iter().map(|(key, value)| (key, Expanded(value))))
            }
            scalar => scalar.serialize(serializer),
        }
    }
}

/// What the value being parsed is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Structure,
    /// An object whose keys the gateway merges and whose values are payloads.
    Metadata,
    Payload,
}

#[derive(Clone, Copy)]
struct Parser<'a> {
    position: Position,
    count: &'a Cell<usize>,
    max: usize,
}

impl Parser<'_> {
    fn child(self, key: Option<&str>) -> Self {
        let position = match (self.position, key) {
            (Position::Metadata, _) | (_, Some("data")) => Position::Payload,
            (_, Some("metadata")) => Position::Metadata,
            _ => Position::Structure,
        };
        Self { position, ..self }
    }
}

impl<'de> DeserializeSeed<'de> for Parser<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.count.replace(self.count.get() + 1) >= self.max {
            return Err(de::Error::custom(format_args!(
                "more than {} JSON values outside data and metadata",
                self.max
            )));
        }
        if self.position != Position::Payload {
            return deserializer.deserialize_any(self);
        }
        let text = String::from(CompactJson::deserialize(deserializer)?);
        if text.starts_with(['[', '{']) {
            return Ok(Value::from_iter([(PLACEHOLDER.clone(), text)]));
        }
        serde_json::from_str(&text).map_err(de::Error::custom)
    }
}

impl<'de> Visitor<'de> for Parser<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = source.next_element_seed(self.child(None))? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(key) = source.next_key::<String>()? {
            let value = source.next_value_seed(self.child(Some(&key)))?;
            members.insert(key, value);
        }
        Ok(Value::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn payloads_round_trip_and_are_sized_by_their_text() {
        let rows = vec![json!({"a": 0}); REQUEST_VALUES_MAX];
        let parts = json!([{"data": rows}, {"data": {"data": rows}}, {"data": "text"}]);
        let text = json!({"parts": parts, "metadata": {"rows": rows, "n": -1.5}}).to_string();
        let document = parse_request(text.as_bytes()).unwrap();
        assert_eq!(to_string(&document), text);
        assert!(heap_bytes(&document) < text.len() + 8192);
        let [array, object, scalar] = [0, 1, 2].map(|index| &document["parts"][index]["data"]);
        assert_eq!([array, object, scalar].map(is_array), [true, false, false]);
        assert_eq!([array, object, scalar].map(is_object), [false, true, false]);
        assert_eq!(wrapped_data(object).as_ref(), Some(array));
    }

    #[test]
    fn the_value_limit_applies_to_input_but_not_to_stored_data() {
        let values = |count: usize| json!(vec![0; count - 1]).to_string().into_bytes();
        assert!(parse_request(&values(REQUEST_VALUES_MAX)).is_ok());
        let error = parse_request(&values(REQUEST_VALUES_MAX + 1)).unwrap_err();
        assert!(error.to_string().starts_with("more than 10000 JSON values"), "{error}");
        let large = values(REPLY_VALUES_MAX + 1);
        assert!(parse_reply(&large).is_err());
        assert!(deserialize(&mut serde_json::Deserializer::from_slice(&large)).is_ok());
    }
}
