//! Shows how an adaptor would deliver a message, for the message inspector.

use bytes::Bytes;

use super::adaptor::{AdaptError, Egress, FrameAdaptor, WireMessage};
use super::registry::Adaptors;
use super::table;
use crate::payload::Accept;

/// A message as a consumer without options would receive it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Preview {
    /// The encoded message.
    pub message: WireMessage,
    /// Names and values that explain the binary parts of the message to a person.
    pub fields: Vec<(String, String)>,
}

impl Preview {
    /// Creates a preview without fields.
    #[must_use]
    pub fn new(message: WireMessage) -> Self {
        Self { message, fields: Vec::new() }
    }

    /// Creates a preview of a message that has no separate head.
    #[must_use]
    pub fn from_body(body: Bytes) -> Self {
        Self::new(WireMessage { head: Bytes::new(), body })
    }
}

impl Adaptors {
    /// Returns how `adaptor` would deliver a stored message.
    ///
    /// # Errors
    /// `Undeliverable` if the protocol cannot represent the message.
    pub fn preview(&self, adaptor: &dyn FrameAdaptor, message: Egress<'_>) -> Result<Preview, AdaptError> {
        let entry = table::adaptors().find(|entry| entry.name == adaptor.name());
        match entry.and_then(|entry| entry.preview) {
            Some(render) => render(adaptor, self.converter(), message),
            None => {
                let frame = &self.converter().convert(message.frame, Accept::Default);
                adaptor.to_wire(Egress { frame, ..message }).map(Preview::new)
            }
        }
    }
}
