//! The RocketMQ engine against real brokers. A start is slow, so one test runs all checks for each version.

#[path = "rocketmq_broker.rs"]
mod broker;
#[path = "rocketmq_gateway.rs"]
mod gateway;

use std::net::TcpListener;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use framegate_engine::{
    EngineError, EnginePlugin, EngineSettings, Partition, ReadEvent, Record, RecordPosition, TopicEngine,
    TopicReader, conformance,
};
use framegate_storage_rocketmq as _;

use self::broker::{ACCESS_KEY, Broker, MESSAGE_BYTES_MAX, NAME_SERVER, SECRET_KEY, with_broker};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of calls that are expected to fail.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn engine_works_with_version_4() {
    with_broker("4", check_all);
}

#[test]
fn engine_works_with_version_5() {
    with_broker("5", check_all);
}

fn check_all(broker: &mut Broker) {
    let engine = open(&[NAME_SERVER], TIMEOUT, None);
    // A broker whose first registration timed out reports its start anyway, and registers later.
    harness::wait_until("the broker to register", || engine.topics(&|_| false).ok());
    system_topics_are_hidden(&*engine);
    let mut results = conformance::run(engine.clone(), false);
    results.retain(|(_, result)| result.is_err());
    assert!(results.is_empty(), "{results:#?}");
    empty_fields_and_tags_round_trip(&*engine);
    batches_adapt_to_the_size_limit_of_the_broker(&*engine);
    backlog_larger_than_the_buffer_is_read_in_order(&*engine);
    compressed_messages_from_java_are_read(&*engine, broker);
    one_working_name_server_is_enough();
    gateway::check_all(&*engine, broker);
    sending_and_reading_resume_after_an_outage(broker);
    acl_refuses_a_wrong_or_missing_key();
}

fn open(servers: &[&str], timeout: Duration, secret: Option<&str>) -> Arc<dyn TopicEngine> {
    let mut settings = EngineSettings::new(servers.iter().map(ToString::to_string).collect());
    settings.timeout = timeout;
    if let Some(secret) = secret {
        settings.client.insert("access_key".to_owned(), ACCESS_KEY.to_owned());
        settings.client.insert("secret_key".to_owned(), secret.to_owned());
    }
    (EnginePlugin::find("rocketmq").expect("registered").open)(&settings).expect("engine")
}

fn record(value: impl Into<Vec<u8>>) -> Record {
    Record::new(Some("key".into()), Vec::new(), Some(value.into().into()))
}

/// Sends the records without waiting in between, and returns their offsets.
fn send(engine: &dyn TopicEngine, topic: &str, records: &[Record]) -> Vec<Result<u64, EngineError>> {
    let start = |record: &Record| {
        let (sender, receiver) = mpsc::channel::<Result<RecordPosition, _>>();
        engine.send(topic, record.clone(), Box::new(move |result| _ = sender.send(result)));
        receiver
    };
    let receivers: Vec<_> = records.iter().map(start).collect();
    let results = receivers.iter().map(|receiver| receiver.recv_timeout(2 * TIMEOUT).expect("an answer"));
    results.map(|result| result.map(|position| position.offset)).collect()
}

/// Reads the first queue of a topic from offset 0.
struct Reader {
    inner: Box<dyn TopicReader>,
    records: Vec<Record>,
    last_error: Option<EngineError>,
}

impl Reader {
    fn new(engine: &dyn TopicEngine, topic: &str) -> Self {
        let mut inner = engine.reader(None).expect("reader");
        inner.assign(&[(Partition::on_broker(topic, "broker-a", 0), 0)].into()).expect("assign");
        Self { inner, records: Vec::new(), last_error: None }
    }

    #[track_caller]
    fn poll_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !is_done(self) {
            assert!(
                started.elapsed() < TIMEOUT,
                "{} records, then {:?}",
                self.records.len(),
                self.last_error
            );
            for event in self.inner.poll(100, 1 << 20, Duration::from_millis(50)) {
                match event {
                    ReadEvent::Record(_, record) => self.records.push(record),
                    ReadEvent::Error(_, error) => self.last_error = Some(error),
                    other => panic!("unexpected {other:?}"),
                }
            }
        }
    }

    #[track_caller]
    fn read(&mut self, count: usize) -> Vec<Record> {
        self.poll_until(|reader| reader.records.len() >= count);
        std::mem::take(&mut self.records)
    }

    #[track_caller]
    fn next_error(&mut self) -> EngineError {
        self.last_error = None;
        self.poll_until(|reader| reader.last_error.is_some());
        self.last_error.take().expect("an error")
    }
}

fn system_topics_are_hidden(engine: &dyn TopicEngine) {
    assert_eq!(engine.topics(&|_| true), Ok(Vec::new()));
    for topic in ["broker-a", "DefaultCluster"] {
        assert!(matches!(engine.create(topic, 1), Err(EngineError::Invalid(_))), "{topic}");
        assert!(matches!(send(engine, topic, &[record("x")])[..], [Err(EngineError::Invalid(_))]), "{topic}");
    }
}

fn empty_fields_and_tags_round_trip(engine: &dyn TopicEngine) {
    engine.create("empty", 1).expect("create");
    let headers = vec![("empty".to_owned(), "".into()), ("TAGS".to_owned(), "red".into())];
    let records = [Record::new(Some("".into()), headers, Some("".into())), record("next")];
    assert_eq!(send(engine, "empty", &records), [Ok(0), Ok(1)]);
    assert_eq!(Reader::new(engine, "empty").read(2), records);
}

fn batches_adapt_to_the_size_limit_of_the_broker(engine: &dyn TopicEngine) {
    engine.create("limit", 1).expect("create");
    let mut records: Vec<_> = (0..4000).map(|number| record(format!("{number:<900}"))).collect();
    records.insert(2000, record(vec![0; MESSAGE_BYTES_MAX]));
    let mut results = send(engine, "limit", &records);
    let refused = results.remove(2000);
    assert!(matches!(refused, Err(EngineError::TooLarge { .. })), "{refused:?}");
    records.remove(2000);
    for (result, offset) in results.into_iter().zip(0..) {
        assert_eq!(result, Ok(offset));
    }
    assert!(Reader::new(engine, "limit").read(records.len()) == records);
}

fn backlog_larger_than_the_buffer_is_read_in_order(engine: &dyn TopicEngine) {
    engine.create("backlog", 1).expect("create");
    let mut idle = Reader::new(engine, "backlog");
    let records: Vec<_> = (0..100).map(|number| record(vec![number; 400 << 10])).collect();
    assert_eq!(send(engine, "backlog", &records), (0..100).map(Ok).collect::<Vec<_>>());
    // Meanwhile, the idle reader fills its buffer.
    assert!(Reader::new(engine, "backlog").read(100) == records);
    assert!(idle.read(100) == records);
}

fn compressed_messages_from_java_are_read(engine: &dyn TopicEngine, broker: &Broker) {
    engine.create("from.java", 1).expect("create");
    broker.send_with_java("from%java");
    let mut records = Reader::new(engine, "from.java").read(3);
    records.iter_mut().for_each(|record| record.headers.sort());
    let headers = vec![("TAGS".to_owned(), "tag".into()), ("origin".to_owned(), "java".into())];
    let expected =
        |key: &'static str| Record::new(Some(key.into()), headers.clone(), Some(key.repeat(2000).into()));
    assert_eq!(records, ["ZLIB", "LZ4", "ZSTD"].map(expected));
}

fn one_working_name_server_is_enough() {
    let bind = || TcpListener::bind("127.0.0.1:0").expect("listener");
    let address = |listener: &TcpListener| listener.local_addr().expect("address").to_string();
    let silent = bind();
    let closed = address(&bind());
    let engine = open(&[&address(&silent), &closed, NAME_SERVER], TIMEOUT, None);
    engine.create("failover", 1).expect("create");
    assert_eq!(send(&*engine, "failover", &[record("x")]), [Ok(0)]);
}

/// Stops and restarts the broker. The restart enables ACL, so that the next check needs no further start.
fn sending_and_reading_resume_after_an_outage(broker: &mut Broker) {
    let engine = open(&[NAME_SERVER], TIMEOUT, Some(SECRET_KEY));
    let impatient = open(&[NAME_SERVER], SHORT_TIMEOUT, Some(SECRET_KEY));
    engine.create("outage", 1).expect("create");
    assert_eq!(send(&*engine, "outage", &[record("before")]), [Ok(0)]);
    let mut reader = Reader::new(&*engine, "outage");
    let mut impatient_reader = Reader::new(&*impatient, "outage");
    assert_eq!(reader.read(1), [record("before")]);
    // This caches the route, so that the send below tries the broker.
    assert_eq!(impatient_reader.read(1), [record("before")]);

    broker.stop();
    assert!(matches!(reader.next_error(), EngineError::Unavailable(_)));
    for topic in ["outage", "no-cached-route"] {
        let results = send(&*impatient, topic, &[record("refused"), record("refused")]);
        assert!(
            results.iter().all(|result| matches!(result, Err(EngineError::Unavailable(_)))),
            "{results:?}"
        );
    }
    assert!(matches!(impatient.topics(&|_| true), Err(EngineError::Unavailable(_))));
    assert!(matches!(impatient.create("new", 1), Err(EngineError::Unavailable(_))));

    broker.start_with_acl();
    assert_eq!(send(&*engine, "outage", &[record("after")]), [Ok(1)]);
    assert_eq!(reader.read(1), [record("after")]);
    assert_eq!(engine.create("new", 1), Ok(()));
    let topics = engine.topics(&|name| name == "new").expect("topics");
    assert_eq!(topics[0].partitions[0].offsets, Some(0..0));
}

fn acl_refuses_a_wrong_or_missing_key() {
    for secret in [Some("wrong-secret"), None] {
        let engine = open(&[NAME_SERVER], TIMEOUT, secret);
        for error in [
            send(&*engine, "outage", &[record("denied")]).remove(0).err(),
            engine.create("denied", 1).err(),
            engine.topics(&|name| name == "outage").err(),
            Some(Reader::new(&*engine, "outage").next_error()),
        ] {
            assert!(matches!(error, Some(EngineError::Denied(_))), "{secret:?}: {error:?}");
        }
    }
}
