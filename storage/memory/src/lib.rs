//! A storage backend that keeps the log in memory.
//!
//! It serves deployments without a disk and is the reference backend for the conformance suite and the
//! broker's model tests. [`MemoryStore::paused`] lets a test control when blocks become durable.

mod options;
mod reporter;
mod snapshots;
mod state;
mod store;

pub use options::MemoryOptions;
pub use store::MemoryStore;
