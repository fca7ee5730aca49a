//! Items of version 0.1.0 that have been renamed or replaced.
#![allow(deprecated)]

mod counters;
mod openapi;
pub mod post;
mod records;

use axum::http::{HeaderMap, Uri};

pub use counters::counters;
pub(crate) use counters::register_server;
pub use records::RecordQueue;

/// The former name of [`is_origin_allowed`](crate::is_origin_allowed).
#[deprecated(note = "use `is_origin_allowed`")]
#[must_use]
pub fn origin_may_ask(uri: &Uri, headers: &HeaderMap, settings: &serde_json::Value) -> bool {
    crate::is_origin_allowed(uri, headers, settings)
}
