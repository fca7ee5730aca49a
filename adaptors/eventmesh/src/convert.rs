//! Typed calls to the registry's adaptors. Every message to or from the broker passes through here.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{
    AdaptError, Adaptors, Egress, FrameAdaptor, Inbound, WireField, WireMessage, WireRef,
};
use framegate_broker::{Delivery, Envelope, HeaderTable, Origin};
use framegate_frame::{Frame, names};

use crate::adaptor::{self, BareMessage, BinaryFrame, LiteMessage};
use crate::dead_letter;
use crate::format::Format;
use crate::streaming::chunk::Chunk;

#[derive(Clone)]
pub(crate) struct Converter {
    mesh: Arc<dyn FrameAdaptor>,
    /// Absent in a build without CloudEvents, which delivers everything as a MeshMessage.
    cloudevents: Option<Arc<dyn FrameAdaptor>>,
    headers: HeaderTable,
}

impl Converter {
    pub(crate) fn new(adaptors: &Adaptors) -> Self {
        Self {
            mesh: adaptors.resolve(adaptor::NAME),
            cloudevents: adaptors.get("cloudevents").cloned(),
            headers: adaptors.headers().clone(),
        }
    }

    /// Decodes a message body. `seq` becomes the ID of a MeshMessage.
    pub(crate) fn decode(&self, format: Format, body: &[u8], seq: &str) -> Result<Inbound, String> {
        let result = match format {
            Format::Mesh => {
                self.mesh.decode(WireRef::new(b"", body).with_fields(&[("seq", WireField::Text(seq))]))
            }
            Format::CloudEvents => {
                self.decode_cloudevent(WireMessage { head: Bytes::copy_from_slice(body), body: Bytes::new() })
            }
        };
        result.map_err(|error| error.to_string())
    }

    pub(crate) fn decode_cloudevent(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        let unsupported = || AdaptError::invalid("message", "this build does not support CloudEvents");
        let mut inbound = self.cloudevents.as_ref().ok_or_else(unsupported)?.to_frame(message)?;
        if inbound.ttl_ms.is_none() {
            let ttl = inbound.frame.attr("ttl").or_else(|| inbound.frame.attr(names::EMTTL));
            inbound.ttl_ms = ttl.and_then(|ms| ms.trim().parse().ok());
        }
        Ok(inbound)
    }

    pub(crate) fn decode_lite(&self, message: &LiteMessage) -> Result<Frame, AdaptError> {
        Ok(self.mesh.decode(WireRef::default().with_context(message))?.frame)
    }

    pub(crate) fn encode(
        &self,
        format: Format,
        envelope: &Envelope,
        frame: &Frame,
        origin: &Origin,
    ) -> Result<Bytes, AdaptError> {
        let message = Egress { envelope, frame, origin, headers: &self.headers };
        match (format, &self.cloudevents) {
            (Format::CloudEvents, Some(adaptor)) => {
                Ok(dead_letter::add(adaptor.to_wire(message)?.head, envelope))
            }
            _ => self.mesh.encode(message, &mut BareMessage, &mut BytesMut::new()),
        }
    }

    pub(crate) fn encode_delivery(&self, format: Format, delivery: &Delivery) -> Result<Bytes, AdaptError> {
        self.encode(format, &delivery.envelope, &delivery.frame, &delivery.origin)
    }

    pub(crate) fn encode_binary(&self, frame: &Frame) -> Result<Bytes, AdaptError> {
        self.mesh.encode_data(frame, &mut BinaryFrame)
    }

    /// Returns `None` if the frame is not a stream chunk.
    pub(crate) fn to_chunk(&self, frame: &Frame) -> Option<Chunk> {
        let mut chunk = None;
        self.mesh.encode_data(frame, &mut chunk).ok()?;
        chunk
    }
}
