//! Header parameters for building a frame.

use crate::kind::{Flags, FrameKind};
use crate::names::{ERR, META};
use crate::private::Private;

/// Kind, flags, sequence number and private attribute of a frame to be built.
///
/// Unless [`FrameHead::flags`] is called, the builder derives the flags of a stream chunk from its attributes
/// (`err` that is not empty, `meta`), and writes 0 for other kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHead<'a> {
    pub(crate) kind: FrameKind,
    pub(crate) flags: Option<Flags>,
    pub(crate) done: bool,
    pub(crate) seq: i32,
    pub(crate) private: Option<Private<'a>>,
}

impl<'a> FrameHead<'a> {
    /// Creates a head with derived flags, sequence number 0 and no private attribute.
    pub const fn new(kind: FrameKind) -> Self {
        Self { kind, flags: None, done: false, seq: 0, private: None }
    }

    /// Sets the flags explicitly, overriding derived flags and [`FrameHead::done`]. Used to rebuild a parsed
    /// frame.
    #[must_use]
    pub const fn flags(mut self, flags: Flags) -> Self {
        self.flags = Some(flags);
        self
    }

    /// Marks the frame as the last chunk of its stream.
    #[must_use]
    pub const fn done(mut self, done: bool) -> Self {
        self.done = done;
        self
    }

    /// Sets the chunk's sequence number.
    #[must_use]
    pub const fn seq(mut self, seq: i32) -> Self {
        self.seq = seq;
        self
    }

    /// Sets the private attribute, which is written first.
    #[must_use]
    pub const fn private(mut self, private: Option<Private<'a>>) -> Self {
        self.private = private;
        self
    }

    /// Returns the flags before any are derived from attributes.
    #[inline]
    pub(crate) fn initial_flags(&self) -> Flags {
        self.flags.unwrap_or(Flags::NONE.with(Flags::DONE, self.done))
    }

    /// Whether each attribute must be passed to [`update_flags`].
    #[inline]
    pub(crate) fn derives_flags(&self) -> bool {
        self.flags.is_none() && self.kind == FrameKind::StreamChunk
    }
}

/// Updates the derived flags for one attribute. For duplicates, the last wins.
pub(crate) fn update_flags(flags: Flags, name: &str, value: &str) -> Flags {
    match name {
        ERR => flags.with(Flags::HAS_ERROR, !value.is_empty()),
        META => flags.with(Flags::HAS_META, true),
        _ => flags,
    }
}
