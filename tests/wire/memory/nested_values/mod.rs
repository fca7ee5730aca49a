//! Decoding and converting a nested value takes less than ten times its size plus a constant, or is refused.

mod node;

use harness::amqp_spec::*;
use harness::bunqueue::Bunqueue;
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::v1::{self, Amqp10, Message};
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::{PreservedParts, Sample, peers};
use harness::{Gateway, Options, http, pusher, wait_until};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::json;

use self::node::{Format, Node};

const SEED: u64 = 107;
const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// Covers the buffers of new connections, and what the allocator keeps for each thread.
const CONSTANT_BYTES: usize = 16 * MIB;
/// Every protocol accepts this size, and a tree of such a value exceeds the bound.
const VALUE_BYTES: usize = 400 * KIB;
/// A header of AMQP 0-9-1 must fit a frame.
const TABLE_BYTES: usize = 120 * KIB;
const TOPIC: &str = "nested";
const APPLICATION_PROPERTIES: u8 = 0x74;
const USERS: &str = "
[[auth.users]]
name = 'guest'
password = 'guest'
permissions = [{ vhost = '/', configure = '.*', write = '.*', read = '.*' }]

[[auth.users]]
name = 'nobody'
password = 'nobody'
permissions = [{ vhost = '/', configure = '^$', write = '^$', read = '^$' }]
";

/// The error is the reason that the server gives.
type Outcome = Result<(), String>;
/// Sends an encoded value.
type Publish = fn(&Gateway, &[u8]) -> Outcome;
/// Reads one message from a queue.
type Read = fn(&Gateway, &str) -> Outcome;

/// Each reader has a queue of its name. The inspector converts the message for every protocol.
const READERS: [(&str, Read); 7] = [
    ("inspector", inspect),
    ("http", |gateway, queue| {
        let response = gateway.http().fetch(&format!("/v1/queues/{queue}/events?ack=auto"));
        if response.status == 200 && response.text().contains("specversion") {
            Ok(())
        } else {
            Err(response.text())
        }
    }),
    ("rabbitmq", |gateway, queue| {
        let get = json!({"ackmode": "ack_requeue_false", "truncate": 0});
        let response = gateway.rabbitmq().send(&format!("POST /queues/%2F/{queue}/get"), &get);
        if response.text().contains("payload_bytes") { Ok(()) } else { Err(response.text()) }
    }),
    ("amqp", |gateway, queue| {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.send_method(1, BASIC_GET, args().short(0).text(queue).octet(1));
        let reply = client.method();
        if reply.id != BASIC_GET_OK {
            return Err(reply.summary());
        }
        client.content();
        Ok(())
    }),
    ("amqp10", |gateway, queue| {
        let mut client = Amqp10::connect(gateway);
        client.consume(v1::source(&v1::queue_address(queue), None), 1)?;
        let delivery = client.receive()?;
        client.settle(delivery.id, v1::code::ACCEPTED);
        Ok(())
    }),
    ("messagex", |gateway, queue| {
        let get = json!({"queueName": queue, "autoAck": true});
        let reply = messagex(gateway).call("GET", get).map_err(|failure| failure.message)?;
        if reply["message"].is_null() { Err(reply.to_string()) } else { Ok(()) }
    }),
    ("bunqueue", |gateway, queue| {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        let reply = client.ok("PULL", [("queue", queue.into())]);
        let id = reply.get("job").get("id").clone();
        client.ok("ACK", [("id", id)]);
        Ok(())
    }),
];

/// The ways to publish a value other than as a JSON payload.
const PUBLISHERS: [(&str, Format, usize, Publish); 7] = [
    ("an AMQP 1.0 property", Format::Amqp10, VALUE_BYTES, publish_amqp10_property),
    ("an AMQP 1.0 body", Format::Amqp10, VALUE_BYTES, |gateway, value| {
        publish_amqp10(gateway, value.to_vec())
    }),
    ("an AMQP 0-9-1 header", Format::Table, TABLE_BYTES, |gateway, value| {
        let table = [&args().text("nested").0, value].concat();
        publish_amqp(gateway, &args().short(property::HEADERS).long_text(&table).0, b"");
        Ok(())
    }),
    ("a raw TCP header", Format::Json, VALUE_BYTES, |gateway, value| {
        let value: serde_json::Value = serde_json::from_slice(value).expect("JSON");
        let publish =
            json!({"exchangeName": "literal", "routingKey": TOPIC, "body": 1, "headers": {"nested": value}});
        messagex(gateway).call("PUBLISH", publish).map(drop).map_err(|failure| failure.message)
    }),
    ("a MessagePack payload", Format::MessagePack, VALUE_BYTES, |gateway, value| {
        publish_messagepack(gateway, value);
        Ok(())
    }),
    ("the data of a job", Format::MessagePack, VALUE_BYTES, |gateway, value| {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        for (queue, _) in READERS {
            let name = harness::bunqueue::encode(&queue.into());
            let packet = [&b"\x83\xa3cmd\xa4PUSH\xa5queue"[..], &name, b"\xa4data", value].concat();
            client.write_packet(&packet).expect("write");
            assert_eq!(*client.next_reply().get("ok"), true.into());
        }
        Ok(())
    }),
    ("an AMQP 1.0 string", Format::Json, VALUE_BYTES, |gateway, value| {
        publish_amqp10(gateway, v1::string(std::str::from_utf8(value).expect("JSON")).encode())
    }),
];

fn start() -> Gateway {
    let options = with_optional_listeners(Options::default())
        .config(&pusher::options("topic_prefix = ''\ndata_bytes_max = 1048576\n").config)
        .config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n")
        // The allocator keeps memory for each thread, so their number must not depend on the machine.
        .env("TOKIO_WORKER_THREADS", "2");
    let gateway = Gateway::start_with(options);
    let mut client = Amqp::connect(&gateway.address("amqp"));
    // This exchange compares each nested header as JSON, and passes every message on to the topic.
    let alternate = [("alternate-exchange", Field::Text("amq.topic"))];
    let exchange = args().short(0).text("literal").text("headers").octet(DURABLE).table(&alternate);
    client.send_method(1, EXCHANGE_DECLARE, exchange);
    client.expect_method(EXCHANGE_DECLARE_OK);
    let mut bind = |queue: &str, exchange: &str, arguments: &[(&str, Field)]| {
        client.declare(queue);
        client.send_method(
            1,
            QUEUE_BIND,
            args().short(0).text(queue).text(exchange).text(TOPIC).octet(0).table(arguments),
        );
        client.expect_method(QUEUE_BIND_OK);
    };
    bind("unmatched", "literal", &[("x-literal-match", Field::Text(r#"{"nested":[1]}"#))]);
    for (queue, _) in READERS {
        bind(queue, "amq.topic", &[]);
    }
    gateway
}

fn messagex(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

/// Waits for a message, and returns its position.
fn first_message(gateway: &Gateway, queue: &str) -> u64 {
    let path = format!("/queues/{queue}/messages?data_max=0");
    wait_until("the message", || gateway.admin().get(&path)["messages"][0]["seq"].as_u64())
}

fn inspect(gateway: &Gateway, queue: &str) -> Outcome {
    let path = format!("GET /queues/{queue}/messages/{}", first_message(gateway, queue));
    gateway.admin().try_ok(&path, &serde_json::Value::Null).map(drop)
}

fn publish_amqp(gateway: &Gateway, properties: &[u8], body: &[u8]) {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client.publish(1, "amq.topic", TOPIC, 0, properties, body);
    client.expect_method(BASIC_ACK);
}

fn publish_messagepack(gateway: &Gateway, value: &[u8]) {
    publish_amqp(gateway, &args().short(property::CONTENT_TYPE).text("application/msgpack").0, value);
}

/// Publishes an encoded `amqp-value`, which further sections may follow.
fn publish_amqp10(gateway: &Gateway, encoded: Vec<u8>) -> Outcome {
    let message = Message { value: Some(v1::Value::Encoded(encoded)), ..Message::default() };
    Amqp10::connect(gateway).publish(&v1::exchange_address("amq.topic", TOPIC), &message)
}

fn publish_amqp10_property(gateway: &Gateway, value: &[u8]) -> Outcome {
    let properties = v1::map(&[("nested", v1::Value::Encoded(value.to_vec()))]).encode();
    publish_amqp10(
        gateway,
        [v1::string("body").encode(), vec![0, 0x53, APPLICATION_PROPERTIES], properties].concat(),
    )
}

/// Returns the result of `work`, and the bytes by which it has raised the server's peak memory.
fn measure<T>(gateway: &Gateway, work: impl FnOnce() -> T) -> (T, usize) {
    // This resets the peak to the current size.
    std::fs::write(format!("/proc/{}/clear_refs", gateway.pid()), "5").expect("reset the peak");
    // The pages of the program are loaded as it runs.
    let peak = || gateway.peak_rss_kib().saturating_sub(gateway.file_rss_kib()) as usize * KIB;
    let before = peak();
    let result = work();
    (result, peak().saturating_sub(before))
}

/// Runs `work`, and fails if it takes more memory than the bound for an input of `bytes`.
fn within_bound<T>(gateway: &Gateway, what: &str, bytes: usize, work: impl FnOnce() -> T) -> T {
    let (result, growth) = measure(gateway, work);
    println!("{what}: {} KiB took {} KiB", bytes / KIB, growth / KIB);
    assert!(growth < 10 * bytes + CONSTANT_BYTES, "{what}: {bytes} bytes took {growth} bytes");
    result
}

/// Reads the message over every protocol. Only those with a small packet size may refuse it. That is counted, and the
/// message stays queued.
fn read_everywhere(gateway: &Gateway, what: &str, bytes: usize) {
    let refusals = || gateway.metric("framegate_messages_undeliverable_total");
    for (queue, read) in READERS {
        let what = format!("{what}, read by {queue}");
        let before = refusals();
        if let Err(reply) = within_bound(gateway, &what, bytes, || read(gateway, queue)) {
            assert!(matches!(queue, "amqp" | "messagex"), "{what}: {reply}");
            wait_until("the count of the refusal", || (refusals() > before).then_some(()));
            first_message(gateway, queue);
        }
        gateway.admin().post(&format!("/queues/{queue}/purge"), serde_json::Value::Null);
    }
}

#[test]
fn random_values_of_each_format_reach_every_protocol() {
    let gateway = start();
    let mut rng = StdRng::seed_from_u64(SEED);
    for (name, format, bytes, publish) in PUBLISHERS {
        let node = Node::random(&mut rng);
        let value = node.repeat(format, bytes);
        let what = format!("{name} of {node:?}");
        within_bound(&gateway, &what, value.len(), || publish(&gateway, &value)).expect(&what);
        read_everywhere(&gateway, &what, value.len());
    }
}

#[test]
fn random_json_from_each_protocol_reaches_the_others() {
    let gateway = start();
    let mut rng = StdRng::seed_from_u64(SEED);
    let mut transports = peers();
    transports.retain(|peer| peer.publish.is_some() && peer.preserves != PreservedParts::LineOfText);
    assert!(transports.len() >= 10);
    for (index, peer) in transports.iter().enumerate() {
        let node = Node::random(&mut rng);
        let data = [&br#"{"nested":"#[..], &node.repeat(Format::Json, VALUE_BYTES), b"}"].concat();
        let bytes = data.len();
        let sample = Sample {
            id: index.to_string(),
            kind: TOPIC.to_owned(),
            content_type: "application/json".to_owned(),
            data,
        };
        let what = format!("{} {} with {node:?}", peer.protocol, peer.transport);
        within_bound(&gateway, &what, bytes, || {
            peer.publish.unwrap()(&gateway, TOPIC, &sample);
            inspect(&gateway, "inspector").unwrap();
        });
        for (queue, _) in READERS {
            gateway.admin().post(&format!("/queues/{queue}/purge"), serde_json::Value::Null);
        }
    }
}

/// Returns an array of arrays of 16 nulls, each of which takes three bytes.
fn arrays_of_nulls(count: usize) -> Vec<u8> {
    let elements = [args().long(count as u32).octet(0xe0).0, [2, 16, 0x40].repeat(count)].concat();
    args().octet(0xf0).long_text(&elements).0
}

#[test]
fn a_stored_property_of_elements_without_width_keeps_its_encoding() {
    let gateway = start();
    let too_large = arrays_of_nulls(MIB);
    let publish = || publish_amqp10_property(&gateway, &too_large);
    let reason = within_bound(&gateway, "a property above the limit", too_large.len(), publish).unwrap_err();
    assert!(reason.contains("but the limit is 1048576"), "{reason}");

    let value = arrays_of_nulls(100_000);
    within_bound(&gateway, "a property", value.len(), || publish_amqp10_property(&gateway, &value)).unwrap();
    let gateway = gateway.kill_and_restart();
    read_everywhere(&gateway, "a stored property", value.len());

    let json = format!("[[{}]]", ["null"; 16].join(","));
    let long = arrays_of_nulls(100);
    for (value, header) in [
        (arrays_of_nulls(1), args().octet(b'S').long_text(json.as_bytes())),
        (long.clone(), args().octet(b'x').long_text(&long)),
    ] {
        publish_amqp10_property(&gateway, &value).unwrap();
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.send_method(1, BASIC_GET, args().short(0).text("inspector").octet(1));
        client.expect_method(BASIC_GET_OK);
        let properties = client.content().properties;
        assert!(properties.windows(header.0.len()).any(|window| window == header.0), "{properties:?}");
    }
}

#[test]
fn messagepack_that_grows_sixfold_is_held_once() {
    let gateway = start();
    let value = Node::False.repeat(Format::MessagePack, 4 * MIB);
    publish_messagepack(&gateway, &value);
    let (body, growth) = measure(&gateway, || {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.socket().set_read_timeout(Some(std::time::Duration::from_secs(600))).unwrap();
        let consume = args().short(0).text("amqp").text("c").octet(0);
        client.send_method(1, BASIC_CONSUME, consume.table(&[("x-accept", Field::Text("application/json"))]));
        client.expect_method(BASIC_CONSUME_OK);
        client.delivery().2.body
    });
    assert!(growth < 10 * value.len(), "{growth} bytes");
    assert!(body == Node::False.repeat(Format::Json, 6 * 4 * MIB));
}

#[test]
fn arguments_are_authorized_and_measured_before_they_are_converted() {
    let gateway = Gateway::start_with(Options::default().config(USERS).env("TOKIO_WORKER_THREADS", "2"));
    let value = arrays_of_nulls(330_000);
    for path in ["/queues/new", "/exchanges/new", "/bindings"] {
        for (user, expected) in [("nobody", "amqp:unauthorized-access"), ("guest", "but the limit is 131072")]
        {
            let body = v1::map(&[
                ("source", v1::string("amq.topic")),
                ("destination_queue", v1::string("http")),
                ("arguments", v1::map(&[("nested", v1::Value::Encoded(value.clone()))])),
            ]);
            let method = if path == "/bindings" { "POST" } else { "PUT" };
            let request = || Amqp10::login(&gateway, user, "localhost")?.manage(method, path, body);
            let reason = within_bound(&gateway, path, value.len(), request).unwrap_err();
            assert!(reason.contains(expected), "{user} at {path}: {reason}");
        }
    }

    let mut client = Amqp::connect(&gateway.address("amqp"));
    let table = [args().text("nested").0, Node::Null.repeat(Format::Table, TABLE_BYTES)].concat();
    client.send_method(1, QUEUE_DECLARE, args().short(0).text("new").octet(DURABLE).long_text(&table));
    let reason = client.method().summary();
    assert!(reason.contains("but the limit is 10000"), "{reason}");

    let mut client = crate::messagex::sdk::log_in(&gateway);
    client.ok("EXCHANGE_DECLARE", json!({"name": "sdk", "type": "headers"}));
    client.ok("QUEUE_DECLARE", json!({"name": "sdk"}));
    let binding = json!({"exchangeName": "sdk", "queueName": "sdk", "routingKey": "", "arguments": {"nested": nested_lists()}});
    let bind = || client.call("BIND", binding).map_err(|failure| failure.message);
    let reason = within_bound(&gateway, "a binding of the SDK", VALUE_BYTES, bind).unwrap_err();
    assert!(reason.contains("has too many values"), "{reason}");
}

/// Returns a list of about `VALUE_BYTES`, whose tree exceeds the bound.
fn nested_lists() -> serde_json::Value {
    let deep = (0..8).fold(Node::Zero, |inner, _| Node::List(vec![inner]));
    serde_json::from_slice(&deep.repeat(Format::Json, VALUE_BYTES)).expect("JSON")
}

#[test]
fn the_death_history_of_a_publisher_is_not_parsed_into_a_tree() {
    let gateway = start();
    let mut client = crate::messagex::sdk::log_in(&gateway);
    client.ok("QUEUE_DECLARE", json!({"name": "dead"}));
    client.ok("QUEUE_DECLARE", json!({"name": "orders", "maxDeliveryCount": 1, "deadLetterQueue": "dead"}));
    let headers = json!({"x-death": [nested_lists()]});
    client.ok("BIND", json!({"exchangeName": "amq.direct", "queueName": "orders", "routingKey": "orders"}));
    client.ok(
        "PUBLISH",
        json!({"exchangeName": "amq.direct", "routingKey": "orders", "message": "x", "headers": headers}),
    );
    client.ok("CONSUME", json!({"queueName": "orders"}));
    let tag = client.delivery()["deliveryTag"].take();
    client.ok("NACK", json!({"deliveryTag": tag, "requeue": true}));
    let get = || wait_until("the dead letter", || client.get("dead"));
    let dead = within_bound(&gateway, "a dead letter", VALUE_BYTES, get);
    assert_eq!(dead["headers"]["x-death"][1]["queue"], "orders");
}

#[test]
fn the_lists_of_a_pusher_request_are_counted_before_they_are_parsed() {
    let gateway = start();
    // Parsing the first item would give another error.
    let list = vec!["0"; VALUE_BYTES / 2].join(",");
    for (path, body) in [
        ("/events", format!(r#"{{"name":"e","data":"","channels":[{list}]}}"#)),
        ("/batch_events", format!(r#"{{"batch":[{list}]}}"#)),
    ] {
        let send = || pusher::api(&gateway, "POST", path, &[], &body);
        let response = within_bound(&gateway, path, body.len(), send).text();
        assert!(response.contains("a request is limited to"), "{path}: {response}");
    }
}

#[test]
fn a_page_of_messages_with_many_headers_is_not_held_as_a_tree() {
    const MESSAGES: usize = 16;
    let gateway = start();
    let mut table = Vec::new();
    for index in 0..16_000 {
        table.extend(args().text(&format!("{index:04}")).octet(b't').octet(1).0);
    }
    let properties = args().short(property::HEADERS).long_text(&table).0;
    for _ in 0..MESSAGES {
        publish_amqp(&gateway, &properties, b"");
    }

    // A page ends after 1 MiB.
    let page = within_bound(&gateway, "a page", MIB, || gateway.admin().get("/queues/http/messages"));
    assert_eq!(page["messages"][1]["headers"]["15999"], true);

    let take = || gateway.admin().post("/queues/http/get", json!({"count": MESSAGES, "outcome": "ack"}));
    let taken = within_bound(&gateway, "taken messages", MESSAGES * table.len(), take);
    assert_eq!(taken["messages"][MESSAGES - 1]["headers"]["15999"], true);
}

#[test]
fn the_result_in_an_ack_is_not_parsed_into_a_tree() {
    let gateway = start();
    let deep = (0..8).fold(Node::Zero, |inner, _| Node::List(vec![inner]));
    let result = String::from_utf8(deep.repeat(Format::Json, 250 * KIB)).unwrap();
    let body = format!(r#"{{"acks":[{{"id":"{:032}","result":{result}}}]}}"#, 0);
    let headers = [("Content-Type", "application/json")];
    let send = || http::request(&gateway.address("http"), "POST", "/v1/acks", &headers, body.as_bytes());
    let response = within_bound(&gateway, "a result", body.len(), send).text();
    assert!(response.contains("unknown_delivery"), "{response}");
}
