//! The HTTP server. Protocols supply the routes; this module handles connections, policy, health probes and
//! fallback errors.

mod connection;
mod detect;
mod dispatch;
mod drain;
mod event_stream;
mod forward;
mod half_close;
mod handover;
mod health;
mod idle;
mod policy;
mod routes;
mod subscribers;

use axum::http::StatusCode;
use axum::response::Response;
use framegate_adaptor_api::problem;

pub(crate) use connection::{Role, Server};
pub(crate) use dispatch::dispatching_router;
pub(crate) use policy::Policy;
pub(crate) use routes::{build_router, console_url};

fn shard_unavailable(detail: &str) -> Response {
    problem(StatusCode::SERVICE_UNAVAILABLE, "shard_unavailable", detail)
}
