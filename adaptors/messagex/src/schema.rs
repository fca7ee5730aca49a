//! Validates command payloads against the schemas in the command table.
//!
//! A handler gets only a payload whose every member can take effect: one that is unknown, repeated or
//! [excluded](Field::excludes) by another fails the command here.

use std::borrow::Cow;

use framegate_adaptor_api::internal::{JsonScanner, read_array};

use crate::errors::{Failure, truncated};
use crate::json::{self, JsonType};
use crate::limits::NAME_BYTES_MAX;

/// Identifies a field. Its JSON name is in the command table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Key {
    Accept,
    Arguments,
    AutoAck,
    AutoDelete,
    Body,
    Buffer,
    ClientId,
    ClientName,
    ConsumerTag,
    DeadLetterQueue,
    Delay,
    DeliveryTag,
    DeliveryTags,
    DestinationExchange,
    Distribution,
    Durable,
    Encoding,
    Ephemeral,
    ExchangeName,
    Exclusive,
    Filter,
    From,
    Global,
    Group,
    Headers,
    Idempotency,
    IfEmpty,
    IfUnused,
    Internal,
    Mandatory,
    MaxAttempts,
    MaxDeliveryCount,
    Member,
    Multiple,
    Name,
    Passive,
    Password,
    Persistent,
    Prefetch,
    Priority,
    Properties,
    QueueName,
    Requeue,
    ReturnEvents,
    Rewind,
    Routing,
    ScheduleMs,
    Slow,
    SubscriptionId,
    Token,
    Topic,
    Topics,
    Type,
    Username,
    Vhost,
}

/// The type of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string of 1 to 255 bytes without control characters.
    Name,
    /// A name or an empty string.
    NameOrEmpty,
    /// A string of at most this many bytes.
    Text(usize),
    /// An array of at least one and at most this many strings.
    Texts(usize),
    Flag,
    /// An integer in this inclusive range.
    Integer(i64, i64),
    Object,
    /// Any JSON value, null included.
    Any,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Required,
    /// The field may be absent or null.
    Optional,
    /// An absent boolean has this value.
    Default(bool),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    pub(crate) key: Key,
    pub(crate) name: &'static str,
    pub(crate) aliases: &'static [&'static str],
    pub(crate) kind: Kind,
    pub(crate) presence: Presence,
    /// The fields that would have no effect beside this one.
    pub(crate) excludes: &'static [Key],
}

/// The maximum number of fields in a schema.
pub(crate) const FIELDS_MAX: usize = 12;

#[derive(Debug, Clone, Default, PartialEq)]
enum Value<'a> {
    #[default]
    Absent,
    Text(Cow<'a, str>),
    Texts(Vec<Cow<'a, str>>),
    Flag(bool),
    Integer(i64),
    Raw(&'a str),
}

fn field_index(fields: &[Field], name: &str) -> Option<usize> {
    fields.iter().position(|field| field.name == name || field.aliases.contains(&name))
}

/// Returns whether a raw value asks for something. Clients often spell out `false`, 0 or `{}` for an unused option.
fn is_request(raw: &str) -> bool {
    let is_empty_object = || raw.strip_prefix('{').is_some_and(|rest| rest.trim_start() == "}");
    !matches!(raw, "null" | "false" | "0") && !is_empty_object()
}

/// Fails if a field is set beside one that it excludes. `raw` has the values of `fields`.
fn check_exclusions(fields: &[Field], raw: &[Option<&str>]) -> Result<(), Failure> {
    let is_set = |(_, raw): &(&Field, &Option<&str>)| raw.is_some_and(is_request);
    let members = fields.iter().zip(raw);
    for (field, _) in members.clone().filter(|(field, _)| !field.excludes.is_empty()).filter(is_set) {
        let mut excluded = members.clone().filter(|(other, _)| field.excludes.contains(&other.key));
        if let Some((other, _)) = excluded.find(is_set) {
            return Err(Failure::field(field.name, format_args!("excludes '{}'", other.name)));
        }
    }
    Ok(())
}

/// The raw values of an object's members, in the order of a schema's fields.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Members<'a> {
    fields: &'static [Field],
    raw: [Option<&'a str>; FIELDS_MAX],
}

impl<'a> Members<'a> {
    /// Reads the next value, and also returns its text. Reads nothing unless it is an object of distinct `fields`.
    pub(crate) fn scan(fields: &'static [Field], scanner: &mut JsonScanner<'a>) -> Option<(&'a str, Self)> {
        let mut raw = [None; FIELDS_MAX];
        let mut ahead = scanner.clone();
        let object = ahead.object(|scanner, name| {
            raw[field_index(fields, &name)?].replace(scanner.value()?.text).is_none().then_some(())
        })?;
        *scanner = ahead;
        Some((object, Self { fields, raw }))
    }

    /// Validates the values as [`Payload::parse`] does.
    pub(crate) fn parse(&self) -> Result<Payload<'a>, Failure> {
        self.validate(false)
    }

    fn validate(&self, is_strict: bool) -> Result<Payload<'a>, Failure> {
        let Self { fields, raw } = self;
        let mut values = [const { Value::Absent }; FIELDS_MAX];
        for ((field, raw), value) in fields.iter().zip(raw).zip(&mut values) {
            if raw.is_some() || field.presence != Presence::Optional {
                *value = field.read(*raw, is_strict)?;
            }
        }
        check_exclusions(fields, raw)?;
        Ok(Payload { fields, values })
    }
}

/// A validated payload. Getters treat a key outside the schema as absent.
#[derive(Debug)]
pub(crate) struct Payload<'a> {
    fields: &'static [Field],
    values: [Value<'a>; FIELDS_MAX],
}

impl<'a> Payload<'a> {
    /// Validates a JSON object.
    ///
    /// # Errors
    /// `VALIDATION_ERROR` naming the field.
    pub(crate) fn parse(fields: &'static [Field], object: &'a str) -> Result<Self, Failure> {
        Self::read(fields, object, false)
    }

    /// Validates as the MessageX broker does: null is not the same as absent, and names are trimmed.
    pub(crate) fn parse_strictly(fields: &'static [Field], object: &'a str) -> Result<Self, Failure> {
        Self::read(fields, object, true)
    }

    fn read(fields: &'static [Field], object: &'a str, is_strict: bool) -> Result<Self, Failure> {
        let mut raw = [None; FIELDS_MAX];
        let mut refusal = None;
        json::members(object, |name, value| match field_index(fields, &name) {
            _ if refusal.is_some() => {}
            Some(index) if raw[index].is_none() => raw[index] = Some(value),
            Some(index) => refusal = Some(Failure::repeated(&name, fields[index].name)),
            None => refusal = Some(Failure::unknown("", &name, fields.iter().map(|field| field.name))),
        })
        .map_err(|error| Failure::field("payload", format!("cannot be read: {error}")))?;
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        Members { fields, raw }.validate(is_strict)
    }

    pub(crate) fn text(&self, key: Key) -> Option<&str> {
        match self.value(key) {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn text_or_empty(&self, key: Key) -> &str {
        self.text(key).unwrap_or_default()
    }

    pub(crate) fn texts(&self, key: Key) -> Option<&[Cow<'a, str>]> {
        match self.value(key) {
            Value::Texts(texts) => Some(texts),
            _ => None,
        }
    }

    pub(crate) fn optional_flag(&self, key: Key) -> Option<bool> {
        match self.value(key) {
            Value::Flag(flag) => Some(*flag),
            _ => None,
        }
    }

    /// Returns a boolean, or `false` if it is absent and has no default.
    pub(crate) fn flag(&self, key: Key) -> bool {
        self.optional_flag(key).unwrap_or_default()
    }

    pub(crate) fn integer(&self, key: Key) -> Option<i64> {
        match self.value(key) {
            Value::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// Returns the raw JSON of an `Object` or `Any` field.
    pub(crate) fn raw(&self, key: Key) -> Option<&'a str> {
        match self.value(key) {
            Value::Raw(raw) => Some(raw),
            _ => None,
        }
    }

    pub(crate) fn field_name(&self, key: Key) -> &'static str {
        self.fields.iter().find(|field| field.key == key).map_or("payload", |field| field.name)
    }

    /// Returns the error for a conditionally required field.
    pub(crate) fn missing(&self, key: Key) -> Failure {
        Failure::field(self.field_name(key), "is required")
    }

    fn value(&self, key: Key) -> &Value<'a> {
        let index = self.fields.iter().position(|field| field.key == key);
        index.and_then(|index| self.values.get(index)).unwrap_or(&Value::Absent)
    }
}

impl Field {
    pub(crate) const fn excluding(self, excludes: &'static [Key]) -> Self {
        Self { excludes, ..self }
    }

    fn read<'a>(&self, raw: Option<&'a str>, is_strict: bool) -> Result<Value<'a>, Failure> {
        let present =
            raw.filter(|raw| is_strict || self.kind == Kind::Any || json::type_of(raw) != JsonType::Null);
        let Some(raw) = present else {
            return match self.presence {
                Presence::Required => Err(Failure::field(self.name, "is required")),
                Presence::Optional => Ok(Value::Absent),
                Presence::Default(flag) => Ok(Value::Flag(flag)),
            };
        };
        match self.kind {
            Kind::Name | Kind::NameOrEmpty => self.parse_name(raw, is_strict),
            Kind::Text(bytes_max) => self.parse_string(raw, bytes_max).map(Value::Text),
            Kind::Texts(items_max) => self.parse_strings(raw, items_max),
            Kind::Flag => match raw {
                "true" => Ok(Value::Flag(true)),
                "false" => Ok(Value::Flag(false)),
                _ => Err(self.must("be true or false")),
            },
            Kind::Integer(min, max) => json::integer(raw)
                .filter(|number| (min..=max).contains(number))
                .map(Value::Integer)
                .ok_or_else(|| self.must(format_args!("be an integer from {min} to {max}"))),
            Kind::Object if json::type_of(raw) != JsonType::Object => Err(self.must("be an object")),
            Kind::Object | Kind::Any => Ok(Value::Raw(raw)),
        }
    }

    fn parse_name<'a>(&self, raw: &'a str, trims: bool) -> Result<Value<'a>, Failure> {
        let mut text = self.parse_string(raw, NAME_BYTES_MAX)?;
        if trims && text.trim().len() < text.len() {
            text = text.trim().to_owned().into();
        }
        if text.chars().any(char::is_control) {
            return Err(self.must("have no control characters"));
        }
        if text.is_empty() && self.kind == Kind::Name {
            return Err(self.must("not be empty"));
        }
        Ok(Value::Text(text))
    }

    fn parse_string<'a>(&self, raw: &'a str, bytes_max: usize) -> Result<Cow<'a, str>, Failure> {
        let text = json::text(raw).ok_or_else(|| self.must("be a string"))?;
        if text.len() > bytes_max {
            return Err(self.must(format_args!("have at most {bytes_max} bytes, not {}", text.len())));
        }
        Ok(text)
    }

    fn parse_strings<'a>(&self, raw: &'a str, items_max: usize) -> Result<Value<'a>, Failure> {
        let (items, count) =
            read_array(raw.as_bytes(), items_max).map_err(|_| self.must("be an array of strings"))?;
        if count == 0 || count > items_max {
            return Err(self.must(format_args!("have 1 to {items_max} items")));
        }
        let texts: Option<Vec<_>> = items.iter().map(|item| json::text(item.get())).collect();
        texts.map(Value::Texts).ok_or_else(|| self.must("be an array of strings"))
    }

    fn must(&self, requirement: impl std::fmt::Display) -> Failure {
        Failure::field(&truncated(self.name), format_args!("must {requirement}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: &[Field] = &[
        field(Key::Name, "name", Kind::Name, Presence::Required),
        field(Key::Routing, "key", Kind::NameOrEmpty, Presence::Optional),
        field(Key::Durable, "durable", Kind::Flag, Presence::Default(true)),
        field(Key::Prefetch, "prefetch", Kind::Integer(0, 9), Presence::Optional),
        field(Key::Headers, "headers", Kind::Object, Presence::Optional),
        field(Key::Body, "body", Kind::Any, Presence::Optional),
        field(Key::DeliveryTags, "tags", Kind::Texts(65_535), Presence::Optional),
    ];

    const fn field(key: Key, name: &'static str, kind: Kind, presence: Presence) -> Field {
        Field { key, name, aliases: &["alias"], kind, presence, excludes: &[] }
    }

    #[test]
    fn values_defaults_and_absent_fields_are_distinguished() {
        let object =
            r#"{"name":"q","key":null,"prefetch":3,"headers":{"a": 1},"body":null,"tags":["x","y"]}"#;
        let payload = Payload::parse(FIELDS, object).unwrap();
        assert_eq!(payload.text(Key::Name), Some("q"));
        assert_eq!(payload.text(Key::Routing), None);
        assert!(payload.flag(Key::Durable));
        assert_eq!(payload.integer(Key::Prefetch), Some(3));
        assert_eq!(payload.raw(Key::Headers), Some(r#"{"a": 1}"#));
        assert_eq!(payload.raw(Key::Body), Some("null"));
        assert_eq!(payload.texts(Key::DeliveryTags).map(<[_]>::len), Some(2));
        assert_eq!(payload.text(Key::Vhost), None);
    }

    #[test]
    fn error_names_the_invalid_field() {
        for (object, message) in [
            (r#"{}"#, "Field 'name' is required"),
            (r#"{"name":null}"#, "Field 'name' is required"),
            (r#"{"nmae":"q"}"#, "Field 'nmae' is not known; did you mean 'name'?"),
            (
                r#"{"name":"q","z":null}"#,
                "Field 'z' is not known; expected one of name, key, durable, prefetch, headers, body, tags",
            ),
            (r#"{"name":"q","alias":"r"}"#, "Field 'alias' repeats 'name'"),
            (r#"{"name":7}"#, "Field 'name' must be a string"),
            (r#"{"name":""}"#, "Field 'name' must not be empty"),
            (r#"{"name":"a\nb"}"#, "Field 'name' must have no control characters"),
            (r#"{"alias":"q","durable":1}"#, "Field 'durable' must be true or false"),
            (r#"{"name":"q","prefetch":10}"#, "Field 'prefetch' must be an integer from 0 to 9"),
            (r#"{"name":"q","prefetch":1.5}"#, "Field 'prefetch' must be an integer from 0 to 9"),
            (r#"{"name":"q","headers":[]}"#, "Field 'headers' must be an object"),
            (r#"{"name":"q","tags":[]}"#, "Field 'tags' must have 1 to 65535 items"),
            (r#"{"name":"q","tags":[1]}"#, "Field 'tags' must be an array of strings"),
        ] {
            assert_eq!(Payload::parse(FIELDS, object).unwrap_err().message, message, "{object}");
        }
        let long = format!(r#"{{"name":"{}"}}"#, "n".repeat(256));
        let failure = Payload::parse(FIELDS, &long).unwrap_err();
        assert_eq!(failure.message, "Field 'name' must have at most 255 bytes, not 256");
    }
}
