//! The `amqp10` adaptor.
//!
//! The properties of AMQP 0-9-1 stand between a 1.0 message and everything else. A published message is converted to
//! them, so that the same rules find its attributes, keys and delay. A message of another protocol is converted from
//! them. A 1.0 consumer of a 1.0 message gets the publisher's own sections, which the private attribute keeps.
//!
//! | Body | The frame's data |
//! |---|---|
//! | `data` sections | Their bytes, joined |
//! | An `amqp-value` that is a string or binary | Its bytes |
//! | Any other `amqp-value`, or `amqp-sequence` sections | Their encoding, with the `type` `amqp-1.0` |

mod delivery;
mod preview;
mod properties;
mod sections;
mod stored;
mod values;

use std::any::Any;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::encode_with_to_wire;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};
use framegate_frame::{Limits, Private};

pub(super) use self::delivery::DeliveryFormat;
pub(crate) use self::preview::render;
pub(crate) use self::properties::legacy_properties;
pub(super) use self::sections::Sections;
use self::stored::Form;
pub(crate) use self::stored::{filter, read_headers, replace_user};
pub(super) use self::values::{put_json, to_json, to_table};
use crate::adaptor::DecodeContext;
use crate::codec::{Properties, Short};
use crate::incoming::Incoming;

/// Name of the adaptor; its private attribute is `~amqp10`.
pub(crate) const ADAPTOR: &str = "amqp10";

/// Converts AMQP 1.0 messages. The head and the body together are the encoded sections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Amqp10;

impl FrameAdaptor for Amqp10 {
    fn name(&self) -> &'static str {
        ADAPTOR
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.decode(WireRef::new(&message.head, &message.body))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let mut head = BytesMut::new();
        let body = delivery::put(message, DeliveryFormat::default(), &mut head);
        Ok(WireMessage { head: head.freeze(), body })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        let joined = (!message.head.is_empty()).then(|| [message.head, message.body].concat());
        let sections = Sections::parse(joined.as_deref().unwrap_or(message.body))
            .map_err(|error| AdaptError::invalid("message", error.description))?;
        let (form, data) = stored::split_body(&sections.body);
        let private = stored::encode(&sections, form);
        let context = message.context::<DecodeContext>();
        let limits = context.map_or(&Limits::GATEWAY, |context| &context.limits);
        // The frame would refuse this too, but only after the conversion.
        if let Some(bytes) =
            private.as_ref().map(BytesMut::len).filter(|bytes| *bytes > limits.value_bytes_max)
        {
            let max = limits.value_bytes_max;
            let reason = format!("the properties and annotations have {bytes} bytes, but the limit is {max}");
            return Err(AdaptError::invalid("message", reason));
        }

        let mut encoded = BytesMut::new();
        properties::put(&sections, form, None, &mut encoded);
        let properties = Properties::parse(&encoded)
            .map_err(|error| AdaptError::invalid("properties", error.to_string()))?;
        let default_type = || (form == Form::String).then(|| Short::text(type_of_text(&data)));
        let properties =
            Properties { content_type: properties.content_type.or_else(default_type), ..properties };
        let incoming = Incoming::new(&properties, &encoded, None, context.map(|context| &context.state))?;
        let private = private.as_deref().map(|bytes| Private::bytes(ADAPTOR, bytes));
        let mut partial = incoming.begin_as(private, data.len(), limits)?;
        partial.push(&data)?;
        self.finish_decode(partial)
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        match format.downcast_ref::<DeliveryFormat>() {
            Some(format) => Ok(delivery::put(message, *format, out)),
            None => encode_with_to_wire(self, message, format, out),
        }
    }
}

/// Returns the content type of a string that has none, so that other protocols do not take it for binary data.
fn type_of_text(text: &[u8]) -> &'static str {
    let is_json = matches!(text.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok();
    if is_json { "application/json" } else { "text/plain; charset=utf-8" }
}
