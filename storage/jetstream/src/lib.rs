//! A storage backend that keeps the log in NATS JetStream (nats-server 2.11 or later).
//!
//! Each shard has one stream, `FG_<name>_<shard>`, with these subjects below `fg.<name>.<shard>.`:
//!
//! | Subject | Content |
//! |---|---|
//! | `claim` | The current owner. The sequence of this message is its epoch. |
//! | `beat` | The last lease renewal of an idle owner, or its release of the shard. |
//! | `log.<extent>` | Blocks. An extent is named after its first sequence and is purged as a unit. |
//! | `part.<lsn>` | The content of a snapshot. |
//! | `snapshot` | The messages that commit the two retained snapshots. |
//!
//! Every write states the sequence that it expects the stream to end with, so a new claim fences the previous
//! owner. This requires that only one write is in flight: the second of two pipelined writes would expect
//! exactly the sequence that the new claim took.

mod audit;
mod cache;
mod catalog;
mod claim;
mod connection;
mod extents;
mod format;
mod history;
mod lease;
mod link;
mod options;
mod provision;
mod publish;
mod queue;
mod quota;
mod reader;
mod replicas;
mod retry;
mod snapshots;
mod store;
mod stream;
mod writer;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use catalog::{Catalog, StreamContent};
pub use options::Options;
pub use store::JetStreamStore;

type Result<T, E = framegate_storage::StoreError> = std::result::Result<T, E>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
