//! Delivery of events to webhooks.

mod batches;
mod dead_letters;
mod fairness;
mod faults;
mod patterns;
pub(crate) mod subscriptions;
