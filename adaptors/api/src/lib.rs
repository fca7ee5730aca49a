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
//! For timers, transactions or exchanges, a plugin has these parts, none of which performs I/O:
//!
//! 1. A [`Session`] is the state machine of a connection. It writes output and broker requests to an
//!    [`Outbound`]. The server handles sockets, batching, backpressure and timeouts.
//! 2. A [`FrameAdaptor`] converts the protocol's messages to the internal frame and back.
//! 3. A [`Mount`] for each listener creates the sessions. HTTP routes use [`http`] instead of a session.
//! 4. One [`Protocol`] registers all of them, and any further hooks.
//!
//! The [`prelude`] has the usual names. The feature `compliance` adds the module `testing`, which checks a plugin without a server.
//!
//! A plugin needs no other dependency, because this crate re-exports `broker` (`framegate-broker`), `frame` (`framegate-frame`),
//! `axum`, `bytes`, `inventory`, `serde`, `serde_json`, `tokio`, `tracing` and `uuid`.
//!
//! # Stability
//!
//! A plugin that compiles against one release compiles against later ones, and behaves the same:
//!
//! - No documented item or path is removed, or changes its signature.
//! - A trait grows only by methods with a default, and the default keeps the earlier behaviour.
//! - A struct or enum without `#[non_exhaustive]` gets no new field or variant, so literals and exhaustive
//!   matches keep compiling. New options arrive as methods.
//! - A type with `#[non_exhaustive]` or private fields can grow in any release.
//! - The same rules hold for [`broker`] and [`frame`]. The other re-exported crates keep their major version.
//!
//! Prefer constructors, such as [`Mount::stream`], to literals. The texts of errors and log lines, `Debug` output and items that
//! no release has documented are not stable, and the compliance suite may gain checks.

pub mod adaptor;
pub mod close_code;
pub mod codec;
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
mod nearest;
mod owner;
pub mod payload;
mod plugin;
pub mod prelude;
mod remote;
pub mod session;
pub mod sharding;
pub mod simple;
pub mod state;
pub mod store;
#[doc(hidden)]
pub mod task;
#[cfg(any(test, feature = "compliance"))]
pub mod testing;
mod text;
mod time;
pub mod util;
pub mod webhook;

pub use plugin::adaptor::FrameAdaptor;
pub use plugin::protocol::Protocol;
pub use plugin::registry::{DefaultListener, Mount};
#[doc(inline)]
pub use session::Session;

// These paths are stable too. Each item is documented in its module, which keeps the front page short.
#[cfg(any(test, feature = "compliance"))]
#[doc(hidden)]
pub use testing::compliance;
#[doc(hidden)]
pub use {
    adaptor::{
        AdaptError, AdaptorLayer, Adaptors, Egress, Inbound, InboundOptions, PartialInbound, Preview,
        ReadablePlugin, WireField, WireMessage, WireRef, encode_with_to_wire, readable,
    },
    codec::WireCodecPlugin,
    host::{
        AskBroker, DriverDeps, DriverMetrics, Import, OpenImport, ProtocolPlugin, RegistryError,
        ServerSocket, drive_stream, drive_websocket, imports, protocols, server_counters, websocket_router,
    },
    http::{
        BodyError, Call, CallError, Client, Clocks, HttpContext, Tick, credentials_of, is_origin_allowed,
        openapi, preferred_wait, problem::problem, read_body,
    },
    session::{
        Authenticator, CREDENTIAL_BYTES_MAX, Chunk, Close, ConsumeOrDeclare, ConsumerSeqs, Credentials,
        FramingError, Held, Login, LoginError, MESSAGE_BYTES_MAX, MessageFormat, OpenWebSocket, Outbound,
        PREFIX_BYTES, Packet, Progress, Reservation, RevokeError, SUBSCRIPTIONS_MAX, Secret, Serve,
        SessionContext, SessionError, Subscribed, SubscriptionBudget, SubscriptionCharge, TokenFault,
        UNFINISHED_BYTES_MAX, Unacked, UnackedError, UnfinishedBudget, WebSocketRequest, Welcome,
        next_packet, put_packet,
    },
    state::{Counter, Owner, PerVhost, ServerState, StatusLists, Views},
    util::{
        CompactJson, Setting, SteadyClock, Warnings, json_tree_bytes, now_ms, rate_limit, read_object,
        read_section, span_ms,
    },
};

// Only this repository's crates use these.
#[doc(hidden)]
pub use {
    json::array::read_array,
    json::object::read_members,
    nearest::nearest_name,
    plugin::owned::{Cleanup, OwnedObjects, OwnedServices},
};

// The crates whose types appear in this API, so that a plugin needs no other dependency.
#[doc(hidden)]
pub use {axum, bytes, inventory, serde, serde_json, tokio, tracing, uuid};
pub use {framegate_broker as broker, framegate_frame as frame};
