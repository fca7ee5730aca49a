//! Reads partitions from given offsets, without joining a group.

use std::collections::{BTreeMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use framegate_engine::{EngineError, Partition, ReadEvent, Record, RecordPosition, TopicReader};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{BorrowedMessage, Headers};
use rdkafka::{ClientConfig, ClientContext, Message, Offset};

use crate::catalog::{Catalog, kafka_offset, offsets, partition_list};
use crate::config::creation_error;
use crate::diagnostics::Diagnostics;
use crate::engine::check_name;
use crate::shutdown::BoundedDrop;

/// librdkafka assigns partitions only to a consumer with a group id. This group is never joined.
const UNUSED_GROUP: &str = "framegate-reader";

/// How often the reader looks for skipped transaction markers and for offsets that are out of range.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The minimum time between two error events.
const ERROR_INTERVAL: Duration = Duration::from_secs(1);

struct Cursor {
    /// The offset at which to continue.
    next: u64,
    /// A paused partition is unassigned in librdkafka, which discards its buffered records.
    is_paused: bool,
}

/// Notices that a topic was deleted and created again.
///
/// librdkafka goes on fetching such a topic at the old offset, and only its debug log shows the new topic id.
/// Log lines and records share one queue, so the line precedes the records of the new topic.
struct TopicWatcher {
    diagnostics: Diagnostics,
    has_new_id: AtomicBool,
}

impl ClientContext for TopicWatcher {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        // A topic has the id zero until its first metadata arrives.
        if line
            .split_once(" changed id from ")
            .is_some_and(|(_, ids)| !ids.starts_with("AAAAAAAAAAAAAAAAAAAAAA"))
        {
            self.has_new_id.store(true, Ordering::Relaxed);
        }
        self.diagnostics.log(level, facility, line);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.diagnostics.error(error, reason);
    }
}

impl ConsumerContext for TopicWatcher {}

pub(crate) struct Fetcher {
    consumer: BoundedDrop<BaseConsumer<TopicWatcher>>,
    catalog: Arc<Catalog>,
    cursors: BTreeMap<Partition, Cursor>,
    /// Lets the records of a topic share its name.
    topics: HashSet<Arc<str>>,
    /// Whether librdkafka has stopped a partition because its offset is out of range.
    has_stopped_partition: bool,
    next_check: Instant,
    next_error: Instant,
}

impl Fetcher {
    pub(crate) fn new(
        config: &ClientConfig,
        catalog: &Arc<Catalog>,
        diagnostics: &Diagnostics,
    ) -> Result<Self, EngineError> {
        let debug =
            config.get("debug").map_or_else(|| "topic".to_owned(), |others| format!("{others},topic"));
        let watcher = TopicWatcher { diagnostics: diagnostics.clone(), has_new_id: AtomicBool::new(false) };
        let consumer =
            config.clone().set("group.id", UNUSED_GROUP).set("debug", debug).create_with_context(watcher);
        Ok(Self {
            consumer: BoundedDrop::new(consumer.map_err(creation_error)?),
            catalog: Arc::clone(catalog),
            cursors: BTreeMap::new(),
            topics: HashSet::new(),
            has_stopped_partition: false,
            next_check: Instant::now(),
            next_error: Instant::now(),
        })
    }

    pub(crate) fn contains(&self, partition: &Partition) -> bool {
        self.cursors.contains_key(partition)
    }

    /// Forgets a partition, and returns whether it was assigned.
    pub(crate) fn remove(&mut self, partition: &Partition) -> bool {
        self.pause(partition);
        self.cursors.remove(partition).is_some()
    }

    /// Starts fetching partitions that are new or paused.
    fn start(&mut self, starts: BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        let list = partition_list(starts.iter().map(|(partition, next)| (partition, kafka_offset(*next))));
        let assigned = self.consumer.incremental_assign(&list);
        assigned.map_err(|error| self.consumer.context().diagnostics.convert("assign partitions", &error))?;
        for (partition, next) in starts {
            self.topics.insert(Arc::clone(&partition.topic));
            self.cursors.insert(partition, Cursor { next, is_paused: false });
        }
        Ok(())
    }

    /// Restarts every partition that is not paused, at the earliest record if its offset is out of range.
    ///
    /// rdkafka does not say which partition has stopped, and that one may be in range again by now.
    fn restart(&mut self, events: &mut Vec<ReadEvent>) -> Result<(), EngineError> {
        let topics = self.catalog.topics(&|topic| self.topics.contains(topic))?;
        for info in topics.into_iter().flat_map(|topic| topic.partitions) {
            if let (Some(cursor), Some(offsets)) = (self.cursors.get_mut(&info.partition), info.offsets)
                && !cursor.is_paused
                && !(offsets.start..=offsets.end).contains(&cursor.next)
            {
                cursor.next = offsets.start;
                events.push(ReadEvent::OutOfRange(info.partition.clone()));
                // Without this, a partition that retention has emptied would keep its lag.
                events.push(ReadEvent::Advanced(RecordPosition::new(info.partition, offsets.start)));
            }
        }
        let active = self.cursors.iter().filter(|(_, cursor)| !cursor.is_paused);
        let list = partition_list(active.map(|(partition, cursor)| (partition, kafka_offset(cursor.next))));
        self.consumer
            .assign(&list)
            .map_err(|error| self.consumer.context().diagnostics.convert("assign partitions", &error))
    }

    /// Reports the partitions in which librdkafka has skipped transaction markers or aborted records.
    fn advance(&mut self, events: &mut Vec<ReadEvent>) {
        let Ok(positions) = self.consumer.position() else { return };
        for (partition, position) in offsets(&positions) {
            if let Some(cursor) = self.cursors.get_mut(&partition)
                && !cursor.is_paused
                && cursor.next < position
            {
                cursor.next = position;
                events.push(ReadEvent::Advanced(RecordPosition::new(partition, position)));
            }
        }
    }

    /// Reports skipped offsets, and restarts fetching if an offset was out of range. Runs every
    /// `CHECK_INTERVAL`.
    fn check(&mut self, events: &mut Vec<ReadEvent>) {
        self.advance(events);
        if self.has_stopped_partition {
            match self.restart(events) {
                Ok(()) => self.has_stopped_partition = false,
                Err(error) => events.push(ReadEvent::Error(None, error)),
            }
        }
        self.next_check = Instant::now() + CHECK_INTERVAL;
    }
}

impl TopicReader for Fetcher {
    fn assign(&mut self, starts: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        let mut added = BTreeMap::new();
        for (partition, next) in starts.iter().filter(|(partition, _)| !self.cursors.contains_key(partition))
        {
            check_name(&partition.topic)?;
            added.insert(partition.clone(), *next);
        }
        if added.is_empty() { Ok(()) } else { self.start(added) }
    }

    fn poll(&mut self, records_max: usize, bytes_max: usize, wait: Duration) -> Vec<ReadEvent> {
        let started = Instant::now();
        let mut events = Vec::new();
        let mut records = 0;
        let mut bytes = 0;
        while records < records_max && bytes < bytes_max {
            if records == 0 && Instant::now() >= self.next_check {
                self.check(&mut events);
            }
            let timeout =
                if events.is_empty() { wait.saturating_sub(started.elapsed()) } else { Duration::ZERO };
            let polled = self.consumer.poll(timeout.min(CHECK_INTERVAL));
            if self.consumer.context().has_new_id.swap(false, Ordering::Relaxed)
                || matches!(&polled, Some(Err(error)) if may_hide_a_change(error))
            {
                // rdkafka does not say which partition an error concerns.
                let active = self.cursors.iter().filter(|(_, cursor)| !cursor.is_paused);
                events.extend(active.map(|(partition, _)| ReadEvent::Interrupted(partition.clone())));
            }
            match polled {
                Some(Ok(message)) => {
                    let Some(topic) = self.topics.get(message.topic()) else { continue };
                    let partition = Partition::new(Arc::clone(topic), message.partition().cast_unsigned());
                    let offset = message.offset().cast_unsigned();
                    let cursor = self.cursors.get_mut(&partition);
                    let Some(cursor) = cursor.filter(|cursor| !cursor.is_paused) else { continue };
                    cursor.next = offset + 1;
                    let record = copy_record(&message);
                    records += 1;
                    // Even an empty header takes memory, and a record may have very many.
                    bytes += record.size() + size_of_val(record.headers.as_slice());
                    events.push(ReadEvent::Record(RecordPosition::new(partition, offset), record));
                }
                Some(Err(error)) => match error.rdkafka_error_code() {
                    Some(Code::AutoOffsetReset | Code::LogTruncation) => self.has_stopped_partition = true,
                    // Reading needs no right to the unused group.
                    Some(Code::GroupAuthorizationFailed) => {}
                    _ if Instant::now() < self.next_error => {}
                    _ => {
                        self.next_error = Instant::now() + ERROR_INTERVAL;
                        events.push(ReadEvent::Error(
                            None,
                            self.consumer.context().diagnostics.convert("read", &error),
                        ));
                    }
                },
                None if timeout.is_zero() => break,
                None => {}
            }
        }
        events
    }

    fn pause(&mut self, partition: &Partition) {
        let Some(cursor) = self.cursors.get_mut(partition).filter(|cursor| !cursor.is_paused) else { return };
        cursor.is_paused = true;
        if let Err(error) =
            self.consumer.incremental_unassign(&partition_list([(partition, Offset::Invalid)]))
        {
            tracing::warn!(%partition, %error, "cannot stop fetching a Kafka partition");
        }
    }

    fn resume(&mut self, partition: &Partition, offset: u64) -> Result<(), EngineError> {
        if !self.contains(partition) {
            return Ok(());
        }
        self.pause(partition);
        self.start(BTreeMap::from([(partition.clone(), offset)]))
    }
}

/// Returns whether a log may have been truncated or replaced around the time of this error.
fn may_hide_a_change(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(
            Code::AutoOffsetReset | Code::LogTruncation | Code::BrokerTransportFailure | Code::AllBrokersDown
        )
    )
}

/// Copies a record, so that it does not keep the whole fetch response in memory.
fn copy_record(message: &BorrowedMessage<'_>) -> Record {
    let mut copied = Vec::new();
    if let Some(headers) = message.headers() {
        for index in 0..headers.count() {
            // rdkafka panics on a name that is not UTF-8. Such a header is left out.
            if let Ok(Some(header)) = catch_unwind(AssertUnwindSafe(|| headers.try_get(index))) {
                copied
                    .push((header.key.to_owned(), Bytes::copy_from_slice(header.value.unwrap_or_default())));
            }
        }
    }
    let mut record = Record::new(
        message.key().map(Bytes::copy_from_slice),
        copied,
        message.payload().map(Bytes::copy_from_slice),
    );
    record.timestamp_ms = message.timestamp().to_millis().and_then(|ms| u64::try_from(ms).ok());
    record
}
