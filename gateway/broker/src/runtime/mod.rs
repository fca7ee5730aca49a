//! Runs a shard: decides which thread executes each pass, and supplies the time and disk measurements.

mod batcher;
mod disk_monitor;
pub(crate) mod executor;
mod inbox;
mod outages;
mod thread;
pub(crate) mod time_slice;

pub(crate) use executor::Executor;
pub(crate) use thread::spawn;
