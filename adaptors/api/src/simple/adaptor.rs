//! The adaptor of a simple protocol: the body is the frame's data, and text fields are its attributes.

use framegate_frame::{Frame, FrameKind, Limits, is_reserved_from_clients};

use crate::metadata::TOPIC;
use crate::{AdaptError, Egress, FrameAdaptor, Inbound, WireField, WireMessage, WireRef};

pub(super) struct SimpleAdaptor(pub(super) &'static str);

impl FrameAdaptor for SimpleAdaptor {
    fn name(&self) -> &'static str {
        self.0
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.decode(WireRef::new(&message.head, &message.body))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        Ok(WireMessage { body: message.frame.data_bytes(), ..WireMessage::default() })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        if !message.head.is_empty() {
            return Err(AdaptError::invalid("head", "this protocol's messages have none"));
        }
        if let Some((name, _)) = message.fields.iter().find(|(name, _)| is_reserved_from_clients(name)) {
            return Err(AdaptError::invalid("attribute", format!("{name:?} is reserved")));
        }
        // Consumers read `TOPIC` as the server's statement. It is removed rather than refused, because a client
        // may forward an event with all its attributes.
        let attributes = message.fields.iter().filter_map(|(name, value)| match value {
            WireField::Text(text) if *name != TOPIC => Some((*name, *text)),
            _ => None,
        });
        Ok(Inbound::new(Frame::build(FrameKind::Event, attributes, message.body, &Limits::GATEWAY.public())?))
    }
}
