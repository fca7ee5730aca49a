//! Delivery of events to webhooks.

mod attempts;
mod batches;
mod concurrency;
mod dead_letters;
mod fairness;
mod faults;
mod management;
mod patterns;
mod redelivery;
pub(crate) mod subscriptions;
