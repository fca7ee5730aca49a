//! Journal counters for `/metrics` and benchmarks.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Number of group size buckets. Bucket n counts groups of 2^n to 2^(n+1) - 1 blocks.
pub const GROUP_BUCKETS: usize = 16;

/// Counters since the journal was opened. Read with `Ordering::Relaxed`.
#[derive(Debug, Default)]
pub struct JournalMetrics {
    /// Bytes written to segments, headers included, preallocation excluded.
    pub bytes_written: AtomicU64,
    /// Record bytes copied before writing. Only chunks below 4 KiB are copied.
    pub bytes_copied: AtomicU64,
    /// Bytes written to body files.
    pub body_bytes_written: AtomicU64,
    /// Bytes read to fetch bodies, including headers.
    pub bytes_read: AtomicU64,
    /// Vectored writes to segments.
    pub writes: AtomicU64,
    /// Syncs of segments.
    pub syncs: AtomicU64,
    /// Blocks written.
    pub blocks: AtomicU64,
    /// Sync marks written. A mark is an empty block that records how far the log has been synced.
    pub marks: AtomicU64,
    /// Histogram of blocks per group commit.
    pub groups: [AtomicU64; GROUP_BUCKETS],
    /// Times the disk became full.
    pub full: AtomicU64,
    /// Segments created.
    pub segments: AtomicU64,
    /// Segments created without a preallocated file. Their syncs are slower.
    pub segments_unprepared: AtomicU64,
    /// Segments created by recycling a dead segment's file.
    pub segments_recycled: AtomicU64,
    /// Segments removed from the log, whether deleted or kept for recycling.
    pub segments_deleted: AtomicU64,
}

impl JournalMetrics {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Relaxed);
    }

    /// Records the size of one group commit in the histogram.
    pub(crate) fn group(&self, blocks: usize) {
        let bucket = (blocks.max(1).ilog2() as usize).min(GROUP_BUCKETS - 1);
        self.groups[bucket].fetch_add(1, Relaxed);
    }
}
