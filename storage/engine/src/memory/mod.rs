//! A topic engine in memory, for testing the users of [`TopicEngine`].

mod reader;
mod state;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use self::reader::MemoryReader;
use self::state::{Log, Shared};
use crate::{
    EngineError, Partition, PartitionInfo, Record, RecordPosition, SentFn, TopicEngine, TopicInfo,
    TopicReader,
};

/// The largest record that the engine accepts, as measured by [`Record::size`].
pub const RECORD_BYTES_MAX: usize = 1 << 20;

const NAME_BYTES_MAX: usize = 249;

/// An engine with consumer groups and Kafka's naming rules. Clones share their topics.
#[derive(Debug, Clone, Default)]
pub struct MemoryEngine {
    shared: Arc<Shared>,
}

impl MemoryEngine {
    /// Creates an engine without topics.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts or ends an outage, during which calls and sends fail at once with `Unavailable`.
    pub fn set_down(&self, is_down: bool) {
        self.shared.lock().is_down = is_down;
        self.shared.notify();
    }

    /// Deletes the records of a partition below `offset`, as retention does.
    pub fn truncate(&self, partition: &Partition, offset: u64) {
        if let Some(log) = self.shared.lock().logs.get_mut(partition) {
            log.truncate(offset);
        }
        self.shared.notify();
    }

    /// Deletes a topic.
    pub fn delete(&self, topic: &str) {
        self.shared.lock().logs.retain(|partition, _| *partition.topic != *topic);
        self.shared.notify();
    }

    /// Returns the retained records of a topic, ordered by partition and offset. It works during an outage.
    #[must_use]
    pub fn records(&self, topic: &str) -> Vec<(RecordPosition, Record)> {
        let state = self.shared.lock();
        let mut records = Vec::new();
        for (partition, log) in state.partitions(topic) {
            records.extend(log.offsets().filter_map(|offset| {
                Some((RecordPosition::new(partition.clone(), offset), log.get(offset)?.clone()))
            }));
        }
        records
    }

    fn append(&self, topic: &str, record: Record) -> Result<RecordPosition, EngineError> {
        self.check_name(topic)?;
        if record.size() > RECORD_BYTES_MAX {
            return Err(EngineError::TooLarge {
                bytes: record.size() as u64,
                max: Some(RECORD_BYTES_MAX as u64),
            });
        }
        let mut state = self.shared.lock();
        state.check_up()?;
        let hash = match &record.key {
            Some(key) => {
                let mut hasher = DefaultHasher::new();
                key.hash(&mut hasher);
                hasher.finish()
            }
            // Records without a key are distributed round-robin.
            None => state.partitions(topic).map(|(_, log)| log.offsets().end).sum(),
        };
        let unknown = || EngineError::UnknownTopic(topic.to_owned());
        let index = hash.checked_rem(state.partitions(topic).count() as u64).ok_or_else(unknown)?;
        let partition = Partition::new(topic, index as u32);
        let offset = state.logs.get_mut(&partition).ok_or_else(unknown)?.push(record);
        self.shared.notify();
        Ok(RecordPosition::new(partition, offset))
    }
}

impl TopicEngine for MemoryEngine {
    fn check_name(&self, topic: &str) -> Result<(), EngineError> {
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if (1..=NAME_BYTES_MAX).contains(&topic.len()) && topic.bytes().all(is_legal) {
            return Ok(());
        }
        Err(EngineError::Invalid(format!(
            "invalid topic name {topic:?}: expected 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' or '-'"
        )))
    }

    fn topics(&self, filter: &dyn Fn(&str) -> bool) -> Result<Vec<TopicInfo>, EngineError> {
        let state = self.shared.lock();
        state.check_up()?;
        let mut topics: Vec<TopicInfo> = Vec::new();
        for (partition, log) in &state.logs {
            let info = PartitionInfo::new(partition.clone(), Some(log.offsets()));
            match topics.last_mut() {
                Some(topic) if topic.name == partition.topic => topic.partitions.push(info),
                _ => topics.push(TopicInfo::new(Arc::clone(&partition.topic), vec![info])),
            }
        }
        drop(state);
        topics.retain(|topic| filter(&topic.name));
        Ok(topics)
    }

    fn create(&self, topic: &str, partitions: u32) -> Result<(), EngineError> {
        self.check_name(topic)?;
        if partitions == 0 {
            return Err(EngineError::Invalid("invalid partitions 0: expected at least 1".to_owned()));
        }
        let mut state = self.shared.lock();
        state.check_up()?;
        if state.partitions(topic).next().is_none() {
            state.logs.extend((0..partitions).map(|index| (Partition::new(topic, index), Log::default())));
            self.shared.notify();
        }
        Ok(())
    }

    fn send(&self, topic: &str, record: Record, done: SentFn) {
        done(self.append(topic, record));
    }

    fn stores_binary_records(&self) -> bool {
        true
    }

    fn reader(&self, group: Option<&str>) -> Result<Box<dyn TopicReader>, EngineError> {
        Ok(Box::new(MemoryReader::new(Arc::clone(&self.shared), group)))
    }
}

#[cfg(test)]
mod tests;
