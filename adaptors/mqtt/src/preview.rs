//! Shows the message inspector the topic, QoS, properties and payload that a 5.0 subscriber receives.

use framegate_adaptor_api::adaptor::Preview;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor};

use crate::adaptor::{Head, convert_foreign};
use crate::codec::property::{self, Property, Value};
use crate::topic;

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let key = message.envelope.keys.iter().find(|key| topic::has_name(key));
    let frame = &convert_foreign(converter, message.frame);
    let wire = adaptor.to_wire(Egress { frame, ..message })?;
    let head =
        Head::parse(&wire.head).map_err(|fault| AdaptError::Undeliverable { reason: fault.message })?;
    // The head has a layout of this crate, which no client sees.
    let mut preview = Preview::from_body(wire.body);
    preview.fields.extend(key.map(|key| ("topic".to_owned(), topic::swapped(key))));
    preview.fields.push(("qos".to_owned(), head.qos.to_string()));
    preview.fields.extend(head.properties.iter().map(field));
    Ok(preview)
}

fn field(Property { id, value, .. }: Property<'_>) -> (String, String) {
    let name = match id {
        property::PAYLOAD_FORMAT => "payload_format_indicator",
        property::MESSAGE_EXPIRY => "message_expiry_interval",
        property::CONTENT_TYPE => "content_type",
        property::RESPONSE_TOPIC => "response_topic",
        property::CORRELATION_DATA => "correlation_data",
        _ => "user_properties",
    };
    match value {
        Value::Number(number) => (name.to_owned(), number.to_string()),
        Value::Text(text) => (name.to_owned(), text.to_owned()),
        Value::Binary(bytes) => (name.to_owned(), bytes.escape_ascii().to_string()),
        Value::Pair(key, text) => (format!("{name}.{key}"), text.to_owned()),
    }
}
