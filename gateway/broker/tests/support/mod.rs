//! Helpers for testing a broker on the in-memory store.

#![allow(dead_code, unreachable_pub, missing_docs)]

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_broker::{
    Answer, Broker, BrokerError, Config, Connection, Consume, ConsumerId, Define, Delivery, Effect, Lease,
    Limits, Name, Outbox, Outcome, Position, Principal, Publish, QueueProperties, QueueSpec, Reply, Request,
    RequestId, Role, Seq, Settle,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::ShardStore;
use framegate_storage_memory::MemoryStore;

pub fn name(text: &str) -> Name {
    Name::new(text).expect("valid name")
}

/// Builds a `text/plain` frame.
pub fn frame(text: &str) -> Frame {
    Frame::build(
        FrameKind::Event,
        [("datacontenttype", "text/plain")],
        text.as_bytes(),
        &FrameLimits::GATEWAY,
    )
    .expect("invalid frame")
}

/// Returns the frame's data as a string.
pub fn text(frame: &Frame) -> String {
    String::from_utf8(frame.data().to_vec()).expect("invalid UTF-8")
}

/// Returns a principal with every permission.
pub fn anyone() -> Principal {
    Principal::unrestricted(name("test"))
}

/// Starts a broker on an existing store.
pub fn start_on(store: &MemoryStore, limits: Limits) -> Broker {
    let store: Arc<dyn ShardStore> = Arc::new(store.clone());
    Broker::start(store, Config { limits, ..Config::default() }).expect("broker starts")
}

/// Starts a broker on a new store.
pub fn start() -> (Broker, MemoryStore) {
    let store = MemoryStore::new();
    (start_on(&store, Limits::default()), store)
}

/// Polls until `condition` holds, and panics after a minute.
pub async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A test connection that buffers effects until the test reads them.
pub struct Client {
    pub connection: Connection,
    outbox: Outbox,
    last_request_id: u64,
    buffered: VecDeque<Effect>,
}

impl Client {
    pub fn new(broker: &Broker) -> Self {
        let (connection, outbox) =
            broker.connect(&anyone(), &name("/"), "test", Role::Client).expect("connect failed");
        Self { connection, outbox, last_request_id: 0, buffered: VecDeque::new() }
    }

    /// Sends a request and returns its id.
    pub async fn send(&mut self, request: Request) -> RequestId {
        self.last_request_id += 1;
        let id = RequestId(self.last_request_id);
        self.connection.submit(vec![(id, request)]).await.expect("submit failed");
        id
    }

    /// Waits for the next effect.
    pub async fn effect(&mut self) -> Effect {
        loop {
            if let Some(effect) = self.buffered.pop_front() {
                return effect;
            }
            self.buffered.extend(self.outbox.recv().await.expect("the broker has stopped"));
        }
    }

    /// Returns the number of effects available without waiting.
    pub fn pending(&mut self) -> usize {
        while let Some(more) = self.outbox.try_recv() {
            self.buffered.extend(more);
        }
        self.buffered.len()
    }

    /// Waits for the reply to a request; other effects are kept.
    pub async fn reply(&mut self, id: RequestId) -> Result<Reply, BrokerError> {
        let mut skipped = VecDeque::new();
        loop {
            match self.effect().await {
                Effect::Reply(reply_id, result) if reply_id == id => {
                    skipped.append(&mut self.buffered);
                    self.buffered = skipped;
                    return result;
                }
                other => skipped.push_back(other),
            }
        }
    }

    /// Sends a request and waits for its reply.
    pub async fn call(&mut self, request: Request) -> Result<Reply, BrokerError> {
        let id = self.send(request).await;
        self.reply(id).await
    }

    /// Declares a durable queue.
    pub async fn declare(&mut self, queue: &str) {
        self.declare_with(queue, QueueProperties::default()).await;
    }

    /// Declares a durable queue with the given properties.
    pub async fn declare_with(&mut self, queue: &str, properties: QueueProperties) {
        let spec = QueueSpec { name: name(queue), durable: true, properties, ..QueueSpec::default() };
        self.call(Request::Define(Define::Queue(spec))).await.expect("declare failed");
    }

    /// Publishes a persistent message without waiting for the confirm.
    pub async fn publish(&mut self, queue: &str, body: &str, answer: Answer) -> RequestId {
        let publish =
            Publish { persistent: true, answer, ..Publish::new(name(""), name(queue), frame(body)) };
        self.send(Request::Publish(publish)).await
    }

    /// Publishes a persistent message and waits until it is durable.
    pub async fn put(&mut self, queue: &str, body: &str) {
        let id = self.publish(queue, body, Answer::Reply).await;
        self.reply(id).await.expect("publish failed");
    }

    /// Starts a consumer with manual acks.
    pub async fn consume(&mut self, id: u32, queue: &str, prefetch: Option<u32>) {
        self.call(Request::Consume(consumer(id, queue, prefetch))).await.expect("consume failed");
    }

    /// Waits for the next delivery, discarding other effects.
    pub async fn delivery(&mut self) -> Delivery {
        loop {
            if let Effect::Delivery(delivery) = self.effect().await {
                self.connection.written(delivery.window_bytes());
                return delivery;
            }
        }
    }

    /// Returns the bodies of the next `n` deliveries.
    pub async fn texts(&mut self, n: usize) -> Vec<String> {
        let mut texts = Vec::new();
        for _ in 0..n {
            texts.push(text(&self.delivery().await.frame));
        }
        texts
    }

    /// Settles deliveries of one consumer.
    pub async fn settle(&mut self, deliveries: &[&Delivery], outcome: Outcome) -> Result<Reply, BrokerError> {
        let lease = Lease::Positions(deliveries[0].consumer, deliveries.iter().map(|d| seq(d)).collect());
        self.call(Request::Settle(Settle::new(lease, outcome).with_reply())).await
    }
}

/// Returns the sequence number of a queue delivery.
pub fn seq(delivery: &Delivery) -> Seq {
    match delivery.position {
        Position::Queue(seq) => seq,
        Position::Topic(..) => panic!("expected a queue delivery"),
    }
}

/// Builds a consume request with manual acks.
pub fn consumer(id: u32, queue: &str, prefetch: Option<u32>) -> Consume {
    Consume {
        consumer: ConsumerId(id),
        queue: name(queue),
        prefetch,
        pool: None,
        exclusive: false,
        auto_ack: false,
        lease_ms: None,
        tokens: false,
        priority: 0,
    }
}
