//! Helpers that the conformance cases share.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::{EngineError, Partition, ReadEvent, Record, RecordPosition, TopicEngine, TopicInfo, TopicReader};

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A record and where the engine stored it.
pub(super) type Stored = (RecordPosition, Record);

/// How long a case waits for something that must happen.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// The `wait` of each poll.
pub(super) const POLL_WAIT: Duration = Duration::from_millis(50);

/// The engine under test, and a topic name that no other case uses.
pub(super) struct Fixture<'a> {
    pub(super) engine: &'a dyn TopicEngine,
    pub(super) topic: String,
}

impl Fixture<'_> {
    /// Returns a fixture for another topic of the same case.
    pub(super) fn with_suffix(&self, suffix: &str) -> Self {
        Self { engine: self.engine, topic: format!("{}{suffix}", self.topic) }
    }

    pub(super) fn create(&self, partitions: u32) -> Outcome<Vec<Partition>> {
        self.engine.create(&self.topic, partitions)?;
        let created = self.info()?.partitions;
        ensure_eq!(created.len(), partitions as usize, "number of partitions");
        Ok(created.into_iter().map(|info| info.partition).collect())
    }

    /// Creates the topic with one partition.
    pub(super) fn create_single(&self) -> Outcome<Partition> {
        Ok(self.create(1)?.remove(0))
    }

    pub(super) fn info(&self) -> Outcome<TopicInfo> {
        let mut topics = self.engine.topics(&|name| name == self.topic)?;
        ensure!(topics.len() == 1, "expected only topic {:?} to be listed, got {topics:?}", self.topic);
        Ok(topics.remove(0))
    }

    /// Sends all records without waiting in between, and returns their results in the same order.
    fn send_all(&self, records: &[Record]) -> Outcome<Vec<Result<RecordPosition, EngineError>>> {
        let (sender, receiver) = mpsc::channel();
        for (index, record) in records.iter().enumerate() {
            let sender = sender.clone();
            self.engine.send(
                &self.topic,
                record.clone(),
                Box::new(move |result| _ = sender.send((index, result))),
            );
        }
        drop(sender);
        let results: Result<BTreeMap<_, _>, _> =
            records.iter().map(|_| receiver.recv_timeout(TIMEOUT)).collect();
        Ok(results.map_err(|error| format!("a send was not answered: {error}"))?.into_values().collect())
    }

    pub(super) fn try_send(&self, record: Record) -> Outcome<Result<RecordPosition, EngineError>> {
        Ok(self.send_all(&[record])?.remove(0))
    }

    pub(super) fn send(&self, records: Vec<Record>) -> Outcome<Vec<Stored>> {
        let results = self.send_all(&records)?;
        results.into_iter().zip(records).map(|(position, record)| Ok((position?, record))).collect()
    }

    /// Sends numbered records that have the same key.
    pub(super) fn send_numbered(&self, numbers: Range<usize>) -> Outcome<Vec<Stored>> {
        self.send(numbers.map(|number| record("key", number)).collect())
    }

    /// Sends records with distinct keys, enough to reach every partition of a small topic.
    pub(super) fn send_spread(&self) -> Outcome<Vec<Stored>> {
        self.send((0..64).map(|number| record(&format!("key-{number}"), number)).collect())
    }

    /// Returns a reader without a group that starts at `offset` in each partition.
    pub(super) fn reader(&self, partitions: &[Partition], offset: u64) -> Outcome<Reader> {
        Reader::new(self.engine.reader(None)?, partitions, offset)
    }

    /// Returns a reader in the group of this case.
    pub(super) fn group_reader(&self, partitions: &[Partition], offset: u64) -> Outcome<Reader> {
        Reader::new(self.engine.reader(Some(&self.topic))?, partitions, offset)
    }
}

/// Returns a record with a value of 100 bytes.
pub(super) fn record(key: &str, number: usize) -> Record {
    Record::new(Some(key.to_owned().into()), Vec::new(), Some(format!("{number:<100}").into()))
}

/// Maps each partition to the start offset `offset`.
pub(super) fn starts(partitions: &[Partition], offset: u64) -> BTreeMap<Partition, u64> {
    partitions.iter().map(|partition| (partition.clone(), offset)).collect()
}

/// A reader, and what it has returned.
pub(super) struct Reader {
    pub(super) inner: Box<dyn TopicReader>,
    /// The records that the case has not checked yet.
    pub(super) records: Vec<Stored>,
    /// The partitions that the group has assigned, with their start offsets.
    pub(super) assigned: BTreeMap<Partition, u64>,
    pub(super) out_of_range: Vec<Partition>,
    last_error: Option<EngineError>,
}

impl Reader {
    fn new(mut inner: Box<dyn TopicReader>, partitions: &[Partition], offset: u64) -> Outcome<Self> {
        inner.assign(&starts(partitions, offset))?;
        Ok(Self {
            inner,
            records: Vec::new(),
            assigned: BTreeMap::new(),
            out_of_range: Vec::new(),
            last_error: None,
        })
    }

    /// Polls once, and returns the number of new records.
    pub(super) fn poll_limited(&mut self, records_max: usize, bytes_max: usize) -> usize {
        let before = self.records.len();
        for event in self.inner.poll(records_max, bytes_max, POLL_WAIT) {
            match event {
                ReadEvent::Record(position, record) => self.records.push((position, record)),
                ReadEvent::Advanced(_) | ReadEvent::Interrupted(_) => {}
                ReadEvent::OutOfRange(partition) => self.out_of_range.push(partition),
                ReadEvent::Assigned(start) => _ = self.assigned.insert(start.partition, start.offset),
                ReadEvent::Revoked(partition) => _ = self.assigned.remove(&partition),
                ReadEvent::Error(_, error) => self.last_error = Some(error),
            }
        }
        self.records.len() - before
    }

    pub(super) fn poll(&mut self) {
        self.poll_limited(1000, 1 << 20);
    }

    pub(super) fn poll_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Outcome {
        let started = Instant::now();
        while !is_done(self) {
            ensure!(
                started.elapsed() < TIMEOUT,
                "timed out waiting for {what}; read {} records, last error: {:?}",
                self.records.len(),
                self.last_error
            );
            self.poll();
        }
        Ok(())
    }

    /// Checks that the next records are exactly the expected ones, in order within each partition.
    pub(super) fn expect(&mut self, expected: &[Stored]) -> Outcome {
        self.poll_until("records", |reader| reader.records.len() >= expected.len())?;
        self.poll();
        let mut expected = expected.to_vec();
        expected.sort_by_key(|(position, _)| position.offset);
        compare(std::mem::take(&mut self.records), expected)
    }
}

/// Compares records, ignoring the order of headers and the order between partitions.
pub(super) fn compare(mut actual: Vec<Stored>, mut expected: Vec<Stored>) -> Outcome {
    for records in [&mut actual, &mut expected] {
        records.sort_by(|a, b| a.0.partition.cmp(&b.0.partition));
        records.iter_mut().for_each(|(_, record)| record.headers.sort());
    }
    for (actual, expected) in actual.iter().zip(&expected) {
        ensure_eq!(actual, expected, "record");
    }
    ensure_eq!(actual.len(), expected.len(), "number of records");
    Ok(())
}
