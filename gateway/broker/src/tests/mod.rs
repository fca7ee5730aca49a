//! Tests that drive a shard directly, with injected time and manually controlled durability.

mod model;
pub(crate) mod rng;
mod scenarios;
