//! Converts the sections of a message to the properties of AMQP 0-9-1, as RabbitMQ does.

use std::borrow::Cow;

use bytes::BytesMut;
use framegate_adaptor_api::Egress;
use framegate_broker::HeaderValue;

use super::sections::{Header, Sections};
use super::stored::{self, Form};
use super::values::{put_entry, to_header};
use crate::codec::{Properties, Short, Table, TableWriter};
use crate::headers::put_value;
use crate::v1::address::Address;
use crate::v1::codec::{Item, Value};

/// The `type` of a message whose data is the encoding of a body.
pub(super) const ENCODED_TYPE: &str = "amqp-1.0";
/// The annotation that stands for the property `type`.
pub(super) const X_BASIC_TYPE: &str = "x-basic-type";
/// The annotation that stands for the header `CC`.
pub(super) const X_CC: &str = "x-cc";

/// Returns the encoded properties of a stored message, if it was published over AMQP 1.0.
pub(crate) fn legacy_properties(message: Egress<'_>) -> Option<BytesMut> {
    let encoded = stored::of(message.frame)?;
    let (form, sections) = stored::decode(&encoded)?;
    let envelope = message.envelope;
    let header = Header::of(envelope);
    let mut out = BytesMut::new();
    put(&Sections { header, ..sections }, form, envelope.publisher.as_deref(), &mut out);
    Some(out)
}

/// Appends the property flags and values. `user` is the verified publisher.
pub(super) fn put<'a>(sections: &Sections<'a>, form: Form, user: Option<&str>, out: &mut BytesMut) {
    let Sections { header, properties, annotations, .. } = sections;
    let mut headers = BytesMut::new();
    let mut table = TableWriter::continuing(&mut headers);
    let mut id = |header_name: &str, item: Item<'a>| match to_text(item) {
        Some(text) => Some(text),
        None if item.value == Value::Null => None,
        None => {
            put_value(&mut table, header_name, &to_header(item));
            None
        }
    };
    let message_id = id("x-message-id", properties.message_id);
    let correlation_id = id("x-correlation-id", properties.correlation_id);
    for (name, item) in sections.headers() {
        match (name, item.value) {
            (X_CC, Value::List(_) | Value::Array(_)) => put_entry(&mut table, "CC", item),
            // These would route the message, and do not in AMQP 1.0.
            ("CC" | "BCC" | X_BASIC_TYPE, _) => {}
            _ if short(name).is_none() => {}
            _ => put_entry(&mut table, name, item),
        }
    }
    let reply_queue = properties.reply_to.and_then(|address| match Address::parse(address) {
        Ok(Address::Queue(queue)) => Some(queue),
        _ => None,
    });
    let expiration = header.ttl_ms.map(|ms| ms.to_string());
    let kind =
        if form == Form::Encoded { Some(ENCODED_TYPE) } else { annotations.value.get(X_BASIC_TYPE).text() };
    let timestamp = match properties.creation_time {
        Value::Timestamp(ms @ 1..) => Some(ms.unsigned_abs() / 1000),
        _ => None,
    };
    let converted = Properties {
        content_type: properties.content_type.and_then(short),
        content_encoding: properties.content_encoding.and_then(short),
        headers: Table::parse(&headers).ok().filter(|_| !headers.is_empty()),
        delivery_mode: Some(if header.is_durable { 2 } else { 1 }),
        priority: header.priority,
        correlation_id: correlation_id.as_deref().and_then(short),
        reply_to: reply_queue.as_deref().or(properties.reply_to).and_then(short),
        expiration: expiration.as_deref().and_then(short),
        message_id: message_id.as_deref().and_then(short),
        timestamp,
        kind: kind.and_then(short),
        user_id: user.and_then(short),
        app_id: properties.group_id.and_then(short),
        cluster_id: None,
    };
    converted.put(out);
}

/// Returns an id as text, if it has a form that fits a short string.
fn to_text(id: Item<'_>) -> Option<Cow<'_, str>> {
    let text = match to_header(id) {
        HeaderValue::Text(text) => text,
        HeaderValue::Int(number) => number.to_string().into(),
        HeaderValue::Bytes(Cow::Borrowed(bytes)) => std::str::from_utf8(bytes).ok()?.into(),
        _ => return None,
    };
    short(&text).is_some().then_some(text)
}

fn short(text: &str) -> Option<Short<'_>> {
    (text.len() <= usize::from(u8::MAX)).then_some(Short(text.as_bytes()))
}
