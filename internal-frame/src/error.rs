//! Frame errors. They never contain a peer's data, so they are cheap to create and safe to log.

use std::error::Error;
use std::fmt;

use crate::kind::FrameKind;

/// An invalid frame. Offsets and lengths count bytes; offsets start at the first byte of the frame, or of
/// the text for [`FrameError::Escape`].
///
/// Messages contain the phrases that EventMesh clients match on: `frame too short`, `bad frame magic`,
/// `unsupported frame version`, `attribute count`, `data length`, `attribute name length`,
/// `attribute value length`, `buffer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameError {
    /// The input is shorter than a header.
    TooShort {
        /// Header length.
        need: usize,
        /// Input length.
        have: usize,
    },
    /// The frame exceeds the size limit.
    TooLong {
        /// Frame length.
        have: usize,
        /// Maximum length.
        max: usize,
    },
    /// The first byte is not 0xEF.
    Magic {
        /// The byte found.
        found: u8,
    },
    /// The second byte is not 1.
    Version {
        /// The byte found.
        found: u8,
    },
    /// The third byte is not a known message type.
    Kind {
        /// The byte found.
        found: u8,
    },
    /// Too many attributes.
    AttributeCount {
        /// Declared count.
        have: usize,
        /// Maximum count.
        max: usize,
    },
    /// The data exceeds the size limit.
    DataLength {
        /// Declared length.
        have: usize,
        /// Maximum length.
        max: usize,
    },
    /// An attribute's name is too long.
    NameLength {
        /// Offset of the attribute.
        offset: usize,
        /// Declared length.
        have: usize,
        /// Maximum length.
        max: usize,
    },
    /// An attribute's value is too long.
    ValueLength {
        /// Offset of the attribute.
        offset: usize,
        /// Declared length.
        have: usize,
        /// Maximum length.
        max: usize,
    },
    /// A field extends past the end of the frame or into its declared data.
    Truncated {
        /// Offset of the field.
        offset: usize,
        /// Length of the field.
        need: usize,
        /// Bytes available.
        have: usize,
    },
    /// There are extra bytes between the last attribute and the data.
    Trailing {
        /// Offset of the extra bytes.
        offset: usize,
        /// Number of extra bytes.
        have: usize,
    },
    /// A name or value is not UTF-8.
    Utf8 {
        /// Offset of the name or value.
        offset: usize,
    },
    /// Two attributes have the same name (public ingest only).
    DuplicateName {
        /// Offset of one of the attributes.
        offset: usize,
    },
    /// An attribute has no name (public ingest only).
    EmptyName {
        /// Offset of the attribute.
        offset: usize,
    },
    /// A builder got more or fewer data bytes than were announced.
    DataMismatch {
        /// Declared length.
        need: usize,
        /// Bytes pushed, including the rejected fragment.
        have: usize,
    },
    /// The attributes given to a builder changed between its two passes over them.
    UnstableAttributes,
    /// The frame's kind does not match the requested view.
    WrongKind {
        /// The view's kind.
        expected: FrameKind,
        /// The frame's kind.
        actual: FrameKind,
    },
    /// A view's required attribute is missing.
    MissingAttribute {
        /// The attribute name.
        name: &'static str,
    },
    /// The data of a stream frame is not UTF-8.
    DataNotText {
        /// Offset of the first bad byte within the data.
        offset: usize,
    },
    /// An escaped byte string contains a character above U+00FF.
    Escape {
        /// Offset of the character within the text.
        offset: usize,
    },
}

impl FrameError {
    /// Returns the byte offset of the error, if it has one.
    pub const fn offset(&self) -> Option<usize> {
        match *self {
            Self::NameLength { offset, .. }
            | Self::ValueLength { offset, .. }
            | Self::Truncated { offset, .. }
            | Self::Trailing { offset, .. }
            | Self::Utf8 { offset }
            | Self::DuplicateName { offset }
            | Self::EmptyName { offset }
            | Self::DataNotText { offset }
            | Self::Escape { offset } => Some(offset),
            Self::Magic { .. } => Some(0),
            Self::Version { .. } => Some(1),
            Self::Kind { .. } => Some(2),
            _ => None,
        }
    }

    /// Whether a limit was exceeded, as opposed to malformed bytes: the same frame may pass under other
    /// [`Limits`](crate::Limits).
    pub const fn is_limit(&self) -> bool {
        matches!(
            self,
            Self::TooLong { .. }
                | Self::AttributeCount { .. }
                | Self::DataLength { .. }
                | Self::NameLength { .. }
                | Self::ValueLength { .. }
        )
    }
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::TooShort { need, have } => write!(f, "frame too short: {have} bytes, need {need}"),
            Self::TooLong { have, max } => write!(f, "frame length {have} exceeds {max}"),
            Self::Magic { found } => write!(f, "bad frame magic: {found:#04x}"),
            Self::Version { found } => write!(f, "unsupported frame version: {found}"),
            Self::Kind { found } => write!(f, "unknown frame message type: {found}"),
            Self::AttributeCount { have, max } => write!(f, "attribute count {have} exceeds {max}"),
            Self::DataLength { have, max } => write!(f, "data length {have} exceeds {max}"),
            Self::NameLength { offset, have, max } => {
                write!(f, "attribute name length {have} exceeds {max} at offset {offset}")
            }
            Self::ValueLength { offset, have, max } => {
                write!(f, "attribute value length {have} exceeds {max} at offset {offset}")
            }
            Self::Truncated { offset, need, have } => {
                write!(f, "frame buffer ends early at offset {offset}: need {need} bytes, have {have}")
            }
            Self::Trailing { offset, have } => {
                write!(f, "frame buffer has {have} bytes too many at offset {offset}")
            }
            Self::Utf8 { offset } => write!(f, "attribute text at offset {offset} is not utf-8"),
            Self::DuplicateName { offset } => write!(f, "attribute at offset {offset} repeats a name"),
            Self::EmptyName { offset } => write!(f, "attribute at offset {offset} has an empty name"),
            Self::DataMismatch { need, have } => {
                write!(f, "data length mismatch: {need} bytes announced, {have} given")
            }
            Self::UnstableAttributes => write!(f, "attributes changed while the frame was built"),
            Self::WrongKind { expected, actual } => write!(f, "expected a {expected} frame, got {actual}"),
            Self::MissingAttribute { name } => write!(f, "attribute {name} is missing"),
            Self::DataNotText { offset } => write!(f, "stream data is not utf-8 at byte {offset}"),
            Self::Escape { offset } => {
                write!(f, "private attribute holds a character above U+00FF at byte {offset}")
            }
        }
    }
}

impl Error for FrameError {}
