//! Converts between AMQP headers and the broker's protocol-neutral header values.

use std::borrow::Cow;

use bytes::BytesMut;
use framegate_broker::HeaderValue;
use framegate_frame::names::FRAMEGATEUSER;
use framegate_frame::{Frame, unescape_bytes};

use crate::codec::{Properties, Table, TableWriter, Value};

/// Name of the adaptor; its private attribute is `~amqp`.
pub(crate) const ADAPTOR: &str = "amqp";

/// Returns the encoded properties in the frame's `~amqp` attribute, if it has one.
pub(crate) fn private_properties(frame: &Frame) -> Option<Cow<'_, [u8]>> {
    let (_, escaped) = frame.private().filter(|(adaptor, _)| *adaptor == ADAPTOR)?;
    unescape_bytes(escaped).ok()
}

/// Calls `visit` for each header of a frame published over AMQP.
pub(crate) fn read(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let Some(private) = private_properties(frame) else { return };
    let Ok(Properties { headers: Some(table), .. }) = Properties::parse(&private) else { return };
    for entry in table.iter() {
        visit(&String::from_utf8_lossy(entry.key), typed(&entry.value));
    }
}

/// Returns the encoded properties without the removed headers, and with `user` as the publisher.
pub(crate) fn replace_user(
    encoded: &[u8],
    is_removed: fn(&str) -> bool,
    user: Option<&str>,
) -> Option<Vec<u8>> {
    let properties = Properties::parse(encoded).ok()?;
    let mut table = BytesMut::new();
    let mut writer = TableWriter::begin(&mut table);
    for entry in properties.headers.iter().flat_map(|headers| headers.iter()) {
        if !is_removed(&String::from_utf8_lossy(entry.key)) {
            writer.copy(&entry);
        }
    }
    if let Some(user) = user {
        writer.text(FRAMEGATEUSER, user.as_bytes());
    }
    writer.end();
    let mut out = BytesMut::new();
    Properties { headers: Some(Table::parse(table.get(4..)?).ok()?), ..properties }.put(&mut out);
    Some(out.into())
}

/// Converts a field value. Tables and arrays become JSON text.
pub(crate) fn typed<'a>(value: &Value<'a>) -> HeaderValue<'a> {
    match *value {
        Value::Void => HeaderValue::Null,
        Value::Bool(flag) => HeaderValue::Bool(flag),
        Value::Int(number, _) => HeaderValue::Int(number),
        Value::Float(number) => HeaderValue::Float(number),
        Value::Decimal { scale, value } => {
            HeaderValue::Float(f64::from(value) / 10_f64.powi(i32::from(scale)))
        }
        Value::Str(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => HeaderValue::Text(text.into()),
            Err(_) => HeaderValue::Bytes(bytes.into()),
        },
        Value::Bytes(bytes) => HeaderValue::Bytes(bytes.into()),
        Value::Time(seconds) => HeaderValue::Time(seconds),
        Value::Array(_) | Value::Table(_) => HeaderValue::Text(crate::json::to_string(value).into()),
    }
}

/// Converts the arguments of a binding or an exchange.
pub(crate) fn arguments(table: &Table<'_>) -> framegate_broker::Arguments {
    let mut arguments = framegate_broker::Arguments::new();
    for entry in table.iter() {
        let key = String::from_utf8_lossy(entry.key);
        if let Ok(name) = framegate_broker::Name::new(&key) {
            arguments.push((name, typed(&entry.value).into_owned()));
        }
    }
    arguments
}

/// Writes a header of a message published over another protocol.
pub(crate) fn put_value(table: &mut TableWriter<'_>, name: &str, value: &HeaderValue<'_>) {
    match value {
        HeaderValue::Null => table.void(name),
        HeaderValue::Bool(flag) => table.flag(name, *flag),
        HeaderValue::Int(number) => table.int(name, *number),
        HeaderValue::Float(number) => table.float(name, *number),
        HeaderValue::Text(text) => table.text(name, text.as_bytes()),
        HeaderValue::Bytes(bytes) => table.bytes(name, bytes),
        HeaderValue::Time(seconds) => table.time(name, *seconds),
    }
}
