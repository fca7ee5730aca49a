//! Parser for the CloudEvents JSON format 1.0.2.
//!
//! Data keeps its exact source text. Duplicate members are rejected, so that a filter and a consumer cannot
//! see different values.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::internal::{JsonScanner, read_array, strip_byte_order_mark};
use framegate_adaptor_api::msgpack::replace_lone_surrogates;
use framegate_adaptor_api::payload::MediaClass;
use framegate_frame::names::DATACONTENTTYPE;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::attribute_list::AttributeList;
use super::error::{EventError, Location, Violations};
use super::model::{Data, Event, Form, Scalar};
use super::rules::integer_text;
use crate::limits::MEMBERS_MAX;

/// Up to this many names, comparing all pairs is cheaper than sorting a copy.
const PAIRWISE_MEMBERS_MAX: usize = 16;

/// Parses one complete event.
pub(crate) fn read_event(text: &Bytes) -> Result<Event, EventError> {
    read_event_as(text, Form::Complete)
}

/// Parses one event, skipping a byte order mark.
pub(crate) fn read_event_as(text: &Bytes, form: Form) -> Result<Event, EventError> {
    let members = parse_members(strip_byte_order_mark(text), "")?;
    from_members(text, members, form, "")
}

/// Parses a possibly empty batch. An invalid event fails only its own element, with pointers that start with
/// its index.
pub(crate) fn read_batch<'t>(text: &'t Bytes, events_max: usize) -> Result<Vec<Element<'t>>, BatchError> {
    let json = strip_byte_order_mark(text);
    let mut prefix = String::new();
    let mut read = |index: usize, element: &'t [u8], members: Option<Members<'t>>| {
        write_pointer(&mut prefix, index);
        let members = members.map_or_else(|| parse_members(element, &prefix), Ok);
        (element, members.and_then(|members| from_members(text, members, Form::CompleteOrShort, &prefix)))
    };
    let mut events = Vec::new();
    let scanned = scan(json, |scanner| {
        scanner.array(|scanner| {
            let (element, members) = Members::scan(scanner).filter(|_| events.len() < events_max)?;
            events.push(read(events.len(), element.as_bytes(), Some(members)));
            Some(())
        })
    });
    if scanned.is_some() {
        return Ok(events);
    }
    // Reading the elements separately shows whether the fault is that of one or of the batch.
    drop(events);
    let (elements, count) =
        read_array(json, events_max).map_err(|error| parse_error(&error, json, "", &ARRAY))?;
    if count > events_max {
        return Err(BatchError::TooMany { events: count, max: events_max });
    }
    Ok(elements.into_iter().enumerate().map(|(index, raw)| read(index, raw.get().as_bytes(), None)).collect())
}

/// Replaces `pointer` with the JSON Pointer of a batch's element.
pub(crate) fn write_pointer(pointer: &mut String, index: usize) {
    pointer.clear();
    // Writing to memory cannot fail.
    let _ = write!(pointer, "/{index}");
}

/// Reads a whole text with `read`. It is faster than serde, which is left to describe invalid input.
fn scan<'a, T>(text: &'a [u8], read: impl FnOnce(&mut JsonScanner<'a>) -> Option<T>) -> Option<T> {
    let mut scanner = JsonScanner::new(str::from_utf8(text).ok()?);
    read(&mut scanner).filter(|_| scanner.end().is_some())
}

/// The text of an element of a batch, and its event.
pub(crate) type Element<'a> = (&'a [u8], Result<Event, EventError>);

/// An error that affects a whole batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BatchError {
    /// The body is not a JSON array.
    #[error(transparent)]
    Text(#[from] EventError),
    #[error("batch of {events} events exceeds the limit of {max}")]
    TooMany { events: usize, max: usize },
}

/// The JSON type that a text must have.
struct JsonType {
    first_byte: u8,
    /// The error detail for a text of another type.
    requirement: &'static str,
}

const OBJECT: JsonType = JsonType { first_byte: b'{', requirement: "must be a JSON object" };
const ARRAY: JsonType = JsonType {
    first_byte: b'[',
    requirement: "must be inside a JSON array, because the content type announces a batch",
};

fn parse_members<'a>(text: &'a [u8], pointer: &str) -> Result<Members<'a>, EventError> {
    if let Some((_, members)) = scan(text, Members::scan) {
        return Ok(members);
    }
    serde_json::from_slice(text).map_err(|error| parse_error(&error, text, pointer, &OBJECT))
}

fn parse_error(error: &serde_json::Error, text: &[u8], pointer: &str, expected: &JsonType) -> EventError {
    let detail = if !error.is_data() {
        format!("is not valid JSON: {error}")
    } else if text.trim_ascii_start().first() == Some(&expected.first_byte) {
        format!("has an unexpected structure: {error}")
    } else {
        expected.requirement.to_owned()
    };
    EventError::new(Location::Pointer(pointer.to_owned()), detail)
}

/// The members of a JSON object in order, with unparsed values.
struct Members<'a>(Vec<(Cow<'a, str>, &'a str)>);

/// A JSON string, which is borrowed unless it contains escapes.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MembersVisitor;

        impl<'de> Visitor<'de> for MembersVisitor {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::with_capacity(12);
                while let Some((Text(name), value)) = map.next_entry::<Text<'de>, &'de RawValue>()? {
                    if members.len() == MEMBERS_MAX {
                        return Err(serde::de::Error::custom("too many members"));
                    }
                    members.push((name, value.get()));
                }
                Ok(Members(members))
            }
        }

        deserializer.deserialize_map(MembersVisitor)
    }
}

impl<'a> Members<'a> {
    /// Reads an object, and also returns its text.
    fn scan(scanner: &mut JsonScanner<'a>) -> Option<(&'a str, Self)> {
        let mut members = Vec::with_capacity(12);
        let text = scanner.object(|scanner, name| {
            members.push((name, scanner.value()?.text));
            (members.len() <= MEMBERS_MAX).then_some(())
        })?;
        Some((text, Self(members)))
    }

    fn duplicates(&self) -> Vec<&str> {
        let is_repeated = |at: usize| self.0[..at].iter().any(|(earlier, _)| *earlier == self.0[at].0);
        if self.0.len() <= PAIRWISE_MEMBERS_MAX && !(0..self.0.len()).any(is_repeated) {
            return Vec::new();
        }
        let mut names: Vec<&str> = self.0.iter().map(|(name, _)| &**name).collect();
        names.sort_unstable();
        let mut duplicates: Vec<&str> =
            names.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        duplicates.dedup();
        duplicates
    }
}

fn from_members(text: &Bytes, members: Members<'_>, form: Form, prefix: &str) -> Result<Event, EventError> {
    let location = |name: &str| Location::member(prefix, name);
    let mut violations = Violations::default();
    for name in members.duplicates() {
        violations.add(location(name), "appears twice");
    }
    let mut attributes = AttributeList::new();
    let mut data = None;
    let mut base64 = None;
    for (name, value) in members.0 {
        match &*name {
            "data" => data = Some(value),
            "data_base64" => base64 = Some(value),
            _ => match read_scalar(&name, value) {
                Ok(Some((value, scalar))) => attributes.push(&name, &value, scalar),
                Ok(None) => {}
                Err(detail) => violations.add(location(&name), detail),
            },
        }
    }
    let class = attributes.get(DATACONTENTTYPE).map_or(MediaClass::Json, MediaClass::of);
    let data = match (data, base64.filter(|value| *value != "null")) {
        (Some(_), Some(_)) => {
            violations.add(location("data_base64"), "and data are mutually exclusive");
            Data::Absent
        }
        (None, None) => Data::Absent,
        (Some(value), None) if class == MediaClass::Json => Data::Json(slice_of(text, value)),
        (Some(value), None) => {
            match serde_json::from_slice::<String>(&replace_lone_surrogates(value.as_bytes())) {
                Ok(string) => Data::Text(string.into()),
                Err(_) => {
                    violations.add(location("data"), "is not a JSON string, as its datacontenttype requires");
                    Data::Absent
                }
            }
        }
        (None, Some(value)) => {
            match serde_json::from_str::<String>(value).ok().and_then(|encoded| STANDARD.decode(encoded).ok())
            {
                Some(bytes) => Data::Binary(bytes.into()),
                None => {
                    violations.add(location("data_base64"), "is not a base64 string");
                    Data::Absent
                }
            }
        }
    };
    Event::validate(attributes, data, form, &location, violations)
}

/// Returns an attribute's canonical string and type, or `None` for `null`, which means unset.
fn read_scalar<'a>(name: &str, value: &'a str) -> Result<Option<(Cow<'a, str>, Scalar)>, &'static str> {
    let is_context_attribute = framegate_frame::names::CONTEXT.contains(&name);
    match value.bytes().next() {
        Some(b'"') if !value.contains('\\') => Ok(Some((value[1..value.len() - 1].into(), Scalar::Text))),
        Some(b'"') => serde_json::from_str(value)
            .map(|Text(text)| Some((text, Scalar::Text)))
            .map_err(|_| "has a lone surrogate or an illegal escape"),
        Some(b'n') => Ok(None),
        _ if is_context_attribute => Err("is not a string"),
        Some(b't' | b'f') => Ok(Some((value.into(), Scalar::Boolean))),
        Some(b'{') => Err("must be a string, integer or boolean, not an object"),
        Some(b'[') => Err("must be a string, integer or boolean, not an array"),
        _ => integer_text(value)
            .map(|text| Some((text.into(), Scalar::Integer)))
            .ok_or("is not a 32-bit integer"),
    }
}

/// Returns `value`, which must borrow from `text`, as `Bytes` without copying it.
fn slice_of(text: &Bytes, value: &str) -> Bytes {
    text.slice_ref(value.as_bytes())
}
