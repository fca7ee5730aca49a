//! Embedded durable storage: a segmented log with group commit.
//!
//! A data directory contains `LOCK`, `MANIFEST`, `seg-<first LSN>.log`, `body-<number>.log`, `snap-<LSN>.fgs`
//! and spare segments. The committer thread writes all pending blocks with one vectored write and one sync.
//! The maintenance thread preallocates and deletes segments. Readers use positional I/O and do not wait for
//! the committer.
//!
//! Records are opaque to the journal. The crate supports Unix only.
//!
//! A block is stored as a *batch*: a checksummed header followed by its records. A *spare* is a preallocated
//! file that becomes the next segment.

mod batch;
mod bodies;
mod claim;
mod commit;
mod committer;
#[cfg(feature = "faults")]
pub mod damage;
mod discarded;
#[cfg(feature = "faults")]
mod faults;
mod fetch;
mod files;
mod header;
mod integrity;
mod journal;
mod maintenance;
mod manifest;
mod metrics;
mod migration;
mod names;
mod options;
mod pending;
mod read;
mod recovery;
mod repair;
mod scan;
mod segments;
mod shared;
#[cfg(feature = "faults")]
pub mod sim;
mod snapshot_file;
mod snapshots;
mod spare;
mod state;
mod torn_tail;
mod writer;

#[cfg(feature = "faults")]
pub use faults::Faults;
pub use files::{DiskFiles, FileHandle, Files};
pub use journal::{Journal, StoredFile};
pub use metrics::{GROUP_BUCKETS, JournalMetrics};
pub use options::{Options, SyncMode};
pub use repair::{Filler, LostRange, Repaired, repair, repair_with};
