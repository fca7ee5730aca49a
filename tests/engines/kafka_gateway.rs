//! A gateway against a real Kafka broker: changed logs, slow consumer groups and the parts of a record.

use std::fs::{self, OpenOptions};

use framegate_storage_kafka::rdkafka::admin::AdminOptions;
use framegate_storage_kafka::rdkafka::consumer::{BaseConsumer, Consumer};
use framegate_storage_kafka::rdkafka::message::{Header, Headers, OwnedHeaders, OwnedMessage};
use framegate_storage_kafka::rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use framegate_storage_kafka::rdkafka::{Message, Offset, TopicPartitionList};
use harness::peers::amqp::Amqp;
use harness::wait::WAIT_MAX;
use harness::{Options, wait_until};
use serde_json::{Value, json};

use crate::gateway::{self, Gateway, event_with, names};
use crate::kafka::{BROKER, admin, block_on, create_topic};
use crate::kafka_broker::Broker;

const LONG_42: [u8; 8] = 42_u64.to_be_bytes();
const TIMESTAMP_MS: i64 = 1_700_000_000_123;

fn config(broker: &Broker, prefix: &str, settings: &str) -> Options {
    gateway::config("kafka", &broker.settings().servers[0], prefix, settings)
}

/// Returns the configurations of both read modes.
fn both_modes(broker: &Broker, prefix: &str) -> [Options; 2] {
    // The short session lets a killed gateway's successor join soon.
    let shared = format!("read = 'shared'\ngroup = '{prefix}'\nclient = {{ 'session.timeout.ms' = 6000 }}");
    [config(broker, prefix, ""), config(broker, prefix, &shared)]
}

fn headers(pairs: &[(&str, &[u8])]) -> OwnedHeaders {
    pairs
        .iter()
        .fold(OwnedHeaders::new(), |all, &(key, value)| all.insert(Header { key, value: Some(value) }))
}

fn produce<'a>(broker: &Broker, records: impl IntoIterator<Item = BaseRecord<'a, [u8], [u8]>>) {
    let producer: BaseProducer =
        broker.client_config().set("enable.idempotence", "true").create().expect("producer");
    for record in records {
        producer.send(record).map_err(|(error, _)| error).expect("queued");
    }
    producer.flush(WAIT_MAX).expect("flushed");
}

fn write(broker: &Broker, topic: &str, ids: &[String], value: &[u8]) {
    let record =
        |id: &String| BaseRecord::to(topic).payload(value).headers(headers(&[("id", id.as_bytes())]));
    produce(broker, ids.iter().map(record));
}

fn consume(topic: &str, count: usize) -> Vec<OwnedMessage> {
    let consumer: BaseConsumer = BROKER.client_config().set("group.id", topic).create().expect("consumer");
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, 0, Offset::Beginning).expect("offset");
    consumer.assign(&list).expect("assign");
    let next = |_| wait_until("a record", || Some(consumer.poll(WAIT_MAX / 100)?.ok()?.detach()));
    (0..count).map(next).collect()
}

fn header<'a>(record: &'a OwnedMessage, name: &str) -> Option<&'a [u8]> {
    record.headers()?.iter().find(|header| header.key == name)?.value
}

fn delete_topic(topic: &str) {
    block_on(admin().delete_topics(&[topic], &AdminOptions::new()))
        .expect("answer")
        .remove(0)
        .expect("deleted");
}

/// Waits until the gateway reads a topic, so that no record precedes the route.
fn start_reading(options: &Options, topic: &str) -> Gateway {
    let gateway = Gateway::start(options);
    gateway.wait_for(topic, "the assignment", |partition| partition["assigned"] == true);
    gateway
}

#[test]
fn shortened_log_is_neither_read_again_nor_skipped() {
    let mut broker = Broker::start();
    let topic = "cut.in";
    create_topic(&broker, topic, &[]);
    let modes = both_modes(&broker, "cut");
    let running = modes.each_ref().map(|options| start_reading(options, topic));
    let stopped = start_reading(&modes[0], topic);
    let segment = broker.data_dir().join("cut.in-0/00000000000000000000.log");
    let old = names("old", 53);
    write(&broker, topic, &old[..50], b"x");
    let kept_bytes = fs::metadata(&segment).unwrap().len();
    write(&broker, topic, &old[50..], b"x");
    running.iter().chain([&stopped]).for_each(|gateway| gateway.expect(&old));

    // The running gateways find a shorter log, and the stopped one finds that it has grown past its offset.
    let new = names("new", 6);
    let stopped = stopped.restart_after(&modes[0], || {
        broker.kill();
        OpenOptions::new().write(true).open(&segment).unwrap().set_len(kept_bytes).unwrap();
        broker.restart();
        write(&broker, topic, &new[..1], b"x");
        running.iter().for_each(|gateway| gateway.expect(&new[..1]));
        write(&broker, topic, &new[1..], b"x");
    });
    stopped.expect(&new);
    running.iter().for_each(|gateway| gateway.expect(&new[1..]));
    for gateway in running.iter().chain([&stopped]) {
        assert_eq!(gateway.log_changes(), [1.0, 0.0], "{}", gateway.0.log());
        assert!(gateway.0.log().contains("has lost records that were read"));
    }
}

#[test]
fn recreated_topic_is_read_from_its_start_in_both_modes() {
    let topic = "again.in";
    create_topic(&BROKER, topic, &[]);
    let modes = both_modes(&BROKER, "again");
    let gateways = modes.each_ref().map(|options| start_reading(options, topic));
    write(&BROKER, topic, &names("first", 5), b"x");
    gateways.iter().for_each(|gateway| gateway.expect(&names("first", 5)));
    // Each new topic is longer than the last, so the old offset is valid in it.
    let recreate = |ids: &[String]| {
        delete_topic(topic);
        create_topic(&BROKER, topic, &[]);
        write(&BROKER, topic, ids, b"x");
    };

    // Frozen gateways cannot see the topic while it is missing or short.
    gateways.iter().for_each(|gateway| gateway.0.signal("SIGSTOP".parse().unwrap()));
    recreate(&names("frozen", 8));
    for gateway in &gateways {
        gateway.0.signal("SIGCONT".parse().unwrap());
        gateway.expect(&names("frozen", 8));
        assert_eq!(gateway.log_changes(), [0.0, 1.0], "{}", gateway.0.log());
    }

    let [all, mut shared] = gateways;
    shared.0.terminate();
    shared.0.wait();
    let all = all.restart_after(&modes[0], || recreate(&names("down", 11)));
    let shared = shared.restart_after(&modes[1], || {});
    for gateway in [&all, &shared] {
        gateway.expect(&names("down", 11));
        assert_eq!(gateway.log_changes(), [0.0, 1.0], "{}", gateway.0.log());
    }

    delete_topic(topic);
    wait_until("the deletion is noticed", || (shared.status()["partitions"] == json!([])).then_some(()));
    let published = names("published", 14);
    for id in &published {
        let path = format!("/v1/topics/{topic}/events");
        let event = event_with(&json!({"id": id}));
        wait_until("a confirm", || (shared.0.http().post_event(&path, &event).status == 202).then_some(()));
    }
    for gateway in [&all, &shared] {
        gateway.expect(&published);
    }
}

#[test]
fn reader_waits_for_consumer_groups_instead_of_losing_their_records() {
    let gateway = Gateway::start(&config(&BROKER, "slow", "[limits]\ntopic_bytes_max = '1MiB'"));
    let path = |topic: &str| format!("/v1/topics/{topic}/events?group=billing&from=earliest&");
    for (name, definition) in [("count", json!({"max-length": 10})), ("age", json!({"max-age": "1s"}))] {
        let policy = json!({"pattern": name, "apply_to": "topics", "definition": definition});
        gateway.0.admin().put(&format!("/policies/{name}"), policy);
    }
    let is_paused = |partition: &Value| {
        partition["paused"]
            .as_str()
            .is_some_and(|reason| reason.ends_with("waits for consumer group 'billing'"))
    };
    let mut written = Vec::new();
    for (topic, count, bytes) in [("slow.bytes", 200, 10_000), ("slow.count", 20, 1), ("slow.age", 1, 1)] {
        create_topic(&BROKER, topic, &[]);
        gateway.0.http().get(&path(topic));
        let mut ids = names("first", count);
        write(&BROKER, topic, &ids, &vec![b'x'; bytes]);
        wait_until("a paused partition", || {
            ids.push(format!("more-{}", ids.len()));
            write(&BROKER, topic, &ids[ids.len() - 1..], b"x");
            is_paused(&gateway.wait_for(topic, "the partition", |_| true)).then_some(())
        });
        written.push((topic, ids));
    }
    gateway.0.http().publish("slow.in", &event_with(&json!({"id": "other"})));
    gateway.expect(&["other".to_owned()]);

    // The age limit has passed, so retention has run since the other topics reached their limits.
    for (topic, ids) in &written {
        let received: Vec<_> =
            gateway.poll(&path(topic), ids.len()).iter().map(|event| event["id"].clone()).collect();
        assert_eq!(&received, ids, "{topic}");
    }

    // Deleting an abandoned group ends the wait.
    write(&BROKER, "slow.count", &names("unread", 20), b"x");
    gateway.wait_for("slow.count", "the records", |it| {
        is_paused(it) || it["next_offset"].as_u64() > Some(written[1].1.len() as u64 + 10)
    });
    write(&BROKER, "slow.count", &names("last", 1), b"x");
    gateway.wait_for("slow.count", "a pause", is_paused);
    gateway.0.admin().delete("/topics/slow.count/groups/billing");
    gateway.wait_for("slow.count", "the end", |it| {
        it["next_offset"] == written[1].1.len() + 21 && it["paused"].is_null()
    });
}

#[test]
fn null_value_is_an_event_if_it_has_cloudevents_headers_and_is_otherwise_counted() {
    for codec in ["raw", "frame"] {
        let prefix = format!("null-{codec}");
        let topic = &format!("null-{codec}.in");
        create_topic(&BROKER, topic, &[]);
        let mut options = config(&BROKER, &prefix, "");
        options.config = options.config.replace("'raw'", &format!("'{codec}'"));
        let gateway = start_reading(&options, topic);
        let event =
            [("ce_specversion", &b"1.0"[..]), ("ce_id", b"7"), ("ce_source", b"/s"), ("ce_type", b"gone")];
        let record = || BaseRecord::to(topic).key(&LONG_42[..]);
        produce(&BROKER, [record(), record().headers(headers(&event))]);

        let event = gateway.take(1).remove(0);
        assert_eq!(
            [&event["id"], &event["type"], &event["framegatetombstone"]],
            ["7", "gone", "true"],
            "{event}"
        );
        assert!(event.get("data").is_none() && event.get("data_base64").is_none(), "{event}");
        gateway.wait_for(topic, "the count", |partition| partition["skipped"] == 1);

        gateway.0.http().publish(topic, &event_with(&event));
        gateway.0.http().publish(topic, &event_with(&json!({"id": "unmarked"})));
        let records = consume(topic, 4);
        assert_eq!((records[2].key(), records[2].payload()), (Some(&LONG_42[..]), None), "{codec}");
        assert_eq!(header(&records[2], "ce_type"), Some(&b"gone"[..]));
        assert!(records[3].payload().is_some());
        gateway.expect(&["7", "unmarked"].map(str::to_owned));
    }
}

#[test]
fn timestamps_binary_parts_and_tombstones_survive_routes_and_consumers() {
    ["parts.in", "parts.routed", "parts.http", "parts.amqp"]
        .iter()
        .for_each(|topic| create_topic(&BROKER, topic, &[]));
    create_topic(&BROKER, "parts.recent", &[("message.timestamp.before.max.ms", "3600000")]);
    let route = |to: &str| format!("[[routes]]\nfrom = 'topic:parts.in'\nto = '{to}'\n");
    let routes = ["topic:parts.routed", "topic:parts.recent", "queue:amqp"].map(route).concat();
    let gateway =
        start_reading(&config(&BROKER, "parts", &format!("tombstones = 'deliver'\n{routes}")), "parts.in");
    let record = || {
        let headers = headers(&[("trace-id", b"\xff\0"), ("text", b"/wA=")]);
        BaseRecord::to("parts.in").key(&LONG_42[..]).timestamp(TIMESTAMP_MS).headers(headers)
    };
    produce(&BROKER, [record().payload(&b"value"[..]), record()]);

    let mut amqp = Amqp::connect(&gateway.0.address("amqp"));
    for event in gateway.take(2) {
        assert_eq!(event["framegatetimestamp"], TIMESTAMP_MS.to_string());
        assert_eq!([&event["partitionkey"], &event["traceid"]], ["AAAAAAAAACo=", "/wA="], "{event}");
        gateway.0.http().publish("parts.http", &event_with(&event));
        let (_, content) = wait_until("a message", || amqp.get("amqp"));
        amqp.publish(1, "amq.topic", "parts.amqp", 0, &content.properties, &content.body);
    }
    for (topic, trace) in
        [("parts.routed", "trace-id"), ("parts.amqp", "trace-id"), ("parts.http", "traceid")]
    {
        for (record, value) in consume(topic, 2).iter().zip([Some(&b"value"[..]), None]) {
            let prefixed =
                |name: &str| header(record, name).or_else(|| header(record, &format!("ce_{name}")));
            assert_eq!((record.key(), record.payload()), (Some(&LONG_42[..]), value), "{topic}");
            assert_eq!(record.timestamp().to_millis(), Some(TIMESTAMP_MS), "{topic}");
            assert_eq!([prefixed(trace), prefixed("text")], [Some(&b"\xff\0"[..]), Some(b"/wA=")], "{topic}");
        }
    }
    assert!(
        consume("parts.recent", 2).iter().all(|record| record.timestamp().to_millis() > Some(TIMESTAMP_MS))
    );

    let invalid = event_with(&json!({"framegatetimestamp": "yesterday"}));
    let refused = gateway.0.http().post_event("/v1/topics/parts.http/events", &invalid);
    assert!(refused.status == 400 && refused.text().contains("yesterday"), "{}", refused.text());
}

#[test]
fn partial_batch_writes_each_valid_event_once() {
    let topic = "partial.in";
    create_topic(&BROKER, topic, &[("max.message.bytes", "2000")]);
    let gateway = start_reading(&config(&BROKER, "partial", ""), topic);
    let mut events: Vec<_> = (0..5)
        .map(|id| json!({"specversion": "1.0", "id": id.to_string(), "source": "/s", "type": "t"}))
        .collect();
    events[1]["framegatetimestamp"] = json!("x");
    events[3]["data"] = json!("x".repeat(3000));
    let headers =
        [("Content-Type", "application/cloudevents-batch+json"), ("Prefer", "return=representation")];
    let address = gateway.0.address("http");
    let body = json!(events).to_string();
    let path = "/v1/topics/partial.in/events";
    let answer = harness::http::request(&address, "POST", path, &headers, body.as_bytes()).json();
    let rejected = |at: usize| json!([answer["rejected"][at]["index"], answer["rejected"][at]["status"]]);
    assert_eq!(
        json!([answer["accepted"], rejected(0), rejected(1)]),
        json!([3, [1, 400], [3, 413]]),
        "{answer}"
    );

    gateway.0.http().publish(topic, &event_with(&json!({"id": "5"})));
    let records = consume(topic, 4);
    let mut keys: Vec<_> =
        records.iter().map(|record| str::from_utf8(record.key().unwrap()).unwrap()).collect();
    // Only the records of one key are ordered. Those that share a batch with the oversized one are sent again.
    keys[..3].sort_unstable();
    assert_eq!(keys, ["0", "2", "4", "5"]);
}

#[test]
fn route_keeps_the_key_of_a_raw_record_and_adds_no_headers() {
    ["keys.in", "keys.routed"].iter().for_each(|topic| create_topic(&BROKER, topic, &[]));
    let route = "[[routes]]\nfrom = 'topic:keys.in'\nto = 'topic:keys.routed'\n";
    let _gateway = start_reading(&config(&BROKER, "keys", route), "keys.in");
    let mut cases = Vec::new();
    for key in [None, Some(&b""[..]), Some(&b"k"[..]), Some(&b"other"[..])] {
        cases.extend(["trace", "sid"].map(|name| (key, name)));
        if key != Some(&b"other"[..]) {
            cases.push((key, "id"));
        }
        if key != Some(&b"k"[..]) {
            cases.push((key, "partitionkey"));
        }
    }
    let records = cases.iter().map(|&(key, name)| {
        let mut record: BaseRecord<'_, [u8], [u8]> =
            BaseRecord::to("keys.in").payload(&b"x"[..]).headers(headers(&[(name, &b"k"[..])]));
        record.key = key;
        record
    });
    produce(&BROKER, records);
    for (record, &(key, name)) in consume("keys.routed", cases.len()).iter().zip(&cases) {
        let names: Vec<_> = record.headers().unwrap().iter().map(|header| header.key).collect();
        assert_eq!((record.key(), names), (key, vec![name]));
    }
}
