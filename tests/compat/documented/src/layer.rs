//! An `AdaptorLayer` that refuses one payload. The manual of 0.1.4 names the type without an example.

use std::any::Any;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::frame::Frame;
use framegate_adaptor_api::{
    AdaptError, AdaptorLayer, Egress, FrameAdaptor, Inbound, PartialInbound, WireMessage, WireRef, inventory,
};

inventory::submit! { AdaptorLayer::new("screen", |inner, _state| Arc::new(Screen(inner))) }

struct Screen(Arc<dyn FrameAdaptor>);

fn screen(message: Inbound) -> Result<Inbound, AdaptError> {
    if message.frame.data() == b"spam" {
        return Err(AdaptError::invalid("data", "spam is not welcome"));
    }
    Ok(message)
}

impl FrameAdaptor for Screen {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.0.to_frame(message).and_then(screen)
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        self.0.to_wire(message)
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        self.0.decode(message).and_then(screen)
    }

    fn begin_decode(&self, head: WireRef<'_>, body_len: usize) -> Result<PartialInbound, AdaptError> {
        self.0.begin_decode(head, body_len)
    }

    fn finish_decode(&self, partial: PartialInbound) -> Result<Inbound, AdaptError> {
        self.0.finish_decode(partial).and_then(screen)
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        self.0.encode(message, format, out)
    }

    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        self.0.encode_data(frame, format)
    }
}

#[tokio::test]
async fn the_layer_sees_the_messages_of_a_bundled_protocol() {
    assert_eq!(crate::authenticator::publish("backend", "spam").await, "HTTP/1.1 400 Bad Request");
}
