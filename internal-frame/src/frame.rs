//! The immutable, validated frame.

use std::fmt;

use bytes::Bytes;

use crate::attrs::{Attrs, text};
use crate::kind::{Flags, FrameKind};
use crate::layout::{HEADER_BYTES, Header, RawAttribute};
use crate::name_index::NameIndex;
use crate::names::PRIVATE_PREFIX;

/// A message in framegate's protocol-independent format: an immutable buffer that is validated once.
///
/// Clones share the buffer. The first clone of a newly built frame allocates a 24-byte reference count.
/// Equality compares the encoded bytes.
///
/// # Examples
///
/// ```
/// use framegate_frame::{Frame, FrameKind, Limits};
///
/// let frame = Frame::build(FrameKind::Event, [("id", "1")], b"hello", &Limits::GATEWAY)?;
/// let parsed = Frame::parse(frame.into_bytes(), &Limits::GATEWAY)?;
/// assert_eq!(parsed.attr("id"), Some("1"));
/// assert_eq!(parsed.data(), b"hello");
/// # Ok::<(), framegate_frame::FrameError>(())
/// ```
#[derive(Clone)]
pub struct Frame {
    bytes: Bytes,
    names: NameIndex,
    data_start: u32,
    seq: i32,
    count: u16,
    kind: FrameKind,
    flags: Flags,
    /// Whether the buffer is known to hold nothing but this frame.
    is_detached: bool,
}

impl Frame {
    /// Wraps validated bytes with their header and name index.
    #[inline]
    pub(crate) fn from_parts(bytes: Bytes, header: Header, names: NameIndex, is_detached: bool) -> Self {
        let Header { kind, flags, seq, count, data_bytes } = header;
        let data_start = bytes.len() as u32 - data_bytes;
        Self { bytes, names, data_start, seq, count, kind, flags, is_detached }
    }

    /// Returns the message type.
    #[inline]
    pub fn kind(&self) -> FrameKind {
        self.kind
    }

    /// Returns the header flags, including reserved bits.
    #[inline]
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// Returns a chunk's sequence number. It is normally 0 for other kinds.
    #[inline]
    pub fn seq(&self) -> i32 {
        self.seq
    }

    /// Returns the value of an attribute. If the name is duplicated, the last value wins.
    ///
    /// A small index lets most lookups inspect at most one attribute. It does not depend on canonical order,
    /// which other implementations may not use.
    #[inline]
    pub fn attr(&self, name: &str) -> Option<&str> {
        self.names.find(self.area(), name.as_bytes()).map(text)
    }

    /// Returns whether an attribute has this value. It is cheaper than comparing the result of [`Frame::attr`].
    #[inline]
    pub fn has_attr(&self, name: &str, value: &str) -> bool {
        self.names.find(self.area(), name.as_bytes()) == Some(value.as_bytes())
    }

    /// Iterates over all attributes in wire order, including duplicates and the private attribute.
    #[inline]
    pub fn attrs(&self) -> Attrs<'_> {
        Attrs::new(self.area(), self.count)
    }

    /// Returns the number of attributes, which is at most 1024.
    #[inline]
    pub fn attr_count(&self) -> usize {
        self.count.into()
    }

    /// Returns the private attribute as `(adaptor, escaped)`, if the first attribute is named `~<adaptor>`.
    /// Decode the value with [`unescape_bytes`](crate::unescape_bytes).
    #[inline]
    pub fn private(&self) -> Option<(&str, &str)> {
        let first = RawAttribute::split(self.area())?;
        if first.name.first() != Some(&(PRIVATE_PREFIX as u8)) {
            return None;
        }
        let adaptor = text(first.name).strip_prefix(PRIVATE_PREFIX)?;
        Some((adaptor, text(first.value)))
    }

    /// Returns the payload.
    #[inline]
    pub fn data(&self) -> &[u8] {
        self.bytes.get(self.data_start as usize..).unwrap_or_default()
    }

    /// Returns the payload as `Bytes` that share the frame's buffer.
    #[inline]
    pub fn data_bytes(&self) -> Bytes {
        self.bytes.slice(self.data_start as usize..)
    }

    /// Returns the encoded frame, as it is stored and sent to peers.
    #[inline]
    pub fn as_bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Converts the frame into its encoded bytes.
    #[inline]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Copies the frame if it may be a slice of a larger buffer, which it would keep alive.
    #[inline]
    #[must_use]
    pub fn into_detached(mut self) -> Self {
        if !self.is_detached {
            self.bytes = Bytes::copy_from_slice(&self.bytes);
            self.is_detached = true;
        }
        self
    }

    /// Returns the encoded attributes, which lie between the header and the data.
    #[inline(always)]
    pub(crate) fn area(&self) -> &[u8] {
        self.bytes.get(HEADER_BYTES..self.data_start as usize).unwrap_or_default()
    }
}

impl PartialEq for Frame {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Frame {}

/// Omits attribute values and data, which may be large or confidential.
impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frame")
            .field("kind", &self.kind)
            .field("flags", &self.flags.bits())
            .field("seq", &self.seq)
            .field("names", &self.attrs().map(|(name, _)| name).collect::<Vec<_>>())
            .field("data_bytes", &self.data().len())
            .finish()
    }
}
