//! The storage interface: one fenced, single-writer log per shard.
//!
//! A backend implements [`ShardStore`] to store blocks of opaque records and return them in order. The broker
//! derives queues and topics by replaying this log, so they behave the same on every backend.
//!
//! Methods that return data block the calling thread and must not be called from the shard thread or an async
//! task. `append` never waits for the disk.

mod block;
mod caps;
mod error;
mod ids;
mod ownership;
mod plugin;
mod proxy;
mod store;
mod varint;

#[cfg(feature = "conformance")]
pub mod conformance;

pub use block::{Block, BlockFlags, BodyRef, BodyStatus, StoredBlock, StoredBody};
pub use caps::{Caps, Extent, Usage};
pub use error::{Resource, StoreError};
pub use ids::{Epoch, Generation, Lsn, Pos, ShardId};
pub use inventory;
pub use ownership::{LeaseTimer, Owner, Ownership, Replication};
pub use plugin::{StoragePlugin, StorageSettings};
pub use proxy::StoreProxy;
pub use store::{Claim, LogStatus, Report, ReportFn, ShardStore, Snapshot};
pub use varint::{VARINT_BYTES_MAX, put_varint, take_varint, varint_len};
