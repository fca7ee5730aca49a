//! End-to-end tests of the EventMesh TCP protocol in both generations of its framing, which differ in the
//! length field.

use std::time::Duration;

use base64::Engine as _;
use framegate_adaptor_api::adaptor::{Adaptors, Egress, WireMessage};
use framegate_broker::{Envelope, HeaderTable, Name, Origin};
use framegate_frame::{Frame, FrameKind, Limits};
use harness::eventmesh::{EventMesh, Generation, Package, mesh_message, user_agent};
use harness::messagex::MessageX;
use harness::wait::wait_until;
use harness::{Gateway, Options};
use serde_json::{Value, json};

const GENERATIONS: [Generation; 2] = [Generation::A, Generation::B];

fn connect(gateway: &Gateway, generation: Generation, purpose: &str, group: &str) -> EventMesh {
    EventMesh::hello(&gateway.address("eventmesh"), generation, purpose, group)
}

/// Routes a topic's dead letters to a queue for inspection.
pub(crate) fn keep_dead_letters(gateway: &Gateway, topic: &str) {
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.declare("letters");
    let key = format!("{topic}_DLQ");
    messagex
        .ok("QUEUE_BIND", json!({"queueName": "letters", "exchangeName": "amq.topic", "routingKey": key}));
}

/// Waits for the first dead letter and returns its reason.
pub(crate) fn reason_of_dead_letter(gateway: &Gateway, headers: &[(&str, &str)]) -> String {
    wait_until("a dead letter", || {
        let path = "/admin/v1/queues/letters/messages";
        let letters = gateway.http().headers(headers).fetch(path).json();
        letters["messages"][0]["deaths"][0]["reason"].as_str().map(str::to_owned)
    })
}

fn body(push: &Package) -> &str {
    push.body["body"].as_str().unwrap_or_default()
}

#[test]
fn publishes_and_consumes_across_generations() {
    let gateway = Gateway::start();
    for (publisher, subscriber) in GENERATIONS.into_iter().flat_map(|a| GENERATIONS.map(|b| (a, b))) {
        let topic = format!("t-{publisher:?}-{subscriber:?}");
        let mut consumer = connect(&gateway, subscriber, "sub", "g");
        consumer.listen(&topic, "CLUSTERING", "ASYNC");
        let mut publisher = connect(&gateway, publisher, "pub", "g");
        for n in 0..100 {
            publisher.publish(&mesh_message(&topic, &format!("message {n} \u{4f60}\u{597d}")));
            let heartbeat = consumer.call("HEARTBEAT_REQUEST", &Value::Null);
            assert_eq!((heartbeat.command(), heartbeat.code()), ("HEARTBEAT_RESPONSE", 0));
        }
        for n in 0..100 {
            let push = consumer.push();
            assert_eq!(push.command(), "ASYNC_MESSAGE_TO_CLIENT");
            assert_eq!(push.header["properties"]["protocoltype"], "eventmeshmessage");
            assert_eq!(body(&push), format!("message {n} \u{4f60}\u{597d}"));
            assert_eq!(push.body["topic"], *topic);
            consumer.ack(&push);
        }
        let goodbye = consumer.call("CLIENT_GOODBYE_REQUEST", &Value::Null);
        assert_eq!((goodbye.command(), goodbye.code()), ("CLIENT_GOODBYE_RESPONSE", 0));
    }
}

#[test]
fn unacked_messages_survive_client_and_server_kills() {
    let gateway = Gateway::start();
    let mut first = connect(&gateway, Generation::B, "sub", "g");
    first.listen("orders", "CLUSTERING", "ASYNC");
    let mut publisher = connect(&gateway, Generation::B, "pub", "p");
    for n in 0..10 {
        publisher.publish(&mesh_message("orders", &n.to_string()));
    }
    let unacked: Vec<String> = (0..10).map(|_| body(&first.push()).to_owned()).collect();
    assert_eq!(unacked, (0..10).map(|n| n.to_string()).collect::<Vec<_>>());
    drop(first);
    let mut second = connect(&gateway, Generation::A, "sub", "g");
    second.listen("orders", "CLUSTERING", "ASYNC");
    let mut seen: Vec<String> = Vec::new();
    for n in 0..10 {
        let push = second.push();
        seen.push(body(&push).to_owned());
        if n < 4 {
            second.ack(&push);
        }
    }
    // The response shows that the acks were read.
    second.call("HEARTBEAT_REQUEST", &Value::Null);
    seen.sort();
    assert_eq!(seen, unacked);
    publisher.publish(&mesh_message("orders", "last"));
    let gateway = gateway.kill_and_restart();
    let mut third = connect(&gateway, Generation::B, "sub", "g");
    third.listen("orders", "CLUSTERING", "ASYNC");
    let mut remaining: Vec<String> = Vec::new();
    while !remaining.iter().any(|body| body == "last") || remaining.len() < 7 {
        let push = third.push();
        remaining.push(body(&push).to_owned());
        third.ack(&push);
    }
    remaining.sort();
    remaining.dedup();
    for n in [4, 5, 6, 7, 8, 9] {
        assert!(remaining.contains(&n.to_string()), "{n} is lost: {remaining:?}");
    }
}

#[test]
fn every_group_gets_a_copy_and_a_broadcast_reaches_every_member() {
    let gateway = Gateway::start();
    let mut clustering: Vec<EventMesh> =
        ["a", "a", "b"].map(|group| connect(&gateway, Generation::B, "sub", group)).into();
    for member in &mut clustering {
        member.listen("news", "CLUSTERING", "ASYNC");
    }
    let mut broadcast: Vec<EventMesh> =
        ["a", "a", "c"].map(|group| connect(&gateway, Generation::B, "sub", group)).into();
    for member in &mut broadcast {
        member.listen("news", "BROADCASTING", "ASYNC");
    }
    let mut publisher = connect(&gateway, Generation::B, "pub", "p");
    for n in 0..20 {
        let reply = publisher.call("BROADCAST_MESSAGE_TO_SERVER", &mesh_message("news", &n.to_string()));
        assert_eq!((reply.command(), reply.code()), ("BROADCAST_MESSAGE_TO_SERVER_ACK", 0));
    }
    let expected: Vec<String> = (0..20).map(|n| n.to_string()).collect();
    for member in &mut broadcast {
        let received: Vec<String> = (0..20)
            .map(|_| {
                let push = member.push();
                assert_eq!(push.command(), "BROADCAST_MESSAGE_TO_CLIENT");
                member.ack(&push);
                body(&push).to_owned()
            })
            .collect();
        assert_eq!(received, expected);
    }
    let sole_member = &mut clustering[2];
    let received: Vec<String> = (0..20).map(|_| body(&sole_member.push()).to_owned()).collect();
    assert_eq!(received, expected);
    let mut received_by_group: Vec<u32> = Vec::new();
    for member in &mut clustering[..2] {
        let timeout = Some(Duration::from_millis(300));
        member.call("HEARTBEAT_REQUEST", &Value::Null);
        member.socket().set_read_timeout(timeout).expect("set timeout");
    }
    while received_by_group.len() < 20 {
        for member in &mut clustering[..2] {
            while let Ok(push) = member.try_push() {
                received_by_group.push(body(&push).parse().expect("a number"));
                member.ack(&push);
            }
        }
    }
    received_by_group.sort_unstable();
    assert_eq!(received_by_group, (0..20).collect::<Vec<_>>(), "each message goes to one member");
}

#[test]
fn request_is_answered_over_another_connection_and_by_another_protocol() {
    let gateway = Gateway::start();
    for generation in GENERATIONS {
        let topic = format!("rr-{generation:?}");
        let mut responder = connect(&gateway, generation, "sub", "workers");
        responder.listen(&topic, "CLUSTERING", "SYNC");
        let mut caller = connect(&gateway, generation, "pub", "callers");
        caller.try_send("REQUEST_TO_SERVER", "42", &mesh_message(&topic, "ping")).expect("send");
        let push = responder.push();
        assert_eq!((push.command(), body(&push)), ("REQUEST_TO_CLIENT", "ping"));
        let mut response = push.body.clone();
        response["body"] = json!("pong");
        responder.try_send("RESPONSE_TO_SERVER", "77", &response).expect("send");
        responder.ack(&push);
        let reply = caller.answer("42");
        assert_eq!((reply.command(), reply.code(), body(&reply)), ("RESPONSE_TO_CLIENT", 0, "pong"));
    }
    // A MessageX worker consumes the request from a queue and replies to `replyTo`.
    let mut worker = MessageX::connect(&gateway.address("messagex"));
    worker.declare("calls");
    worker.ok("QUEUE_BIND", json!({"queueName": "calls", "exchangeName": "amq.topic", "routingKey": "rr-x"}));
    worker.consume("calls", 1);
    let mut caller = connect(&gateway, Generation::B, "pub", "callers");
    caller.try_send("REQUEST_TO_SERVER", "43", &mesh_message("rr-x", "ping")).expect("send");
    let delivery = worker.delivery();
    let properties = &delivery["properties"];
    worker.ok(
        "PUBLISH",
        json!({"queueName": properties["replyTo"], "body": "pong from afar",
            "properties": {"correlationId": properties["correlationId"]}}),
    );
    let reply = caller.answer("43");
    assert_eq!((reply.code(), body(&reply)), (0, "pong from afar"));
}

#[test]
fn request_without_a_consumer_times_out() {
    let gateway = Gateway::start();
    let mut caller = connect(&gateway, Generation::B, "pub", "callers");
    let mut message = mesh_message("nobody", "ping");
    message["properties"]["ttl"] = json!("200");
    let reply = caller.call("REQUEST_TO_SERVER", &message);
    assert_eq!((reply.command(), reply.code()), ("RESPONSE_TO_CLIENT", 1));
}

/// A message that exceeds the package size is dead-lettered after three attempts.
#[test]
fn oversized_message_is_dead_lettered_without_blocking_others() {
    let gateway = Gateway::start();
    let mut worker = connect(&gateway, Generation::B, "sub", "g");
    worker.listen("bad", "CLUSTERING", "ASYNC");
    keep_dead_letters(&gateway, "bad");
    let mut other = MessageX::connect(&gateway.address("messagex"));
    // Each of these bytes takes six in JSON.
    let large = base64::engine::general_purpose::STANDARD.encode(vec![1_u8; 740_000]);
    other.ok(
        "PUBLISH",
        json!({"exchangeName": "amq.topic", "routingKey": "bad", "body": large, "encoding": "base64",
            "persistent": true, "properties": {"contentType": "text/plain"}}),
    );
    connect(&gateway, Generation::B, "pub", "p").publish(&mesh_message("bad", "good"));
    let good = worker.push();
    assert_eq!(
        good.body["subject"].as_str().unwrap_or(body(&good)),
        "good",
        "the oversized message must not block the next"
    );
    worker.ack(&good);
    assert_eq!(reason_of_dead_letter(&gateway, &[]), "undeliverable");
}

#[test]
fn checks_credentials_and_permissions() {
    let options = Options::default().config(
        "[[auth.users]]\nname = \"ana\"\npassword = \"secret\"\npermissions = [{ vhost = \"*\", configure = \"ok.*\", write = \"ok.*\", read = \"ok.*\" }]\n",
    );
    let gateway = Gateway::start_with(options);
    let address = gateway.address("eventmesh");
    let mut client = EventMesh::connect(&address, Generation::B);
    let reply = client.call("HELLO_REQUEST", &user_agent("pub", "g", "ana", "wrong"));
    assert_eq!((reply.command(), reply.code()), ("HELLO_RESPONSE", 1), "{reply:?}");
    assert!(client.try_read().is_err(), "the connection is closed");
    let mut ana = EventMesh::connect(&address, Generation::B);
    assert_eq!(ana.call("HELLO_REQUEST", &user_agent("pub", "g", "ana", "secret")).code(), 0);
    ana.publish(&mesh_message("ok.a", "x"));
    let refused = ana.call("ASYNC_MESSAGE_TO_SERVER", &mesh_message("secret", "x"));
    assert_eq!(refused.code(), 1);
    assert!(refused.desc().contains("'secret'"), "{refused:?}");
    let topics = json!({"topicList": [{"topic": "secret", "mode": "CLUSTERING", "type": "ASYNC"}]});
    let refused = ana.call("SUBSCRIBE_REQUEST", &topics);
    assert_eq!((refused.command(), refused.code()), ("SUBSCRIBE_RESPONSE", 1));
    assert!(refused.desc().contains("'secret'"), "{refused:?}");
}

#[test]
fn a_reader_that_may_not_create_its_group_is_told_the_permission() {
    let options = Options::default().config(
        "[[auth.users]]\nname = \"ana\"\npassword = \"secret\"\npermissions = [{ vhost = \"*\", configure = \"\", write = \".*\", read = \".*\" }]\n",
    );
    let gateway = Gateway::start_with(options);
    let mut ana = EventMesh::connect(&gateway.address("eventmesh"), Generation::B);
    assert_eq!(ana.call("HELLO_REQUEST", &user_agent("sub", "g", "ana", "secret")).code(), 0);
    let topics = json!({"topicList": [{"topic": "t", "mode": "CLUSTERING", "type": "ASYNC"}]});
    let refused = ana.call("SUBSCRIBE_REQUEST", &topics);
    assert!(refused.desc().contains("configure"), "{refused:?}");
}

#[test]
fn recommends_an_address_and_unsubscribes_single_topics() {
    let config = "[protocols.eventmesh]\nadvertise = \"10.0.0.1:10000\"\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let mut consumer = EventMesh::connect(&gateway.address("eventmesh"), Generation::B);
    let agent = user_agent("sub", "g", "user", "pw");
    let recommended = consumer.call("RECOMMEND_REQUEST", &agent);
    assert_eq!((recommended.code(), &recommended.body), (0, &json!("10.0.0.1:10000")));
    assert_eq!(consumer.call("HELLO_REQUEST", &agent).code(), 0);
    let topics = |names: &[&str]| {
        let item = |name: &&str| json!({"topic": name, "mode": "CLUSTERING", "type": "ASYNC"});
        json!({"topicList": names.iter().map(item).collect::<Vec<_>>()})
    };
    assert_eq!(consumer.call("SUBSCRIBE_REQUEST", &topics(&["a", "b"])).code(), 0);
    assert_eq!(consumer.call("LISTEN_REQUEST", &Value::Null).code(), 0);
    assert_eq!(consumer.call("UNSUBSCRIBE_REQUEST", &topics(&["a"])).code(), 0);
    let mut publisher = connect(&gateway, Generation::B, "pub", "p");
    publisher.publish(&mesh_message("a", "to nobody"));
    publisher.publish(&mesh_message("b", "to somebody"));
    let push = consumer.push();
    assert_eq!(body(&push), "to somebody");
    consumer.try_send("ASYNC_MESSAGE_TO_CLIENT_ACK", push.seq(), &Value::Null).expect("send");
    // An ack for an unknown push is ignored.
    consumer.try_send("REQUEST_TO_CLIENT_ACK", push.seq(), &Value::Null).expect("send");
    assert_eq!(consumer.call("HEARTBEAT_REQUEST", &Value::Null).code(), 0);
}

#[test]
fn shutdown_sends_a_goodbye() {
    let mut gateway = Gateway::start();
    let mut client = connect(&gateway, Generation::A, "sub", "g");
    client.listen("t", "CLUSTERING", "ASYNC");
    gateway.terminate();
    let goodbye = client.push();
    assert_eq!((goodbye.command(), goodbye.code()), ("SERVER_GOODBYE_REQUEST", 0));
    assert!(client.try_read().is_err());
    assert!(gateway.wait().success());
}

fn frame_from_json(value: &Value) -> Frame {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let attributes = value["attributes"].as_object().expect("attributes");
    let attributes: Vec<(String, String)> = attributes.iter().map(|(n, v)| (n.clone(), text(v))).collect();
    let data = decode_base64(&text(&value["data_base64"]));
    let attributes = attributes.iter().map(|(n, v)| (n.as_str(), v.as_str()));
    Frame::build(FrameKind::Event, attributes, &data, &Limits::GATEWAY).expect("a frame")
}

fn decode_base64(text: &str) -> Vec<u8> {
    base64::engine::general_purpose::STANDARD.decode(text).expect("valid base64")
}

/// Checks the registered adaptors against the recorded mappings.
#[test]
fn adaptors_match_the_recorded_mappings() {
    let file: Value =
        serde_json::from_str(include_str!("../../vectors/eventmesh/mappings.json")).expect("vectors");
    let rows = file["mappings"].as_array().expect("rows");
    let adaptors = Adaptors::collect().expect("adaptors");
    for row in rows {
        let name = row["name"].as_str().expect("a name");
        let adaptor = adaptors.get(row["adaptor"].as_str().expect("an adaptor")).expect("registered");
        if row["direction"] == "to_frame" {
            let input = &row["input"];
            let output = &row["output"];
            let message = match (adaptor.name(), input) {
                ("meshmessage", input) => WireMessage {
                    head: json!({"seq": input["header"]["seq"]}).to_string().into(),
                    body: input["body"].to_string().into(),
                },
                ("a2a", Value::String(json)) => {
                    WireMessage { head: Default::default(), body: json.clone().into() }
                }
                (_, Value::String(json)) => {
                    WireMessage { head: json.clone().into(), body: Default::default() }
                }
                _ => panic!("{name}: {input}"),
            };
            let actual = adaptor.to_frame(message);
            if !output["error"].is_null() {
                assert!(actual.is_err(), "{name}");
                continue;
            }
            let frame = actual.unwrap_or_else(|error| panic!("{name}: {error}")).frame;
            if !output["framegate"].is_null() {
                // Reserved names cannot be set, and headers override properties.
                let attribute = |name: &str| frame.attr(name).unwrap_or_default();
                assert_eq!(
                    (attribute("id"), attribute("subject"), attribute("k")),
                    ("9", "a", "h"),
                    "{name}"
                );
                continue;
            }
            for (attribute, value) in output["attributes"].as_object().expect("attributes") {
                match value.as_str() {
                    Some("<generated uuid>") => {
                        assert_eq!(frame.attr(attribute).map(str::len), Some(36), "{name}");
                    }
                    value => assert_eq!(frame.attr(attribute), value, "{name}: {attribute}"),
                }
            }
            // The only extra attributes allowed are private ones, the default JSON content type, and the
            // alias of the method.
            let recorded = output["attributes"].as_object().expect("attributes");
            for (attribute, _) in frame.attrs().filter(|(attribute, _)| !recorded.contains_key(*attribute)) {
                let is_default = attribute == "datacontenttype" && frame.private().is_some();
                assert!(
                    is_default || attribute.starts_with('~') || attribute == "ema2amethod",
                    "{name}: {attribute}"
                );
            }
            assert_eq!(
                frame.data(),
                decode_base64(output["data_base64"].as_str().unwrap_or_default()),
                "{name}"
            );
        } else {
            let frame = frame_from_json(&row["input"]);
            let origin =
                Origin { vhost: Name::from_static("/"), name: Name::from_static("t"), id: 1, seq: 1 };
            let envelope = Envelope::default();
            let headers = HeaderTable::default();
            let message = Egress { envelope: &envelope, frame: &frame, origin: &origin, headers: &headers };
            let wire = adaptor.to_wire(message).unwrap_or_else(|error| panic!("{name}: {error}"));
            let json =
                if wire.head.is_empty() || adaptor.name() != "cloudevents" { &wire.body } else { &wire.head };
            let actual: Value =
                serde_json::from_slice(json).unwrap_or_else(|error| panic!("{name}: {error}"));
            check_egress(name, &actual, &row["output"]);
        }
    }
    println!("mappings: {} of {}", rows.len(), rows.len());
    assert_eq!(rows.len(), 25);
}

/// Compares an encoded message with the recorded `output` of the mapping `name`, allowing for intended
/// differences.
fn check_egress(name: &str, actual: &Value, output: &Value) {
    match name {
        "frame_no_type_non_json_to_ce" => assert!(actual["data_base64"].is_string(), "{actual}"),
        "frame_without_id_to_ce" => {
            assert!(actual["id"].as_str().is_some_and(|id| !id.is_empty()), "{actual}");
        }
        "frame_bad_extension_name_to_ce" => {
            let members = actual.as_object().expect("an object");
            assert!(
                members.keys().all(|key| key
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')),
                "{actual}"
            );
        }
        "frame_text_to_ce" => {
            // Text stays text. Apache EventMesh uses base64, which is also valid.
            assert!(actual["data"] == "hi" || actual["data_base64"] == output["data_base64"], "{actual}");
        }
        "frame_to_mesh" => {
            // Apache EventMesh drops these attributes.
            let mut expected = output.clone();
            expected["headers"] =
                json!({"id": "order-123", "source": "/checkout", "type": "com.example.order.created"});
            assert_eq!(*actual, expected);
        }
        "frame_binary_to_mesh" => {
            assert_eq!(
                (actual["topic"].as_str(), actual["body"].as_str()),
                (Some("a"), Some("//4=")),
                "{actual}"
            );
            assert_eq!(actual["properties"], json!({"bodyencoding": "base64"}));
        }
        "a2a_egress" => {
            let expected: Value =
                serde_json::from_str(output.as_str().expect("valid JSON")).expect("valid JSON");
            assert_eq!(*actual, expected);
        }
        _ => {
            let mut actual = actual.clone();
            // The gateway always writes `specversion`.
            if let Some(members) = actual.as_object_mut()
                && output["specversion"].is_null()
            {
                members.remove("specversion");
            }
            assert_eq!(actual, *output, "{name}");
        }
    }
}

#[test]
fn publish_cost_is_independent_of_the_subscription_count() {
    let gateway = Gateway::start();
    let mut publisher = connect(&gateway, Generation::B, "pub", "p");
    let mut count_comparisons = |topic: &str| {
        let before = gateway.metric("framegate_binding_comparisons_total");
        (0..20).for_each(|n| publisher.publish(&mesh_message(topic, &n.to_string())));
        gateway.metric("framegate_binding_comparisons_total") - before
    };
    let subscribe = |topics: usize| {
        let mut member = connect(&gateway, Generation::B, "sub", "g");
        let items: Vec<Value> = (0..topics)
            .map(|n| json!({"topic": format!("t.{n}"), "mode": "CLUSTERING", "type": "ASYNC"}))
            .collect();
        assert_eq!(member.call("SUBSCRIBE_REQUEST", &json!({"topicList": items})).code(), 0);
        member
    };
    let _few = subscribe(10);
    let baseline = count_comparisons("t.1");
    let _many: Vec<EventMesh> = (0..10).map(|_| subscribe(1000)).collect();
    assert_eq!(count_comparisons("t.1"), baseline);
}

#[test]
fn anonymous_fallback_is_not_logged_as_a_failed_login() {
    let gateway = Gateway::start();
    let mut client = EventMesh::connect(&gateway.address("eventmesh"), Generation::B);
    assert_eq!(client.call("HELLO_REQUEST", &user_agent("pub", "g", "ana", "any")).code(), 0);
    assert!(!gateway.log().contains("login failed"), "{}", gateway.log());
}
