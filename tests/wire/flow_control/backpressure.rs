//! A slow client or a stalled disk must not block unrelated work.

use std::fs;

use harness::amqp_spec::*;
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::{message, v3};
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

/// Starts a server whose syncs block while the returned file exists.
fn with_blockable_disk() -> (Gateway, tempfile::TempDir, std::path::PathBuf) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("blocked");
    let faults = format!("block-sync-while={}", fault_file.display());
    (Gateway::start_with(Options::default().env("FRAMEGATE_FAULTS", &faults)), dir, fault_file)
}

#[test]
fn acks_cancels_and_requeues_proceed_while_the_disk_is_stalled() {
    let (gateway, _dir, fault_file) = with_blockable_disk();
    let address = gateway.address("messagex");
    let mut setup = MessageX::connect(&address);
    setup.declare("work");
    setup.declare("flood");
    for n in 0..6 {
        setup.publish("work", &json!(n));
    }
    let mut worker = MessageX::connect(&address);
    let tag = worker.consume("work", 2);
    let mut victim = MessageX::connect(&address);
    victim.consume("work", 2);
    let unacked = [worker.delivery(), worker.delivery()];
    let _ = (victim.delivery(), victim.delivery());

    fs::write(&fault_file, "").expect("enable fault");
    // Publish more than the admission budget allows.
    let large_body = "x".repeat(900 * 1024);
    let publishers: Vec<_> = (0..4)
        .map(|_| {
            let address = address.clone();
            let large_body = large_body.clone();
            std::thread::spawn(move || {
                let mut publisher = MessageX::connect(&address);
                let ids: Vec<_> = (0..15)
                    .map_while(|_| {
                        let payload = json!({"routingKey": "flood", "body": large_body, "persistent": true});
                        publisher.try_send("PUBLISH", payload).ok()
                    })
                    .collect();
                ids.iter().filter(|id| matches!(publisher.try_response(id), Ok(Ok(_)))).count()
            })
        })
        .collect();
    wait_until("the admission budget to be used", || {
        (gateway.metric("framegate_admission_bytes") > 8.0 * 1024.0 * 1024.0).then_some(())
    });

    worker.ok("CANCEL", json!({"consumerTag": tag}));
    worker.ack(&unacked[0]);
    drop(victim);
    let mut successor = MessageX::connect(&address);
    successor.consume("work", 10);
    let mut received: Vec<i64> =
        (0..4).map(|_| successor.delivery()["body"].as_i64().expect("a number")).collect();
    received.sort_unstable();
    let mut expected: Vec<i64> = (0..6).collect();
    for delivery in &unacked {
        expected.retain(|n| Some(*n) != delivery["body"].as_i64());
    }
    assert_eq!(received, expected);

    fs::remove_file(&fault_file).expect("disable fault");
    let confirmed: usize = publishers.into_iter().map(|p| p.join().expect("publisher thread panicked")).sum();
    assert_eq!(confirmed, 60, "every waiting publish is confirmed once syncs resume");
}

#[test]
fn subscriber_that_never_reads_does_not_block_others() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let _stalled = Sse::open(&address, "topic=t", &[]);
    let mut reader = Sse::open(&address, "topic=t", &[]);
    let data = "y".repeat(64 * 1024);
    for n in 0..300 {
        let event =
            json!({"specversion": "1.0", "id": format!("{n}"), "source": "/t", "type": "t", "data": data});
        assert_eq!(http::publish(&address, "t", &event).status, 202);
        assert_eq!(reader.next_event().json()["id"], format!("{n}"));
    }
}

#[test]
fn consumer_that_never_reads_is_limited_by_its_window() {
    let gateway = Gateway::start();
    let address = gateway.address("messagex");
    let mut stalled = MessageX::connect(&address);
    stalled.declare("q");
    stalled.consume("q", 0);
    let mut publisher = MessageX::connect(&address);
    let body = json!("z".repeat(64 * 1024));
    for _ in 0..200 {
        publisher.publish("q", &body);
    }
    let info = publisher.ok("QUEUE_GET", json!({"name": "q"}));
    assert!(
        info["messageCount"].as_u64().expect("count") > 50,
        "messages beyond the window stay queued: {info}"
    );
    let mut other = MessageX::connect(&address);
    other.consume("q", 1);
    let delivery = other.delivery();
    other.ack(&delivery);
    drop(stalled);
    let mut drained = 0;
    while drained < 199 {
        let delivery = other.delivery();
        other.ack(&delivery);
        drained += 1;
    }
}

/// A server with the queues `in` and `out`, and another client than the one that stops reading.
struct UnreadOutput {
    gateway: Gateway,
    observer: Amqp,
}

impl UnreadOutput {
    fn start() -> Self {
        let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
        let mut observer = Amqp::connect(&gateway.address("amqp"));
        observer.declare("in");
        observer.declare("out");
        let binding = args().short(0).text("out").text("amq.topic").text("out").octet(0).table(&[]);
        observer.send_method(1, QUEUE_BIND, binding);
        observer.expect_method(QUEUE_BIND_OK);
        Self { gateway, observer }
    }

    /// Publishes a message that exceeds a socket's buffers, and waits until its delivery has begun.
    fn block(&mut self, exchange: &str, key: &str) {
        let properties = args().short(property::CONTENT_TYPE).text("text/plain").0;
        self.observer.publish(1, exchange, key, 0, &properties, &vec![b'x'; 6_000_000]);
        let written = || self.gateway.metric("framegate_listener_bytes_out_total");
        wait_until("the delivery", || (written() > 20_000.0).then_some(()));
    }

    /// Expects that each of a series of publishes is read. Their confirms arrive in separate batches.
    fn assert_reads(&mut self, mut publish: impl FnMut()) {
        for _ in 0..20 {
            publish();
            wait_until("the publish", || self.observer.get("out"));
        }
    }
}

#[test]
fn an_amqp_client_is_read_while_its_stream_events_and_confirms_are_unread() {
    let mut fixture = UnreadOutput::start();
    let mut worker = Amqp::connect(&fixture.gateway.address("amqp"));
    worker.send_declare(1, "log", DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    worker.expect_method(QUEUE_DECLARE_OK);
    worker.send_method(1, CONFIRM_SELECT, args().octet(0));
    worker.expect_method(CONFIRM_SELECT_OK);
    worker.send_method(1, BASIC_QOS, args().long(0).short(100).octet(0));
    worker.expect_method(BASIC_QOS_OK);
    worker.consume("log", "c", 0);
    fixture.block("", "log");
    fixture.assert_reads(|| worker.publish(1, "", "out", 0, NO_PROPERTIES, b"result"));
}

#[test]
fn a_stomp_send_that_declares_its_queue_does_not_wait_for_unread_deliveries() {
    let mut fixture = UnreadOutput::start();
    let mut worker = Stomp::connect(&fixture.gateway);
    worker.call("SUBSCRIBE", &[("id", "s"), ("destination", "/amq/queue/in"), ("ack", "client")], b"");
    fixture.block("", "in");
    worker.send("SEND", &[("destination", "/queue/new"), ("x-max-length", "5")], b"first");
    fixture.assert_reads(|| worker.send("SEND", &[("destination", "/amq/queue/out")], b"result"));
}

#[test]
fn an_mqtt_client_is_read_while_its_deliveries_and_acknowledgements_are_unread() {
    let mut fixture = UnreadOutput::start();
    let mut worker = v3("worker").open(&fixture.gateway);
    worker.subscribe("events", 1);
    fixture.block("amq.topic", "events");
    fixture.assert_reads(|| worker.send(&message("out", "result")));
}

#[test]
fn a_websocket_client_is_read_while_its_events_are_unread() {
    let mut fixture = UnreadOutput::start();
    let mut worker = Ws::connect(&fixture.gateway.address("http"));
    worker.subscribe("s", "events");
    fixture.block("amq.topic", "events");
    let mut id = 0;
    fixture.assert_reads(|| {
        id += 1;
        let event =
            json!({"specversion": "1.0", "id": id.to_string(), "source": "/worker", "type": "result"});
        worker.send(json!({"op": "publish", "topic": "out", "event": event}));
    });
}
