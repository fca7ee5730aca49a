//! Converts between JSON and AMQP field tables, arguments and message properties.

use bytes::{BufMut as _, BytesMut};
use framegate_broker::Arguments;
use framegate_management::header_json;
use serde_json::{Map, Value};

use super::fields::Fields;
use crate::codec::{self, Properties, Short, Table};

/// A field table that was encoded from a JSON object.
pub(super) struct OwnedTable(BytesMut);

impl OwnedTable {
    /// Encodes the object in the member `key`, which may be absent.
    pub(super) fn read(fields: Fields<'_>, key: &str) -> Result<Self, String> {
        let mut out = BytesMut::new();
        put_entries(fields.object(key)?, &mut out).map_err(|reason| format!("invalid {key}: {reason}"))?;
        Table::parse(&out).map_err(|_| format!("invalid {key}: nested too deeply"))?;
        Ok(Self(out))
    }

    pub(super) fn table(&self) -> Table<'_> {
        Table::parse(&self.0).unwrap_or_default()
    }
}

fn put_entries(object: Fields<'_>, out: &mut BytesMut) -> Result<(), String> {
    for (key, value) in object.members() {
        out.put_u8(u8::try_from(key.len()).map_err(|_| format!("key '{key:.40}' is longer than 255 bytes"))?);
        out.put_slice(key.as_bytes());
        put_value(value, out)?;
    }
    Ok(())
}

/// Writes a value with the type that RabbitMQ gives it. The JSON parser bounds the recursion.
fn put_value(value: &Value, out: &mut BytesMut) -> Result<(), String> {
    let mut nested = BytesMut::new();
    match value {
        Value::Null => out.put_u8(b'V'),
        Value::Bool(flag) => out.put_slice(&[b't', u8::from(*flag)]),
        Value::Number(number) => match (number.as_i64(), number.as_f64().filter(|_| number.is_f64())) {
            (Some(integer), _) => put_tagged(b'l', &integer.to_be_bytes(), out),
            (None, Some(float)) => put_tagged(b'd', &float.to_be_bytes(), out),
            (None, None) => return Err(format!("{number} is not a signed 64-bit integer")),
        },
        Value::String(text) => put_sized(b'S', text.as_bytes(), out)?,
        Value::Array(items) => {
            items.iter().try_for_each(|item| put_value(item, &mut nested))?;
            put_sized(b'A', &nested, out)?;
        }
        Value::Object(_) => {
            put_entries(Fields(value), &mut nested)?;
            put_sized(b'F', &nested, out)?;
        }
    }
    Ok(())
}

fn put_tagged(tag: u8, bytes: &[u8], out: &mut BytesMut) {
    out.put_u8(tag);
    out.put_slice(bytes);
}

fn put_sized(tag: u8, bytes: &[u8], out: &mut BytesMut) -> Result<(), String> {
    let length = u32::try_from(bytes.len()).map_err(|_| "a value is longer than 4 GiB")?;
    put_tagged(tag, &length.to_be_bytes(), out);
    out.put_slice(bytes);
    Ok(())
}

/// Converts the arguments of a binding or an exchange.
pub(crate) fn arguments_to_json(arguments: &Arguments) -> Map<String, Value> {
    arguments.iter().map(|(name, value)| (name.to_string(), header_json(value))).collect()
}

/// Encodes message properties as the flags and values of a content header.
pub(super) fn encode_properties(fields: Fields<'_>) -> Result<BytesMut, String> {
    let headers = OwnedTable::read(fields, "headers")?;
    let expiration = fields.get("expiration").filter(|value| value.is_number()).map(Value::to_string);
    let mut properties = Properties::default();
    for (key, _) in fields.members().filter(|(_, value)| !value.is_null()) {
        let short = || match fields.required_text(key)? {
            text if text.len() <= 255 => Ok(Some(Short(text.as_bytes()))),
            text => Err(format!("invalid {key} '{text:.40}': expected at most 255 bytes")),
        };
        match key {
            "content_type" => properties.content_type = short()?,
            "content_encoding" => properties.content_encoding = short()?,
            "headers" => properties.headers = Some(headers.table()),
            "delivery_mode" => properties.delivery_mode = fields.integer(key, "1 or 2")?,
            "priority" => properties.priority = fields.integer(key, "an integer from 0 to 255")?,
            "correlation_id" => properties.correlation_id = short()?,
            "reply_to" => properties.reply_to = short()?,
            "expiration" if expiration.is_some() => {
                properties.expiration = expiration.as_deref().map(Short::text);
            }
            "expiration" => properties.expiration = short()?,
            "message_id" => properties.message_id = short()?,
            "timestamp" => properties.timestamp = fields.integer(key, "seconds since 1970")?,
            "type" => properties.kind = short()?,
            "user_id" => properties.user_id = short()?,
            "app_id" => properties.app_id = short()?,
            "cluster_id" => properties.cluster_id = short()?,
            _ => return Err(format!("unknown message property '{key:.40}'")),
        }
    }
    let mut out = BytesMut::new();
    properties.put(&mut out);
    Ok(out)
}

/// Lists the properties that are present. The values stay views of the input, as a tree of the headers could be large.
pub(super) fn list_properties<'a>(
    properties: &Properties<'a>,
) -> impl Iterator<Item = (&'static str, codec::Value<'a>)> + use<'a> {
    let text = |short: Option<Short<'a>>| short.map(|short| codec::Value::Str(short.0));
    let octet = |number: Option<u8>| number.map(|number| codec::Value::Int(number.into(), b'B'));
    let members = [
        ("content_type", text(properties.content_type)),
        ("content_encoding", text(properties.content_encoding)),
        ("headers", properties.headers.map(codec::Value::Table)),
        ("delivery_mode", octet(properties.delivery_mode)),
        ("priority", octet(properties.priority)),
        ("correlation_id", text(properties.correlation_id)),
        ("reply_to", text(properties.reply_to)),
        ("expiration", text(properties.expiration)),
        ("message_id", text(properties.message_id)),
        ("timestamp", properties.timestamp.map(codec::Value::Time)),
        ("type", text(properties.kind)),
        ("user_id", text(properties.user_id)),
        ("app_id", text(properties.app_id)),
        ("cluster_id", text(properties.cluster_id)),
    ];
    members.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

/// Builds an object from the members that have a value.
pub(super) fn present<const N: usize>(members: [(&str, Option<Value>); N]) -> Map<String, Value> {
    members.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}
