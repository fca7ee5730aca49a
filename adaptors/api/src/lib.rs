//! What a protocol author reads: adaptors, sessions, mounts, the registry and the drivers.
//!
//! A protocol is a crate that submits descriptors and writes two things:
//!
//! - a [`FrameAdaptor`]: its message to the internal frame and back. Pure and total, no I/O, no clock.
//! - a [`Session`]: one connection's state. Bytes or messages in; bytes, requests, logins and subscriptions out, collected
//!   in an [`Outbound`]. No I/O either, so that it is tested by feeding it bytes (`testing`, `compliance`).
//!
//! Everything else is here: [`drive_stream`] and [`drive_websocket`] own sockets, limits, batching, backpressure, time and
//! the end; [`websocket_router`] the upgrade; [`HttpContext`] and [`Client`] what HTTP routes need, [`read_body`] and [`Call`] (request and reply) among it, [`problem`] the shape of their errors. Pieces that several
//! protocols share: [`next_packet`] (length-prefixed packets), [`Unacked`] and [`UnackedUuids`] (delivery tags), [`read_section`] (settings),
//! [`post`] (requests of our own to URLs that clients name), [`RecordQueue`] (what a plugin keeps over a restart), [`Views`] (what the
//! console shows of a protocol), [`PerVhost`] (what several listeners share), [`span_ms`], [`Clocks`] (what interrupts a silent
//! stream), [`readable`] (data for people), [`read_object`] (JSON that clients send).
//!
//! [`openapi`] describes HTTP routes as a document.
//!
//! [`protocols`], [`imports`] and [`Adaptors::collect`] give what is linked in. Nothing in this crate names a protocol.

mod auth;
mod body;
mod budget;
mod call;
mod client;
mod clocks;
mod compact_json;
#[cfg(any(test, feature = "compliance"))]
pub mod compliance;
mod driver;
mod framing;
pub mod http;
mod ignored;
pub mod msgpack;
mod object;
pub mod openapi;
mod outbound;
mod plugin;
pub mod post;
mod problem;
pub mod rate_limit;
mod records;
mod session;
mod span;
pub mod store;
#[cfg(any(test, feature = "compliance"))]
pub mod testing;
mod time;
mod unacked;
pub mod webhook;
mod websocket;

pub use auth::Authenticator;
pub use body::{BodyError, read_body};
pub use budget::{Reservation, UNFINISHED_BYTES_MAX, UnfinishedBudget};
pub use call::{Call, CallError, preferred_wait};
pub use client::{Client, HttpContext, credentials_of};
pub use clocks::{Clocks, Tick};
pub use compact_json::CompactJson;
pub use driver::{DriverDeps, DriverMetrics, drive_stream, drive_websocket};
pub use framing::{FramingError, PREFIX_BYTES, Packet, next_packet, put_packet};
pub use ignored::warn_ignored;
pub use inventory;
pub use object::read_object;
pub use outbound::{Chunk, Close, Outbound};
pub use plugin::adaptor::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, encode_with_to_wire};
pub use plugin::counters::{CounterPlugin, ServerCounterPlugin, counters, server_counters};
pub use plugin::import::{AskBroker, Import, ImportPlugin, OpenImport, imports};
pub use plugin::partial::{InboundOptions, PartialInbound};
pub use plugin::per_vhost::PerVhost;
pub use plugin::readable::{ReadablePlugin, readable};
pub use plugin::registry::{
    AdaptorLayer, AdaptorPlugin, Adaptors, DefaultListener, Mount, OpenWebSocket, ProtocolPlugin,
    RegistryError, Serve, TaskPlugin, WebSocketRequest, protocols, start_tasks,
};
pub use plugin::section::{Setting, read_section};
pub use plugin::state::ServerState;
pub use plugin::views::Views;
pub use plugin::wire_ref::{WireField, WireRef};
pub use problem::problem;
pub use records::RecordQueue;
pub use session::{
    Credentials, Login, LoginError, MESSAGE_BYTES_MAX, MessageFormat, Progress, Secret, Session,
    SessionContext, SessionError, Subscribed, Welcome,
};
pub use span::span_ms;
pub use time::{SteadyClock, now_ms};
pub use unacked::{ConsumerSeqs, Unacked, UnackedError, UnackedUuids};
pub use websocket::{origin_may_ask, websocket_router};
