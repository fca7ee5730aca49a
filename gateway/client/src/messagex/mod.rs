//! A client for MessageX queues, streams and exchanges.
//!
//! [`Client`] declares and publishes. A [`Subscription`] yields a [`Delivery`] for each message, and resumes
//! after a reconnect.
//!
//! Queues are durable and messages are persistent by default. [`Client::publish`] returns when the server has confirmed
//! the message. Settle each delivery with `ack`, `requeue` or `reject`. Dropping a delivery requeues it.

mod client;
mod delivery;
mod message;
mod protocol;
mod subscription;
mod topology;

pub use client::Client;
pub use delivery::Delivery;
pub use message::{Confirm, Message, Properties};
pub use subscription::{StreamOffset, SubscribeOptions, Subscription};
pub use topology::{ExchangeType, QueueInfo, QueueOptions};
