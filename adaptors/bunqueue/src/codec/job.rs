//! Converts job payloads through the registered [`FrameAdaptor`].

use std::any::Any;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{AdaptError, Adaptors, FrameAdaptor, ServerState, WireRef};
use framegate_frame::Frame;

use super::put_bytes;
use crate::adaptor::{ADAPTOR, SeparateHeader, wire_fields};
use crate::commands::Fields;

/// One client's handle to the adaptor.
#[derive(Clone)]
pub(crate) struct JobCodec {
    adaptor: Arc<dyn FrameAdaptor>,
    state: ServerState,
    /// Whether the client expects a job's name inside its data, as in protocol version 2.
    pub(crate) is_legacy: bool,
}

impl JobCodec {
    pub(crate) fn new(adaptors: &Adaptors) -> Self {
        Self { adaptor: adaptors.resolve(ADAPTOR), state: adaptors.state().clone(), is_legacy: false }
    }

    pub(crate) fn server_state(&self) -> &ServerState {
        &self.state
    }

    /// Builds the frame of a job that has already been validated.
    pub(crate) fn frame(
        &self,
        name: &str,
        data: &[u8],
        options: &Fields<'_>,
        name_in_data: bool,
    ) -> Result<Frame, AdaptError> {
        let fields = wire_fields(name, options, name_in_data);
        Ok(self.adaptor.decode(WireRef::new(&[], data).with_fields(&fields))?.frame)
    }

    /// Returns a job's data as one MessagePack value, or no bytes for `undefined`.
    pub(crate) fn data(&self, frame: &Frame) -> Bytes {
        self.encode(frame, &mut ())
    }

    /// Like `data`, but returns a header and a body, so that the body can share the frame's memory.
    pub(crate) fn data_parts(&self, frame: &Frame) -> (BytesMut, Bytes) {
        let mut header = SeparateHeader::default();
        let body = self.encode(frame, &mut header);
        (header.0, body)
    }

    fn encode(&self, frame: &Frame, format: &mut dyn Any) -> Bytes {
        // Only an adaptor layer can fail. Omitting the data would let a worker complete a job without it.
        self.adaptor.encode_data(frame, format).unwrap_or_else(|error| {
            tracing::error!(%error, "failed to convert job data; sending it as binary");
            let mut buffer = BytesMut::new();
            put_bytes(&mut buffer, frame.data());
            buffer.freeze()
        })
    }
}
