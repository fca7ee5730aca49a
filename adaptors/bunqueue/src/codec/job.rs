//! Converts job payloads through the registered [`FrameAdaptor`].

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::payload::{Accept, Converter};
use framegate_adaptor_api::{AdaptError, FrameAdaptor, ServerState, WireRef};
use framegate_broker::{HeaderTable, JobInfo};
use framegate_frame::Frame;

use super::attributes::Attributes;
use crate::adaptor::{ADAPTOR, DataFormat, join_value, wire_fields};
use crate::commands::Fields;
use crate::settings::Settings;

/// One client's handle to the adaptor.
#[derive(Clone)]
pub(crate) struct JobCodec {
    adaptor: Arc<dyn FrameAdaptor>,
    state: ServerState,
    converter: Converter,
    headers: Arc<HeaderTable>,
    /// The member of object data that receives the attributes of a message.
    pub(crate) attributes_key: Option<Arc<str>>,
    /// The representation that the client last asked for in a pull.
    pub(crate) accept: Accept,
    /// Whether the client expects a job's name inside its data, as in protocol version 2.
    pub(crate) is_legacy: bool,
}

impl JobCodec {
    pub(crate) fn new(adaptors: &Adaptors, state: &ServerState) -> Self {
        Self {
            adaptor: adaptors.resolve(ADAPTOR),
            state: state.clone(),
            converter: adaptors.converter().clone(),
            headers: Arc::new(adaptors.headers().clone()),
            attributes_key: None,
            accept: Accept::Default,
            is_legacy: false,
        }
    }

    /// Applies the protocol's configuration section, which was validated at startup.
    pub(crate) fn configured(self, section: &serde_json::Value) -> Self {
        Self {
            attributes_key: Settings::read(section).unwrap_or_default().attributes_key.map(Arc::from),
            ..self
        }
    }

    /// Returns the frame from which a job's name and attributes are read. For a message from another
    /// protocol, this may be the structured CloudEvent in its data.
    pub(crate) fn message<'a>(&self, info: &'a JobInfo) -> Cow<'a, Frame> {
        // `is_plain_message` marks a job that was published as a plain message.
        if info.job.is_plain_message && self.converter.wants_json(self.accept) {
            self.converter.unwrap_event(&info.frame)
        } else {
            Cow::Borrowed(&info.frame)
        }
    }

    pub(crate) fn attributes(&self, message: &Frame) -> Attributes {
        Attributes::of(message, &self.headers)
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

    /// Returns a job's data as one MessagePack value, or no bytes for `undefined`. Fails only if an `AdaptorLayer`
    /// refuses the job.
    pub(crate) fn data(&self, frame: &Frame) -> Result<Bytes, AdaptError> {
        self.data_parts(frame).map(|(header, body)| join_value(&header, body))
    }

    /// Like `data`, but returns a header and a body, so that the body can share the frame's memory.
    pub(crate) fn data_parts(&self, frame: &Frame) -> Result<(BytesMut, Bytes), AdaptError> {
        let mut format =
            DataFormat { converter: self.converter.clone(), accept: self.accept, header: BytesMut::new() };
        let body = self.adaptor.encode_data(frame, &mut format)?;
        Ok((format.header, body))
    }
}
