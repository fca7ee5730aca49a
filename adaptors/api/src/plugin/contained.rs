//! Turns the panic of an [`AdaptorLayer`](crate::AdaptorLayer) into an error for one message.
//!
//! Otherwise it would end the connection or the task, together with the other messages that it holds.

use std::any::Any;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_broker::contain;
use framegate_frame::Frame;

use super::adaptor::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage};
use super::partial::PartialInbound;
use super::wire_ref::WireRef;

const WHAT: &str = "adaptor layer";
const REASON: &str = "a plugin's adaptor layer panicked";

/// Wraps the outermost layer.
pub(super) struct Contained(pub(super) Arc<dyn FrameAdaptor>);

fn inbound<T>(convert: impl FnOnce() -> Result<T, AdaptError>) -> Result<T, AdaptError> {
    contain(WHAT, convert).unwrap_or_else(|| Err(AdaptError::invalid("message", REASON)))
}

fn outbound<T>(convert: impl FnOnce() -> Result<T, AdaptError>) -> Result<T, AdaptError> {
    contain(WHAT, convert).unwrap_or_else(|| Err(AdaptError::Undeliverable { reason: REASON.to_owned() }))
}

impl FrameAdaptor for Contained {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        inbound(|| self.0.to_frame(message))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        outbound(|| self.0.to_wire(message))
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        inbound(|| self.0.decode(message))
    }

    fn begin_decode(&self, head: WireRef<'_>, body_len: usize) -> Result<PartialInbound, AdaptError> {
        inbound(|| self.0.begin_decode(head, body_len))
    }

    fn finish_decode(&self, partial: PartialInbound) -> Result<Inbound, AdaptError> {
        inbound(|| self.0.finish_decode(partial))
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        // The layer may fail after the inner adaptor has written the head.
        let start = out.len();
        outbound(|| self.0.encode(message, format, out)).inspect_err(|_| out.truncate(start))
    }

    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        outbound(|| self.0.encode_data(frame, format))
    }
}
