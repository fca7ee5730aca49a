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
//! For pulls, exchanges or stored state, a plugin has these parts, none of which performs I/O:
//!
//! 1. A [`Session`] is the state machine of a connection. It writes output and broker requests to an
//!    [`Outbound`]. The server handles sockets, batching, backpressure and timeouts.
//! 2. A [`FrameAdaptor`] converts the protocol's messages to the internal frame and back.
//! 3. A [`Mount`] for each listener creates the sessions. HTTP routes use [`http`] instead of a session.
//! 4. One [`Protocol`] registers all of them, and any further hooks.
//!
//! The [`prelude`] has the usual names. The feature `compliance` adds the modules `compliance` and `testing`, which check a
//! plugin without a server.
//!
//! A plugin needs no other dependency, because this crate re-exports `broker` (`framegate-broker`), `frame` (`framegate-frame`),
//! `axum`, `bytes`, `inventory`, `serde`, `serde_json`, `tokio`, `tracing` and `uuid`.
//!
//! # Stability
//!
//! Later 0.1 releases keep the [`prelude`] and the items that the manual and its examples show.
//! Every other item may change in any release, also in [`broker`]. The other re-exported crates keep their major version.
//!
//! Structs and enums may gain fields and variants, so use constructors, such as [`Mount::stream`], and end a `match` with a
//! `_` arm. The texts of errors and log lines may change, and the compliance suite may gain checks.

pub mod adaptor;
pub mod close_code;
pub mod codec;
#[cfg(any(test, feature = "compliance"))]
pub mod compliance;
pub mod connections;
mod counter;
mod dedup;
mod driver;
mod group;
pub mod http;
pub mod import;
#[doc(hidden)]
pub mod internal;
mod jobs;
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
mod task;
#[cfg(any(test, feature = "compliance"))]
pub mod testing;
mod text;
mod time;
pub mod util;
pub mod webhook;

pub use plugin::adaptor::FrameAdaptor;
pub use plugin::protocol::{Protocol, ProtocolPlugin};
pub use plugin::registry::{DefaultListener, Mount};
#[doc(inline)]
pub use session::Session;

// The names that the manual and the examples import from here. Each is documented in its module.
#[doc(no_inline)]
pub use {
    adaptor::{AdaptError, AdaptorLayer, Egress, Inbound, PartialInbound, WireField, WireMessage, WireRef},
    codec::WireCodecPlugin,
    http::{Client, HttpContext, HttpError, openapi, read_body},
    session::{
        Authenticator, ConsumeOrDeclare, Credentials, LoginError, Outbound, Progress, Serve, SessionError,
        Welcome,
    },
    state::ServerState,
    util::Warnings,
};

// The crates whose types appear in this API, so that a plugin needs no other dependency.
pub use {axum, bytes, inventory, serde, serde_json, tokio, tracing, uuid};
pub use {framegate_broker as broker, framegate_frame as frame};
