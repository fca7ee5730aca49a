//! The time in which the server cannot serve a client does not count as that client's inactivity.

use std::time::{Duration, Instant};

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, Value, map};
use harness::peers::amqp::{Field, args};
use harness::peers::mqtt::{Connect, v5};
use harness::wait::wait_until_stopped;
use harness::{Gateway, Options, http, wait_until};
use nix::sys::signal::Signal;
use serde_json::json;

use super::{connect, declare, publish, removed_count};

/// The length of every deadline under test.
const DEADLINE_MS: i32 = 3000;

/// Stops the process for longer than the deadlines. Returns once the shard has run its timers again.
fn freeze(gateway: &Gateway) {
    let mut clock = connect(gateway);
    declare(&mut clock, "clock", &[("x-message-ttl", Field::Int(DEADLINE_MS))]);
    publish(&mut clock, "clock", NO_PROPERTIES, b"expires during the freeze");
    gateway.signal(Signal::SIGSTOP);
    wait_until_stopped(gateway.pid());
    let end = Instant::now() + Duration::from_millis(DEADLINE_MS.unsigned_abs().into()).mul_f32(1.2);
    wait_until("the deadlines to pass", || (Instant::now() > end).then_some(()));
    gateway.signal(Signal::SIGCONT);
    wait_until("the message to expire", || (removed_count(gateway, "expired") == 1).then_some(()));
}

#[test]
fn a_freeze_postpones_the_expiry_of_a_queue() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare(&mut client, "q", &[("x-expires", Field::Int(DEADLINE_MS))]);
    publish(&mut client, "q", PERSISTENT, b"kept");
    freeze(&gateway);
    let status = || gateway.admin().fetch("/queues/q").status;
    assert_eq!(status(), 200);
    wait_until("the queue to expire", || (status() == 404).then_some(()));
}

#[test]
fn a_freeze_postpones_the_locks_stalls_and_timeouts_of_jobs() {
    let gateway = Gateway::start();
    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    let config = map([("stallInterval", DEADLINE_MS.into()), ("gracePeriod", 0.into())]);
    worker.ok("SetStallConfig", [("queue", "silent".into()), ("config", config)]);
    let ids = [("locked", 60_000), ("silent", 60_000), ("timed", DEADLINE_MS)].map(|(queue, timeout)| {
        let job = [
            ("queue", queue.into()),
            ("data", 1.into()),
            ("maxAttempts", 1.into()),
            ("timeout", timeout.into()),
        ];
        worker.ok("PUSH", job).get("id").clone()
    });
    worker.ok("PULL", [("queue", "locked".into()), ("owner", "w".into()), ("lockTtl", DEADLINE_MS.into())]);
    worker.ok("PULL", [("queue", "silent".into())]);
    worker.ok("PULL", [("queue", "timed".into())]);
    freeze(&gateway);
    let mut states = || ids.clone().map(|id| worker.ok("GetState", [("id", id)]).get("state").clone());
    assert_eq!(states(), ["active"; 3].map(Value::from));
    wait_until("the jobs to fail", || (states() == ["failed"; 3].map(Value::from)).then_some(()));
}

#[test]
fn a_freeze_postpones_the_timeout_of_an_amqp_consumer() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare(&mut client, "q", &[("x-consumer-timeout", Field::Int(DEADLINE_MS))]);
    publish(&mut client, "q", NO_PROPERTIES, b"unacked");
    client.send_method(1, BASIC_CONSUME, args().short(0).text("q").text("").octet(0).table(&[]));
    client.expect_method(BASIC_CONSUME_OK);
    client.delivery();
    // A periodic check dates the delivery.
    let dated = Instant::now() + Duration::from_millis(600);
    wait_until("the next check", || (Instant::now() > dated).then_some(()));
    freeze(&gateway);
    declare(&mut client, "still open", &[]);
    assert!(client.method().summary().contains("Timeout value used"));
}

#[test]
fn a_freeze_does_not_end_a_keep_alive() {
    let gateway = Gateway::start_with(harness::matrix::with_optional_listeners(Options::default()));
    let mut client = Connect { keep_alive: 2, ..v5("c") }.open(&gateway);
    client.ping();
    // The session notes the ping at its next tick.
    let noted = Instant::now() + Duration::from_millis(600);
    wait_until("the next tick", || (Instant::now() > noted).then_some(()));
    freeze(&gateway);
    client.ping();
    assert_eq!(client.closed().code, 0x8d);
}

#[test]
fn a_freeze_keeps_the_subscription_of_a_polling_eventmesh_client() {
    let config = format!("[protocols.eventmesh]\nsubscription_idle_ms = {DEADLINE_MS}\n");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let call = |method, path, body: serde_json::Value| {
        let address = gateway.address("eventmesh-http");
        let headers = [("Content-Type", "application/json")];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::Client::new(&address)
            .headers(&headers)
            .send_bytes(&format!("{method} {path}"), body.as_bytes())
            .json()
    };
    call("POST", "/events/subscribe", json!({"clientId": "c", "topic": "t", "mode": "BROADCAST"}));
    let event = json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t"});
    call("POST", "/events/publish?topic=t", event);
    freeze(&gateway);
    assert_eq!(call("GET", "/events/poll?clientId=c&timeoutMs=5000", json!(null))[0]["event"]["id"], "1");
}

#[test]
fn a_freeze_postpones_the_expiry_of_a_session() {
    let gateway = Gateway::start_with(harness::matrix::with_optional_listeners(Options::default()));
    let connect = v5("c").expiring(DEADLINE_MS.unsigned_abs() / 1000);
    connect.open(&gateway).disconnect();
    freeze(&gateway);
    connect.resume(&gateway);
}
