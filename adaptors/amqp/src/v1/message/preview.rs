//! Shows the message inspector the sections that an AMQP 1.0 consumer receives.

use std::borrow::Cow;

use bytes::BytesMut;
use framegate_adaptor_api::adaptor::Preview;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, WireMessage};

use super::delivery::DeliveryFormat;
use super::sections::Sections;
use super::values::to_json;
use crate::representation::Representation;
use crate::v1::codec::Value;

/// The inspector would cut a longer value.
const VALUE_BYTES_MAX: usize = 16 * 1024;

const PROPERTY_NAMES: [&str; 13] = [
    "message-id",
    "user-id",
    "to",
    "subject",
    "reply-to",
    "correlation-id",
    "content-type",
    "content-encoding",
    "absolute-expiry-time",
    "creation-time",
    "group-id",
    "group-sequence",
    "reply-to-group-id",
];

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let frame = Representation::default().convert(converter, message);
    let mut format = DeliveryFormat {
        is_annotated: true,
        is_converted: matches!(frame, Cow::Owned(_)),
        ..DeliveryFormat::default()
    };
    let mut head = BytesMut::new();
    let body = adaptor.encode(Egress { frame: &frame, ..message }, &mut format, &mut head)?;

    let encoded = [&head[..], &body].concat();
    let sections = Sections::parse(&encoded).unwrap_or_default();
    let mut fields = vec![("durable".to_owned(), sections.header.is_durable.to_string())];
    if let Value::List(items) = sections.property_list.value {
        let present = PROPERTY_NAMES.into_iter().zip(items).filter(|(_, item)| item.value != Value::Null);
        fields.extend(present.map(|(name, item)| (name.to_owned(), text(item.value))));
    }
    let maps = [
        ("message-annotations", sections.annotations),
        ("application-properties", sections.application_properties),
    ];
    for (name, section) in maps {
        let entries = section.value.entries();
        fields.extend(entries.map(|(key, item)| (format!("{name}.{}", text(key.value)), text(item.value))));
    }
    let mut preview = Preview::new(WireMessage { head: head.freeze(), body });
    preview.fields = fields;
    Ok(preview)
}

fn text(value: Value<'_>) -> String {
    if let Some(text) = value.text() {
        return text.to_owned();
    }
    let json = to_json(value, VALUE_BYTES_MAX).unwrap_or_else(|| "…".to_owned());
    serde_json::from_str(&json).unwrap_or(json)
}
