//! When the server ends a consumer with automatic acks that is behind, each message is delivered or stays queued.

use std::io::Write as _;

use harness::amqp_spec::*;
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::peers::stomp::Stomp;
use harness::{Gateway, Options, http};
use serde_json::json;

use super::{bind, connect, declare};

/// The backlog is larger than the buffers of a socket.
const MESSAGES: u32 = 100;
const MESSAGE_BYTES: usize = 100_000;

/// The publisher and the operator, who remain when the consumers' user is deleted.
const GUEST: &str = r#"
[[auth.users]]
name = "guest"
password = "guest"
tags = ["administrator"]
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
"#;

struct Fixture {
    gateway: Gateway,
    publisher: Amqp,
}

impl Fixture {
    fn start(queues: &[&str]) -> Self {
        let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(GUEST)));
        let mut publisher = connect(&gateway);
        for queue in queues {
            declare(&mut publisher, queue, &[]);
            bind(&mut publisher, queue, "amq.fanout", "", &[]);
        }
        let fixture = Self { gateway, publisher };
        fixture.admin("PUT", "users/ann", r#"{"password": "secret"}"#);
        fixture.admin("PUT", "users/ann/permissions", r#"{"configure": ".*", "write": ".*", "read": ".*"}"#);
        fixture
    }

    fn admin(&self, method: &str, path: &str, body: &str) {
        let path = format!("/admin/v1/{path}");
        let headers = [("Content-Type", "application/json"), ("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=")];
        let response = http::request(&self.gateway.address("http"), method, &path, &headers, body.as_bytes());
        assert!(response.status < 300, "{}", response.text());
    }

    fn amqp(&self, queue: &str) -> Amqp {
        let mut client = Amqp::login_as(&self.gateway.address("amqp"), "/", b"\0ann\0secret");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client.consume(queue, "c", NO_ACK);
        client
    }

    fn stomp(&self) -> Stomp {
        let mut client = Stomp::open(&self.gateway.address("stomp"));
        client.send("CONNECT", &[("accept-version", "1.2"), ("login", "ann"), ("passcode", "secret")], b"");
        client.expect("CONNECTED");
        client.call("SUBSCRIBE", &[("id", "s"), ("destination", "/amq/queue/stomp")], b"");
        client
    }

    fn messagex(&self) -> MessageX {
        let mut client = MessageX::connect(&self.gateway.address("messagex"));
        client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
        client.ok("CONSUME", json!({"queueName": "messagex", "autoAck": true}));
        client
    }

    fn publish(&mut self, count: u32) {
        let properties = args().short(property::CONTENT_TYPE).text("text/plain").0;
        for _ in 0..count {
            self.publisher.publish(1, "amq.fanout", "", 0, &properties, &vec![b'x'; MESSAGE_BYTES]);
            self.publisher.expect_method(BASIC_ACK);
        }
    }

    /// Checks that a queue has exactly the messages that its consumer did not receive.
    fn assert_rest(&mut self, queue: &str, received: u32, published: u32) {
        assert_eq!(
            received + declare(&mut self.publisher, queue, &[]),
            published,
            "{queue}: read {received}"
        );
    }
}

/// Returns the number of deliveries before a close whose summary starts with `close`.
fn read_amqp(client: &mut Amqp, close: &str) -> u32 {
    let mut count = 0;
    loop {
        let method = client.method();
        if method.id != BASIC_DELIVER {
            assert!(method.summary().starts_with(close), "{}", method.summary());
            return count;
        }
        client.content();
        count += 1;
    }
}

fn read_stomp(client: &mut Stomp) -> u32 {
    std::iter::repeat_with(|| client.receive()).take_while(|packet| packet.command != "ERROR").count() as u32
}

fn read_messagex(client: &mut MessageX) -> u32 {
    let packets = std::iter::from_fn(|| client.read_message().ok());
    packets.filter(|packet| packet["event"] == "MESSAGE_DELIVERED").count() as u32
}

#[test]
fn revocation_loses_no_message_and_delivers_no_later_one() {
    let mut fixture = Fixture::start(&["amqp", "stomp", "messagex", "idle"]);
    let (mut amqp, mut stomp, mut messagex) = (fixture.amqp("amqp"), fixture.stomp(), fixture.messagex());
    fixture.publish(MESSAGES);
    fixture.publisher.send_method(1, QUEUE_PURGE, args().short(0).text("idle").octet(0));
    fixture.publisher.expect_method(QUEUE_PURGE_OK);
    let mut idle = fixture.amqp("idle");
    fixture.admin("DELETE", "users/ann", "");
    fixture.publish(1);
    assert_eq!(read_amqp(&mut idle, "connection 320"), 0);
    fixture.assert_rest("idle", 0, 1);
    fixture.assert_rest("amqp", read_amqp(&mut amqp, "connection 320"), MESSAGES + 1);
    fixture.assert_rest("stomp", read_stomp(&mut stomp), MESSAGES + 1);
    fixture.assert_rest("messagex", read_messagex(&mut messagex), MESSAGES + 1);
}

#[test]
fn amqp_errors_lose_no_message() {
    let queues = ["tag", "lookup", "method", "frame"];
    let mut fixture = Fixture::start(&queues);
    let mut clients = queues.map(|queue| fixture.amqp(queue));
    fixture.publish(MESSAGES);
    let [tag, lookup, method, frame] = &mut clients;
    tag.ack(9999, false);
    lookup.send_method(1, QUEUE_PURGE, args().short(0).text("missing").octet(0));
    method.send_method(1, CHANNEL_OPEN, args().text(""));
    frame.bytes(&[FRAME_METHOD, 0, 1, 0, 0, 0, 0, 0]);
    fixture.publish(1);
    let closes = ["channel 406", "channel 404", "connection 504", "connection 501"];
    for ((queue, client), close) in queues.iter().zip(&mut clients).zip(closes) {
        fixture.assert_rest(queue, read_amqp(client, close), MESSAGES + 1);
    }
}

#[test]
fn stomp_error_loses_no_message() {
    let mut fixture = Fixture::start(&["stomp"]);
    let mut client = fixture.stomp();
    fixture.publish(MESSAGES);
    client.send("UNSUBSCRIBE", &[("id", "unknown")], b"");
    fixture.publish(1);
    fixture.assert_rest("stomp", read_stomp(&mut client), MESSAGES + 1);
}

#[test]
fn messagex_framing_error_loses_no_message() {
    let mut fixture = Fixture::start(&["messagex"]);
    let mut client = fixture.messagex();
    fixture.publish(MESSAGES);
    client.socket().write_all(&u32::MAX.to_be_bytes()).expect("write");
    fixture.publish(1);
    fixture.assert_rest("messagex", read_messagex(&mut client), MESSAGES + 1);
}
