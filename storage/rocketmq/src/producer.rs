//! Sends records. One task for each topic selects queues, and one task for each queue sends batches.
//!
//! A broker handles the requests of a connection on several threads, so each queue has only one batch in
//! flight. A single record is also sent as a batch, because the broker then stores its properties unchanged.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, SystemTime};

use framegate_engine::{EngineError, Partition, Record, RecordPosition, SentFn};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::command::{Request, RequestCode, status};
use crate::connection::{CallError, lock};
use crate::{message, names, route};

const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_RECORDS_MAX: usize = 1024;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The minimum time that a batch waits for its response. Without it, every batch under overload would start
/// with a record that is about to expire, and time out.
const ANSWER_WAIT_MIN: Duration = Duration::from_millis(500);
/// How long the tasks of a topic outlive its last record.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Error texts with which a broker refuses a batch above its `maxMessageSize`, before storing anything.
/// There is no status code for this case.
const TOO_LARGE_REMARKS: [&str; 3] = ["body length limit", "size exceeded", "exceeds maxCapacity"];

/// A record that waits for its result. Dropping it reports a failure.
struct PendingSend {
    entry: Vec<u8>,
    key_hash: Option<i32>,
    deadline: Instant,
    done: Option<SentFn>,
}

impl PendingSend {
    fn finish(mut self, result: Result<RecordPosition, EngineError>) {
        if let Some(done) = self.done.take() {
            done(result);
        }
    }
}

impl Drop for PendingSend {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(EngineError::Unavailable("the RocketMQ client was closed".to_owned())));
        }
    }
}

/// Records in the order of their `send` calls, and so of their deadlines. The caller bounds their total size.
struct PendingSends {
    input: UnboundedReceiver<PendingSend>,
    sends: VecDeque<PendingSend>,
}

impl PendingSends {
    fn new() -> (UnboundedSender<PendingSend>, Self) {
        let (sender, input) = unbounded_channel();
        (sender, Self { input, sends: VecDeque::new() })
    }

    /// Waits for a record, takes all that have arrived, and returns the earliest deadline.
    async fn fill(&mut self) -> Option<Instant> {
        if self.sends.is_empty() {
            self.sends.push_back(self.input.recv().await?);
        }
        self.sends.extend(std::iter::from_fn(|| self.input.try_recv().ok()));
        self.sends.front().map(|send| send.deadline)
    }

    fn fail(&mut self, count: usize, error: &EngineError) {
        self.sends.drain(..count).for_each(|send| send.finish(Err(error.clone())));
    }

    fn fail_expired(&mut self, error: &EngineError) {
        let now = Instant::now();
        self.fail(self.sends.partition_point(|send| send.deadline <= now), error);
    }
}

type Topics = Mutex<HashMap<String, UnboundedSender<PendingSend>>>;

pub(crate) struct Producer {
    cluster: Arc<Cluster>,
    runtime: Handle,
    topics: Arc<Topics>,
    /// Dropping this stops the tasks, even if a reader keeps the runtime alive.
    alive: watch::Sender<()>,
}

impl Producer {
    pub(crate) fn new(cluster: Arc<Cluster>, runtime: Handle) -> Self {
        Self { cluster, runtime, topics: Arc::default(), alive: watch::Sender::new(()) }
    }

    pub(crate) fn send(&self, topic: &str, record: &Record, done: SentFn) {
        let entry = match names::check(topic).and_then(|()| message::encode_entry(record)) {
            Ok(entry) => entry,
            Err(error) => return done(Err(error)),
        };
        let key_hash = record.key.as_deref().map(route::hash_key);
        let mut topics = lock(&self.topics);
        let send = PendingSend { entry, key_hash, deadline: self.cluster.deadline(), done: Some(done) };
        let result = match topics.get(topic).filter(|sender| !sender.is_closed()) {
            Some(sender) => sender.send(send),
            None => topics.entry(topic.to_owned()).insert_entry(self.start_topic(topic)).get().send(send),
        };
        // Dropping a refused record runs its callback, which may send again.
        drop(topics);
        drop(result);
    }

    fn start_topic(&self, topic: &str) -> UnboundedSender<PendingSend> {
        let (sender, backlog) = PendingSends::new();
        let task = TopicSender {
            cluster: self.cluster.clone(),
            topics: Arc::downgrade(&self.topics),
            topic: topic.to_owned(),
            backlog,
            queues: HashMap::new(),
            rotation: 0,
            alive: self.alive.subscribe(),
        };
        self.runtime.spawn(until_closed(self.alive.subscribe(), task.run()));
        sender
    }
}

/// Runs `task` until it finishes or the producer is dropped.
async fn until_closed(mut alive: watch::Receiver<()>, task: impl Future<Output = ()>) {
    tokio::select! {
        _ = alive.changed() => {}
        () = task => {}
    }
}

/// Distributes the records of a topic to its queues.
struct TopicSender {
    cluster: Arc<Cluster>,
    topics: Weak<Topics>,
    topic: String,
    backlog: PendingSends,
    queues: HashMap<Partition, UnboundedSender<PendingSend>>,
    /// Selects the queue of a record without a key.
    rotation: i32,
    alive: watch::Receiver<()>,
}

impl TopicSender {
    async fn run(mut self) {
        loop {
            // Queue tasks must have finished before a successor starts new ones.
            let idle_time =
                if self.queues.is_empty() { Duration::ZERO } else { self.cluster.timeout + IDLE_TIME };
            match timeout(idle_time, self.backlog.fill()).await {
                Ok(Some(deadline)) => self.distribute(deadline).await,
                Err(_) if !self.unregister() => {}
                _ => return,
            }
        }
    }

    /// Removes the topic from the producer and returns `true`, unless a record has just arrived.
    fn unregister(&self) -> bool {
        let Some(topics) = self.topics.upgrade() else { return true };
        let mut topics = lock(&topics);
        let is_idle = self.backlog.input.is_empty();
        if is_idle {
            topics.remove(&self.topic);
        }
        is_idle
    }

    async fn distribute(&mut self, deadline: Instant) {
        let route = match self.cluster.route(&self.topic, deadline).await {
            Ok(route) if route.writable.is_empty() => {
                self.cluster.refresh_route(&self.topic);
                let reason = format!("RocketMQ has no writable queue for topic {:?}", self.topic);
                return self.retry_later(&EngineError::Unavailable(reason)).await;
            }
            Ok(route) => route,
            Err(error @ EngineError::Unavailable(_)) => return self.retry_later(&error).await,
            Err(error) => return self.backlog.fail(self.backlog.sends.len(), &error),
        };
        for send in self.backlog.sends.drain(..) {
            let hash = send.key_hash.unwrap_or_else(|| {
                self.rotation = self.rotation.wrapping_add(1);
                self.rotation
            });
            let Some(queue) = route.queue_for_hash(hash) else { continue };
            let sender = self.queues.entry(queue.clone()).or_insert_with(|| {
                let (sender, backlog) = PendingSends::new();
                let task = QueueSender { cluster: self.cluster.clone(), queue: queue.clone(), backlog };
                tokio::spawn(until_closed(self.alive.clone(), task.run()));
                sender
            });
            let _ = sender.send(send);
        }
    }

    async fn retry_later(&mut self, error: &EngineError) {
        sleep(RETRY_DELAY).await;
        self.backlog.fail_expired(error);
    }
}

/// The reason a batch was not acknowledged.
enum Failure {
    /// Nothing was stored, and a later attempt may succeed.
    Retry(EngineError),
    /// The batch exceeds the broker's `maxMessageSize`.
    TooLarge,
    /// The broker refused the batch, possibly because of only one of its records.
    Illegal(EngineError),
    /// A retry would fail too, or could store the records twice.
    Final(EngineError),
}

/// Sends the records of one queue.
struct QueueSender {
    cluster: Arc<Cluster>,
    queue: Partition,
    backlog: PendingSends,
}

impl QueueSender {
    async fn run(mut self) {
        let timed_out = EngineError::Unavailable(format!("timed out waiting to send to {}", self.queue));
        let mut bytes_max = BATCH_BYTES_MAX;
        let mut records_max = BATCH_RECORDS_MAX;
        while let Some(deadline) = self.backlog.fill().await {
            if deadline <= Instant::now() {
                self.backlog.fail_expired(&timed_out);
                continue;
            }
            let (count, batch) = self.next_batch(records_max, bytes_max);
            let bytes = batch.len();
            match self.send_batch(batch, deadline).await {
                Ok(first) => {
                    records_max = BATCH_RECORDS_MAX.min(records_max * 2);
                    for (send, offset) in self.backlog.sends.drain(..count).zip(first..) {
                        send.finish(Ok(RecordPosition::new(self.queue.clone(), offset)));
                    }
                }
                Err(Failure::TooLarge) if count > 1 => bytes_max = bytes / 2,
                Err(Failure::TooLarge) => {
                    self.backlog.fail(1, &EngineError::TooLarge { bytes: bytes as u64, max: None });
                }
                Err(Failure::Illegal(_)) if count > 1 => records_max = count / 2,
                Err(Failure::Illegal(error)) => self.backlog.fail(1, &error),
                Err(Failure::Retry(error)) => {
                    self.cluster.refresh_route(&self.queue.topic);
                    sleep(RETRY_DELAY).await;
                    self.backlog.fail_expired(&error);
                }
                Err(Failure::Final(error)) => {
                    self.cluster.refresh_route(&self.queue.topic);
                    self.backlog.fail(count, &error);
                }
            }
        }
    }

    /// Returns the number of records in the next batch, which is at least one, and its body.
    fn next_batch(&self, records_max: usize, bytes_max: usize) -> (usize, Vec<u8>) {
        let mut count = 0;
        let mut batch = Vec::new();
        for send in self.backlog.sends.iter().take(records_max) {
            if count > 0 && batch.len() + send.entry.len() > bytes_max {
                break;
            }
            batch.extend_from_slice(&send.entry);
            count += 1;
        }
        (count, batch)
    }

    /// Sends a batch and returns the offset of its first record. Takes `&mut self` because the backlog's
    /// callbacks are not `Sync`.
    async fn send_batch(&mut self, batch: Vec<u8>, deadline: Instant) -> Result<u64, Failure> {
        let topic = &self.queue.topic;
        let route = self.cluster.route(topic, deadline).await.map_err(|error| match error {
            EngineError::Unavailable(_) => Failure::Retry(error),
            _ => Failure::Final(error),
        })?;
        let request = Request::new(RequestCode::Send)
            .field("producerGroup", "framegate")
            // A broker creates a missing topic as a copy of this one, which is then missing too.
            .field("defaultTopic", names::to_stored(topic))
            .field("defaultTopicQueueNums", 1)
            .field("sysFlag", 0)
            .field("flag", 0)
            .field("bornTimestamp", SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis())
            .field("properties", "WAIT\x01true\x02")
            .field("batch", true)
            .with_body(batch.into());
        let deadline = deadline.max(Instant::now() + ANSWER_WAIT_MIN);
        let response = match self.cluster.call_queue(&route, &self.queue, request, deadline).await {
            Ok(response) => response,
            Err(error @ CallError::NotSent(_)) => return Err(Failure::Retry(error.into())),
            Err(error) => return Err(Failure::Final(error.into())),
        };
        match response.code {
            status::SUCCESS => response.offset("queueOffset").map_err(|error| Failure::Final(error.into())),
            status::SYSTEM_BUSY | status::SERVICE_NOT_AVAILABLE => Err(Failure::Retry(response.error())),
            status::TOPIC_NOT_EXIST => Err(Failure::Final(EngineError::UnknownTopic(topic.to_string()))),
            _ if TOO_LARGE_REMARKS.iter().any(|text| response.remark().contains(text)) => {
                Err(Failure::TooLarge)
            }
            status::MESSAGE_ILLEGAL => Err(Failure::Illegal(response.error())),
            // This includes a batch that was written, but not synced or replicated in time.
            _ => Err(Failure::Final(response.error())),
        }
    }
}
