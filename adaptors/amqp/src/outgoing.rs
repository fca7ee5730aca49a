//! Encodes the properties of a delivery.
//!
//! A message published over AMQP keeps its original bytes unless the broker adds headers or the consumer asks
//! for another representation.

use bytes::BytesMut;
use framegate_adaptor_api::Egress;
use framegate_adaptor_api::metadata::{RECORD_TIMESTAMP, context_headers, visit_unmapped_headers};
use framegate_broker::Envelope;
use framegate_frame::{names, unescape_into};

use crate::codec::{Properties, Short, Table, TableWriter};
use crate::headers::{self, ADAPTOR};
use crate::incoming::{parse_time, put_plain};
use crate::limits::TTL_MS_MAX;
use crate::{deaths, event_headers, v1};

/// Headers that the queue adds to a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct QueueHeaders {
    /// The number of earlier failed deliveries, for quorum queues.
    pub(crate) delivery_count: Option<u32>,
    pub(crate) stream_offset: Option<u64>,
}

/// How the properties of a delivery differ from the publisher's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Changes<'a> {
    pub(crate) queue_headers: QueueHeaders,
    /// The prefixes under which the CloudEvents attributes are added as headers.
    pub(crate) event_prefixes: &'a [&'a str],
    /// Whether the body was converted, so that the publisher's content type and encoding no longer apply.
    pub(crate) is_converted: bool,
}

/// Appends the property flags and values.
pub(crate) fn put_properties(message: Egress<'_>, changes: Changes<'_>, out: &mut BytesMut) {
    let is_plain = message.envelope.deaths.is_empty()
        && message.envelope.annotations.is_none()
        && changes == Changes::default();
    match message.frame.private() {
        Some((ADAPTOR, escaped)) if is_plain && message.frame.attr(names::EMMQOFFSET).is_none() => {
            let start = out.len();
            if unescape_into(escaped, out).is_err()
                || !Properties::is_valid(out.get(start..).unwrap_or_default())
            {
                out.truncate(start);
                put_foreign(message, changes, out);
            } else if may_have_ignored_lifetime(message) {
                remove_expiration(out, start);
            }
        }
        Some((ADAPTOR, _)) => {
            let original = headers::private_properties(message.frame).unwrap_or_default();
            match Properties::parse(&original) {
                Ok(properties) => put_native(message, changes, &properties, out),
                Err(_) => put_foreign(message, changes, out),
            }
        }
        Some((v1::message::ADAPTOR, _)) => {
            let converted = v1::message::legacy_properties(message).unwrap_or_default();
            match Properties::parse(&converted) {
                Ok(properties) => put_native(message, changes, &properties, out),
                Err(_) => put_foreign(message, changes, out),
            }
        }
        None if is_plain
            && message.frame.attr_count() == 0
            && message.envelope.priority.is_none()
            && message.envelope.ttl_ms.is_none() =>
        {
            put_plain(message.envelope.persistent, out);
        }
        _ => put_foreign(message, changes, out),
    }
}

/// Returns whether the broker may have ignored a lifetime that the frame states, as it does for a browser's message. A
/// relay would apply that lifetime again if it were delivered as `expiration`.
fn may_have_ignored_lifetime(message: Egress<'_>) -> bool {
    message.envelope.ttl_ms.is_none() && message.frame.attr(names::FRAMEGATEUSER).is_some()
}

/// Removes `expiration` from the properties that `out` has from `start` on.
fn remove_expiration(out: &mut BytesMut, start: usize) {
    let encoded = out.get(start..).unwrap_or_default();
    if let Ok(properties) = Properties::parse(encoded)
        && properties.expiration.is_some()
    {
        let mut changed = BytesMut::new();
        Properties { expiration: None, ..properties }.put(&mut changed);
        out.truncate(start);
        out.extend_from_slice(&changed);
    }
}

/// Writes the publisher's AMQP properties, merged with the broker's headers.
fn put_native(message: Egress<'_>, changes: Changes<'_>, original: &Properties<'_>, out: &mut BytesMut) {
    let mut table = BytesMut::new();
    let mut writer = TableWriter::begin(&mut table);
    let deaths = &message.envelope.deaths;
    let queue_headers = changes.queue_headers;
    deaths::put(&mut writer, deaths, original);
    put_annotations(&mut writer, message.envelope);
    // A dead-letter routing key replaces the message's CC keys.
    let keys_replaced = !deaths.is_empty() && message.envelope.keys.len() == 1;
    let position = [names::EMMQPARTITION, names::EMMQOFFSET, RECORD_TIMESTAMP]
        .map(|name| Some((name, message.frame.attr(name)?)));
    for entry in original.headers.iter().flat_map(|table| table.iter()) {
        let is_stale_cc = keys_replaced && entry.key == b"CC";
        let is_position = position.iter().flatten().any(|(name, _)| name.as_bytes() == entry.key);
        if !is_stale_cc && !is_position && !is_replaced(entry.key, message.envelope, queue_headers) {
            writer.copy(&entry);
        }
    }
    for (name, value) in position.into_iter().flatten() {
        writer.text(name, value.as_bytes());
    }
    put_queue_headers(&mut writer, queue_headers);
    writer.end();
    let mut properties = Properties { headers: Some(parsed(&table)), ..*original };
    if (!deaths.is_empty() && message.envelope.expires_at_ms == 0) || may_have_ignored_lifetime(message) {
        properties.expiration = None;
    }
    if changes.is_converted {
        properties.content_type = message.frame.attr(names::DATACONTENTTYPE).map(Short::text);
        properties.content_encoding = message.frame.attr(names::CONTENTENCODING).map(Short::text);
    }
    put_with_event_headers(&properties, message, changes.event_prefixes, out);
}

/// Derives the properties of a message from another protocol from its attributes and envelope.
fn put_foreign(message: Egress<'_>, changes: Changes<'_>, out: &mut BytesMut) {
    let Egress { envelope, frame, .. } = message;
    let queue_headers = changes.queue_headers;
    let mut table = BytesMut::new();
    let mut writer = TableWriter::begin(&mut table);
    deaths::put(&mut writer, &envelope.deaths, &Properties::default());
    put_annotations(&mut writer, envelope);
    for (header, value) in context_headers(frame) {
        writer.text(header, value.as_bytes());
    }
    // A value that is too long for a short string becomes a header.
    let mut short = |attribute: &'static str| {
        let value = frame.attr(attribute)?;
        if value.len() <= 255 {
            return Some(Short(value.as_bytes()));
        }
        writer.text(attribute, value.as_bytes());
        None
    };
    let mut properties = Properties {
        content_type: short(names::DATACONTENTTYPE),
        message_id: short(names::ID),
        kind: short(names::TYPE),
        correlation_id: short(names::EMCORRELATIONID),
        reply_to: short(names::REPLYTO),
        ..Properties::default()
    };
    // These extensions are also delivered as headers.
    let extension = |name| frame.attr(name).filter(|value| value.len() <= 255).map(Short::text);
    properties.message_id = properties.message_id.or_else(|| extension(names::JOBID));
    properties.content_encoding = extension(names::CONTENTENCODING);
    let ttl = frame.attr(names::EMTTL).filter(|ttl| ttl.parse::<u64>().is_ok_and(|ms| ms <= TTL_MS_MAX));
    // Not every protocol has its TTL in an attribute, and a relay forwards only what it is delivered.
    let own_ttl = envelope.ttl_ms.filter(|ms| *ms <= TTL_MS_MAX).map(|ms| ms.to_string());
    properties.expiration = ttl
        .filter(|_| envelope.deaths.is_empty() && !may_have_ignored_lifetime(message))
        .or(own_ttl.as_deref())
        .map(Short::text);
    properties.timestamp = frame.attr(names::TIME).and_then(parse_time);
    properties.delivery_mode = envelope.persistent.then_some(2);
    properties.priority = envelope.priority.map(|p| u8::try_from(p.max(0)).unwrap_or(u8::MAX));
    properties.user_id = envelope.publisher.as_ref().map(|user| Short::text(user));
    visit_unmapped_headers(frame, message.headers, &mut |name, value| {
        if !is_replaced(name.as_bytes(), envelope, queue_headers) && name.len() <= 255 {
            headers::put_value(&mut writer, name, &value);
        }
    });
    put_queue_headers(&mut writer, queue_headers);
    let has_headers = !writer.is_empty();
    writer.end();
    properties.headers = has_headers.then(|| parsed(&table));
    put_with_event_headers(&properties, message, changes.event_prefixes, out);
}

fn put_with_event_headers(
    properties: &Properties<'_>,
    message: Egress<'_>,
    prefixes: &[&str],
    out: &mut BytesMut,
) {
    if prefixes.is_empty() {
        return properties.put(out);
    }
    let table = event_headers::extend(properties.headers.unwrap_or_default(), message, prefixes);
    Properties { headers: Some(parsed(&table)), ..*properties }.put(out);
}

/// Parses the output of a `TableWriter`, skipping its 4-byte length prefix.
fn parsed(table: &BytesMut) -> Table<'_> {
    Table::parse(table.get(4..).unwrap_or_default()).unwrap_or_default()
}

/// Writes the annotations that AMQP 1.0 consumers have added.
fn put_annotations(writer: &mut TableWriter<'_>, envelope: &Envelope) {
    if envelope.annotations.is_some() {
        let headers = v1::annotations::to_headers(envelope);
        for entry in Table::parse(&headers).unwrap_or_default().iter() {
            writer.copy(&entry);
        }
    }
}

/// Returns whether the server writes a header of this name in place of the publisher's.
fn is_replaced(key: &[u8], envelope: &Envelope, queue_headers: QueueHeaders) -> bool {
    (!envelope.deaths.is_empty() && deaths::is_header(key))
        || v1::annotations::replaces(envelope, key)
        || (queue_headers.delivery_count.is_some() && key == b"x-delivery-count")
        || (queue_headers.stream_offset.is_some() && key == b"x-stream-offset")
}

fn put_queue_headers(writer: &mut TableWriter<'_>, queue_headers: QueueHeaders) {
    if let Some(count) = queue_headers.delivery_count {
        writer.long("x-delivery-count", count.into());
    }
    if let Some(offset) = queue_headers.stream_offset {
        writer.long("x-stream-offset", i64::try_from(offset).unwrap_or(i64::MAX));
    }
}
