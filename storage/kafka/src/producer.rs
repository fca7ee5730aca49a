//! Sends records and reports their results.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak, mpsc};
use std::time::{Duration, Instant};

use framegate_engine::{EngineError, EngineSettings, Partition, Record, RecordPosition, SentFn};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{DeliveryResult, Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, ProducerContext, PurgeConfig};
use rdkafka::{ClientConfig, ClientContext, Message};

use crate::catalog::Catalog;
use crate::config::{creation_error, producer_config};
use crate::diagnostics::Diagnostics;
use crate::lane::{Answers, Lane, PendingSend, Refusal, SizeLimit};
use crate::lock;
use crate::shutdown::Worker;

/// How often the delivery thread does its other work. Results are reported as they arrive.
const TICK: Duration = Duration::from_millis(200);

/// The minimum time between two replacements of a failed client.
const REPLACE_INTERVAL: Duration = Duration::from_secs(5);

const LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// librdkafka's default `batch.size`.
const BATCH_BYTES_DEFAULT: usize = 1_000_000;

/// Passes the records of each topic to the client, as far as the topic's lane allows.
struct Dispatcher {
    lanes: Mutex<HashMap<String, Lane>>,
    /// The producer's current client, whose context owns the dispatcher.
    client: Mutex<Weak<Client>>,
    /// Receives the topics whose size limit is needed.
    lookups: mpsc::Sender<String>,
    diagnostics: Diagnostics,
    bytes_max: Option<u64>,
}

impl Dispatcher {
    /// Changes a topic's lane, sends what it then allows, and calls the callbacks of the finished sends.
    fn update(&self, topic: &str, change: impl FnOnce(&mut Lane, Instant, &mut Answers)) {
        let client = lock(&self.client).upgrade();
        let mut answers = Answers::new();
        let mut lanes = lock(&self.lanes);
        let now = Instant::now();
        let lane = match lanes.get_mut(topic) {
            Some(lane) => lane,
            None => lanes.entry(topic.to_owned()).or_insert_with(|| Lane::new(now)),
        };
        change(lane, now, &mut answers);
        while let Some(send) = lane.next(now, &mut answers) {
            let result = match &client {
                Some(client) => produce(client, topic, send),
                None => Err((KafkaError::Canceled, Box::new(Mutex::new(send)))),
            };
            if let Err((error, send)) = result {
                let send = into_send(*send);
                let error = self.convert(&send, topic, &error, self.bytes_max);
                lane.finish(send, Err(error), None, now, &mut answers);
            }
        }
        if lane.take_lookup() {
            let _ = self.lookups.send(topic.to_owned());
        }
        drop(lanes);
        answers.into_iter().for_each(|(done, result)| done(result));
    }

    fn convert(&self, send: &PendingSend, topic: &str, error: &KafkaError, max: Option<u64>) -> EngineError {
        match error.rdkafka_error_code() {
            // A deleted topic first loses its partitions.
            Some(Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition) => {
                EngineError::UnknownTopic(topic.to_owned())
            }
            Some(Code::MessageSizeTooLarge | Code::MessageBatchTooLarge) => {
                EngineError::TooLarge { bytes: send.record.size() as u64, max }
            }
            _ => self.diagnostics.convert(&format!("send to topic {topic:?}"), error),
        }
    }
}

/// A send that librdkafka holds. The mutex only makes its callback `Sync`, which rdkafka requires.
type Opaque = Box<Mutex<PendingSend>>;

fn into_send(opaque: Mutex<PendingSend>) -> PendingSend {
    opaque.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn produce(client: &Client, topic: &str, send: PendingSend) -> Result<(), (KafkaError, Opaque)> {
    let record = &send.record;
    let key = record.key.clone();
    let value = record.value.clone();
    let timestamp = record.timestamp_ms.and_then(|ms| i64::try_from(ms).ok());
    let headers = (!record.headers.is_empty()).then(|| {
        let empty = OwnedHeaders::new_with_capacity(record.headers.len());
        record
            .headers
            .iter()
            .fold(empty, |all, (key, value)| all.insert(Header { key, value: Some(&value[..]) }))
    });
    let mut message = BaseRecord::<[u8], [u8], _>::with_opaque_to(topic, Box::new(Mutex::new(send)));
    message.key = key.as_deref();
    message.payload = value.as_deref();
    message.timestamp = timestamp;
    message.headers = headers;
    client.send(message).map_err(|(error, message)| (error, message.delivery_opaque))
}

fn refusal(error: &KafkaError) -> Option<Refusal> {
    match error.rdkafka_error_code()? {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => Some(Refusal::Size),
        Code::InvalidTimestamp => Some(Refusal::Timestamp),
        // Brokers before 2.4 report a missing key as a corrupt message.
        Code::InvalidRecord | Code::InvalidDifferentRecord | Code::InvalidMessage | Code::PolicyViolation => {
            Some(Refusal::Record)
        }
        _ => None,
    }
}

/// Answers the lanes' requests for size limits, until the dispatcher is dropped.
fn look_up_limits(
    dispatcher: &Weak<Dispatcher>,
    requests: &mpsc::Receiver<String>,
    catalog: &Weak<Catalog>,
    batch_bytes_max: usize,
) {
    while let Ok(first) = requests.recv() {
        let topics: Vec<_> = [first].into_iter().chain(requests.try_iter()).collect();
        let limits = catalog.upgrade().and_then(|catalog| catalog.batch_limits(&topics));
        let Some(dispatcher) = dispatcher.upgrade() else { return };
        for topic in &topics {
            let limit = match limits.as_ref().map(|limits| limits.get(topic)) {
                None => SizeLimit::Unknown,
                Some(Some(&bytes)) if bytes < batch_bytes_max => SizeLimit::Bytes(bytes),
                Some(_) => SizeLimit::Ample,
            };
            dispatcher.update(topic, |lane, now, _| lane.set_size_limit(limit, now));
        }
        drop(dispatcher);
        if limits.is_none() {
            std::thread::park_timeout(LOOKUP_RETRY_DELAY);
        }
    }
}

pub(crate) struct DeliveryContext {
    diagnostics: Diagnostics,
    dispatcher: Arc<Dispatcher>,
}

impl ClientContext for DeliveryContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.diagnostics.log(level, facility, line);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.diagnostics.error(error, reason);
    }
}

impl ProducerContext for DeliveryContext {
    type DeliveryOpaque = Opaque;

    fn delivery(&self, result: &DeliveryResult<'_>, send: Opaque) {
        let send = into_send(*send);
        let (topic, result, refusal) = match result {
            Ok(message) => {
                let partition = Partition::new(message.topic(), message.partition().cast_unsigned());
                // A broker that recognizes an old retry as a duplicate may not know its offset any more.
                let offset = u64::try_from(message.offset()).map_err(|_| {
                    EngineError::Unavailable(format!(
                        "Kafka stored a record in {partition} at an unknown offset"
                    ))
                });
                (message.topic(), offset.map(|offset| RecordPosition::new(partition, offset)), None)
            }
            Err((error, message)) => {
                let topic = message.topic();
                let refusal = refusal(error);
                if refusal == Some(Refusal::Timestamp) && self.diagnostics.should_warn("timestamp") {
                    tracing::warn!(
                        topic,
                        "the Kafka topic refuses a record's timestamp; using the current time"
                    );
                }
                (topic, Err(self.dispatcher.convert(&send, topic, error, None)), refusal)
            }
        };
        self.dispatcher.update(topic, |lane, now, answers| lane.finish(send, result, refusal, now, answers));
    }
}

type Client = BaseProducer<DeliveryContext>;

pub(crate) struct Producer {
    /// The client in use, which is replaced after a fatal error. The delivery thread stops when this is
    /// dropped, so it must be declared before `_worker`.
    current: Arc<Mutex<Arc<Client>>>,
    dispatcher: Arc<Dispatcher>,
    timeout: Duration,
    _worker: Worker,
}

impl Producer {
    /// Creates the client and starts its delivery thread, which also serves the events of `catalog`.
    pub(crate) fn start(
        settings: &EngineSettings,
        diagnostics: &Diagnostics,
        catalog: &Arc<Catalog>,
    ) -> Result<Self, EngineError> {
        let config = producer_config(settings)?;
        let bytes_max = config.get("message.max.bytes").and_then(|bytes| bytes.parse().ok());
        let batch_bytes = config.get("batch.size").and_then(|bytes| bytes.parse().ok());
        let (lookups, requests) = mpsc::channel();
        let (lanes, client) = Default::default();
        let dispatcher =
            Arc::new(Dispatcher { lanes, client, lookups, diagnostics: diagnostics.clone(), bytes_max });
        let client = create_client(&config, &dispatcher)?;

        // This thread only reads, so it is not joined.
        let weak = Arc::downgrade(&dispatcher);
        let limits = Arc::downgrade(catalog);
        let look_up =
            move || look_up_limits(&weak, &requests, &limits, batch_bytes.unwrap_or(BATCH_BYTES_DEFAULT));
        std::thread::Builder::new().name("kafka-limits".to_owned()).spawn(look_up).map_err(|error| {
            EngineError::Unavailable(format!("cannot start thread kafka-limits: {error}"))
        })?;

        let current = Arc::new(Mutex::new(Arc::clone(&client)));
        let timeout = settings.timeout;
        let delivery = DeliveryLoop { current: Arc::downgrade(&current), config, timeout };
        let catalog = Arc::clone(catalog);
        let worker = Worker::spawn("kafka-delivery", move || delivery.run(client, &catalog))?;
        Ok(Self { current, dispatcher, timeout, _worker: worker })
    }

    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&lock(&self.current))
    }

    pub(crate) fn send(&self, topic: &str, record: Record, done: SentFn) {
        // Reject NUL in a header name, because librdkafka would truncate the name when reading it.
        if let Some((name, _)) = record.headers.iter().find(|(name, _)| name.contains('\0')) {
            return done(Err(EngineError::Invalid(format!("invalid header name {name:?}: it contains NUL"))));
        }
        self.dispatcher.update(topic, |lane, now, _| lane.push(record, done, now, self.timeout));
    }
}

/// Creates a client, and makes the dispatcher use it.
fn create_client(config: &ClientConfig, dispatcher: &Arc<Dispatcher>) -> Result<Arc<Client>, EngineError> {
    let context =
        DeliveryContext { diagnostics: dispatcher.diagnostics.clone(), dispatcher: Arc::clone(dispatcher) };
    let client = Arc::new(config.create_with_context(context).map_err(creation_error)?);
    *lock(&dispatcher.client) = Arc::downgrade(&client);
    Ok(client)
}

struct DeliveryLoop {
    current: Weak<Mutex<Arc<Client>>>,
    config: ClientConfig,
    timeout: Duration,
}

impl DeliveryLoop {
    fn run(self, mut client: Arc<Client>, catalog: &Catalog) {
        let mut created_at = Instant::now();
        while self.current.strong_count() > 0 {
            client.poll(TICK);
            catalog.serve_events();
            let now = Instant::now();
            lock(&client.context().dispatcher.lanes).retain(|_, lane| !lane.is_idle(now));
            // An idempotent producer refuses all sends after a fatal error, such as a gap in its sequence.
            let Some((_, reason)) = client.client().fatal_error() else { continue };
            if created_at.elapsed() < REPLACE_INTERVAL {
                continue;
            }
            created_at = Instant::now();
            tracing::warn!(reason, "replacing the Kafka producer after a fatal error");
            match create_client(&self.config, &client.context().dispatcher) {
                Ok(replacement) => {
                    if let Some(current) = self.current.upgrade() {
                        *lock(&current) = Arc::clone(&replacement);
                    }
                    self.close(&std::mem::replace(&mut client, replacement));
                }
                Err(error) => tracing::warn!(%error, "cannot replace the Kafka producer"),
            }
        }
        self.close(&client);
    }

    /// Fails the sends in progress. Also waits until other threads have released the client, so that its
    /// blocking drop runs on this thread.
    fn close(&self, client: &Arc<Client>) {
        // A partly written request cannot be purged, and has to time out.
        let deadline = Instant::now() + self.timeout + Duration::from_secs(2);
        while (Arc::strong_count(client) > 1 || client.in_flight_count() > 0) && Instant::now() < deadline {
            client.purge(PurgeConfig::default().queue().inflight());
            client.poll(Duration::from_millis(10));
        }
    }
}
