//! A broker whose topics `orders.#` are in an engine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_bridge::{BridgeSettings, Bridges, EngineStatus, RecordFormat};
use framegate_broker::external::ExternalTopics;
use framegate_broker::{
    AMQ_TOPIC, BindTarget, BindingSpec, Broker, BrokerError, Config, ConsumerId, Define, Delivery, Fetch,
    Limits, Name, Principal, Publish, Query, QueueProperties, QueueSpec, Reply, Request,
};
use framegate_engine::memory::MemoryEngine;
use framegate_engine::{Record, TopicEngine};
use framegate_frame::{Frame, FrameKind};
use framegate_storage_memory::MemoryStore;

pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) struct Gateway {
    pub(crate) broker: Broker,
    pub(crate) bridges: Bridges,
}

/// The store, engine and configuration, which persist across restarts of a gateway.
pub(crate) struct Setup {
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) engine: MemoryEngine,
    pub(crate) settings: BridgeSettings,
    pub(crate) limits: Limits,
}

impl Setup {
    pub(crate) fn new() -> Self {
        let topics =
            ExternalTopics::new(name("main"), name("/"), vec![name("orders.#")]).expect("valid name");
        let mut settings = BridgeSettings::new(topics, "memory");
        settings.partitions = 1;
        settings.discover_interval = Duration::from_millis(20);
        Self {
            store: Arc::new(MemoryStore::new()),
            engine: MemoryEngine::new(),
            settings,
            limits: Limits::default(),
        }
    }

    pub(crate) fn start_broker(&self) -> Broker {
        let external_topics = vec![self.settings.topics.clone()];
        let config = Config { limits: self.limits.clone(), external_topics, ..Config::default() };
        Broker::start(self.store.clone(), config).expect("the broker starts")
    }

    pub(crate) fn start(&self) -> Gateway {
        self.start_bridges(self.start_broker(), record_format("frame"))
    }

    pub(crate) async fn start_with_signatures(&self, codec: &str) -> Gateway {
        let broker = self.start_broker();
        let format = record_format(codec).with_signatures(&broker, &name("/")).await;
        self.start_bridges(broker, format)
    }

    fn start_bridges(&self, broker: Broker, format: RecordFormat) -> Gateway {
        let engine: Arc<dyn TopicEngine> = Arc::new(self.engine.clone());
        let bridges = Bridges::start(&broker, vec![(self.settings.clone(), engine, format)]).expect("starts");
        Gateway { broker, bridges }
    }

    /// Writes a record as another client of the engine would.
    pub(crate) fn write_value(&self, topic: &str, value: Option<&[u8]>) {
        self.write_record(topic, Record::new(None, Vec::new(), value.map(|bytes| bytes.to_vec().into())));
    }

    pub(crate) fn write_record(&self, topic: &str, record: Record) {
        self.engine.create(topic, 1).expect("created");
        let (done, result) = std::sync::mpsc::channel();
        self.engine.send(topic, record, Box::new(move |sent| drop(done.send(sent))));
        result.recv().expect("answered").expect("stored");
    }

    pub(crate) fn write(&self, topic: &str, text: &str) {
        self.write_value(topic, Some(frame(text).as_bytes()));
    }
}

impl Gateway {
    pub(crate) async fn call(&self, request: Request) -> Result<Reply, BrokerError> {
        self.broker.call(&admin(), &name("/"), request).await
    }

    pub(crate) async fn publish(&self, publish: Publish) {
        self.call(Request::Publish(publish)).await.expect("confirmed");
    }

    pub(crate) async fn declare(&self, queue: &str, properties: QueueProperties) {
        let spec = QueueSpec { name: name(queue), durable: true, properties, ..QueueSpec::default() };
        self.call(Request::Define(Define::Queue(spec))).await.expect("declared");
    }

    pub(crate) async fn bind(&self, queue: &str, pattern: &str, properties: QueueProperties) {
        self.declare(queue, properties).await;
        let binding = binding(AMQ_TOPIC, BindTarget::Queue(name(queue)), pattern);
        self.call(Request::Define(Define::Bind(binding))).await.expect("bound");
    }

    /// Waits for the next `count` messages of a queue.
    pub(crate) async fn take(&self, queue: &str, count: usize) -> Vec<Delivery> {
        let mut taken = Vec::new();
        while taken.len() < count {
            let fetch = Fetch {
                consumer: ConsumerId(1),
                queue: name(queue),
                max: (count - taken.len()) as u32,
                wait_ms: 30_000,
                auto_ack: true,
                lease_ms: None,
                tokens: false,
            };
            match self.call(Request::Fetch(fetch)).await {
                Ok(Reply::Fetched { messages, .. }) if !messages.is_empty() => taken.extend(messages),
                other => panic!("{queue} had {} of {count} messages: {other:?}", taken.len()),
            }
        }
        taken
    }

    pub(crate) async fn take_texts(&self, queue: &str, count: usize) -> Vec<String> {
        self.take(queue, count).await.iter().map(text).collect()
    }

    pub(crate) async fn depth(&self, queue: &str) -> u64 {
        match self.call(Request::Query(Query::Queue(name(queue)))).await {
            Ok(Reply::Queue(info)) => info.ready,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn wait_for(&self, condition: impl Fn(&EngineStatus) -> bool) -> EngineStatus {
        let started = Instant::now();
        loop {
            let status = self.bridges.status().await.remove(0);
            if condition(&status) {
                return status;
            }
            assert!(started.elapsed() < DEADLINE, "timed out at {status:?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Waits until the bridge has read `records` since its start.
    pub(crate) async fn wait_for_reads(&self, records: u64) -> EngineStatus {
        self.wait_for(|status| status.partitions.iter().map(|p| p.records_read).sum::<u64>() >= records).await
    }

    pub(crate) async fn stop(self) {
        self.bridges.stop().await;
        self.broker.stop().await.expect("stops");
    }
}

pub(crate) fn record_format(codec: &str) -> RecordFormat {
    RecordFormat::new(codec, &Adaptors::collect().expect("registry")).expect("known codec")
}

pub(crate) fn admin() -> Principal {
    Principal::unrestricted(name("admin"))
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("valid name")
}

pub(crate) fn binding(exchange: &str, target: BindTarget, key: &str) -> BindingSpec {
    BindingSpec { exchange: name(exchange), target, key: name(key), arguments: Default::default() }
}

pub(crate) fn frame(text: &str) -> Frame {
    let attributes = [("id", "1"), ("source", "/test"), ("type", "test")];
    Frame::build(FrameKind::Event, attributes, text.as_bytes(), &framegate_frame::Limits::GATEWAY)
        .expect("valid")
}

pub(crate) fn event(topic: &str, text: &str) -> Publish {
    Publish::to_topic(name(topic), frame(text))
}

pub(crate) fn text(delivery: &Delivery) -> String {
    String::from_utf8_lossy(delivery.frame.data()).into_owned()
}
