//! Shows the message inspector the properties and the body that an AMQP consumer receives.

use std::borrow::Cow;

use bytes::BytesMut;
use framegate_adaptor_api::adaptor::Preview;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, WireMessage};

use super::tables::list_properties;
use crate::adaptor::DeliveryFormat;
use crate::codec::{Properties, Value};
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
    for (name, value) in list_properties(&Properties::parse(&head).unwrap_or_default()) {
        match value {
            Value::Table(table) => {
                for entry in table.iter() {
                    fields
                        .push((format!("{name}.{}", String::from_utf8_lossy(entry.key)), text(entry.value)));
                }
            }
            value => fields.push((name.to_owned(), text(value))),
        }
    }
    let mut preview = Preview::new(WireMessage { head: head.freeze(), body });
    preview.fields = fields;
    Ok(preview)
}

fn text(value: Value<'_>) -> String {
    match value {
        Value::Str(bytes) | Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => serde_json::to_string(&other).unwrap_or_default(),
    }
}
