//! Runs the compliance suite on all registered plugins.

use framegate_adaptor_api::compliance::{Scenario, check_scenarios};
use harness::amqp_spec::*;
use harness::bunqueue::{self, map};
use harness::eventmesh::{mesh_message, user_agent};
use harness::peers::amqp::{Args, Field, args};
use serde_json::{Value, json};

const QUEUE: &str = Scenario::QUEUE;
const TOPIC: &str = Scenario::TOPIC;
const BODY: &str = Scenario::BODY;

#[test]
fn every_registered_adaptor_and_session_complies() {
    let report = framegate_adaptor_api::compliance::run();
    println!("{report}");
}

fn assert_complies(scenario: Scenario) {
    check_scenarios(&framegate_adaptor_api::internal::protocols().expect("a valid registry"), &[scenario])
        .assert();
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("length fits").to_be_bytes()
}

fn with_length(payload: &[u8]) -> Vec<u8> {
    [&length(payload.len()), payload].concat()
}

/// Returns the value of the last JSON string member `name` in the output.
fn last_member(output: &[u8], name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    Some(text.rsplit_once(&format!("\"{name}\":\""))?.1.split_once('"')?.0.to_owned())
}

#[test]
fn amqp_session_complies_against_a_broker() {
    let frame = |kind: u8, channel: u16, payload: &[u8]| {
        [&[kind][..], &channel.to_be_bytes(), &with_length(payload), &[FRAME_END]].concat()
    };
    let id = |(class, method): MethodId| args().short(class).short(method).0;
    let method = move |channel, name, args: Args| frame(FRAME_METHOD, channel, &[id(name), args.0].concat());
    let start_ok = args().table(&[]).text("PLAIN").long_text(b"\0guest\0guest").text("en_US");
    let tune_ok = method(0, CONNECTION_TUNE_OK, args().short(2047).long(131_072).short(0));
    let open = method(0, CONNECTION_OPEN, args().text("/").text("").octet(0));
    let header = [&args().short(BASIC_CLASS).short(0).longlong(BODY.len() as u64).0, PERSISTENT].concat();
    let publish = [
        method(1, BASIC_PUBLISH, args().short(0).text("").text(QUEUE).octet(0)),
        frame(FRAME_HEADER, 1, &header),
        frame(FRAME_BODY, 1, BODY.as_bytes()),
    ];
    let consume = |queue| method(1, BASIC_CONSUME, args().short(0).text(queue).text("c").octet(0).table(&[]));
    let ack = method(1, BASIC_ACK, args().longlong(1).octet(0));
    let handshake = [
        (b"AMQP\0\0\x09\x01".to_vec(), CONNECTION_START),
        (method(0, CONNECTION_START_OK, start_ok), CONNECTION_TUNE),
        ([tune_ok, open].concat(), CONNECTION_OPEN_OK),
        (method(1, CHANNEL_OPEN, args().text("")), CHANNEL_OPEN_OK),
        (method(1, CONFIRM_SELECT, args().octet(0)), CONFIRM_SELECT_OK),
        (method(1, BASIC_QOS, args().long(0).short(10).octet(0)), BASIC_QOS_OK),
    ];
    let scenario = || {
        let step = |scenario: Scenario, (packet, reply): &(Vec<u8>, MethodId)| {
            scenario.handshake(packet, id(*reply))
        };
        handshake.iter().fold(Scenario::new("amqp"), step)
    };
    assert_complies(scenario().publishes(publish.concat(), id(BASIC_ACK), "ACCESS_REFUSED").consumes(
        consume(QUEUE),
        id(BASIC_CONSUME_OK),
        move |_| Some(ack.clone()),
    ));
    // A client detects a loss from the gap in the stream's offsets.
    let stream = args().short(0).text(TOPIC).octet(DURABLE).table(&[("x-queue-type", Field::Text("stream"))]);
    assert_complies(
        scenario()
            .handshake(method(1, QUEUE_DECLARE, stream), id(QUEUE_DECLARE_OK))
            .subscribes(consume(TOPIC), id(BASIC_CONSUME_OK), "")
            .without_loss_notice(),
    );
}

#[test]
fn messagex_session_complies_against_a_broker() {
    let command = |name: &str, payload: Value| {
        let message =
            json!({"version": 1, "type": "COMMAND", "command": name, "requestId": name, "payload": payload});
        with_length(message.to_string().as_bytes())
    };
    let ack = move |output: &[u8]| {
        Some(command("ACK", json!({"deliveryTag": last_member(output, "deliveryTag")?})))
    };
    let publish = command("PUBLISH", json!({"routingKey": QUEUE, "body": BODY}));
    let stream = command("CONSUME", json!({"queueName": TOPIC, "autoAck": true}));
    assert_complies(Scenario::new("messagex").publishes(publish, "\"success\":true", "FORBIDDEN").consumes(
        command("CONSUME", json!({"queueName": QUEUE})),
        "consumerTag",
        ack,
    ));
    // A client detects a loss from the gap in the offsets.
    let declare = command(
        "QUEUE_DECLARE",
        json!({"name": TOPIC, "durable": true, "arguments": {"queueType": "stream"}}),
    );
    assert_complies(
        Scenario::new("messagex")
            .handshake(declare, TOPIC)
            .subscribes(stream, "consumerTag", "")
            .without_loss_notice(),
    );
}

#[test]
fn bunqueue_session_complies_against_a_broker() {
    let packet = |request: bunqueue::Value| with_length(&bunqueue::encode(&request));
    let push = map([("cmd", "PUSH".into()), ("queue", QUEUE.into()), ("data", BODY.into())]);
    let pull = map([
        ("cmd", "PULL".into()),
        ("queue", QUEUE.into()),
        ("owner", "w".into()),
        ("timeout", 30_000.into()),
    ]);
    let ack = move |output: &[u8]| {
        let pulled = bunqueue::decode(output.get(4..)?).ok()?;
        let id = pulled.get("job").get("id").clone();
        let token = pulled.get("token").clone();
        Some(packet(map([("cmd", "ACK".into()), ("id", id), ("token", token)])))
    };
    assert_complies(
        Scenario::new("bunqueue").publishes(packet(push), b"\xa2ok\xc3", b"\xa2ok\xc2").consumes(
            packet(pull),
            "",
            ack,
        ),
    );
}

#[test]
fn eventmesh_session_complies_against_a_broker() {
    let package = |command: &str, seq: &str, body: Value| {
        let properties =
            json!({"protocolversion": "1.0", "protocoldesc": "tcp", "protocoltype": "eventmeshmessage"});
        let header = json!({"cmd": command, "code": 0, "seq": seq, "properties": properties}).to_string();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let total = length(13 + header.len() + body.len());
        [&b"EventMesh0000"[..], &total, &length(header.len()), header.as_bytes(), body.as_bytes()].concat()
    };
    let hello = |purpose| package("HELLO_REQUEST", "1", user_agent(purpose, "g", "", ""));
    let subscribe = |mode: &str| {
        package(
            "SUBSCRIBE_REQUEST",
            "2",
            json!({"topicList": [{"topic": TOPIC, "mode": mode, "type": "ASYNC"}]}),
        )
    };
    let listen = package("LISTEN_REQUEST", "3", Value::Null);
    let publish = package("ASYNC_MESSAGE_TO_SERVER", "2", mesh_message(TOPIC, BODY));
    let ack = move |output: &[u8]| {
        Some(package("ASYNC_MESSAGE_TO_CLIENT_ACK", &last_member(output, "seq")?, Value::Null))
    };
    let scenario = |purpose| Scenario::new("eventmesh").handshake(hello(purpose), "HELLO_RESPONSE");
    assert_complies(scenario("pub").publishes(publish, "\"desc\":\"success\"", "refused"));
    let subscribed = |mode| scenario("sub").handshake(subscribe(mode), "SUBSCRIBE_RESPONSE");
    assert_complies(subscribed("CLUSTERING").consumes(&listen, "LISTEN_RESPONSE", ack));
    assert_complies(
        subscribed("BROADCASTING").subscribes(&listen, "LISTEN_RESPONSE", "").without_loss_notice(),
    );
}

#[test]
fn cloudevents_session_complies_against_a_broker() {
    let event = json!({"specversion": "1.0", "id": "1", "source": "test", "type": "t", "data": BODY});
    let publish = json!({"op": "publish", "id": 1, "topic": TOPIC, "event": event});
    let consume = json!({"op": "subscribe", "id": 1, "sub": "s", "queue": QUEUE, "ack": "explicit"});
    let subscribe = json!({"op": "subscribe", "id": 1, "sub": "s", "topic": TOPIC});
    let ack = |output: &[u8]| {
        Some(json!({"op": "ack", "sub": "s", "ackIds": [last_member(output, "ackId")?]}).to_string().into())
    };
    assert_complies(
        Scenario::new("cloudevents-ws")
            .publishes(publish.to_string(), "\"op\":\"ok\"", "\"code\":\"forbidden\"")
            .consumes(consume.to_string(), "\"op\":\"ok\"", ack)
            .subscribes(subscribe.to_string(), "\"op\":\"ok\"", "\"code\":\"lost\""),
    );
}

#[test]
fn cloudevents_binding_complies_against_a_broker() {
    // The request starts the subscription and nothing confirms it, so it starts at the earliest event.
    let scenario = Scenario::new("cloudevents-ws").with_subprotocol("cloudevents.json");
    let scenario = scenario.with_query("topic", TOPIC).with_query("from", "earliest");
    assert_complies(scenario.subscribes("", "", ""));
}
