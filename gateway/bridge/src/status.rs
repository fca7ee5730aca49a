//! The state of an engine, for metrics and the admin API.

use serde::Serialize;

/// The state of one engine. Counters start at zero when the gateway takes over the shard.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct EngineStatus {
    /// The engine's name in the configuration.
    pub name: String,
    /// The name of the engine's plugin.
    pub kind: String,
    /// The vhost of its topics.
    pub vhost: String,
    /// The read mode: `all` partitions, or `shared` with other gateways through a consumer group.
    pub read: &'static str,
    /// Whether the last search for topics succeeded, and reading does not keep failing everywhere.
    pub available: bool,
    /// Why that search failed, or why reading keeps failing in at least one partition.
    pub error: Option<String>,
    /// Dead letters, delayed messages and routed messages that are due to be sent.
    pub outbound_messages: u64,
    /// Messages that the engine did not acknowledge.
    pub send_errors: u64,
    /// Failed reads, of one partition or of the whole engine.
    pub read_errors: u64,
    /// The partitions, by topic and number.
    pub partitions: Vec<PartitionStatus>,
}

/// The state of one partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The topic.
    pub topic: String,
    /// The broker, in an engine whose brokers each number their own partitions.
    pub broker: Option<String>,
    /// The partition's number.
    pub partition: u32,
    /// Whether this gateway reads the partition.
    pub assigned: bool,
    /// The next offset to copy, if the partition is assigned.
    pub next_offset: Option<u64>,
    /// The last known end of the partition.
    pub end_offset: Option<u64>,
    /// The offsets from `next_offset` to `end_offset`.
    pub lag: Option<u64>,
    /// Why reading is paused.
    pub paused: Option<String>,
    /// Records that were copied, including poisoned ones and tombstones.
    pub records_read: u64,
    /// The size of their keys, headers and values.
    pub bytes_read: u64,
    /// Records that the engine acknowledged.
    pub records_sent: u64,
    /// The size of their keys, headers and values.
    pub bytes_sent: u64,
    /// Records that went to the poison topic.
    pub poisoned: u64,
    /// Tombstones that were not delivered.
    pub skipped: u64,
    /// How often the engine had lost records that were already read.
    pub truncations: u64,
    /// How often the topic was found to be deleted and created again.
    pub recreations: u64,
    /// How often the engine no longer had the next offset.
    pub out_of_range: u64,
    /// Failed reads.
    pub errors: u64,
    /// Records read in the last second.
    pub read_per_second: f64,
    /// Records sent in the last second.
    pub sent_per_second: f64,
}
