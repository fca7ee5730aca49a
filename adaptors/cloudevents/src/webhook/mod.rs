//! Webhook subscriptions, following the CloudEvents webhook and Standard Webhooks specifications.
//!
//! `routes` validates changes and passes them to `service`, which stores them and runs one
//! worker per active subscription. The worker consumes the topic through a consumer group, which tracks
//! deliveries and retries. `delivery` configures it with the `payload` format and the retry `policy`.
//!
//! For a subscription to a pattern, the worker checks the owner's permission on the topic of each event.
//!
//! The broker keeps the events that a worker gives up on as `dead_letters`.

mod dead_letters;
mod delivery;
mod handshake;
mod history;
mod merge;
mod payload;
mod policy;
mod record;
mod routes;
mod service;
mod spec;
pub(crate) mod table;

pub(crate) use record::{LEGACY_QUEUE, is_webhook_group};
pub(crate) use routes::router;
