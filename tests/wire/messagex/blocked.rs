//! What a publisher sees while an alarm blocks it.

use std::fs;
use std::net::Shutdown;

use harness::client::column;
use harness::messagex::MessageX;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::messagex::sdk::log_in;

/// A server with the queue `q`, whose disk space can be made low.
struct Server {
    gateway: Gateway,
    dir: tempfile::TempDir,
}

impl Server {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("temporary directory");
        let faults = format!("low-when={}", dir.path().join("low").display());
        let options = Options::default().env("FRAMEGATE_FAULTS", &faults);
        let config = "[limits]\nlook_every_ms = 10\n[protocols.messagex]\nack_timeout_ms = 500\n";
        let gateway = Gateway::start_with(options.config(config));
        gateway.admin().post("/queues", json!({"name": "q"}));
        Self { gateway, dir }
    }

    fn set_blocked(&self, is_blocked: bool) {
        let file = self.dir.path().join("low");
        let result = if is_blocked { fs::write(file, "") } else { fs::remove_file(file) };
        result.expect("switch the fault");
        wait_until("the alarm to change", || {
            (self.gateway.metric("framegate_held_disk_low") == f64::from(is_blocked)).then_some(())
        });
    }

    fn connect(&self, name: &str) -> MessageX {
        let mut client = MessageX::connect(&self.gateway.address("messagex"));
        client.ok("AUTH", json!({"clientId": name}));
        client
    }

    fn is_listed(&self, name: &str) -> bool {
        self.gateway.admin().get("/connections").to_string().contains(name)
    }

    /// Returns the bodies in the queue. A last message shows that nothing else is on its way.
    fn stored(&self) -> Value {
        let mut client = self.connect("reader");
        client.publish("q", &json!("last"));
        column(&std::iter::from_fn(|| client.get("q")).collect(), "body")
    }
}

fn send(client: &mut MessageX, body: impl Into<Value>) -> String {
    client.try_send("PUBLISH", json!({"queueName": "q", "body": body.into()})).expect("send")
}

#[test]
fn a_blocked_publisher_is_told_and_may_ping_and_its_commands_keep_their_order() {
    let server = Server::start();
    let mut client = server.connect("patient");
    server.set_blocked(true);
    let first = send(&mut client, 1);
    let get = client.try_send("GET", json!({"queueName": "q", "autoAck": true})).expect("send");
    let subscribe = client.try_send("TOPIC_SUBSCRIBE", json!({"topic": "t"})).expect("send");
    let last = send(&mut client, 2);
    assert_eq!(client.event()["event"], "CONNECTION_BLOCKED");
    assert_eq!(client.ok("PING", json!({}))["pong"], true);
    server.set_blocked(false);
    assert_eq!(client.event()["event"], "CONNECTION_UNBLOCKED");
    let [_, got, ..] =
        [first, get, subscribe, last].map(|id| client.try_response(&id).expect("response").expect("success"));
    assert_eq!(got["message"]["body"], 1);
    assert_eq!(server.stored(), json!([2, "last"]));
}

#[test]
fn commands_beyond_the_limit_wait_in_the_socket_and_are_stored_in_order() {
    let server = Server::start();
    let mut client = server.connect("bulk");
    server.set_blocked(true);
    let bodies = ["a", "b", "c"].map(|letter| letter.repeat(800_000));
    let ids = bodies.clone().map(|body| send(&mut client, body));
    // The server repeats the event once it has stopped reading.
    for _ in 0..2 {
        assert_eq!(client.event()["event"], "CONNECTION_BLOCKED");
    }
    server.set_blocked(false);
    for id in ids {
        client.try_response(&id).expect("response").expect("success");
    }
    let [a, b, c] = bodies;
    assert!(server.stored() == json!([a, b, c, "last"]), "the bodies or their order differ");
}

#[test]
fn an_abandoned_publish_is_not_stored_and_its_connection_is_not_listed() {
    let server = Server::start();
    server.set_blocked(true);
    for (name, count, bytes) in [("small-attempt", 1, 1), ("large-attempt", 3, 800_000)] {
        let mut client = server.connect(name);
        for _ in 0..count {
            send(&mut client, "x".repeat(bytes));
        }
        assert_eq!(client.event()["event"], "CONNECTION_BLOCKED");
        assert!(server.is_listed(name), "clientId names the connection");
        drop(client);
        wait_until("the connection to end", || (!server.is_listed(name)).then_some(()));
    }
    server.set_blocked(false);
    assert_eq!(server.stored(), json!(["last"]));
}

#[test]
fn a_half_closed_publisher_is_refused_only_while_it_is_blocked() {
    let server = Server::start();
    let mut worker = server.connect("worker");
    worker.publish("q", &json!("input"));
    let tag = worker.ok("GET", json!({"queueName": "q"}))["message"]["deliveryTag"].clone();
    server.set_blocked(true);
    let output = send(&mut worker, "output");
    let ack = worker.try_send("ACK", json!({"deliveryTag": tag})).expect("send");
    worker.socket().shutdown(Shutdown::Write).expect("half-close");
    for id in [output, ack] {
        let failure = worker.try_response(&id).expect("response").expect_err("a refusal");
        assert_eq!(failure.code, "PUBLISHERS_BLOCKED");
    }
    server.gateway.admin().wait_for_ready("q", 1);
    server.set_blocked(false);

    let mut client = server.connect("one-shot");
    let id = send(&mut client, "unblocked");
    client.socket().shutdown(Shutdown::Write).expect("half-close");
    client.try_response(&id).expect("response").expect("success");
    assert_eq!(server.stored(), json!(["input", "unblocked", "last"]));
}

#[test]
fn an_sdk_delivery_does_not_time_out_while_its_ack_is_blocked() {
    let server = Server::start();
    let mut publisher = server.connect("publisher");
    publisher.declare("clock");
    for queue in ["q", "clock"] {
        publisher.publish(queue, &json!("input"));
    }
    let mut worker = log_in(&server.gateway);
    server.set_blocked(true);
    worker.try_send("CONSUME", json!({"queueName": "q"})).expect("send");
    send(&mut worker, "output");
    let events = [worker.event(), worker.event()];
    let delivery = events.iter().find(|event| event["event"] == "MESSAGE_DELIVERED").expect("a delivery");
    let ack =
        worker.try_send("ACK", json!({"deliveryTag": delivery["payload"]["deliveryTag"]})).expect("send");

    // Another consumer's deliveries show that the timeout has passed twice.
    let mut clock = log_in(&server.gateway);
    clock.ok("CONSUME", json!({"queueName": "clock"}));
    for _ in 0..3 {
        clock.delivery();
    }
    server.set_blocked(false);
    worker.try_response(&ack).expect("response").expect("success");
}
