//! Outbound HTTP requests to URLs that clients supply.
//!
//! Each layer builds on the previous one:
//!
//! - [`HttpClient`] sends one request, and only to addresses that its [`AddressFilter`] allows.
//! - [`Endpoint`] posts a [`Payload`] with a [`Signature`] and interprets the response by a [`RetryPolicy`].
//!   [`Endpoint::deliver`] retries in memory, for events that the broker does not store.
//! - [`Worker`] delivers the events of a consumer group, so that retries survive a restart. A [`Handler`]
//!   supplies the protocol's format.

mod batch;
mod capacity;
pub(crate) mod client;
mod concurrency;
mod connector;
pub(crate) mod definitions;
mod endpoint;
mod error;
mod owner;
mod retry;
mod retry_after;
mod schedule;
mod signature;
mod sink;
mod ssrf;
mod status;
mod throttle;
pub(crate) mod worker;

pub use batch::Batching;
pub use capacity::set_connection_limit;
pub use client::{ConnectionPool, HttpClient, Response};
pub use endpoint::{Attempt, Endpoint, Payload};
pub use error::SendError;
pub use owner::{OwnerAccess, owner_is_authorized, owners_changed};
pub use retry::{RetryPolicy, Verdict};
pub use retry_after::retry_after;
pub use signature::{Secret, Signature, sign};
pub use sink::Sink;
pub use ssrf::{AddressFilter, AddressRefused, IpNetwork};
pub use status::WebhookStatus;
pub use throttle::Throttle;
pub use worker::{Handler, Report, Worker};
