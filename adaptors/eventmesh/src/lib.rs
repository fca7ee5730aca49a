//! Apache EventMesh: the TCP protocol, the HTTP API with SSE and WebSocket, and the `meshmessage` adaptor.
//!
//! `docs/protocols/eventmesh.md` describes the supported commands and routes. Conversion loses the following, which
//! `tests/cross_protocol.rs` asserts:
//!
//! - MeshMessage to MeshMessage: reserved property names such as `id` and `source`, `null` values, whether a
//!   name was in `properties` or `headers`, and the package's other header properties.
//! - Other protocols to MeshMessage: `time`, the content type and schema, and nested
//!   headers. Header values become strings. A binary body becomes base64 and is marked with `bodyencoding`.
//!
//! A message that does not fit a 4 MiB package is settled as undeliverable.
//!
//! Linking this crate registers the listeners and the adaptor:
//!
//! ```
//! use framegate_adaptor_api::{Adaptors, WireRef};
//! use framegate_eventmesh as _;
//!
//! let adaptor = Adaptors::collect().unwrap().resolve("meshmessage");
//! let frame = adaptor.decode(WireRef::new(b"", br#"{"topic":"orders","body":"cup"}"#)).unwrap().frame;
//! assert_eq!((frame.attr("subject"), frame.data()), (Some("orders"), &b"cup"[..]));
//! ```

mod adaptor;
mod codec;
mod convert;
mod dead_letter;
mod format;
mod groups;
mod http;
mod limits;
mod metrics;
mod plugin;
mod session;
mod settings;
mod store;
mod streaming;
mod subscriptions;
mod webhook;
