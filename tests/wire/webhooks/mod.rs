//! Delivery of events to webhooks.

mod batches;
mod faults;
mod patterns;
pub(crate) mod subscriptions;
