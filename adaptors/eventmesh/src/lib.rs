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
//!
//! # Minor differences from Apache EventMesh
//!
//! - Every packet has a `seq`, without which the Java SDK disconnects. Repeated and timed-out requests get a
//!   response. The server never sends `REDIRECT_TO_CLIENT`.
//! - Webhook requests lack `eventmeship`, `eventmeshenv` and `eventmeshidc`, which describe an EventMesh
//!   deployment. Every 2xx status counts as success, and `Retry-After` is in seconds, as HTTP defines it.
//! - In a webhook's form, data of a `+json` type is in `data_base64`, because the Go SDK cannot read it from
//!   `data`.
//! - Code 102 and `/eventmesh/publish/batch` are missing, because no published client sends them.
//!
//! These options have no effect, and log one warning:
//!
//! - The TCP log and registration commands, which EventMesh ignores too, and `SYNC` with `BROADCASTING`.
//! - In `/events/subscribe`: `accept`, `group` without load balancing, and `mode` or `from` for an existing
//!   group.
//! - `queueCount` of a lite topic, `extFields` of a publish, and `ttl` beside a CloudEvent or in
//!   `/eventmesh/publish`.
//! - `secret` in `/eventmesh/subscribe/local`, and a new `mode` for an existing webhook.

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
