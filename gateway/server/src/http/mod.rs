//! The HTTP server. Protocols supply the routes; this module handles connections, policy, health probes and
//! fallback errors.

mod connection;
mod detect;
mod drain;
mod event_stream;
mod half_close;
mod health;
mod policy;
mod routes;

pub(crate) use connection::Server;
pub(crate) use health::Health;
pub(crate) use policy::Policy;
pub(crate) use routes::{RouterInputs, build_router};
