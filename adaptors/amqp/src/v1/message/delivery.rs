//! Encodes a message for an AMQP 1.0 consumer.

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::Egress;
use framegate_broker::{Death, Envelope};
use uuid::Uuid;

use super::properties::{ENCODED_TYPE, X_BASIC_TYPE, X_CC};
use super::sections::{Header, Sections};
use super::stored::{self, Form};
use super::values::put_field;
use crate::codec::{self, Properties, Short};
use crate::deaths;
use crate::outgoing::{Changes, put_properties};
use crate::representation::is_foreign_event;
use crate::v1::codec::{Value, Writer, descriptor};
use crate::v1::{address, annotations};

/// The prefix of attributes in the AMQP binding of CloudEvents.
const EVENT_PREFIX: &str = "cloudEvents:";

/// What a queue or stream adds to a delivery.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::v1) struct DeliveryFormat {
    /// Whether the server adds its annotations, such as `x-routing-key`. They are not part of the message itself.
    pub(in crate::v1) is_annotated: bool,
    pub(in crate::v1) is_redelivered: bool,
    /// The number of earlier failed deliveries, for quorum queues.
    pub(in crate::v1) delivery_count: u32,
    pub(in crate::v1) stream_offset: Option<u64>,
    /// Whether the body was converted, so that the publisher's content type and encoding no longer apply.
    pub(in crate::v1) is_converted: bool,
}

impl Header {
    pub(super) fn of(envelope: &Envelope) -> Self {
        Self {
            is_durable: envelope.persistent,
            priority: envelope.priority.map(|priority| u8::try_from(priority.max(0)).unwrap_or(u8::MAX)),
            ttl_ms: envelope.ttl_ms,
        }
    }
}

/// Appends the message up to the bytes of its body, and returns those.
pub(super) fn put(message: Egress<'_>, format: DeliveryFormat, out: &mut BytesMut) -> Bytes {
    put_header(Header::of(message.envelope), format, out);
    let data = message.frame.data_bytes();
    let encoded = stored::of(message.frame);
    let Some((form, sections)) = encoded.as_deref().and_then(stored::decode) else {
        let form = put_converted(message, format, out);
        return put_body(form, data, out);
    };
    put_original(message, format, &sections, out);
    let body = match sections.body.first {
        Value::List(sizes) if form == Form::Split => {
            put_data_sections(sizes.map(|size| size.value), data, out)
        }
        _ => put_body(form, data, out),
    };
    if sections.footer.encoded.is_empty() {
        return body;
    }
    [&body, sections.footer.encoded].concat().into()
}

fn put_header(header: Header, format: DeliveryFormat, out: &mut BytesMut) {
    Writer::new(out).described(descriptor::HEADER).list(|fields| {
        fields
            .bool(header.is_durable)
            .optional(header.priority, Writer::ubyte)
            .optional(header.ttl_ms.and_then(|ms| u32::try_from(ms).ok()), Writer::uint)
            .bool(!format.is_redelivered)
            .uint(format.delivery_count);
    });
}

/// Writes the sections of a message that was published over AMQP 1.0.
fn put_original(message: Egress<'_>, format: DeliveryFormat, sections: &Sections<'_>, out: &mut BytesMut) {
    if format.is_annotated {
        Writer::new(out).described(descriptor::MESSAGE_ANNOTATIONS).map(|map| {
            put_server_annotations(message.envelope, format, map);
            for (key, item) in sections.annotations.value.entries() {
                if !key.value.text().is_some_and(|name| is_replaced(name, message.envelope, format)) {
                    map.copy(key).copy(item);
                }
            }
        });
    } else {
        out.extend_from_slice(sections.annotations.encoded);
    }
    // Consumers trust `user-id`, so only the envelope's is passed on.
    sections.put_property_list(message.envelope.publisher.as_deref(), out);
    out.extend_from_slice(sections.application_properties.encoded);
}

/// Writes the sections of any other message, from the properties that an AMQP 0-9-1 consumer would get.
fn put_converted(message: Egress<'_>, format: DeliveryFormat, out: &mut BytesMut) -> Form {
    let mut encoded = BytesMut::new();
    if message.frame.attr_count() > 0 {
        let event_prefixes: &[&str] = if is_foreign_event(message.frame) { &[EVENT_PREFIX] } else { &[] };
        let changes = Changes { event_prefixes, is_converted: format.is_converted, ..Changes::default() };
        put_properties(message, changes, &mut encoded);
    }
    let properties = Properties::parse(&encoded).unwrap_or_default();
    let headers = || {
        let entries = properties.headers.into_iter().flat_map(|table| table.iter());
        entries.filter_map(|entry| Some((std::str::from_utf8(entry.key).ok()?, entry.value)))
    };
    let is_annotation = |name: &str| name.starts_with("x-") && name.is_ascii();
    let kind = text(properties.kind);

    Writer::new(out).described_map(descriptor::MESSAGE_ANNOTATIONS, |map| {
        if format.is_annotated {
            put_server_annotations(message.envelope, format, map);
        }
        if let Some(kind) = kind.filter(|kind| *kind != ENCODED_TYPE) {
            map.symbol(X_BASIC_TYPE).string(kind);
        }
        for (name, value) in headers() {
            let is_taken = is_replaced(name, message.envelope, format) || matches!(name, X_BASIC_TYPE | X_CC);
            if name == "CC" {
                put_field(map.symbol(X_CC), value);
            } else if is_annotation(name) && !is_taken {
                put_field(map.symbol(name), value);
            }
        }
    });
    if !encoded.is_empty() {
        put_property_list(&properties, out);
    }
    // The standard allows only simple values here.
    let is_simple =
        |value: &codec::Value<'_>| !matches!(value, codec::Value::Array(_) | codec::Value::Table(_));
    Writer::new(out).described_map(descriptor::APPLICATION_PROPERTIES, |map| {
        for (name, value) in headers().filter(|(name, value)| !is_annotation(name) && is_simple(value)) {
            put_field(map.string(name), value);
        }
    });
    if kind == Some(ENCODED_TYPE) { Form::Encoded } else { Form::Data }
}

fn put_property_list(properties: &Properties<'_>, out: &mut BytesMut) {
    let symbol = |short| text(short).filter(|text| text.is_ascii());
    let reply_to = text(properties.reply_to).map(address::of_queue);
    Writer::new(out).described(descriptor::PROPERTIES).list(|fields| {
        put_id(fields, properties.message_id);
        fields.optional(properties.user_id.map(|user| user.0), Writer::binary);
        // `to` and `subject`.
        fields.null().null().optional(reply_to.as_deref(), Writer::string);
        put_id(fields, properties.correlation_id);
        fields
            .optional(symbol(properties.content_type), Writer::symbol)
            .optional(symbol(properties.content_encoding), Writer::symbol)
            .null()
            .optional(properties.timestamp.map(|seconds| seconds.saturating_mul(1000)), Writer::timestamp)
            .optional(text(properties.app_id), Writer::string);
    });
}

/// Restores a UUID, so that a reply from another protocol matches its request.
fn put_id(fields: &mut Writer<'_>, id: Option<Short<'_>>) {
    let uuid = text(id).filter(|id| id.starts_with("urn:uuid:")).and_then(|id| Uuid::try_parse(id).ok());
    match (uuid, text(id)) {
        (Some(uuid), _) => fields.fixed(0x98, uuid.as_bytes()),
        (None, Some(text)) => fields.string(text),
        (None, None) => fields.optional(id.map(|id| id.0), Writer::binary),
    };
}

fn text(short: Option<Short<'_>>) -> Option<&str> {
    std::str::from_utf8(short?.0).ok()
}

/// Returns whether the server writes an annotation of this name.
fn is_replaced(name: &str, envelope: &Envelope, format: DeliveryFormat) -> bool {
    match name {
        "x-exchange" | "x-routing-key" => true,
        "x-stream-offset" => format.stream_offset.is_some(),
        _ if annotations::replaces(envelope, name.as_bytes()) => true,
        _ => !envelope.deaths.is_empty() && (name == "x-opt-deaths" || deaths::is_header(name.as_bytes())),
    }
}

fn put_server_annotations(envelope: &Envelope, format: DeliveryFormat, map: &mut Writer<'_>) {
    map.symbol("x-exchange").string(&envelope.exchange);
    map.symbol("x-routing-key").string(envelope.key());
    if let Some(offset) = format.stream_offset {
        map.symbol("x-stream-offset").long(i64::try_from(offset).unwrap_or(i64::MAX));
    }
    for (name, item) in annotations::entries(envelope) {
        map.symbol(name).copy(item);
    }
    let Some((first, last)) = Death::first(&envelope.deaths).zip(envelope.deaths.first()) else { return };
    map.symbol("x-opt-deaths").maps(&envelope.deaths, |entry, death| {
        entry.symbol("queue").string(&death.queue);
        entry.symbol("reason").symbol(death.reason.as_str());
        entry.symbol("count").ulong(death.count);
        entry.symbol("first-time").timestamp(death.time_ms);
        // Only the newest entry's last time is known.
        let is_newest = std::ptr::eq(death, last);
        entry.symbol("last-time").timestamp(death.time_ms.max(if is_newest { envelope.time_ms } else { 0 }));
        entry.symbol("exchange").string(&death.exchange);
        // Further keys may be those of `BCC`, which must stay hidden.
        entry.symbol("routing-keys").strings(death.keys.first().map(|key| key.as_str()));
        if let Some(ttl_ms) = death.ttl_ms.and_then(|ms| u32::try_from(ms).ok()) {
            entry.symbol("ttl").uint(ttl_ms);
        }
    });
    for (which, death) in [("first", first), ("last", last)] {
        map.symbol(&format!("x-{which}-death-reason")).string(death.reason.as_str());
        map.symbol(&format!("x-{which}-death-queue")).string(&death.queue);
        map.symbol(&format!("x-{which}-death-exchange")).string(&death.exchange);
    }
}

/// Starts the body, and returns its remaining bytes. A layer may have changed the data, which then is sent as `data`.
fn put_body(form: Form, data: Bytes, out: &mut BytesMut) -> Bytes {
    let is_body = || Sections::parse(&data).is_ok_and(|sections| sections.body.encoded.len() == data.len());
    let mut writer = Writer::new(out);
    match form {
        Form::Encoded if !data.is_empty() && is_body() => &mut writer,
        Form::String if std::str::from_utf8(&data).is_ok() => {
            writer.described(descriptor::VALUE).string_prefix(data.len())
        }
        Form::Binary => writer.described(descriptor::VALUE).binary_prefix(data.len()),
        Form::Null if data.is_empty() => writer.described(descriptor::VALUE).null(),
        _ => writer.described(descriptor::DATA).binary_prefix(data.len()),
    };
    data
}

/// Splits the data into sections of the given sizes. The last one takes whatever remains.
fn put_data_sections<'a>(
    sizes: impl Iterator<Item = Value<'a>>,
    mut data: Bytes,
    out: &mut BytesMut,
) -> Bytes {
    let mut sizes = sizes.peekable();
    while let Some(Value::Unsigned(size)) = sizes.next()
        && sizes.peek().is_some()
    {
        let part = data.split_to(data.len().min(size as usize));
        Writer::new(out).described(descriptor::DATA).binary(&part);
    }
    put_body(Form::Data, data, out)
}
