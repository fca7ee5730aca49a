//! The traits that an engine implements.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::error::EngineError;
use crate::record::{Partition, Record, RecordPosition, TopicInfo};

/// Receives the result of [`TopicEngine::send`]. It does not block. It may run on any thread, including
/// the caller's before `send` returns.
pub type SentFn = Box<dyn FnOnce(Result<RecordPosition, EngineError>) + Send>;

/// A client of one engine. It reconnects by itself. Dropping it fails the sends in progress.
pub trait TopicEngine: Send + Sync {
    /// Checks that the engine can have a topic of this name. Never blocks.
    ///
    /// # Errors
    /// `Invalid`, with the name and the rule that it breaks.
    fn check_name(&self, topic: &str) -> Result<(), EngineError>;

    /// Lists the topics for which `filter` returns `true`. The engine's own system topics are never listed.
    ///
    /// # Errors
    /// `Unavailable` or `Denied`.
    fn topics(&self, filter: &dyn Fn(&str) -> bool) -> Result<Vec<TopicInfo>, EngineError>;

    /// Creates a topic unless it exists. Afterwards, [`topics`](Self::topics) lists it and it accepts
    /// records.
    ///
    /// # Errors
    /// `Unavailable`, `Denied` or `Invalid`.
    fn create(&self, topic: &str, partitions: u32) -> Result<(), EngineError>;

    /// Sends a record to an existing topic. Never blocks. The caller bounds the bytes in flight to 64 MiB.
    ///
    /// Calls `done` exactly once: when the engine has acknowledged the record with its strongest guarantee,
    /// or with an error, at the latest shortly after the timeout. Records with equal keys are stored in the
    /// order of the calls.
    fn send(&self, topic: &str, record: Record, done: SentFn);

    /// Returns whether keys and header values may be any bytes, and values may be null. Otherwise the gateway
    /// sends such keys and headers as base64, and a tombstone as an empty value with a header.
    fn stores_binary_records(&self) -> bool {
        false
    }

    /// Creates a reader without contacting the engine. Readers with the same `group` divide the partitions.
    ///
    /// # Errors
    /// `Unsupported` if the engine has no groups.
    fn reader(&self, group: Option<&str>) -> Result<Box<dyn TopicReader>, EngineError>;
}

/// Reads the committed records of many partitions, each in order, with a bounded buffer.
pub trait TopicReader: Send {
    /// Adds partitions, each with the offset to start at. Those that were added before are left alone.
    ///
    /// A reader in a group subscribes to their topics instead, and receives its share of the partitions. It
    /// starts at the group's committed offset. If there is none, it commits and uses the given offset, or the
    /// earliest one for a partition that was not listed.
    ///
    /// # Errors
    /// `Unavailable`, after which the call may be repeated, or `Invalid` for a bad topic name.
    fn assign(&mut self, starts: &BTreeMap<Partition, u64>) -> Result<(), EngineError>;

    /// Waits up to `wait` for events. It stops adding records once it has `records_max` of them, or once
    /// their size reaches `bytes_max`. A reader in a group must be polled regularly, because a rebalance waits
    /// only a few seconds for it.
    fn poll(&mut self, records_max: usize, bytes_max: usize, wait: Duration) -> Vec<ReadEvent>;

    /// Stops returning records of a partition, and discards those that are buffered.
    fn pause(&mut self, partition: &Partition);

    /// Continues a paused partition at `offset`. Does nothing if the partition was revoked meanwhile.
    ///
    /// # Errors
    /// `Unavailable`. The partition stays paused, and the call may be repeated.
    fn resume(&mut self, partition: &Partition, offset: u64) -> Result<(), EngineError>;

    /// Stores the group's next offset for each partition. It need not wait for the engine, but a later
    /// commit, a revocation or dropping the reader repeats a commit that failed. Partitions that the reader
    /// does not hold are ignored.
    ///
    /// # Errors
    /// `Unsupported` if the reader has no group.
    fn commit(&mut self, _next: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        Err(EngineError::Unsupported("consumer groups"))
    }
}

/// An output of [`TopicReader::poll`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadEvent {
    /// The next record of a partition.
    Record(RecordPosition, Record),
    /// The reader has passed every offset below this one. It follows offsets that hold no readable record,
    /// such as transaction markers, so that they do not count as lag.
    Advanced(RecordPosition),
    /// The engine does not have the next offset. Reading continues at the earliest record.
    OutOfRange(Partition),
    /// The partition may have been truncated or created again, for example during an outage. Reading continues
    /// at the next offset, so the caller should check that the records it has read are still there.
    Interrupted(Partition),
    /// The group gave a partition to this reader, which starts at this position. It is not paused.
    Assigned(RecordPosition),
    /// The group took a partition from this reader. Its next reader repeats the records that were not
    /// committed before this poll.
    Revoked(Partition),
    /// Reading a partition, or the whole engine, failed. The reader retries by itself and skips nothing.
    Error(Option<Partition>, EngineError),
}
