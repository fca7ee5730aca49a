//! Payloads and metadata as AMQP and MessageX clients see them, and compressed HTTP requests.
//!
//! `tests/interop/cloudevents-amqp` covers the CloudEvents bindings with the published SDK.

use harness::bunqueue::{Bunqueue, map};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Content, Field, args};
use harness::peers::bound_queue;
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const JSON: &str = "application/json";
const MSGPACK: &str = "application/msgpack";
const STRUCTURED: &str = "application/cloudevents+json";

// AMQP property flags.
const CONTENT_TYPE: u16 = 0x8000;
const CONTENT_ENCODING: u16 = 0x4000;
const CORRELATION_ID: u16 = 0x0400;
const REPLY_TO: u16 = 0x0200;
const MESSAGE_ID: u16 = 0x0080;
/// The `no-ack` bit of `basic.consume`.
const NO_ACK: u8 = 2;

/// `{"data":{"a":1}}`, compressed.
const GZIP_JSON: &[u8] = &[
    31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 171, 86, 74, 73, 44, 73, 84, 178, 170, 86, 2, 18, 134, 181, 181, 0, 117,
    173, 91, 150, 16, 0, 0, 0,
];
/// 5,000 spaces, compressed.
const GZIP_SPACES: &[u8] = &[
    31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 237, 193, 49, 1, 0, 0, 0, 194, 160, 42, 235, 159, 210, 20, 126, 64, 1,
    0, 0, 0, 0, 111, 3, 96, 44, 11, 135, 136, 19, 0, 0,
];

/// Connects both clients and declares the queue `q`.
fn clients(gateway: &Gateway) -> (Amqp, MessageX) {
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.declare("q");
    (Amqp::connect(&gateway.address("amqp")), messagex)
}

fn push_job(gateway: &Gateway, id: &str) {
    let fields = [("queue", "q".into()), ("jobId", id.into()), ("data", map([("a", "b".into())]))];
    Bunqueue::connect(&gateway.address("bunqueue")).ok("PUSH", fields);
}

/// Sends `basic.consume` (60.20) for the queue `q` without waiting for the reply.
fn send_consume(amqp: &mut Amqp, accept: &'static str) {
    let arguments = [("x-accept", Field::Text(accept))];
    amqp.send(1, 60, 20, args().short(0).text("q").text("c").octet(NO_ACK).table(&arguments));
}

fn consume(amqp: &mut Amqp, accept: &'static str) {
    send_consume(amqp, accept);
    amqp.expect(60, 21);
}

fn amqp_get(amqp: &mut Amqp, queue: &str) -> Content {
    wait_until("a message", || amqp.get(queue)).1
}

fn messagex_get(messagex: &mut MessageX, accept: Option<&str>) -> Value {
    wait_until("a message", || {
        let mut reply = messagex.ok("GET", json!({"queueName": "q", "autoAck": true, "accept": accept}));
        Some(reply["message"].take()).filter(Value::is_object)
    })
}

#[track_caller]
fn assert_json(content: &Content, expected: &str) {
    assert_eq!(
        (content.text(CONTENT_TYPE).as_deref(), str::from_utf8(&content.body)),
        (Some(JSON), Ok(expected))
    );
}

#[test]
fn without_prefer_json_jobs_stay_messagepack_unless_the_consumer_asks_for_json() {
    let gateway = Gateway::start_with(Options::default().config("[conversion]\nprefer_json = false\n"));
    let (mut amqp, mut messagex) = clients(&gateway);
    for id in ["j1", "j2", "j3", "j4"] {
        push_job(&gateway, id);
    }
    let original = amqp_get(&mut amqp, "q");
    assert_eq!([CONTENT_TYPE, MESSAGE_ID].map(|flag| original.text(flag).unwrap()), [MSGPACK, "j1"]);
    assert_eq!(messagex_get(&mut messagex, None)["encoding"], "base64");
    let converted = messagex_get(&mut messagex, Some(JSON));
    assert_eq!((&converted["body"], &converted["messageId"]), (&json!({"a": "b"}), &json!("j3")));
    consume(&mut amqp, JSON);
    assert_json(&amqp.delivery().2, r#"{"a":"b"}"#);
}

#[test]
fn prefer_json_converts_between_protocols_but_not_within_amqp() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    for (properties, body) in
        [(args().short(0), &b"[1]"[..]), (args().short(CONTENT_TYPE).text(MSGPACK), b"\x91\x01")]
    {
        for _ in 0..3 {
            amqp.publish(1, "", "q", 0, &properties.0, body);
        }
        let native = amqp_get(&mut amqp, "q");
        assert_eq!((native.properties, &native.body[..]), (properties.0, body));
        assert_eq!(messagex_get(&mut messagex, None)["body"], json!([1]));
        assert!(messagex_get(&mut messagex, Some("*/*"))["body"].is_string());
    }
    push_job(&gateway, "j1");
    assert_json(&amqp_get(&mut amqp, "q"), r#"{"a":"b"}"#);
}

#[test]
fn explicit_accept_also_converts_messages_of_the_same_protocol() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    consume(&mut amqp, JSON);
    amqp.publish(1, "", "q", 0, &args().short(CONTENT_TYPE).text(MSGPACK).0, b"\x91\x01");
    assert_json(&amqp.delivery().2, "[1]");

    messagex.declare("m");
    messagex.ok("CONSUME", json!({"queueName": "m", "arguments": {"x-accept": JSON}}));
    let properties = json!({"contentType": MSGPACK});
    messagex.ok(
        "PUBLISH",
        json!({"queueName": "m", "body": "kQE=", "encoding": "base64", "properties": properties}),
    );
    let delivery = messagex.delivery();
    assert_eq!((&delivery["body"], &delivery["properties"]["contentType"]), (&json!([1]), &json!(JSON)));
}

#[test]
fn invalid_accept_is_rejected_with_its_value() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    send_consume(&mut amqp, "text/xml");
    // 20.40 is `channel.close`.
    assert!(amqp.expect(20, 40).text_at(2).contains(r#"invalid x-accept "text/xml""#));
    for command in ["GET", "CONSUME"] {
        let failure = messagex.call(command, json!({"queueName": "q", "accept": "text/xml"})).unwrap_err();
        assert_eq!(failure.code, "VALIDATION_ERROR");
        assert!(failure.message.contains(r#"invalid accept "text/xml""#), "{}", failure.message);
    }
}

#[test]
fn message_whose_json_exceeds_a_packet_arrives_unconverted() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    let empty_buffers = [&b"\xdc\xc0\x00"[..], &b"\xc4\x00".repeat(0xC000)].concat();
    amqp.publish(1, "", "q", 0, &args().short(CONTENT_TYPE).text(MSGPACK).0, &empty_buffers);
    let message = messagex_get(&mut messagex, Some(JSON));
    assert_eq!([&message["encoding"], &message["properties"]["contentType"]], ["base64", MSGPACK]);
}

#[test]
fn event_headers_are_omitted_if_they_exceed_a_frame() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    let headers = json!({"ce-specversion": "1.0", "ce-id": "e1", "large": "x".repeat(60_000)});
    messagex.ok("PUBLISH", json!({"queueName": "q", "body": [1], "headers": headers}));
    let content = amqp_get(&mut amqp, "q");
    assert_json(&content, "[1]");
    assert!((60_000..61_000).contains(&content.properties.len()));
}

#[test]
fn messagex_publishes_events_in_both_modes() {
    let gateway = Gateway::start();
    let (_, mut messagex) = clients(&gateway);
    let mut sse = Sse::open(&gateway.address("http"), "queue=q&ack=auto", &[]);
    let event =
        json!({"specversion": "1.0", "id": "e1", "source": "/shop", "type": "paid", "tier": 2, "data": [1]});
    let headers =
        json!({"ce-id": "e1", "cloudEvents:source": "/shop", "cloudEvents_type": "paid", "ce-tier": 2});
    messagex.ok("PUBLISH", json!({"queueName": "q", "body": [1], "headers": headers}));
    messagex
        .ok("PUBLISH", json!({"queueName": "q", "body": event, "properties": {"contentType": STRUCTURED}}));
    for mode in ["binary", "structured"] {
        let received = sse.next_event().json();
        for (name, value) in event.as_object().unwrap() {
            assert_eq!(&received[name], value, "{mode}: {received}");
        }
    }
}

#[test]
fn compressed_body_keeps_its_bytes_and_label() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    let properties = args().short(CONTENT_TYPE | CONTENT_ENCODING).text(JSON).text("gzip");
    amqp.publish(1, "", "q", 0, &properties.0, GZIP_JSON);
    let message = messagex_get(&mut messagex, Some(JSON));
    assert_eq!([&message["encoding"], &message["properties"]["contentEncoding"]], ["base64", "gzip"]);

    let body = &message["body"];
    let properties = &message["properties"];
    messagex.ok(
        "PUBLISH",
        json!({"queueName": "q", "body": body, "encoding": "base64", "properties": properties}),
    );
    let content = amqp_get(&mut amqp, "q");
    assert_eq!((content.text(CONTENT_ENCODING).as_deref(), &content.body[..]), (Some("gzip"), GZIP_JSON));
}

#[test]
fn http_bodies_are_decompressed_within_the_size_limit() {
    let gateway = Gateway::start_with(Options::default().config("[http]\nbody_bytes_max = 4096\n"));
    let (mut amqp, mut messagex) = clients(&gateway);
    let events = bound_queue(&gateway, "t");
    for (listener, path, success) in
        [("http", "/v1/topics/t/events", 202), ("bunqueue-http", "/queues/q/jobs", 200)]
    {
        for (encoding, body, status) in [
            ("br", GZIP_JSON, 415),
            ("gzip", &GZIP_JSON[..GZIP_JSON.len() - 1], 400),
            ("gzip", GZIP_SPACES, 413),
            ("gzip", GZIP_JSON, success),
        ] {
            let headers = [("content-type", JSON), ("content-encoding", encoding)];
            let response =
                gateway.http_on(listener).headers(&headers).send_bytes(&format!("POST {path}"), body);
            assert_eq!(response.status, status, "{path}: {}", response.text());
            assert!(status == success || response.json()["retryable"] == false);
        }
    }
    let event = amqp_get(&mut amqp, &events);
    assert_json(&event, r#"{"data":{"a":1}}"#);
    assert_eq!(event.text(CONTENT_ENCODING), None);
    assert_eq!(messagex_get(&mut messagex, Some(JSON))["body"], json!({"a": 1}));
    assert!(amqp.get(&events).is_none() && messagex.get("q").is_none());
}

#[test]
fn messagex_text_with_a_lone_surrogate_is_accepted() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    let packet = br#"{"version":1,"type":"COMMAND","requestId":"r","command":"PUBLISH",
        "payload":{"queueName":"q","body":"cut \ud83d"}}"#;
    messagex.write_frame(packet).unwrap();
    messagex.try_response("r").unwrap().unwrap();
    assert_eq!(amqp_get(&mut amqp, "q").body, "cut \u{fffd}".as_bytes());
}

#[test]
fn messagex_service_answers_an_amqp_direct_reply_caller() {
    let gateway = Gateway::start();
    let (mut amqp, mut messagex) = clients(&gateway);
    amqp.consume("amq.rabbitmq.reply-to", "c", NO_ACK);
    let properties = args().short(CORRELATION_ID | REPLY_TO).text("c1").text("amq.rabbitmq.reply-to");
    amqp.publish(1, "", "q", 0, &properties.0, b"ping");

    let request = &messagex_get(&mut messagex, None)["properties"];
    let properties = json!({"correlationId": request["correlationId"]});
    messagex.ok("PUBLISH", json!({"queueName": request["replyTo"], "body": [1], "properties": properties}));
    let reply = amqp.delivery().2;
    assert_json(&reply, "[1]");
    assert_eq!(reply.text(CORRELATION_ID).as_deref(), Some("c1"));
}

#[test]
fn failed_login_publishes_a_connection_close_event() {
    let user = "[[auth.users]]\nname = \"ann\"\npassword = \"secret\"\n\
                permissions = [{ vhost = \"/\", configure = \".*\", write = \".*\", read = \".*\" }]\n";
    let gateway = Gateway::start_with(Options::default().config(user));
    let mut watcher = Amqp::login_as(&gateway.address("amqp"), "/", b"\0ann\0secret");
    // Wait for `connection.open-ok` (10.41), then bind a queue to the connection events (50.20).
    watcher.expect(10, 41);
    watcher.open(1);
    watcher.declare("q");
    let binding = args().short(0).text("q").text("amq.framegate.event").text("connection.*");
    watcher.send(1, 50, 20, binding.octet(0).table(&[]));
    watcher.expect(50, 21);

    let mut client = Amqp::raw(&gateway.address("amqp"));
    // Answer `connection.start` (10.10) with a wrong password.
    client.expect(10, 10);
    client.send(0, 10, 11, args().table(&[]).text("PLAIN").long_text(b"\0ann\0wrong").text("en_US"));

    let (method, content) = wait_until("the event", || watcher.get("q"));
    assert!(String::from_utf8_lossy(&method.args).contains("connection.close"));
    let event: Value = serde_json::from_slice(&content.body).unwrap();
    assert_eq!([&event["user"], &event["reason"]], ["ann", "login refused"]);
    assert_eq!(event.get("connection"), Some(&Value::Null));
}
