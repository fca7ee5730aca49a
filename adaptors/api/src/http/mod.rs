//! Building blocks for HTTP routes: CORS, query strings, Server-Sent Events and request metadata.
//!
//! The server normalizes every request before a route sees it: `Host` holds the authority that the client
//! used (also over HTTP/2 and behind a trusted proxy), and [`FORWARDED_PROTO`] and [`FORWARDED_PREFIX`] can
//! be trusted.

mod address;
pub(crate) mod body;
pub(crate) mod call;
pub(crate) mod client;
pub(crate) mod clocks;
pub mod cors;
mod decompress;
mod direct;
pub(crate) mod endpoints;
mod engine;
pub(crate) mod erasure;
mod error;
mod json_body;
mod leases;
pub(crate) mod link_leases;
pub(crate) mod listener;
pub(crate) mod long_poll;
pub mod openapi;
pub mod origin;
mod origin_pattern;
pub(crate) mod problem;
mod query;
mod revocation;
mod segmented;
pub mod sse;
mod timeout;
pub(crate) mod websocket;

pub use address::{FORWARDED_PREFIX, FORWARDED_PROTO, UnlistedHosts, base_url, host_name};
pub use body::{BodyError, read_body};
pub use call::{Call, CallError, preferred_wait};
pub use client::{Client, HttpContext, credentials_of};
pub use clocks::{Clocks, Tick};
pub use decompress::{decompress_request, with_decompression};
pub use direct::DirectRoute;
pub use engine::{EngineTopics, engine_problem};
pub use error::HttpError;
pub use json_body::JsonBody;
pub(crate) use long_poll::admit_long_poll;
pub use long_poll::{LongPoll, LongPollLimit, with_long_poll_limit};
pub use problem::{is_retryable, login_problem, problem, problem_with_reason};
pub use query::Query;
pub(crate) use revocation::is_removing;
pub use revocation::{begin_removal, hold_for_response, until_revoked, unwatch_login, watch_login};
pub use segmented::SegmentedBody;
pub use timeout::{extend_timeout, with_timeout, with_timer};
pub use websocket::is_origin_allowed;
