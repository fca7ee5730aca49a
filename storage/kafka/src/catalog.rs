//! Lists and creates topics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use framegate_engine::{EngineError, EngineSettings, Partition, PartitionInfo, TopicInfo};
use rdkafka::admin::{
    AdminClient, AdminOptions, NewTopic, OwnedResourceSpecifier, ResourceSpecifier, TopicReplication,
};
use rdkafka::client::{Client, DefaultClientContext};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

use crate::config::{self, creation_error};
use crate::diagnostics::Diagnostics;
use crate::shutdown::BoundedDrop;

/// The prefix of Kafka's own topics, such as `__consumer_offsets`.
pub(crate) const SYSTEM_PREFIX: &str = "__";

const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// Attempts per offset query, because a new leader refuses offset requests for a moment.
const OFFSET_ATTEMPTS: u32 = 4;

pub(crate) struct Catalog {
    /// A consumer without a group, because only consumers can query offsets in batches.
    consumer: BoundedDrop<BaseConsumer<Diagnostics>>,
    admin_config: ClientConfig,
    diagnostics: Diagnostics,
    replicas: Option<u16>,
    pub(crate) timeout: Duration,
}

impl Catalog {
    pub(crate) fn new(settings: &EngineSettings, diagnostics: &Diagnostics) -> Result<Self, EngineError> {
        let consumer = config::consumer_config(settings)?.create_with_context(diagnostics.clone());
        Ok(Self {
            consumer: BoundedDrop::new(consumer.map_err(creation_error)?),
            admin_config: config::admin_config(settings)?,
            diagnostics: diagnostics.clone(),
            replicas: settings.replicas,
            timeout: settings.timeout,
        })
    }

    /// Passes queued log lines and errors to the diagnostics. It must be called regularly.
    pub(crate) fn serve_events(&self) {
        // A poll without a wait returns after one event, and does not tell a log line from an empty queue.
        for _ in 0..64 {
            let _ = self.consumer.poll(Duration::ZERO);
        }
    }

    /// Lists topics with one metadata request, and two offset requests per broker.
    pub(crate) fn topics(&self, filter: &dyn Fn(&str) -> bool) -> Result<Vec<TopicInfo>, EngineError> {
        let deadline = Instant::now() + self.timeout;
        let metadata = self.consumer.fetch_metadata(None, self.timeout);
        let metadata = metadata.map_err(|error| self.diagnostics.convert("list topics", &error))?;
        self.diagnostics.clear_failure();

        let mut topics = Vec::new();
        let mut by_leader: BTreeMap<i32, Vec<Partition>> = BTreeMap::new();
        for topic in metadata.topics() {
            if topic.name().starts_with(SYSTEM_PREFIX)
                || topic.partitions().is_empty()
                || !filter(topic.name())
            {
                continue;
            }
            let mut info = TopicInfo::new(topic.name(), Vec::new());
            for listed in topic.partitions() {
                let partition = Partition::new(Arc::clone(&info.name), listed.id().cast_unsigned());
                if listed.leader() >= 0 {
                    by_leader.entry(listed.leader()).or_default().push(partition.clone());
                }
                info.partitions.push(PartitionInfo::new(partition, None));
            }
            info.partitions.sort_by_key(|info| info.partition.index);
            topics.push(info);
        }
        topics.sort_by(|a, b| a.name.cmp(&b.name));

        // librdkafka fails a whole query if one broker does not answer, so each broker gets its own.
        let mut bounds: BTreeMap<Partition, Range<u64>> = thread::scope(|scope| {
            let spawn = |partitions| {
                thread::Builder::new().spawn_scoped(scope, move || self.bounds(partitions, deadline))
            };
            let queries: Vec<_> = by_leader.values().map(Vec::as_slice).flat_map(spawn).collect();
            queries.into_iter().flat_map(|query| query.join().unwrap_or_default()).collect()
        });
        for info in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            info.offsets = bounds.remove(&info.partition);
        }
        Ok(topics)
    }

    /// Returns the offsets that each partition holds, or nothing if the query fails.
    fn bounds(&self, partitions: &[Partition], deadline: Instant) -> BTreeMap<Partition, Range<u64>> {
        let query = |timestamp| -> KafkaResult<_> {
            let list = partition_list(partitions.iter().map(|partition| (partition, timestamp)));
            Ok(offsets(&self.consumer.offsets_for_times(list, remaining(deadline))?))
        };
        for _ in 0..OFFSET_ATTEMPTS {
            match query(Offset::Beginning).and_then(|starts| Ok((starts, query(Offset::End)?))) {
                Ok((starts, ends)) => {
                    let range = |(partition, start): (Partition, u64)| {
                        let end = start.max(*ends.get(&partition)?);
                        Some((partition, start..end))
                    };
                    return starts.into_iter().filter_map(range).collect();
                }
                Err(error) => tracing::debug!(%error, "cannot query Kafka offsets"),
            }
            if !wait_to_retry(deadline) {
                break;
            }
        }
        BTreeMap::new()
    }

    /// Creates a topic unless it exists, and waits until `producer` and this catalog can use it.
    pub(crate) fn create(
        &self,
        topic: &str,
        partitions: i32,
        producer: &Client<impl ClientContext>,
    ) -> Result<(), EngineError> {
        let deadline = Instant::now() + self.timeout;
        let fail = |code| self.diagnostics.convert_code(&format!("create topic {topic:?}"), code);
        // Looking first lets a user without the right to create topics use an existing one.
        if describe(producer, topic, deadline).map_err(fail)?.is_some() {
            return Ok(());
        }
        let admin = BoundedDrop::new(self.admin_config.create().map_err(creation_error)?);
        self.request_creation(&admin, topic, partitions, deadline).map_err(fail)?;
        // Brokers learn of the topic asynchronously, and leaders answer only once they have opened its logs.
        loop {
            if describe(producer, topic, deadline).map_err(fail)?.is_some()
                && let Some(listed) = describe(self.consumer.client(), topic, deadline).map_err(fail)?
                && !self.bounds(&listed, deadline).is_empty()
            {
                return Ok(());
            }
            if !wait_to_retry(deadline) {
                return Err(fail(Code::LeaderNotAvailable));
            }
        }
    }

    /// Returns `max.message.bytes` of the topics whose configuration the user may read, or `None` if Kafka
    /// does not answer.
    pub(crate) fn batch_limits(&self, topics: &[String]) -> Option<BTreeMap<String, usize>> {
        let admin: BoundedDrop<AdminClient<DefaultClientContext>> =
            BoundedDrop::new(self.admin_config.create().ok()?);
        let resources: Vec<_> = topics.iter().map(|topic| ResourceSpecifier::Topic(topic)).collect();
        let options = AdminOptions::new().request_timeout(Some(self.timeout));
        let configs =
            match block_on(admin.describe_configs(&resources, &options), Instant::now() + self.timeout)? {
                Ok(configs) => configs,
                Err(KafkaError::AdminOp(Code::UnsupportedFeature | Code::UnsupportedVersion)) => Vec::new(),
                Err(_) => return None,
            };
        let limits = configs.into_iter().flatten().filter_map(|config| {
            let bytes = config.get("max.message.bytes")?.value.as_ref()?.parse().ok()?;
            let OwnedResourceSpecifier::Topic(topic) = config.specifier else { return None };
            Some((topic, bytes))
        });
        Some(limits.collect())
    }

    fn request_creation(
        &self,
        admin: &AdminClient<DefaultClientContext>,
        topic: &str,
        partitions: i32,
        deadline: Instant,
    ) -> Result<(), Code> {
        let replication = TopicReplication::Fixed(self.replicas.map_or(-1, i32::from));
        let new_topic = NewTopic::new(topic, partitions, replication);
        let timeout = Some(remaining(deadline));
        let options = AdminOptions::new().request_timeout(timeout).operation_timeout(timeout);
        match block_on(admin.create_topics([&new_topic], &options), deadline) {
            None => Err(Code::OperationTimedOut),
            Some(Err(error)) => {
                Err(crate::diagnostics::error_code(&error).unwrap_or(Code::InvalidPartitions))
            }
            Some(Ok(results)) => match results.into_iter().find_map(Result::err) {
                None | Some((_, Code::TopicAlreadyExists)) => Ok(()),
                Some((_, code)) => Err(code),
            },
        }
    }
}

/// Refreshes a client's metadata of a topic. Returns the partitions, or `None` if the topic does not exist.
fn describe(
    client: &Client<impl ClientContext>,
    topic: &str,
    deadline: Instant,
) -> Result<Option<Vec<Partition>>, Code> {
    let metadata = client.fetch_metadata(Some(topic), remaining(deadline));
    let metadata = metadata.map_err(|error| error.rdkafka_error_code().unwrap_or(Code::Fail))?;
    let Some(listed) = metadata.topics().first() else { return Ok(None) };
    match listed.error().map(Code::from) {
        None => Ok(Some(
            (0..listed.partitions().len() as u32).map(|index| Partition::new(topic, index)).collect(),
        )),
        Some(Code::UnknownTopicOrPartition | Code::LeaderNotAvailable) => Ok(None),
        Some(code) => Err(code),
    }
}

/// Converts an offset. One that Kafka cannot represent becomes the largest, which is out of range too.
pub(crate) fn kafka_offset(offset: u64) -> Offset {
    Offset::Offset(i64::try_from(offset).unwrap_or(i64::MAX))
}

pub(crate) fn partition_list<'a>(
    entries: impl IntoIterator<Item = (&'a Partition, Offset)>,
) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in entries {
        // This fails only for a negative offset.
        let _ = list.add_partition(&partition.topic, partition.index.cast_signed()).set_offset(offset);
    }
    list
}

/// Returns the entries of a list that have a numeric offset.
pub(crate) fn offsets(list: &TopicPartitionList) -> BTreeMap<Partition, u64> {
    let mut offsets = BTreeMap::new();
    for entry in list.elements() {
        if let (Offset::Offset(offset @ 0..), Ok(())) = (entry.offset(), entry.error()) {
            offsets.insert(
                Partition::new(entry.topic(), entry.partition().cast_unsigned()),
                offset.cast_unsigned(),
            );
        }
    }
    offsets
}

fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits for the retry interval, or returns `false` if that would pass the deadline.
fn wait_to_retry(deadline: Instant) -> bool {
    let has_time = remaining(deadline) > RETRY_INTERVAL;
    if has_time {
        thread::park_timeout(RETRY_INTERVAL);
    }
    has_time
}

/// Runs a future of the admin client, which needs no runtime. Returns `None` at the deadline.
fn block_on<F: Future>(future: F, deadline: Instant) -> Option<F::Output> {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return Some(output),
            Poll::Pending if remaining(deadline).is_zero() => return None,
            Poll::Pending => thread::park_timeout(remaining(deadline)),
        }
    }
}
