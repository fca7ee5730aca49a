//! AMQP 1.0 as RabbitMQ 4.2 serves it. `docs/protocols/amqp10.md` lists the supported features.
//!
//! A *connection* has *sessions*, and a session has *links*, each of which carries messages in one direction.
//! `codec` reads and writes frames and values, `message` converts messages, and `management` answers the requests of
//! the `/management` link.
//!
//! Reading pauses while an `attach` or a management request waits for the broker, so a connection has at most one such
//! [operation](context::Operation).

mod address;
pub(crate) mod annotations;
mod codec;
mod connection;
mod context;
mod error;
mod fuzz;
mod handshake;
mod idle;
mod link;
mod management;
pub(crate) mod message;
mod session;
mod sessions;
mod transfers;

pub(crate) use self::codec::is_header_prefix;
pub(crate) use self::connection::Connection;
pub use self::fuzz::fuzz_amqp10;
