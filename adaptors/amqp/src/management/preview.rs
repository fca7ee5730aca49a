//! Shows the message inspector the properties and the body that an AMQP consumer receives.

use std::borrow::Cow;

use bytes::BytesMut;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Preview, WireMessage};
use serde_json::Value;

use super::tables::properties_to_json;
use crate::adaptor::DeliveryFormat;
use crate::codec::Properties;
use crate::limits::FRAME_BYTES_MAX;
use crate::outgoing::QueueHeaders;

pub(crate) fn render(
    adaptor: &dyn FrameAdaptor,
    converter: &Converter,
    message: Egress<'_>,
) -> Result<Preview, AdaptError> {
    let mut format = DeliveryFormat::new(QueueHeaders::default(), FRAME_BYTES_MAX as usize);
    let frame = format.representation.convert(converter, message);
    format.is_converted = matches!(frame, Cow::Owned(_));
    let mut head = BytesMut::new();
    let body = adaptor.encode(Egress { frame: &frame, ..message }, &mut format, &mut head)?;

    let mut fields = vec![
        ("exchange".to_owned(), message.envelope.exchange.to_string()),
        ("routing_key".to_owned(), message.envelope.key().to_owned()),
    ];
    for (name, value) in properties_to_json(&Properties::parse(&head).unwrap_or_default()) {
        match value {
            Value::Object(table) => {
                fields.extend(table.into_iter().map(|(key, value)| (format!("{name}.{key}"), text(value))));
            }
            value => fields.push((name, text(value))),
        }
    }
    let mut preview = Preview::new(WireMessage { head: head.freeze(), body });
    preview.fields = fields;
    Ok(preview)
}

fn text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}
