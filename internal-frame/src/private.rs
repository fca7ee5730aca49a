//! The private attribute, which carries protocol-specific data for the adaptor that created the frame.

use std::borrow::Cow;

use crate::error::FrameError;
use crate::escape::{escape_into, escaped_len, unescape_bytes};

/// A frame's private attribute. It is named `~<adaptor>` and is always the first attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Private<'a> {
    adaptor: &'a str,
    content: Content<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content<'a> {
    Bytes(&'a [u8]),
    Escaped(&'a str),
}

impl<'a> Private<'a> {
    /// Wraps raw bytes, which the builder escapes directly into the frame. `adaptor` excludes the `~`.
    pub fn bytes(adaptor: &'a str, bytes: &'a [u8]) -> Self {
        Self { adaptor, content: Content::Bytes(bytes) }
    }

    /// Wraps an already escaped value, as returned by [`Frame::private`](crate::Frame::private).
    pub fn escaped(adaptor: &'a str, text: &'a str) -> Self {
        Self { adaptor, content: Content::Escaped(text) }
    }

    /// Returns the adaptor's name, without `~`.
    pub fn adaptor(&self) -> &'a str {
        self.adaptor
    }

    /// Returns the unescaped content. Allocates only for an escaped value that is not ASCII.
    ///
    /// # Errors
    /// [`FrameError::Escape`] if the value is not a valid escaped byte string.
    pub fn to_bytes(&self) -> Result<Cow<'a, [u8]>, FrameError> {
        match self.content {
            Content::Bytes(bytes) => Ok(Cow::Borrowed(bytes)),
            Content::Escaped(text) => unescape_bytes(text),
        }
    }

    /// Returns the escaped length.
    pub(crate) fn value_len(&self) -> usize {
        match self.content {
            Content::Bytes(bytes) => escaped_len(bytes),
            Content::Escaped(text) => text.len(),
        }
    }

    /// Appends the value, exactly [`Private::value_len`] bytes.
    pub(crate) fn write_value(&self, out: &mut Vec<u8>) {
        match self.content {
            Content::Bytes(bytes) => escape_into(bytes, out),
            Content::Escaped(text) => out.extend_from_slice(text.as_bytes()),
        }
    }
}
