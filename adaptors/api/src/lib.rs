//! The API for writing a framegate protocol plugin.
//!
//! This is a complete plugin. Its clients publish with `PUB topic text` and subscribe with `SUB pattern`, over
//! TCP or WebSocket, and exchange messages with the clients of every other protocol:
//!
//! ```
//! use framegate_adaptor_api::prelude::*;
//!
//! #[derive(Default)]
//! struct Chat;
//!
//! register_protocol!(Chat, name: "chat", tcp: 7000, websocket: 7001);
//!
//! impl SimpleProtocol for Chat {
//!     type Context = ();
//!
//!     fn parse(&mut self, input: &mut Input<'_>, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
//!         let words: Vec<&str> = input.line()?.splitn(3, ' ').collect();
//!         let command = match words[..] {
//!             ["AUTH", token] => Command::Login { credentials: Credentials::token(token), vhost: None },
//!             ["PUB", topic, text] => Command::Publish { topic, body: text.as_bytes(), attributes: &[] },
//!             ["SUB", pattern] => Command::Subscribe { pattern, after: None },
//!             _ => Command::Fail("expected AUTH, PUB or SUB"),
//!         };
//!         commands.push(command, ());
//!         Ok(())
//!     }
//!
//!     fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>) {
//!         match event {
//!             Event::Done { .. } => writeln!(out, "OK"),
//!             Event::Failed { reason, .. } | Event::Closing { reason, .. } => writeln!(out, "ERR {reason}"),
//!             Event::Message { message, .. } => writeln!(out, "MSG {}", message.body.escape_ascii()),
//!             _ => {}
//!         }
//!     }
//! }
//! ```
//!
//! Link it into a binary whose `main` returns `framegate::main()`, and start that with
//! `--listen chat=127.0.0.1:7000`. [`simple`] describes the commands, the events and the limits.
//!
//! # Protocols that need more
//!
//! For timers, transactions or exchanges, a plugin implements two other traits, neither of which performs I/O:
//!
//! - [`FrameAdaptor`] converts the protocol's messages to the internal frame and back.
//! - [`Session`] is the state machine of a connection. It writes output and broker requests to an
//!   [`Outbound`].
//!
//! It registers them with an [`AdaptorPlugin`] and a [`ProtocolPlugin`]. The server's driver handles sockets,
//! batching, backpressure and timeouts. HTTP routes use [`HttpContext`] and [`Client`] instead of a session.
//! The [`prelude`] has the usual names, and [`host`] has what only a server calls.
//!
//! A plugin needs no other dependency: [`broker`], [`frame`], [`bytes`], [`axum`] and the other crates in this
//! API are re-exported.
//!
//! # Stability
//!
//! A plugin that compiles against one release compiles against later ones, and behaves the same:
//!
//! - No public item is removed or changes its signature. A renamed one keeps a deprecated alias.
//! - A trait grows only by methods with a default, and the default keeps the earlier behaviour.
//! - A struct or enum without `#[non_exhaustive]` gets no new field or variant, so literals and exhaustive
//!   matches keep compiling. New options arrive as methods or as new descriptors.
//! - A `#[non_exhaustive]` type can grow in any release. Every new type is marked so.
//! - The same rules hold for [`broker`] and [`frame`]. The other re-exported crates keep their major version.
//!
//! Prefer constructors, such as [`ProtocolPlugin::new`] and [`Mount::stream`], to literals. The texts of errors
//! and log lines, `Debug` output and hidden items are not stable, and the compliance suite may gain checks.
//!
//! # Shared building blocks
//!
//! - State: [`ServerState`] in memory, and [`store`] on disk.
//! - The console: [`Views`], [`StatusLists`] and [`PreviewPlugin`].
//! - Sessions: [`next_packet`] for framing, [`Unacked`] for delivery tags, [`ConsumeOrDeclare`] for missing
//!   queues, [`Held`] for transactions, and [`read_section`] for settings.
//! - Listing, waking and closing clients: [`connections`].
//! - HTTP: [`http`], [`openapi`], [`webhook`], [`read_body`], [`problem()`] and [`Call`].
//! - Likely mistakes in a request: [`Warnings`].
//! - Messages of other protocols: [`payload`] and [`metadata`].
//! - Encoding: [`msgpack`], [`read_object`] and [`CompactJson`].
//! - Records of topic engines: [`codec`].
//! - Time: [`now_ms`], [`SteadyClock`] and [`rate_limit`].
//! - Tests: `testing` and `compliance`, with the `compliance` feature.

pub mod close_code;
pub mod codec;
mod compat;
pub mod connections;
mod counter;
mod driver;
pub mod host;
pub mod http;
#[doc(hidden)]
pub mod internal;
mod json;
pub mod metadata;
pub mod msgpack;
mod owner;
pub mod payload;
mod plugin;
pub mod prelude;
mod session;
pub mod sharding;
pub mod simple;
pub mod store;
#[doc(hidden)]
pub mod task;
#[cfg(any(test, feature = "compliance"))]
pub mod testing;
mod time;
pub mod webhook;

pub use codec::WireCodecPlugin;
pub use compat::post;
#[allow(deprecated)]
pub use compat::{RecordQueue, counters, origin_may_ask};
pub use counter::Counter;
pub use driver::SUBSCRIPTIONS_MAX;
pub use framegate_broker::rate_limit;
#[doc(hidden)]
pub use host::{
    DriverDeps, DriverMetrics, ServerSocket, drive_stream, drive_websocket, imports, protocols,
    server_counters, start_tasks, websocket_router,
};
pub use http::body::{BodyError, read_body};
pub use http::call::{Call, CallError, preferred_wait};
pub use http::client::{Client, HttpContext, credentials_of};
pub use http::clocks::{Clocks, Tick};
pub use http::openapi;
pub use http::problem::problem;
pub use http::websocket::is_origin_allowed;
#[doc(hidden)]
pub use json::array::read_array;
pub use json::compact::CompactJson;
pub use json::object::read_object;
pub use json::size::json_tree_bytes;
pub use owner::Owner;
pub use plugin::adaptor::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, encode_with_to_wire};
pub use plugin::counters::{CounterPlugin, ServerCounterPlugin};
pub use plugin::import::{AskBroker, Import, ImportPlugin, OpenImport};
pub use plugin::lists::StatusLists;
#[doc(hidden)]
pub use plugin::owned::{Cleanup, OwnedObjects, OwnedServices};
pub use plugin::partial::{InboundOptions, PartialInbound};
pub use plugin::per_vhost::PerVhost;
pub use plugin::preview::{Preview, PreviewPlugin};
pub use plugin::readable::{ReadablePlugin, readable};
pub use plugin::registry::{
    AdaptorLayer, AdaptorPlugin, Adaptors, DefaultListener, Mount, OpenWebSocket, ProtocolPlugin,
    RegistryError, Serve, TaskPlugin, WebSocketRequest,
};
pub use plugin::retention::RetentionPlugin;
pub use plugin::section::{Setting, read_section};
#[doc(hidden)]
pub use plugin::spelling::SpellingPlugin;
pub use plugin::state::ServerState;
pub use plugin::views::Views;
pub use plugin::warnings::Warnings;
pub use plugin::wire_ref::{WireField, WireRef};
pub use session::auth::{Authenticator, RevokeError};
pub use session::budget::{Reservation, UNFINISHED_BYTES_MAX, UnfinishedBudget};
pub use session::consume::ConsumeOrDeclare;
pub use session::framing::{FramingError, PREFIX_BYTES, Packet, next_packet, put_packet};
pub use session::held::Held;
pub use session::outbound::{Chunk, Close, Outbound};
pub use session::subscription_budget::{SubscriptionBudget, SubscriptionCharge};
#[allow(deprecated)]
pub use session::unacked::UnackedUuids;
pub use session::unacked::{ConsumerSeqs, Unacked, UnackedError};
pub use session::{
    CREDENTIAL_BYTES_MAX, Credentials, Login, LoginError, MESSAGE_BYTES_MAX, MessageFormat, Progress, Secret,
    Session, SessionContext, SessionError, Subscribed, TokenFault, Welcome,
};
#[cfg(any(test, feature = "compliance"))]
pub use testing::compliance;
pub use time::{SteadyClock, now_ms, span_ms};

// The crates whose types appear in this API, so that a plugin needs no other dependency.
pub use {
    axum, bytes, framegate_broker as broker, framegate_frame as frame, inventory, serde, serde_json, tokio,
    tracing, uuid,
};
