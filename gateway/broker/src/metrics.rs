//! Broker metrics, stored as atomics and exported by the server.

use std::sync::atomic::{AtomicU64, Ordering};

/// Declares the metrics. Each is exported under the name of its field, or the one after `as`.
macro_rules! metrics {
    ($($(#[doc = $doc:literal])* $name:ident $(as $exported:literal)?),* $(,)?) => {
        /// Metrics since startup. Fields are monotonic counters unless marked as gauges.
        #[derive(Debug, Default)]
        pub struct Metrics { $($(#[doc = $doc])* pub $name: AtomicU64),* }
        impl Metrics {
            /// The description of every metric, in the order of [`snapshot`](Self::snapshot). That of a gauge
            /// contains `(gauge)`.
            pub const DESCRIPTIONS: &[&str] = &[$(concat!($($doc),*)),*];

            /// Returns the name and value of every metric, in a fixed order.
            #[must_use]
            pub fn snapshot(&self) -> Vec<(&'static str, u64)> {
                vec![$(([$($exported,)? stringify!($name)][0], self.$name.load(Ordering::Relaxed))),*]
            }
        }
    };
}

metrics! {
    /// Messages published.
    published,
    /// Frame bytes published.
    published_bytes,
    /// Publishes that matched no target.
    unroutable,
    /// Messages delivered to consumers.
    delivered,
    /// Messages acked.
    acked,
    /// Messages requeued.
    requeued,
    /// Messages rejected.
    rejected,
    /// Messages dead-lettered.
    dead_lettered,
    /// Group events dropped for lack of a dead-letter topic, or because they were already dead letters.
    dead_letters_dropped,
    /// Events removed by retention before a group settled them.
    group_lost,
    /// Events added to subscription ring buffers. An event counts once for each buffer.
    feed_events,
    /// Broker events generated.
    events,
    /// Passes of the shard, each of which handles a batch of commands.
    passes,
    /// Blocks appended to the log.
    blocks,
    /// Records appended to the log.
    records,
    /// Bytes accepted and not yet durable (gauge).
    admission_bytes,
    /// Record bytes waiting to be written (gauge).
    log_queue_bytes,
    /// Memory used by the message index, in bytes (gauge).
    index_bytes,
    /// Times that publishers were blocked, counted per reason.
    holds,
    /// 1 while publishers are blocked because the disk is full (gauge).
    held_disk_full,
    /// 1 while publishers are blocked because disk space is low (gauge).
    held_disk_low,
    /// 1 while publishers are blocked because the index is at its limit (gauge).
    held_index_memory,
    /// 1 while publishers are blocked by the log's write backlog (gauge).
    held_log_queue,
    /// Budget of bytes accepted and not yet durable (gauge).
    admission_bytes_max,
    /// Budget of the body cache (gauge).
    cache_bytes_max,
    /// Read-ahead budget (gauge).
    read_ahead_bytes_max,
    /// Frame bytes in the body cache (gauge).
    cache_bytes,
    /// Frame bytes read ahead and not yet delivered (gauge).
    read_ahead_bytes,
    /// Frames evicted before delivery because read-ahead exceeded its budget.
    read_ahead_dropped,
    /// Bodies read back from storage.
    bodies_loaded,
    /// Index slots scanned to find the next message of a queue.
    slots_looked_at,
    /// Snapshots written.
    snapshots,
    /// Snapshots that could not be written.
    snapshot_failures,
    /// Messages and events in the newest snapshot (gauge).
    snapshot_entries,
    /// Time of the newest snapshot in Unix milliseconds, or 0 if none was written since startup (gauge).
    snapshot_time_ms,
    /// Time for which the newest snapshot paused the shard, in microseconds (gauge).
    snapshot_freeze_us,
    /// Live body bytes in the log, as of the newest snapshot (gauge).
    live_bytes,
    /// Release attempts for extents without live data. An extent is counted until it is deleted.
    extents_released,
    /// Failed attempts to release an extent.
    release_failures,
    /// Bodies relocated by compaction.
    relocated_bodies as "survivors",
    /// Bytes relocated by compaction.
    relocated_bytes as "survivor_bytes",
    /// Pauses of consumers because their connection's window was used up.
    paused_busy,
    /// Pauses of queues because the next body was not in memory.
    paused_loading,
    /// Binding comparisons made by routing.
    binding_comparisons,
}

impl Metrics {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// Adds to a counter that only the shard writes. Passes never overlap, so this needs no locked instruction.
#[inline]
pub(crate) fn add_in_pass(counter: &AtomicU64, n: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
}
