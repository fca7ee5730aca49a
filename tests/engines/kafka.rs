//! The Kafka engine against a real broker. The tests that stop their broker have their own.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use framegate_engine::{
    EngineError, EnginePlugin, EngineSettings, Partition, ReadEvent, Record, RecordPosition, TopicEngine,
    TopicReader, conformance,
};
use framegate_storage_kafka::rdkafka::admin::{
    AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication,
};
use framegate_storage_kafka::rdkafka::client::DefaultClientContext;
use framegate_storage_kafka::rdkafka::message::{Header, OwnedHeaders};
use framegate_storage_kafka::rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use framegate_storage_kafka::rdkafka::{Offset, TopicPartitionList};
use harness::wait::WAIT_MAX;
use harness::wait_until;

use crate::kafka_broker::{Broker, PASSWORD, USER};

pub(crate) static BROKER: LazyLock<Broker> = LazyLock::new(Broker::start);

const POLL_WAIT: Duration = Duration::from_millis(50);

/// The timeout of calls that are expected to fail.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

type SendResult = Result<RecordPosition, EngineError>;

fn open(mut settings: EngineSettings, options: &[(&str, &str)]) -> Arc<dyn TopicEngine> {
    settings.client.extend(options.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    let plugin = EnginePlugin::find("kafka").expect("registered");
    (plugin.check)(&settings).expect("valid settings");
    (plugin.open)(&settings).expect("engine")
}

fn with_short_timeout(mut settings: EngineSettings) -> EngineSettings {
    settings.timeout = SHORT_TIMEOUT;
    settings
}

fn start_send(engine: &dyn TopicEngine, topic: &str, value: &str) -> mpsc::Receiver<SendResult> {
    let (sender, receiver) = mpsc::channel();
    let record = Record::new(Some("key".into()), Vec::new(), Some(value.to_owned().into()));
    engine.send(topic, record, Box::new(move |result| _ = sender.send(result)));
    receiver
}

fn send(engine: &dyn TopicEngine, topic: &str, value: &str) -> SendResult {
    start_send(engine, topic, value).recv_timeout(WAIT_MAX).expect("the send is answered")
}

/// Returns the offsets of a topic's first partition.
fn offset_range(engine: &dyn TopicEngine, topic: &str) -> Option<Range<u64>> {
    engine.topics(&|name| name == topic).expect("topics").remove(0).partitions.remove(0).offsets
}

fn first_partition_at(topic: &str, offset: u64) -> BTreeMap<Partition, u64> {
    BTreeMap::from([(Partition::new(topic, 0), offset)])
}

pub(crate) fn admin() -> AdminClient<DefaultClientContext> {
    BROKER.client_config().create().expect("admin client")
}

pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().build().expect("runtime").block_on(future)
}

/// Creates a topic with one partition, as another client would, and waits for its leader.
pub(crate) fn create_topic(broker: &Broker, topic: &str, settings: &[(&str, &str)]) {
    let new_topic = NewTopic::new(topic, 1, TopicReplication::Fixed(1));
    let new_topic = settings.iter().fold(new_topic, |topic, (name, value)| topic.set(name, value));
    let admin: AdminClient<DefaultClientContext> = broker.client_config().create().expect("admin client");
    block_on(admin.create_topics([&new_topic], &AdminOptions::new()))
        .expect("answer")
        .remove(0)
        .expect("created");
    let engine = open(broker.settings(), &[]);
    wait_until("the topic's leader", || {
        engine.topics(&|name| name == topic).ok()?.pop()?.partitions.pop()?.offsets
    });
}

/// Sends the records without waiting in between. Checks that those which Kafka accepted are stored once and in
/// order, and returns the indices and errors of the others.
fn send_together(engine: &dyn TopicEngine, topic: &str, records: &[Record]) -> Vec<(usize, EngineError)> {
    let start = |record: &Record| {
        let (sender, receiver) = mpsc::channel();
        engine.send(topic, record.clone(), Box::new(move |result| _ = sender.send(result)));
        receiver
    };
    let receivers: Vec<mpsc::Receiver<SendResult>> = records.iter().map(start).collect();
    let mut offsets = Vec::new();
    let mut errors = Vec::new();
    for (index, receiver) in receivers.iter().enumerate() {
        match receiver.recv_timeout(2 * WAIT_MAX).expect("the send is answered") {
            Ok(position) => offsets.push((&records[index].key, position.offset)),
            Err(error) => errors.push((index, error)),
        }
    }
    assert_eq!(offset_range(engine, topic), Some(0..offsets.len() as u64), "{errors:?}");
    offsets.sort_by_key(|(key, _)| *key);
    assert!(offsets.is_sorted(), "records of one key were reordered: {offsets:?}");
    errors
}

/// Returns 300 records of 100 bytes, with 7 keys.
fn keyed_records() -> Vec<Record> {
    let record =
        |n: u32| Record::new(Some((n % 7).to_string().into()), Vec::new(), Some(vec![0; 100].into()));
    (0..300).map(record).collect()
}

/// A reader and all events that it has returned.
struct Reader {
    inner: Box<dyn TopicReader>,
    events: Vec<ReadEvent>,
}

impl Reader {
    /// Reads the first partition of a topic from offset 0.
    fn new(engine: &dyn TopicEngine, group: Option<&str>, topic: &str) -> Self {
        let mut inner = engine.reader(group).expect("reader");
        inner.assign(&first_partition_at(topic, 0)).expect("assign");
        Self { inner, events: Vec::new() }
    }

    fn poll(&mut self) {
        self.events.extend(self.inner.poll(100, 1 << 20, POLL_WAIT));
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.events.iter().filter_map(|event| match event {
            ReadEvent::Record(_, record) => Some(record),
            _ => None,
        })
    }

    fn values(&self) -> Vec<String> {
        let text = |record: &Record| {
            String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned()
        };
        self.records().map(text).collect()
    }

    fn has(&self, is_match: impl Fn(&ReadEvent) -> bool) -> bool {
        self.events.iter().any(is_match)
    }

    fn wait_for(&mut self, description: &str, is_done: impl Fn(&Self) -> bool) {
        wait_until(description, || {
            self.poll();
            is_done(self).then_some(())
        });
    }

    /// Waits for records, and checks the values of all that were read so far.
    #[track_caller]
    fn expect_values(&mut self, expected: &[&str]) {
        self.wait_for("records", |reader| reader.records().count() >= expected.len());
        assert_eq!(self.values(), expected);
    }
}

#[test]
fn passes_the_conformance_suite() {
    let has_groups = EnginePlugin::find("kafka").expect("registered").has_groups;
    assert!(has_groups);
    let engine = open(BROKER.settings(), &[]);
    let mut results = conformance::run(Arc::clone(&engine), has_groups);
    results.retain(|(_, result)| result.is_err());
    assert!(results.is_empty(), "{results:#?}");
    // The groups of the suite have made the broker create `__consumer_offsets`.
    assert_eq!(engine.topics(&|name| name.starts_with("__")), Ok(Vec::new()));
}

#[test]
fn only_committed_transactions_are_read() {
    let engine = open(BROKER.settings(), &[]);
    let topic = "transactions";
    engine.create(topic, 1).unwrap();
    let producer: BaseProducer = BROKER.client_config().set("transactional.id", topic).create().unwrap();
    producer.init_transactions(WAIT_MAX).unwrap();
    let begin_with = |value: &str| {
        producer.begin_transaction().unwrap();
        producer.send(BaseRecord::<(), str>::to(topic).payload(value)).unwrap();
        producer.flush(WAIT_MAX).unwrap();
    };
    let has_passed = |reader: &Reader, offset| {
        reader.has(|event| matches!(event, ReadEvent::Advanced(position) if position.offset == offset))
    };
    // Each transaction takes two offsets: its record and its marker.
    begin_with("aborted");
    producer.abort_transaction(WAIT_MAX).unwrap();
    begin_with("committed");
    producer.commit_transaction(WAIT_MAX).unwrap();
    begin_with("open, then aborted");

    let mut reader = Reader::new(&*engine, None, topic);
    reader.wait_for("the commit marker", |reader| has_passed(reader, 4));
    assert_eq!(offset_range(&*engine, topic), Some(0..4));
    producer.abort_transaction(WAIT_MAX).unwrap();
    reader.wait_for("the last abort marker", |reader| has_passed(reader, 6));
    assert_eq!(reader.values(), ["committed"]);

    // The position from before a pause must not be reported after going back.
    reader.inner.pause(&Partition::new(topic, 0));
    reader.inner.resume(&Partition::new(topic, 0), 0).unwrap();
    reader.events.clear();
    reader.wait_for("the last abort marker again", |reader| has_passed(reader, 6));
    assert_eq!(reader.values(), ["committed"]);
}

#[test]
fn compressed_batches_round_trip() {
    let engine = open(BROKER.settings(), &[]);
    let topic = "compressed";
    engine.create(topic, 1).unwrap();
    let codecs = ["gzip", "snappy", "lz4", "zstd"];
    // Each value exceeds the broker's limit of 1 MiB unless it is compressed.
    let values = codecs.map(|codec| codec.repeat(500_000));
    for (codec, value) in codecs.iter().zip(&values) {
        let sender =
            open(BROKER.settings(), &[("compression.type", codec), ("message.max.bytes", "4000000")]);
        send(&*sender, topic, value).unwrap_or_else(|error| panic!("{codec}: {error}"));
    }
    let mut reader = Reader::new(&*engine, None, topic);
    reader.wait_for("four records", |reader| reader.records().count() >= 4);
    assert!(reader.values() == values, "the values differ");
}

#[test]
fn limit_of_the_topic_refuses_a_record() {
    let engine = open(BROKER.settings(), &[]);
    let topic = "small-records";
    let new_topic = NewTopic::new(topic, 1, TopicReplication::Fixed(1)).set("max.message.bytes", "1000");
    block_on(admin().create_topics([&new_topic], &AdminOptions::new())).unwrap().remove(0).unwrap();
    wait_until("the topic accepts a record", || send(&*engine, topic, "before").ok());
    assert_eq!(
        send(&*engine, topic, &"x".repeat(2000)),
        Err(EngineError::TooLarge { bytes: 2003, max: None })
    );
    send(&*engine, topic, "after").unwrap();
    Reader::new(&*engine, None, topic).expect_values(&["before", "after"]);
}

#[test]
fn record_without_a_key_fails_alone_in_a_compacted_topic() {
    let engine = open(BROKER.settings(), &[("linger.ms", "5")]);
    let topic = "compacted";
    create_topic(&BROKER, topic, &[("cleanup.policy", "compact")]);
    let mut records = keyed_records();
    let keyless = [3, 100, 101, 250];
    for index in keyless {
        records[index].key = None;
    }
    let errors = send_together(&*engine, topic, &records);
    assert!(errors.iter().all(|(_, error)| matches!(error, EngineError::Invalid(_))), "{errors:?}");
    assert_eq!(errors.iter().map(|(index, _)| *index).collect::<Vec<_>>(), keyless);
}

#[test]
fn batches_adapt_to_the_limit_of_the_topic() {
    let engine = open(BROKER.settings(), &[("linger.ms", "5")]);
    let topic = "small-batches";
    create_topic(&BROKER, topic, &[("max.message.bytes", "3000")]);
    let mut records = keyed_records();
    for index in [2, 200] {
        records[index].value = Some(vec![0; 5000].into());
    }
    let too_large = [2, 200].map(|index| (index, EngineError::TooLarge { bytes: 5001, max: None }));
    assert_eq!(send_together(&*engine, topic, &records), too_large);
}

#[test]
fn deleted_topic_is_unknown_until_it_is_created_again() {
    let engine = open(BROKER.settings(), &[]);
    let topic = "recreated";
    engine.create(topic, 1).unwrap();
    send(&*engine, topic, "old").unwrap();
    block_on(admin().delete_topics(&[topic], &AdminOptions::new())).unwrap().remove(0).unwrap();
    // librdkafka may close its connection when it learns of the deletion, which interrupts a send.
    let is_final = |error: &EngineError| !matches!(error, EngineError::Unavailable(_));
    let error = wait_until("a refused send", || send(&*engine, topic, "old").err().filter(is_final));
    assert_eq!(error, EngineError::UnknownTopic(topic.to_owned()));

    engine.create(topic, 1).unwrap();
    assert_eq!(send(&*engine, topic, "new").unwrap().offset, 0);
    Reader::new(&*engine, None, topic).expect_values(&["new"]);
}

#[test]
fn more_replicas_than_brokers_are_refused() {
    let mut settings = BROKER.settings();
    settings.replicas = Some(3);
    let error = open(settings, &[]).create("replicated", 1).unwrap_err();
    assert!(
        matches!(&error, EngineError::Invalid(message) if message.contains("replication factor")),
        "{error:?}"
    );
}

#[test]
fn null_header_of_another_client_is_read_as_empty() {
    let engine = open(BROKER.settings(), &[]);
    let topic = "null-header";
    engine.create(topic, 1).unwrap();
    let producer: BaseProducer = BROKER.client_config().create().unwrap();
    let headers = OwnedHeaders::new().insert(Header::<&str> { key: "null", value: None });
    producer.send(BaseRecord::<(), str>::to(topic).payload("").headers(headers)).unwrap();
    producer.flush(WAIT_MAX).unwrap();

    let mut reader = Reader::new(&*engine, None, topic);
    reader.expect_values(&[""]);
    let expected = Record::new(None, vec![("null".to_owned(), Bytes::new())], Some(Bytes::new()));
    assert_eq!(reader.records().next(), Some(&expected));
}

#[test]
fn deleted_records_put_only_their_partition_out_of_range() {
    let engine = open(BROKER.settings(), &[]);
    let deleted = "retention-deleted";
    let intact = "retention-intact";
    for topic in [deleted, intact] {
        engine.create(topic, 1).unwrap();
    }
    send(&*engine, deleted, "lost").unwrap();
    send(&*engine, deleted, "kept").unwrap();
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(deleted, 0, Offset::Offset(1)).unwrap();
    block_on(admin().delete_records(&list, &AdminOptions::new())).unwrap();
    assert_eq!(offset_range(&*engine, deleted), Some(1..2));

    send(&*engine, intact, "first").unwrap();
    let mut reader = Reader::new(&*engine, None, intact);
    reader.expect_values(&["first"]);
    reader.inner.assign(&first_partition_at(deleted, 0)).unwrap();
    reader.expect_values(&["first", "kept"]);
    send(&*engine, intact, "second").unwrap();
    reader.expect_values(&["first", "kept", "second"]);
    reader.events.retain(|event| matches!(event, ReadEvent::OutOfRange(_)));
    assert_eq!(reader.events, [ReadEvent::OutOfRange(Partition::new(deleted, 0))]);
}

#[test]
fn readers_receive_a_partition_that_is_added_later() {
    let engine = open(BROKER.settings(), &[]);
    let topic = "growing";
    engine.create(topic, 1).unwrap();
    send(&*engine, topic, "old").unwrap();
    let mut readers = [None, Some(topic)].map(|group| Reader::new(&*engine, group, topic));
    readers.iter_mut().for_each(|reader| reader.expect_values(&["old"]));

    let grown = NewPartitions::new(topic, 2);
    block_on(admin().create_partitions([&grown], &AdminOptions::new())).unwrap().remove(0).unwrap();
    let count = || engine.topics(&|name| name == topic).unwrap()[0].partitions.len();
    wait_until("the new partition is listed", || (count() == 2).then_some(()));
    let producer: BaseProducer = BROKER.client_config().create().unwrap();
    producer.send(BaseRecord::<(), str>::to(topic).partition(1).payload("new")).unwrap();
    producer.flush(WAIT_MAX).unwrap();
    for reader in &mut readers {
        reader.inner.assign(&BTreeMap::from([(Partition::new(topic, 1), 0)])).unwrap();
        reader.expect_values(&["old", "new"]);
    }
}

#[test]
fn sasl_over_tls_accepts_only_the_right_password_and_authority() {
    let topic = "secure";
    let authority = BROKER.authority_file.to_str().unwrap();
    let options = |mechanism, password| {
        [
            ("security.protocol", "sasl_ssl"),
            ("sasl.mechanism", mechanism),
            ("sasl.username", USER),
            ("sasl.password", password),
            ("ssl.ca.location", authority),
        ]
    };
    let scram = open(BROKER.secure_settings(), &options("SCRAM-SHA-512", PASSWORD));
    scram.create(topic, 1).unwrap();
    send(&*scram, topic, "scram").unwrap();
    let plain = open(BROKER.secure_settings(), &options("PLAIN", PASSWORD));
    send(&*plain, topic, "plain").unwrap();

    // A call can time out before the broker has refused the login, so the first answer may be `Unavailable`.
    let settings = || with_short_timeout(BROKER.secure_settings());
    let wrong = open(settings(), &options("SCRAM-SHA-512", "wrong-password"));
    let untrusting = open(settings(), &options("SCRAM-SHA-512", PASSWORD)[..4]);
    let denial = wait_until("a denied send", || match send(&*wrong, topic, "denied").unwrap_err() {
        EngineError::Denied(message) => Some(message),
        _ => None,
    });
    assert!(denial.contains("invalid credentials") && !denial.contains("wrong-password"), "{denial}");
    assert!(matches!(wrong.topics(&|_| true), Err(EngineError::Denied(_))));
    wait_until("the certificate is refused", || {
        untrusting
            .topics(&|_| true)
            .unwrap_err()
            .to_string()
            .contains("certificate verify failed")
            .then_some(())
    });

    send(&*scram, topic, "last").unwrap();
    Reader::new(&*scram, Some(topic), topic).expect_values(&["scram", "plain", "last"]);
}

#[test]
fn an_outage_refuses_sends_and_reading_resumes_by_itself() {
    let mut broker = Broker::start();
    let topic = "outage";
    let engine = open(broker.settings(), &[]);
    engine.create(topic, 1).unwrap();
    send(&*engine, topic, "before").unwrap();
    let mut readers = [None, Some(topic)].map(|group| Reader::new(&*engine, group, topic));
    readers.iter_mut().for_each(|reader| reader.expect_values(&["before"]));

    broker.kill();
    readers[1].inner.commit(&first_partition_at(topic, 1)).unwrap();
    let opened_late = open(with_short_timeout(broker.settings()), &[]);
    let refused = start_send(&*opened_late, topic, "refused");
    assert!(matches!(opened_late.topics(&|_| true), Err(EngineError::Unavailable(_))));
    assert!(matches!(refused.recv_timeout(WAIT_MAX), Ok(Err(EngineError::Unavailable(_)))));
    for reader in &mut readers {
        reader.wait_for("an error", |reader| reader.has(|event| matches!(event, ReadEvent::Error(None, _))));
    }

    // With the longest timeout, only the drop can answer this send.
    let mut settings = broker.settings();
    settings.timeout = Duration::from_secs(900);
    let dropped = open(settings, &[]);
    let abandoned = start_send(&*dropped, topic, "abandoned");
    drop((Reader::new(&*dropped, Some("dropped"), topic), dropped));
    assert!(matches!(abandoned.recv_timeout(WAIT_MAX), Ok(Err(EngineError::Unavailable(_)))));

    broker.restart();
    send(&*engine, topic, "after").unwrap();
    wait_until("the late engine connects", || opened_late.topics(&|_| true).ok());
    let [mut plain, mut member] = readers;
    plain.expect_values(&["before", "after"]);
    // If its session has expired, the member starts again at the last offset that reached the broker.
    member.wait_for("the new record", |member| member.values().last().is_some_and(|value| value == "after"));
    let mut values = member.values();
    values.dedup();
    assert_eq!(values, ["before", "after"]);
}
