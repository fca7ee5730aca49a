//! Items of earlier releases that have been renamed or replaced. They keep working, also under their former paths.
//!
//! A [`Protocol`](crate::Protocol) replaces the descriptors whose names end in `Plugin`.
#![allow(deprecated)]

mod counters;
mod openapi;
pub mod post;
mod records;
pub(crate) mod registries;

use axum::http::{HeaderMap, Uri};

pub use counters::counters;
pub(crate) use counters::register_server;
pub use records::RecordQueue;

pub use crate::plugin::counters::{CounterPlugin, ServerCounterPlugin};
pub use crate::plugin::import::ImportPlugin;
pub use crate::plugin::preview::PreviewPlugin;
pub use crate::plugin::registry::{AdaptorPlugin, TaskPlugin};
pub use crate::plugin::retention::RetentionPlugin;
pub use crate::session::unacked::UnackedUuids;

/// The former name of [`is_origin_allowed`](crate::is_origin_allowed).
#[deprecated(note = "use `is_origin_allowed`")]
#[must_use]
pub fn origin_may_ask(uri: &Uri, headers: &HeaderMap, settings: &serde_json::Value) -> bool {
    crate::is_origin_allowed(uri, headers, settings)
}
