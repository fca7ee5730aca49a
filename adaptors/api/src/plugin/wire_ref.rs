//! A client's message, borrowed from the session that is reading it.

use std::any::Any;

use bytes::Bytes;

use super::adaptor::{AdaptError, WireMessage};

/// A value that a session has already extracted from a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WireField<'a> {
    /// A string.
    Text(&'a str),
    /// Bytes in the protocol's own encoding.
    Bytes(&'a [u8]),
    /// An integer.
    Number(u64),
    /// A boolean.
    Flag(bool),
    /// No value. Lets optional fields be listed in a fixed-size array.
    Absent,
}

/// The borrowed form of a [`WireMessage`], with the parts that the session has already parsed.
///
/// A protocol's sessions and its adaptor agree on the field names and the context type.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct WireRef<'a> {
    /// Properties, headers or envelope in the protocol's own encoding.
    pub head: &'a [u8],
    /// The payload.
    pub body: &'a [u8],
    /// Parsed values that borrow from the input.
    pub fields: &'a [(&'a str, WireField<'a>)],
    context: Option<&'a dyn Any>,
}

impl<'a> WireRef<'a> {
    /// Creates a message without parsed parts.
    #[must_use]
    #[inline]
    pub fn new(head: &'a [u8], body: &'a [u8]) -> Self {
        Self { head, body, fields: &[], context: None }
    }

    /// Attaches parsed fields.
    #[must_use]
    #[inline]
    pub fn with_fields(self, fields: &'a [(&'a str, WireField<'a>)]) -> Self {
        Self { fields, ..self }
    }

    /// Attaches a typed value, such as a parsed event or the connection's limits.
    #[must_use]
    #[inline]
    pub fn with_context(self, context: &'a dyn Any) -> Self {
        Self { context: Some(context), ..self }
    }

    /// Returns the context if it is a `T`.
    #[must_use]
    pub fn context<T: Any>(&self) -> Option<&'a T> {
        self.context?.downcast_ref()
    }

    /// Returns the field `name` if it is a string.
    #[must_use]
    #[inline]
    pub fn text(&self, name: &str) -> Option<&'a str> {
        if let WireField::Text(text) = self.field(name)? { Some(text) } else { None }
    }

    /// Returns the field `name` if it holds bytes.
    #[must_use]
    #[inline]
    pub fn bytes(&self, name: &str) -> Option<&'a [u8]> {
        if let WireField::Bytes(bytes) = self.field(name)? { Some(bytes) } else { None }
    }

    /// Returns the field `name` if it is an integer.
    #[must_use]
    #[inline]
    pub fn number(&self, name: &str) -> Option<u64> {
        if let WireField::Number(number) = self.field(name)? { Some(number) } else { None }
    }

    /// Returns the field `name` if it is a boolean.
    #[must_use]
    #[inline]
    pub fn flag(&self, name: &str) -> Option<bool> {
        if let WireField::Flag(flag) = self.field(name)? { Some(flag) } else { None }
    }

    #[inline]
    fn field(&self, name: &str) -> Option<WireField<'a>> {
        self.fields.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    /// Copies the head and the body.
    ///
    /// # Errors
    /// `Invalid` if there are fields or a context, because the copy would lose them.
    pub fn to_message(&self) -> Result<WireMessage, AdaptError> {
        if !self.fields.is_empty() || self.context.is_some() {
            return Err(AdaptError::invalid("message", "the adaptor does not support this parsed form"));
        }
        Ok(WireMessage { head: Bytes::copy_from_slice(self.head), body: Bytes::copy_from_slice(self.body) })
    }
}
