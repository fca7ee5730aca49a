//! Converts payloads for consumers of another protocol.
//!
//! A stored frame never changes. At delivery, a session passes it through the server's [`Converter`] and
//! encodes the result with its adaptor.
//!
//! ```
//! use framegate_adaptor_api::payload::{Accept, Converter, MSGPACK};
//! use framegate_frame::{Frame, FrameKind, Limits};
//!
//! let job = Frame::build(FrameKind::Event, [("datacontenttype", MSGPACK)], b"\x81\xa1a\x01", &Limits::GATEWAY)?;
//! assert_eq!(Converter::default().convert(&job, Accept::Json).data(), br#"{"a":1}"#);
//! # Ok::<(), framegate_frame::FrameError>(())
//! ```

mod accept;
mod cache;
mod converter;
mod json;
mod media;
pub(crate) mod structured;
#[cfg(test)]
mod tests;

pub use accept::{Accept, InvalidAccept};
pub use converter::Converter;
pub use media::{
    CLOUDEVENTS_JSON, JSON, MSGPACK, MediaClass, STRUCTURED_PREFIX, TEXT, compression, essence,
    has_media_prefix,
};
