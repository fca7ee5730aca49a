//! The Apache Kafka topic engine, built on librdkafka. Linking this crate registers the engine `kafka`.
//!
//! Sends are idempotent and wait for all in-sync replicas. Readers see committed records only.
//! [`EngineSettings::client`](framegate_engine::EngineSettings::client) takes librdkafka's options for TLS,
//! SASL and tuning. Options that would weaken these guarantees are refused.

mod catalog;
mod config;
mod diagnostics;
mod engine;
mod fetcher;
mod group;
mod lane;
mod membership;
mod options;
mod producer;
mod shutdown;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use config::producer_config;
use framegate_engine::{EnginePlugin, inventory};
/// The client library, whose `ClientConfig` [`producer_config`] returns.
pub use rdkafka;

inventory::submit! {
    EnginePlugin::new("kafka", config::check, engine::open).with_groups()
}

/// Locks a mutex and ignores poisoning, because no critical section in this crate leaves its data
/// inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
