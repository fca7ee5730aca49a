//! Converts the values of AMQP 1.0 to and from headers, the tables of AMQP 0-9-1, and JSON.

use bytes::{BufMut as _, BytesMut};
use framegate_broker::HeaderValue;
use serde::{Serialize, Serializer};
use serde_json::Value as Json;
use uuid::Uuid;

use crate::codec::{self, TableWriter};
use crate::headers::put_value;
use crate::v1::codec::{Item, Value, Writer};

/// The most JSON that one byte becomes, as in `\u0001`. Only the elements of an array can take no byte at all.
const JSON_EXPANSION_MAX: usize = 6;
/// Space for the JSON of one array of such elements.
const JSON_SLACK_BYTES: usize = 128;

/// Converts a value for other protocols.
///
/// Lists, maps and arrays become JSON text. One whose text would be out of proportion keeps its encoding, as a body does.
pub(super) fn to_header(item: Item<'_>) -> HeaderValue<'_> {
    match item.value {
        Value::List(_) | Value::Map(_) | Value::Array(_) => {
            match to_json(item.value, JSON_EXPANSION_MAX * item.encoded.len() + JSON_SLACK_BYTES) {
                Some(json) => HeaderValue::Text(json.into()),
                None => HeaderValue::Bytes(item.encoded.into()),
            }
        }
        Value::Described(_) => {
            item.value.described().map_or(HeaderValue::Null, |(_, value)| to_header(Item { value, ..item }))
        }
        value => simple_header(value),
    }
}

/// Converts a value that contains no others.
fn simple_header(value: Value<'_>) -> HeaderValue<'_> {
    match value {
        Value::Null | Value::List(_) | Value::Map(_) | Value::Array(_) | Value::Described(_) => {
            HeaderValue::Null
        }
        Value::Bool(flag) => HeaderValue::Bool(flag),
        Value::Signed(number) => HeaderValue::Int(number),
        Value::Unsigned(number) => i64::try_from(number)
            .map_or_else(|_| HeaderValue::Text(number.to_string().into()), HeaderValue::Int),
        Value::Float(number) => HeaderValue::Float(number),
        Value::Char(code) => {
            HeaderValue::Text(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER).to_string().into())
        }
        Value::Timestamp(ms) => HeaderValue::Time(u64::try_from(ms / 1000).unwrap_or(0)),
        Value::Uuid(bytes) => HeaderValue::Text(Uuid::from_bytes(*bytes).urn().to_string().into()),
        Value::Binary(bytes) | Value::Decimal(bytes) => HeaderValue::Bytes(bytes.into()),
        Value::String(text) | Value::Symbol(text) => HeaderValue::Text(text.into()),
    }
}

/// Writes a value as JSON text, without building a tree. Returns `None` once the text exceeds `bytes_max`.
pub(in crate::v1) fn to_json(value: Value<'_>, bytes_max: usize) -> Option<String> {
    let mut json = Vec::<u8>::new().limit(bytes_max).writer();
    serde_json::to_writer(&mut json, &value).ok()?;
    String::from_utf8(json.into_inner().into_inner()).ok()
}

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self::List(items) | Self::Array(items) => serializer.collect_seq(items.map(|item| item.value)),
            // A key that is not text is left out. Its JSON text would be escaped again at each level of nesting.
            Self::Map(_) => serializer
                .collect_map(self.entries().filter_map(|(key, item)| Some((key.value.text()?, item.value)))),
            Self::Described(_) => self.described().map(|(_, inner)| inner).serialize(serializer),
            Self::Unsigned(number) => serializer.serialize_u64(number),
            Self::Timestamp(ms) => serializer.serialize_i64(ms),
            value => match simple_header(value) {
                HeaderValue::Null | HeaderValue::Time(_) => serializer.serialize_unit(),
                HeaderValue::Bool(flag) => serializer.serialize_bool(flag),
                HeaderValue::Int(number) => serializer.serialize_i64(number),
                HeaderValue::Float(number) => serializer.serialize_f64(number),
                HeaderValue::Text(text) => serializer.serialize_str(&text),
                HeaderValue::Bytes(bytes) => serializer.serialize_str(&String::from_utf8_lossy(&bytes)),
            },
        }
    }
}

pub(in crate::v1) fn put_json(out: &mut Writer<'_>, value: &Json) {
    match value {
        Json::Null => out.null(),
        Json::Bool(flag) => out.bool(*flag),
        // The broker does not keep an argument's width. Clients compare it with their own, which is usually an `int`.
        Json::Number(number) => {
            match number.as_i64().map(|integer| i32::try_from(integer).map_err(|_| integer)) {
                Some(Ok(integer)) => out.fixed(0x71, &integer.to_be_bytes()),
                Some(Err(integer)) => out.long(integer),
                None => out.double(number.as_f64().unwrap_or_default()),
            }
        }
        Json::String(text) => out.string(text),
        Json::Array(values) => out.list(|list| values.iter().for_each(|value| put_json(list, value))),
        Json::Object(members) => out.map(|map| {
            for (name, value) in members {
                put_json(map.string(name), value);
            }
        }),
    };
}

/// Appends an entry to a table of AMQP 0-9-1. A list of strings becomes an array, as `CC` and stream filters need.
pub(super) fn put_entry(table: &mut TableWriter<'_>, name: &str, item: Item<'_>) {
    match item.value {
        // These are the constructors of `long`, which other headers would narrow to 32 bits.
        Value::Signed(number) if matches!(item.encoded, [0x55 | 0x81, ..]) => table.long(name, number),
        Value::List(items) | Value::Array(items) if { items }.all(|item| item.value.text().is_some()) => {
            let mut array = table.array(name);
            for text in items.filter_map(|item| item.value.text()) {
                array.item_text(text.as_bytes());
            }
            array.end();
        }
        _ => put_value(table, name, &to_header(item)),
    }
}

/// Encodes arguments as a table of AMQP 0-9-1 without its length, so that the same rules validate them.
pub(in crate::v1) fn to_table<'a>(entries: impl Iterator<Item = (&'a str, Item<'a>)>) -> BytesMut {
    let mut encoded = BytesMut::new();
    let mut table = TableWriter::continuing(&mut encoded);
    for (name, item) in entries {
        put_entry(&mut table, name, item);
    }
    encoded
}

/// Appends a value of a table of AMQP 0-9-1, with the nearest type.
pub(super) fn put_field(out: &mut Writer<'_>, value: codec::Value<'_>) {
    match value {
        codec::Value::Void => out.null(),
        codec::Value::Bool(flag) => out.bool(flag),
        codec::Value::Int(number, b'b') => out.fixed(0x51, &(number as i8).to_be_bytes()),
        codec::Value::Int(number, b's') => out.fixed(0x61, &(number as i16).to_be_bytes()),
        codec::Value::Int(number, b'I') => out.fixed(0x71, &(number as i32).to_be_bytes()),
        codec::Value::Int(number, b'B') => out.ubyte(number as u8),
        codec::Value::Int(number, b'u') => out.ushort(number as u16),
        codec::Value::Int(number, b'i') => out.uint(number as u32),
        codec::Value::Int(number, _) => out.long(number),
        codec::Value::Float(number) => out.double(number),
        codec::Value::Decimal { scale, value } => out.double(f64::from(value) / 10_f64.powi(scale.into())),
        codec::Value::Str(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => out.string(text),
            Err(_) => out.binary(bytes),
        },
        codec::Value::Bytes(bytes) => out.binary(bytes),
        codec::Value::Time(seconds) => out.timestamp(seconds.saturating_mul(1000)),
        codec::Value::Array(array) => out.list(|list| array.iter().for_each(|value| put_field(list, value))),
        codec::Value::Table(table) => out.map(|map| {
            for entry in table.iter() {
                put_field(map.string(&String::from_utf8_lossy(entry.key)), entry.value);
            }
        }),
    };
}
