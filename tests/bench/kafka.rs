//! Runs a Kafka broker, and a producer that writes to it without a gateway.

use std::fs;
use std::io;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use framegate_engine::EngineSettings;
use framegate_storage_kafka::rdkafka::ClientContext;
use framegate_storage_kafka::rdkafka::error::KafkaResult;
use framegate_storage_kafka::rdkafka::producer::{
    BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext, ThreadedProducer,
};
use framegate_storage_kafka::{producer_config, rdkafka};

use crate::servers::{Server, free_ports};

/// The number of partitions of every topic.
pub(crate) const PARTITIONS: u32 = 3;
const LAUNCHER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../engines/kafka");
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A single broker on loopback.
pub(crate) struct Kafka(Server);

impl Kafka {
    pub(crate) fn start() -> io::Result<Self> {
        let home = tempfile::tempdir()?;
        let ports = free_ports(2)?;
        let log = fs::File::create(home.path().join("log"))?;
        let child = Command::new(LAUNCHER)
            .arg(home.path())
            .args(ports.iter().map(u16::to_string))
            .arg(format!("num.partitions={PARTITIONS}"))
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut kafka = Self(Server::started(child, home, "kafka", None));
        kafka.0.native_address = format!("127.0.0.1:{}", ports[0]);
        let probe: BaseProducer = kafka.producer_config()?.create().map_err(io::Error::other)?;
        if let Err(error) = probe.client().fetch_metadata(None, START_TIMEOUT) {
            let log = fs::read_to_string(kafka.0.home().join("log"))?;
            return Err(io::Error::other(format!("Kafka did not start: {error}\n{log}")));
        }
        Ok(kafka)
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.native_address
    }

    /// Returns the configuration of a gateway's producer.
    fn producer_config(&self) -> io::Result<rdkafka::ClientConfig> {
        producer_config(&EngineSettings::new(vec![self.address().to_owned()])).map_err(io::Error::other)
    }
}

/// Passes the result of each send to the sending thread.
struct Acknowledgements(Sender<KafkaResult<()>>);

impl ClientContext for Acknowledgements {}

impl ProducerContext for Acknowledgements {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        // The receiver is gone only after a failed run.
        let _ = self.0.send(result.as_ref().map(drop).map_err(|(error, _)| error.clone()));
    }
}

/// An `rdkafka` producer with the settings of a gateway.
pub(crate) struct DirectProducer {
    producer: ThreadedProducer<Acknowledgements>,
    results: Receiver<KafkaResult<()>>,
}

impl DirectProducer {
    pub(crate) fn connect(kafka: &Kafka) -> io::Result<Self> {
        let (sender, results) = mpsc::channel();
        let mut config = kafka.producer_config()?;
        // A gateway creates its topics with an admin client instead.
        config.set("allow.auto.create.topics", "true").remove("topic.metadata.propagation.max.ms");
        let producer = config.create_with_context(Acknowledgements(sender)).map_err(io::Error::other)?;
        Ok(Self { producer, results })
    }

    /// Sends `count` records with at most `window` unacknowledged. As in a gateway, each has its own key.
    pub(crate) fn send(&self, topic: &str, value: &[u8], count: u64, window: u64) -> io::Result<()> {
        let mut sent = 0;
        for acknowledged in 0..count {
            while sent < count.min(acknowledged + window) {
                let key = sent.to_be_bytes();
                let record = BaseRecord::to(topic).key(&key[..]).payload(value);
                self.producer.send(record).map_err(|(error, _)| io::Error::other(error))?;
                sent += 1;
            }
            self.results.recv().map_err(io::Error::other)?.map_err(io::Error::other)?;
        }
        Ok(())
    }
}
