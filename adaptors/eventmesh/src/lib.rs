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
//! use framegate_adaptor_api::adaptor::{Adaptors, WireRef};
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
//! - `queueCount` of a lite topic, `extFields` or `ttl` beside a CloudEvent, and `ttl` in `/eventmesh/publish`.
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
mod session;
mod settings;
mod store;
mod streaming;
mod subscriptions;
mod webhook;

use std::sync::Arc;

use framegate_adaptor_api::{DefaultListener, Mount, Protocol, submit_bundled};
use framegate_broker::ReservedNames;

use crate::adaptor::MeshMessage;
use crate::metrics::Counters;
use crate::session::EventMeshSession;
use crate::settings::Settings;

/// The default ports of Apache EventMesh.
const PORT: u16 = 10_000;
const HTTP_PORT: u16 = 10_105;
const ADMIN_PORT: u16 = 10_106;
const WEBSOCKET_PORT: u16 = 10_107;

const MOUNTS: &[Mount] = &[
    Mount::stream("eventmesh", DefaultListener::Port(PORT), |context| {
        Box::new(EventMeshSession::new(context))
    }),
    Mount::http("eventmesh-http", DefaultListener::Port(HTTP_PORT), http::router),
    Mount::http("eventmesh-ws", DefaultListener::Off(WEBSOCKET_PORT), http::router),
    Mount::http("eventmesh-admin", DefaultListener::Off(ADMIN_PORT), http::admin::router),
];

submit_bundled! {
    Protocol::new("eventmesh", MOUNTS)
        .check(|section| Settings::parse(section).map(drop))
        .named_adaptor(adaptor::NAME, || Arc::new(MeshMessage))
        .counters(|state| state.get::<Counters>().snapshot(), Counters::HELP)
        .retention(|section| {
            let idle = Settings::parse(section).unwrap_or_default().subscription_idle;
            vec![("subscription_idle_ms", idle.as_millis() as u64)]
        })
}

inventory::submit! {
    ReservedNames {
        private_queues: &[subscriptions::subscription::LEGACY_QUEUE, webhook::LEGACY_QUEUE],
        reply_prefixes: &[http::call::PREFIX],
        is_private_group: groups::is_private,
        ..ReservedNames::NONE
    }
}
