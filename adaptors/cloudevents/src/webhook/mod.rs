//! Webhook subscriptions, following the CloudEvents webhook and Standard Webhooks specifications.
//!
//! `routes` validates changes and passes them to the `service` of their vhost, which stores them and keeps a `sender`
//! for each active subscription. While there are events, the sender runs a worker that consumes the topic through a
//! consumer group, which tracks deliveries and retries. `delivery` configures it with the `handler`, the `payload`
//! format and the retry `policy`.
//!
//! For a subscription to a pattern, the worker checks the owner's permission on the topic of each event.
//!
//! The broker keeps the events that a worker gives up on as `dead_letters`. The latest attempts are in `history`, and
//! `attempts` describes all of them as events.

mod attempts;
mod dead_letters;
mod definitions;
mod delivery;
mod event_ref;
mod handler;
mod handshake;
mod history;
mod merge;
mod payload;
mod policy;
mod record;
mod redelivery;
mod routes;
mod sender;
mod service;
mod spec;
pub(crate) mod table;
mod vhosts;

pub(crate) use record::{ID_PATTERN, LEGACY_QUEUE, webhook_of_group};
pub(crate) use routes::router;
