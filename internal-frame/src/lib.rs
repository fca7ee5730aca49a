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
//! attributes that are not first.
//!
//! # Layout
//!
//! A frame has a header, string attributes and a binary payload. This is an event with the attribute `id` = `1` and
//! the payload `hi`:
//!
//! ```text
//! ef 01 03 00  00 00 00 00  00 01  00 00 00 02    header
//! 00 02 69 64  00 00 00 01 31                     attribute
//! 68 69                                           data
//! ```
//!
//! Integers are big-endian. The transport or store provides the checksum and the total length.
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | Magic: `0xEF` |
//! | 1 | Version: 1 |
//! | 1 | Kind: 1 stream request, 2 stream chunk, 3 event |
//! | 1 | Flags: 1 last chunk, 2 has `err`, 4 has `meta` |
//! | 4 | A chunk's signed sequence number, or 0 |
//! | 2 | Attribute count |
//! | 4 | Data length |
//! | variable | Each attribute: `u16` length, UTF-8 name, `u32` length, UTF-8 value |
//! | variable | Data |
//!
//! # Attributes
//!
//! Readers accept any order. The canonical order for an event is:
//!
//! 1. The private attribute `~<adaptor>`. Each of its bytes is stored as the code point of the same value.
//! 2. `specversion`, `id`, `source`, `type`, `datacontenttype`, `dataschema`, `subject`, `time`.
//! 3. `emttl`, `emcorrelationid`, `replyto`, `partitionkey`, `emtenantid`, `emsignature`.
//! 4. Other extensions in the publisher's order, and then `framegateuser`.
//!
//! A stream request has `sid` and optionally `replyTo`, `model` and `conv`. A chunk has `sid` and optionally `err`,
//! `etype` and `meta`. The data of both is UTF-8.
//!
//! Clients cannot set `emmqoffset`, `emmqpartition`, `empopck`, `emorigin`, or names that are empty, repeated or start
//! with `~`.
//!
//! # Limits
//!
//! | Maximum | [`Limits::GATEWAY`] | [`Limits::EVENTMESH`] |
//! |---|---|---|
//! | Frame | 80 MiB | 16 MiB |
//! | Data | 64 MiB | 8 MiB |
//! | Attributes | 1,024 | 64 |
//! | Name | 256 bytes | 256 bytes |
//! | Value | 1 MiB | 4 KiB |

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
mod pattern;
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
pub use pattern::AttributePattern;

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
