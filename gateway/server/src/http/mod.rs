//! The HTTP server. Protocols supply the routes; this module handles connections, policy, health probes and
//! fallback errors.

mod batched;
mod connection;
mod detect;
mod dispatch;
mod drain;
mod event_stream;
mod fence;
mod forward;
mod half_close;
mod handover;
mod health;
mod http2_body;
mod http2_ping;
mod idle;
mod middleware;
mod policy;
mod recorded_body;
mod routes;
mod self_wake;
mod service;
mod subscribers;

use axum::http::StatusCode;
use axum::response::Response;
use framegate_adaptor_api::http::problem;

pub(crate) use connection::{Role, Server};
pub(crate) use dispatch::dispatching_routes;
pub(crate) use fence::ShardFence;
pub(crate) use forward::to_link_response;
pub(crate) use policy::Policy;
pub(crate) use routes::{build_mirror_routes, build_routes, console_url};
pub(crate) use service::Routes;

fn shard_unavailable(detail: &str) -> Response {
    problem(StatusCode::SERVICE_UNAVAILABLE, "shard_unavailable", detail)
}
