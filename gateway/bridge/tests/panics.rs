//! A panic in an engine's client fails one operation, and loses no record.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_bridge::Bridges;
use framegate_broker::lock::LockExt;
use framegate_broker::{BrokerError, QueueProperties, Request};
use framegate_engine::memory::MemoryEngine;
use framegate_engine::{
    EngineError, Partition, ReadEvent, Record, SentFn, TopicEngine, TopicInfo, TopicReader,
};

use crate::support::{Gateway, Setup, event, record_format};

/// The methods that panic at their next call.
#[derive(Clone, Default)]
struct Faults(Arc<Mutex<Vec<&'static str>>>);

impl Faults {
    fn trip(&self, method: &str) {
        let count = self.0.locked().extract_if(.., |faulty| *faulty == method).count();
        assert_eq!(count, 0, "injected");
    }
}

struct Faulty<T>(T, Faults);

impl<T> Drop for Faulty<T> {
    fn drop(&mut self) {
        self.1.trip("drop");
    }
}

impl TopicEngine for Faulty<MemoryEngine> {
    fn check_name(&self, topic: &str) -> Result<(), EngineError> {
        self.1.trip("check_name");
        self.0.check_name(topic)
    }

    fn topics(&self, filter: &dyn Fn(&str) -> bool) -> Result<Vec<TopicInfo>, EngineError> {
        self.0.topics(filter)
    }

    fn create(&self, topic: &str, partitions: u32) -> Result<(), EngineError> {
        self.1.trip("create");
        self.0.create(topic, partitions)
    }

    fn send(&self, topic: &str, record: Record, done: SentFn) {
        self.1.trip("send");
        self.0.send(topic, record, done);
    }

    fn reader(&self, group: Option<&str>) -> Result<Box<dyn TopicReader>, EngineError> {
        self.1.trip("reader");
        Ok(Box::new(Faulty(self.0.reader(group)?, self.1.clone())))
    }
}

impl TopicReader for Faulty<Box<dyn TopicReader>> {
    fn assign(&mut self, starts: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        self.0.assign(starts)
    }

    fn poll(&mut self, records_max: usize, bytes_max: usize, wait: Duration) -> Vec<ReadEvent> {
        let events = self.0.poll(records_max, bytes_max, wait);
        if events.iter().any(|event| matches!(event, ReadEvent::Record(..))) {
            self.1.trip("poll");
        }
        events
    }

    fn pause(&mut self, partition: &Partition) {
        self.0.pause(partition);
    }

    fn resume(&mut self, partition: &Partition, offset: u64) -> Result<(), EngineError> {
        self.0.resume(partition, offset)
    }

    fn commit(&mut self, next: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        self.0.commit(next)
    }
}

async fn start(setup: &Setup) -> (Gateway, Faults) {
    let broker = setup.start_broker();
    let faults = Faults::default();
    let engine: Arc<dyn TopicEngine> = Arc::new(Faulty(setup.engine.clone(), faults.clone()));
    let engines = vec![(setup.settings.clone(), engine, record_format("frame"))];
    let gateway = Gateway { bridges: Bridges::start(&broker, engines).expect("starts"), broker };
    gateway.bind("q", "orders.#", QueueProperties::default()).await;
    (gateway, faults)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_while_sending_refuses_only_that_message() {
    let (gateway, faults) = start(&Setup::new()).await;
    for method in ["check_name", "create", "send"] {
        let topic = format!("orders.{method}");
        faults.0.locked().push(method);
        let result = gateway.call(Request::Publish(event(&topic, "refused"))).await;
        assert!(matches!(result, Err(BrokerError::Engine { .. })), "{method}: {result:?}");
        gateway.publish(event(&topic, "sent")).await;
        assert_eq!(gateway.take_texts("q", 1).await, ["sent"]);
    }
    gateway.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_panics_is_replaced_and_neither_skips_nor_repeats_records() {
    for group in [None, Some("gateways".into())] {
        let mut setup = Setup::new();
        setup.settings.group = group;
        let (gateway, faults) = start(&setup).await;
        gateway.publish(event("orders.eu", "1")).await;
        assert_eq!(gateway.take_texts("q", 1).await, ["1"]);
        faults.0.locked().extend(["poll", "drop", "reader"]);
        setup.write("orders.eu", "2");
        setup.write("orders.eu", "3");
        assert_eq!(gateway.take_texts("q", 2).await, ["2", "3"]);
        gateway.wait_for(|status| status.read_errors >= 2).await;
        gateway.stop().await;
    }
}
