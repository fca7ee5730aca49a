//! A graceful stop runs no job twice, and costs consumers no message.

use harness::amqp_spec::{NO_ACK, PERSISTENT};
use harness::bunqueue::{Bunqueue, Value, map};
use harness::eventmesh::{EventMesh, Generation};
use harness::interrupted::{Holder, SlowReaders};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};

fn worker(gateway: &Gateway) -> Bunqueue {
    Bunqueue::connect(&gateway.address("bunqueue"))
}

fn push(client: &mut Bunqueue, stall_ms: i32) -> Value {
    let fields =
        [("queue", "q".into()), ("data", map([])), ("stallTimeout", stall_ms.into()), ("backoff", 0.into())];
    client.ok("PUSH", fields).get("id").clone()
}

fn state(client: &mut Bunqueue, id: &Value) -> String {
    client.ok("GetState", [("id", id.clone())]).get("state").text().to_owned()
}

#[test]
fn workers_settle_their_jobs_after_a_graceful_restart() {
    let gateway = Gateway::start();
    let mut client = worker(&gateway);
    let locked = push(&mut client, 600_000);
    let unlocked = push(&mut client, 600_000);
    let pulled =
        client.ok("PULL", [("queue", "q".into()), ("owner", "w".into()), ("lockTtl", 600_000.into())]);
    assert_eq!(*pulled.get("job").get("id"), locked);
    assert_eq!(*client.ok("PULL", [("queue", "q".into())]).get("job").get("id"), unlocked);

    let gateway = gateway.restart().restart();
    let mut client = worker(&gateway);
    assert_eq!([state(&mut client, &locked), state(&mut client, &unlocked)], ["active", "active"]);
    client.ok("ACK", [("id", locked.clone()), ("token", pulled.get("token").clone())]);
    client.ok("ACK", [("id", unlocked.clone())]);
    assert_eq!([state(&mut client, &locked), state(&mut client, &unlocked)], ["completed", "completed"]);
}

#[test]
fn unlocked_job_stalls_if_its_worker_does_not_return() {
    let gateway = Gateway::start();
    let mut client = worker(&gateway);
    let id = push(&mut client, 1000);
    client.ok("SetStallConfig", [("queue", "q".into()), ("config", map([("gracePeriod", 0.into())]))]);
    client.ok("PULL", [("queue", "q".into())]);
    let gateway = gateway.restart();
    let pulled = worker(&gateway).ok("PULL", [("queue", "q".into()), ("timeout", 20_000.into())]);
    assert_eq!(*pulled.get("job").get("id"), id);
}

#[test]
fn stop_waits_for_the_job_of_a_consumer_and_delivers_no_other() {
    let mut gateway = Gateway::start_with(Options::default().config("[shutdown]\ngrace_ms = 60000\n"));
    let mut client = worker(&gateway);
    let first = push(&mut client, 600_000);
    let mut consumer = Amqp::connect(&gateway.address("amqp"));
    consumer.consume("q", "c", 0);
    let (tag, ..) = consumer.delivery();
    gateway.terminate();
    wait_until("the stop to wait for the job", || {
        gateway.log().contains("waiting for consumers").then_some(())
    });
    let second = push(&mut client, 600_000);
    consumer.ack(tag, false);
    assert!(consumer.method().summary().starts_with("connection 320"));
    drop((consumer, client));
    assert_eq!(gateway.wait().code(), Some(0), "{}", gateway.log());

    let gateway = gateway.kill_and_restart();
    let mut client = worker(&gateway);
    assert_eq!([state(&mut client, &first), state(&mut client, &second)], ["completed", "waiting"]);
}

#[test]
fn stop_does_not_wait_for_a_consumer_beyond_half_of_the_grace_period() {
    let mut gateway = Gateway::start_with(Options::default().config("[shutdown]\ngrace_ms = 2000\n"));
    let id = push(&mut worker(&gateway), 600_000);
    let mut consumer = Amqp::connect(&gateway.address("amqp"));
    consumer.consume("q", "c", 0);
    consumer.delivery();
    gateway.terminate();
    assert!(consumer.method().summary().starts_with("connection 320"));
    drop(consumer);
    gateway.wait();
    assert!(gateway.log().contains("which will run again"), "{}", gateway.log());
    let gateway = gateway.kill_and_restart();
    assert_eq!(state(&mut worker(&gateway), &id), "waiting");
}

#[test]
fn stop_succeeds_although_idle_clients_do_not_read_their_sockets() {
    let mut gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    let mut consumer = Amqp::connect(&gateway.address("amqp"));
    consumer.declare("q");
    consumer.consume("q", "c", 0);
    let _others = (
        Amqp::connect(&gateway.address("amqp")),
        Stomp::connect(&gateway),
        MessageX::connect(&gateway.address("messagex")),
        EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "sub", "g"),
        worker(&gateway),
        Sse::open(&gateway.address("http"), "topic=t", &[]),
        Ws::connect(&gateway.address("http")),
    );
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
    assert!(consumer.method().summary().starts_with("connection 320"));
}

#[test]
fn stop_succeeds_although_a_consumer_with_automatic_acks_does_not_read() {
    // Only a consumer that was sent a message needs most of the default grace period.
    for (messages, config) in [(0, "shutdown.grace_ms = 7000"), (1, "")] {
        let mut gateway = Gateway::start_with(Options::default().config(config));
        let mut consumer = Amqp::connect(&gateway.address("amqp"));
        consumer.declare("q");
        consumer.consume("q", "c", NO_ACK);
        for _ in 0..messages {
            consumer.publish(1, "", "q", 0, PERSISTENT, b"unread");
            consumer.socket().peek(&mut [0]).expect("the delivery arrives");
        }
        gateway.terminate();
        assert!(gateway.wait().success(), "{messages} messages: {}", gateway.log());
        for _ in 0..messages {
            assert_eq!(consumer.delivery().2.body, b"unread");
        }
        assert!(consumer.method().summary().starts_with("connection 320"));
    }
}

#[test]
fn stop_keeps_durable_auto_delete_queues_and_counts_no_failed_delivery() {
    let mut gateway = Gateway::start();
    let holder = Holder::start(&gateway);
    gateway.terminate();
    holder.finish();
    assert!(gateway.wait().success(), "{}", gateway.log());
    Holder::assert_messages_are_on(&gateway.kill_and_restart());
}

#[test]
fn stop_loses_nothing_of_slow_consumers_with_automatic_acks() {
    let options = Options::default().config("[shutdown]\ngrace_ms = 60000\n");
    let mut gateway = Gateway::start_with(with_optional_listeners(options));
    let readers = SlowReaders::start(&gateway, &gateway);
    gateway.terminate();
    let received = readers.finish();
    assert!(gateway.wait().success(), "{}", gateway.log());
    received.assert_rest_is_on(&gateway.kill_and_restart());
}

#[test]
fn operators_close_loses_nothing_of_slow_consumers_with_automatic_acks() {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    let readers = SlowReaders::start(&gateway, &gateway);
    let admin = |method, path: &str| gateway.admin().send_bytes(&format!("{method} /{path}"), b"");
    for row in admin("GET", "consumers").json()["consumers"].as_array().expect("a list") {
        assert_eq!(admin("DELETE", &format!("connections/{}", row["connection"])).status, 200);
    }
    readers.finish().assert_rest_is_on(&gateway);
}
