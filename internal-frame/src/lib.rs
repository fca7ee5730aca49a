//! The internal message format of framegate. Every message is a [`Frame`]: a buffer that is validated once,
//! then stored and shared unchanged.
//!
//! - [`FrameBuilder`] creates frames, and [`Limits`] bounds their size.
//! - [`Event`], [`StreamRequest`] and [`StreamChunk`] are typed views, which a [`WireCodec`] encodes for a
//!   peer.
//! - [`Private`] carries protocol-specific data, and [`names`] lists the well-known attributes.
//!
//! Parsing never panics or allocates, and every length is checked before memory is reserved for it.
//!
//! The format is that of Apache EventMesh, but this crate rejects trailing bytes, unknown message types and
//! invalid UTF-8. Views are lossy: stream views omit unknown attributes, and the event view omits private
//! attributes that are not first. See `docs/reference/frame.md` for the byte layout.

mod attrs;
mod builder;
mod chunk;
mod codec;
mod error;
mod escape;
mod event;
mod extensions;
mod frame;
mod fuzz;
mod head;
mod kind;
mod layout;
mod limits;
mod name_index;
pub mod names;
mod parse;
mod plan;
mod private;
mod request;
mod stream;
mod strip;

pub use attrs::Attrs;
pub use builder::FrameBuilder;
pub use error::FrameError;
pub use frame::Frame;
pub use head::FrameHead;
pub use kind::{Flags, FrameKind};
pub use limits::{ATTRIBUTES_CEILING, Limits, NameRule};

pub use chunk::StreamChunk;
pub use event::Event;
pub use extensions::Extensions;
pub use request::StreamRequest;

pub use codec::{FrameCodec, WireCodec};
pub use escape::{escape_bytes, unescape_bytes, unescape_into};
pub use names::is_reserved_from_clients;
pub use private::Private;

#[doc(hidden)]
pub use fuzz::fuzz_parse;
