//! Typed calls to the registry's adaptors. Every message to or from the broker passes through here.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::payload::{self, Accept};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireField, WireMessage, WireRef};
use framegate_broker::{Delivery, Envelope, HeaderTable, Origin};
use framegate_frame::{Frame, names};

use crate::adaptor::{self, BareMessage, BinaryFrame, LiteMessage, StreamEvent};
use crate::dead_letter;
use crate::format::{Format, mark_as_cloudevent};
use crate::limits::UNSHARED_BYTES_MAX;
use crate::streaming::chunk::Chunk;

#[derive(Clone)]
pub(crate) struct Converter {
    mesh: Arc<dyn FrameAdaptor>,
    /// Absent in a build without CloudEvents, which delivers everything as a MeshMessage.
    cloudevents: Option<Arc<dyn FrameAdaptor>>,
    pub(crate) headers: HeaderTable,
    pub(crate) payloads: payload::Converter,
    accept: Accept,
    has_layers: bool,
}

impl Converter {
    pub(crate) fn new(adaptors: &Adaptors) -> Self {
        Self {
            mesh: adaptors.resolve(adaptor::NAME),
            cloudevents: adaptors.get("cloudevents").cloned(),
            headers: adaptors.headers().clone(),
            payloads: adaptors.converter().clone(),
            accept: Accept::Default,
            has_layers: adaptors.has_layers(),
        }
    }

    /// Returns the converter for a consumer.
    pub(crate) fn with_accept(&self, accept: Accept) -> Self {
        Self { accept, ..self.clone() }
    }

    pub(crate) fn wants_json(&self) -> bool {
        self.payloads.wants_json(self.accept)
    }

    /// Returns the frame as the consumer receives it in `format`.
    pub(crate) fn convert<'f>(&self, format: Format, frame: &'f Frame) -> Cow<'f, Frame> {
        let accept = self.accept_for(format, frame);
        match format {
            Format::Mesh => self.payloads.convert(frame, accept),
            Format::CloudEvents => self.payloads.to_event(frame, accept),
        }
    }

    /// Returns the key under which broadcast subscribers share the encoding of `frame`.
    pub(crate) fn cache_key(&self, format: Format, frame: &Frame) -> &'static str {
        format.cache_key(self.payloads.wants_json(self.accept_for(format, frame)))
    }

    /// The server's preference for JSON does not change a MeshMessage that is delivered as one.
    fn accept_for(&self, format: Format, frame: &Frame) -> Accept {
        match (self.accept, format, Format::of_origin(frame)) {
            (Accept::Default, Format::Mesh, Format::Mesh) => Accept::Original,
            (accept, ..) => accept,
        }
    }

    /// Decodes a message body. `seq` becomes the ID of a MeshMessage.
    pub(crate) fn decode(&self, format: Format, body: &[u8], seq: &str) -> Result<Inbound, String> {
        let result = match format {
            Format::Mesh => {
                self.mesh.decode(WireRef::new(b"", body).with_fields(&[("seq", WireField::Text(seq))]))
            }
            Format::CloudEvents => self
                .decode_cloudevent(WireMessage { head: Bytes::copy_from_slice(body), body: Bytes::new() })
                .map(|inbound| Inbound { frame: mark_as_cloudevent(inbound.frame), ..inbound }),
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
        let message =
            Egress { envelope, frame: &self.convert(format, frame), origin, headers: &self.headers };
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

    /// Encodes a CloudEvent in two parts. The second is empty unless the data is large, and is then shared.
    pub(crate) fn encode_split(&self, delivery: &Delivery) -> Result<[Bytes; 2], AdaptError> {
        self.encode_event(&delivery.envelope, &delivery.frame, &delivery.origin)
    }

    /// Like [`Self::encode_split`], for an event that is read without a delivery.
    pub(crate) fn encode_event(
        &self,
        envelope: &Envelope,
        frame: &Frame,
        origin: &Origin,
    ) -> Result<[Bytes; 2], AdaptError> {
        let is_large = frame.data().len() > UNSHARED_BYTES_MAX;
        let Some(adaptor) = self.cloudevents.as_ref().filter(|_| is_large) else {
            return Ok([self.encode(Format::CloudEvents, envelope, frame, origin)?, Bytes::new()]);
        };
        let frame = &self.convert(Format::CloudEvents, frame);
        let message = Egress { envelope, frame, origin, headers: &self.headers };
        let mut head = BytesMut::new();
        let tail = adaptor.encode(message, &mut self.payloads.clone(), &mut head)?;
        Ok([dead_letter::add(head.freeze(), envelope), tail])
    }

    /// Returns the result of `encode`, which consumers of the same stored `frame` share. With layers they do not,
    /// because a layer may give each queue different data.
    pub(crate) fn share_data(
        &self,
        frame: &Frame,
        format: &'static str,
        encode: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Bytes> {
        if self.has_layers {
            encode()
        } else {
            self.payloads.encode_shared(&frame.data_bytes(), format, encode)
        }
    }

    /// Encodes a stream request or chunk as a CloudEvent whose data holds its fields.
    pub(crate) fn encode_stream_frame(&self, frame: &Frame) -> Result<Bytes, AdaptError> {
        self.mesh.encode_data(frame, &mut StreamEvent)
    }

    /// Returns the bare data of a CloudEvent.
    pub(crate) fn event_data(&self, event: &Frame) -> Result<Bytes, AdaptError> {
        self.cloudevents.as_ref().unwrap_or(&self.mesh).encode_data(event, &mut ())
    }

    pub(crate) fn encode_binary(&self, frame: &Frame) -> Result<Bytes, AdaptError> {
        self.mesh.encode_data(frame, &mut BinaryFrame)
    }

    /// Returns `None` if the frame is not a stream chunk. A chunk that a layer refuses becomes an error, which
    /// ends its stream.
    pub(crate) fn to_chunk(&self, frame: &Frame) -> Option<Chunk> {
        let mut chunk = None;
        match self.mesh.encode_data(frame, &mut chunk) {
            Ok(_) => chunk,
            Err(_) => {
                Chunk::from_frame(frame).map(|refused| Chunk::failed(&refused.session_id, "chunks were lost"))
            }
        }
    }
}

/// Parses an optional `accept` value. The error is the description to send to the client.
pub(crate) fn parse_accept(text: Option<&str>) -> Result<Accept, String> {
    text.map_or(Ok(Accept::Default), str::parse).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    #[test]
    fn large_data_is_shared_only_without_layers() {
        let frame =
            Frame::build(FrameKind::Event, [("id", "1")], &vec![0; 1 << 20], &Limits::GATEWAY).unwrap();
        for (has_layers, expected) in [(false, "clear"), (true, "masked")] {
            let converter = Converter { has_layers, ..Converter::new(&Adaptors::collect().unwrap()) };
            let [_held, second] =
                ["clear", "masked"].map(|text| converter.share_data(&frame, "test", || Some(text.into())));
            assert_eq!(second.unwrap(), expected);
        }
    }
}
