//! Encodes messages and sends them to the engine, creating their topics if necessary.
//!
//! An invalid record fails only its own publisher. Each protocol reports a failure in its own way:
//!
//! | Protocol | Engine unavailable | Missing topic | Too large | Invalid name or message |
//! |---|---|---|---|---|
//! | HTTP | 503 with `Retry-After` | 404 | 413 | 400 |
//! | WebSocket | `engine_unavailable` | `not_found` | `too_large` | `bad_request` |
//! | MessageX | `INTERNAL_ERROR` | `QUEUE_NOT_FOUND` | `MESSAGE_TOO_LARGE` | `VALIDATION_ERROR` |
//!
//! AMQP answers every failure with `basic.nack`. Without confirms, the message is dropped, logged and counted.

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use framegate_broker::BrokerError;
use framegate_broker::external::{
    EngineFailure, ExternalMessage, ExternalPosition, SendCallback, TopicSink, parent_topic,
};
use framegate_broker::lock::LockExt as _;
use framegate_engine::{EngineError, Record, RecordPosition, TopicInfo};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::context::Context;
use crate::discovery::DiscoveryHandle;
use crate::reader::NewPartitions;

/// The topics that may be looked up or created at once. Each occupies a thread.
const CONCURRENT_LOOKUPS_MAX: usize = 4;

enum TopicState {
    /// The topic is being looked up or created, and these records wait for it in order.
    Preparing(Vec<(Record, SendCallback)>),
    /// The topic was prepared at this time, and discovery has not listed it yet.
    Ready(Instant),
}

/// The sink through which the broker publishes to an engine. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Sender(Arc<Inner>);

struct Inner {
    context: Arc<Context>,
    discovery: DiscoveryHandle,
    reader: mpsc::Sender<NewPartitions>,
    /// Topics that were missing from discovery's catalog when a message was sent. They are checked first, so
    /// that no record overtakes those that wait here.
    new_topics: Mutex<HashMap<String, TopicState>>,
    lookups: Arc<Semaphore>,
    runtime: Handle,
}

impl TopicSink for Sender {
    fn send(&self, message: &ExternalMessage, done: SendCallback) {
        let topic = parent_topic(&message.topic);
        let record = match self.0.context.format.encode(message) {
            Ok(record) => record,
            Err(error) => {
                let failure =
                    if error.is_too_large() { EngineFailure::TooLarge } else { EngineFailure::Invalid };
                return self.refuse(topic, self.error(failure, error.to_string()), done);
            }
        };
        let mut new_topics = self.new_topics();
        let is_listed = self.0.discovery.catalog.borrow().topics.contains(topic);
        match new_topics.get_mut(topic) {
            Some(TopicState::Preparing(waiting)) => return waiting.push((record, done)),
            Some(TopicState::Ready(_)) if is_listed => drop(new_topics.remove(topic)),
            None if !is_listed => {
                new_topics.insert(topic.to_owned(), TopicState::Preparing(vec![(record, done)]));
                drop(new_topics);
                self.0.runtime.spawn(self.clone().prepare_and_send(topic.to_owned()));
                return;
            }
            Some(TopicState::Ready(_)) | None => {}
        }
        drop(new_topics);
        self.send_record(topic, record, done);
    }
}

impl Sender {
    pub(crate) fn new(
        context: Arc<Context>,
        discovery: DiscoveryHandle,
        reader: mpsc::Sender<NewPartitions>,
    ) -> Self {
        let lookups = Arc::new(Semaphore::new(CONCURRENT_LOOKUPS_MAX));
        Self(Arc::new(Inner {
            context,
            discovery,
            reader,
            new_topics: Mutex::default(),
            lookups,
            runtime: Handle::current(),
        }))
    }

    /// Drops the `Ready` entries whenever discovery updates its catalog, which also reflects deleted topics.
    pub(crate) async fn follow_discovery(self) {
        let mut catalog = self.0.discovery.catalog.clone();
        while catalog.changed().await.is_ok() {
            let mut new_topics = self.new_topics();
            let catalog = catalog.borrow();
            new_topics.retain(|topic, state| match state {
                TopicState::Preparing(_) => true,
                // A search that began earlier may have missed the topic, which still counts towards the limit.
                TopicState::Ready(at) => {
                    catalog.searched_at < Some(*at) && !catalog.topics.contains(topic.as_str())
                }
            });
        }
    }

    fn send_record(&self, topic: &str, record: Record, done: SendCallback) {
        // The callback runs on the engine's thread, so it must not hold the last reference to the engine.
        let context = &self.0.context;
        let stats = Arc::clone(&context.stats);
        let engine = context.name().clone();
        let bytes = record.size() as u64;
        let on_sent = move |result: Result<RecordPosition, EngineError>| match result {
            Ok(RecordPosition { partition, offset, .. }) => {
                stats.update_partition(&partition, |status| {
                    status.records_sent += 1;
                    status.bytes_sent += bytes;
                    status.end_offset = status.end_offset.map(|end| end.max(offset + 1));
                });
                done(Ok(ExternalPosition::new(partition.index, offset)));
            }
            Err(error) => {
                stats.update_engine(|status| status.send_errors += 1);
                stats.warn("the engine did not acknowledge a message", &engine, &error);
                done(Err(BrokerError::Engine {
                    engine,
                    failure: classify(&error),
                    cause: error.to_string(),
                }));
            }
        };
        context.engine.send(topic, record, on_sent);
    }

    /// Prepares a topic, then sends the records that wait for it, or fails them if preparation failed.
    async fn prepare_and_send(self, topic: String) {
        let timeout = self.0.context.settings.send_timeout;
        let result = tokio::time::timeout(timeout, self.prepare(&topic)).await.unwrap_or_else(|_| {
            Err(self
                .error(EngineFailure::Unavailable, format!("no answer within {} ms", timeout.as_millis())))
        });
        loop {
            let mut new_topics = self.new_topics();
            let Some(state) = new_topics.get_mut(&topic) else { return };
            let TopicState::Preparing(waiting) = state else { return };
            let waiting = mem::take(waiting);
            if result.is_err() {
                new_topics.remove(&topic);
            } else if waiting.is_empty() {
                *state = TopicState::Ready(Instant::now());
                return self.0.discovery.refresh();
            }
            drop(new_topics);
            for (record, done) in waiting {
                match &result {
                    Ok(()) => self.send_record(&topic, record, done),
                    Err(error) => self.refuse(&topic, error.clone(), done),
                }
            }
            if result.is_err() {
                return;
            }
        }
    }

    /// Makes sure that a topic exists and that the records sent to it will be read.
    async fn prepare(&self, topic: &str) -> Result<(), BrokerError> {
        let Inner { context, discovery, lookups, .. } = &*self.0;
        let settings = &context.settings;
        let convert = |error: EngineError| self.error(classify(&error), error.to_string());
        context.engine.call(|engine| engine.check_name(topic)).map_err(convert)?;
        if settings.from_latest {
            // A record sent before the start offsets are chosen would be confirmed but never read.
            let mut catalog = discovery.catalog.clone();
            catalog.wait_for(|catalog| catalog.is_initialized).await.map_err(|_| BrokerError::Stopping)?;
        }
        let permit = Arc::clone(lookups).acquire_owned().await;
        let ready = self.new_topics().values().filter(|state| matches!(state, TopicState::Ready(_))).count();
        let has_space = discovery.catalog.borrow().topics.len() + ready < settings.topics_max;
        let name = topic.to_owned();
        let create = settings.create;
        let partitions = settings.partitions;
        let created = context.with_engine(move |engine| {
            let _permit = permit;
            let list = || engine.topics(&|listed| listed == name);
            // List first, so that using an existing topic needs no permission to create topics.
            if !list()?.is_empty() {
                Ok(Some(Vec::new()))
            } else if !create {
                Err(EngineError::UnknownTopic(name.clone()))
            } else if has_space {
                engine.create(&name, partitions).and_then(|()| list()).map(Some)
            } else {
                Ok(None)
            }
        });
        let Some(created) = created.await.map_err(convert)? else {
            let max = settings.topics_max;
            let cause = format!("cannot create topic {topic:?}: the limit of {max} topics is reached");
            return Err(self.error(EngineFailure::UnknownTopic, cause));
        };
        self.announce(created).await
    }

    /// Waits until the reader is at the start of a new topic. Only empty partitions move, so none is read
    /// twice.
    async fn announce(&self, created: Vec<TopicInfo>) -> Result<(), BrokerError> {
        let partitions = created.into_iter().flat_map(|topic| topic.partitions);
        let starts: BTreeMap<_, _> = partitions
            .filter_map(|info| Some((info.partition, info.offsets.filter(Range::is_empty)?.start)))
            .collect();
        if starts.is_empty() {
            return Ok(());
        }
        let (done, moved) = oneshot::channel();
        let _ = self.0.reader.send(NewPartitions { starts, done }).await;
        moved
            .await
            .map_err(|_| self.error(EngineFailure::Unavailable, "cannot read the new topic".to_owned()))
    }

    fn refuse(&self, topic: &str, error: BrokerError, done: SendCallback) {
        let stats = &self.0.context.stats;
        stats.update_engine(|status| status.send_errors += 1);
        stats.warn("cannot send a message to the engine", &topic, &error);
        done(Err(error));
    }

    fn error(&self, failure: EngineFailure, cause: String) -> BrokerError {
        BrokerError::Engine { engine: self.0.context.name().clone(), failure, cause }
    }

    fn new_topics(&self) -> MutexGuard<'_, HashMap<String, TopicState>> {
        self.0.new_topics.locked()
    }
}

fn classify(error: &EngineError) -> EngineFailure {
    match error {
        EngineError::UnknownTopic(_) => EngineFailure::UnknownTopic,
        EngineError::TooLarge { .. } => EngineFailure::TooLarge,
        EngineError::Invalid(_) | EngineError::Unsupported(_) => EngineFailure::Invalid,
        _ => EngineFailure::Unavailable,
    }
}
