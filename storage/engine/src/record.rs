//! Records, and the topics and partitions that hold them.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// One entry of a topic. Equality ignores the timestamp, which the engine may assign.
#[derive(Debug, Clone, Default, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The partitioning key. Records with equal keys go to the same partition.
    pub key: Option<Bytes>,
    /// Names and values. An engine may reorder them, and may require values to be UTF-8.
    pub headers: Vec<(String, Bytes)>,
    /// The payload. `None` is a tombstone.
    pub value: Option<Bytes>,
    /// When the record was written, in Unix milliseconds. An engine stamps a sent record that has none with
    /// the current time. An engine without timestamps ignores the field.
    pub timestamp_ms: Option<u64>,
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key && self.headers == other.headers && self.value == other.value
    }
}

impl Record {
    /// Creates a record.
    #[must_use]
    pub fn new(key: Option<Bytes>, headers: Vec<(String, Bytes)>, value: Option<Bytes>) -> Self {
        Self { key, headers, value, timestamp_ms: None }
    }

    /// Returns the value of the last header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        self.headers.iter().rev().find(|(header, _)| header == name).map(|(_, value)| value)
    }

    /// Returns the total size of the key, headers and value in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.key.as_ref().map_or(0, Bytes::len) + headers + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Identifies a partition. Read offsets are stored under it, so it must not change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Partition {
    /// The topic's name in framegate, which the engine may encode differently.
    pub topic: Arc<str>,
    /// The broker's name, in an engine whose brokers each number their own partitions.
    pub broker: Option<Arc<str>>,
    /// The partition's number.
    pub index: u32,
}

impl Partition {
    /// Creates the identifier of a partition whose number is unique in its topic.
    #[must_use]
    pub fn new(topic: impl Into<Arc<str>>, index: u32) -> Self {
        Self { topic: topic.into(), broker: None, index }
    }

    /// Creates the identifier of a partition whose number is unique only on its broker.
    #[must_use]
    pub fn on_broker(topic: impl Into<Arc<str>>, broker: impl Into<Arc<str>>, index: u32) -> Self {
        Self { topic: topic.into(), broker: Some(broker.into()), index }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.broker {
            Some(broker) => write!(f, "{}/{broker}/{}", self.topic, self.index),
            None => write!(f, "{}/{}", self.topic, self.index),
        }
    }
}

/// Where an engine stored a record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordPosition {
    /// The partition.
    pub partition: Partition,
    /// The offset in the partition. Offsets increase, but may have gaps.
    pub offset: u64,
}

impl RecordPosition {
    /// Creates a position.
    #[must_use]
    pub fn new(partition: Partition, offset: u64) -> Self {
        Self { partition, offset }
    }
}

/// A partition and the offsets that it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionInfo {
    /// The partition.
    pub partition: Partition,
    /// From the earliest retained offset to the end of the committed records. `None` if the partition's
    /// broker did not answer.
    pub offsets: Option<std::ops::Range<u64>>,
}

impl PartitionInfo {
    /// Creates the description of a partition.
    #[must_use]
    pub fn new(partition: Partition, offsets: Option<std::ops::Range<u64>>) -> Self {
        Self { partition, offsets }
    }
}

/// A topic and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicInfo {
    /// The topic's name in framegate, which the engine may encode differently.
    pub name: Arc<str>,
    /// The partitions, in order.
    pub partitions: Vec<PartitionInfo>,
}

impl TopicInfo {
    /// Creates the description of a topic.
    #[must_use]
    pub fn new(name: impl Into<Arc<str>>, partitions: Vec<PartitionInfo>) -> Self {
        Self { name: name.into(), partitions }
    }
}
