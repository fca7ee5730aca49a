//! Implements [`TopicEngine`] with a producer, a catalog and readers.

use std::sync::Arc;

use framegate_engine::{EngineError, EngineSettings, Record, SentFn, TopicEngine, TopicInfo, TopicReader};
use rdkafka::ClientConfig;
use rdkafka::producer::Producer as _;

use crate::catalog::{Catalog, SYSTEM_PREFIX};
use crate::config::consumer_config;
use crate::diagnostics::Diagnostics;
use crate::fetcher::Fetcher;
use crate::group::GroupReader;
use crate::membership::Membership;
use crate::producer::Producer;

const NAME_BYTES_MAX: usize = 249;

/// The most partitions that librdkafka's admin client creates for a topic.
const PARTITIONS_MAX: u32 = 100_000;

struct KafkaEngine {
    catalog: Arc<Catalog>,
    producer: Producer,
    consumer_config: ClientConfig,
    diagnostics: Diagnostics,
}

pub(crate) fn open(settings: &EngineSettings) -> Result<Arc<dyn TopicEngine>, EngineError> {
    let diagnostics = Diagnostics::default();
    let catalog = Arc::new(Catalog::new(settings, &diagnostics)?);
    let producer = Producer::start(settings, &diagnostics, &catalog)?;
    Ok(Arc::new(KafkaEngine { catalog, producer, consumer_config: consumer_config(settings)?, diagnostics }))
}

pub(crate) fn check_name(topic: &str) -> Result<(), EngineError> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let reason = if !(1..=NAME_BYTES_MAX).contains(&topic.len()) || !topic.bytes().all(is_legal) {
        format!("expected 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' or '-'")
    } else if topic.starts_with(SYSTEM_PREFIX) || matches!(topic, "." | "..") {
        format!("\".\", \"..\" and names that start with {SYSTEM_PREFIX:?} are reserved")
    } else {
        return Ok(());
    };
    Err(EngineError::Invalid(format!("invalid Kafka topic name {topic:?}: {reason}")))
}

impl TopicEngine for KafkaEngine {
    fn check_name(&self, topic: &str) -> Result<(), EngineError> {
        check_name(topic)
    }

    fn topics(&self, filter: &dyn Fn(&str) -> bool) -> Result<Vec<TopicInfo>, EngineError> {
        self.catalog.topics(filter)
    }

    fn create(&self, topic: &str, partitions: u32) -> Result<(), EngineError> {
        check_name(topic)?;
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            let message = format!("invalid partitions {partitions}: expected 1 to {PARTITIONS_MAX}");
            return Err(EngineError::Invalid(message));
        }
        self.catalog.create(topic, partitions.cast_signed(), self.producer.client().client())
    }

    fn send(&self, topic: &str, record: Record, done: SentFn) {
        match check_name(topic) {
            Ok(()) => self.producer.send(topic, record, done),
            Err(error) => done(Err(error)),
        }
    }

    fn stores_binary_records(&self) -> bool {
        true
    }

    fn reader(&self, group: Option<&str>) -> Result<Box<dyn TopicReader>, EngineError> {
        let fetcher = Fetcher::new(&self.consumer_config, &self.catalog, &self.diagnostics)?;
        let Some(group) = group else { return Ok(Box::new(fetcher)) };
        let membership = Membership::start(group, &self.consumer_config, &self.catalog, &self.diagnostics)?;
        Ok(Box::new(GroupReader::new(membership, fetcher)))
    }
}
