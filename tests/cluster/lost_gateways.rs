//! The failure of a consumer's gateway is not that consumer's disconnect.

use std::convert::identity;

use harness::amqp_spec::{AUTO_DELETE, DURABLE, PERSISTENT, QUEUE_DECLARE_OK};
use harness::peers::amqp::{Amqp, Field};
use harness::sharding::get;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::gateways::{options, with_short_lease};
use crate::nats::Nats;

const PROTOCOLS: [&str; 3] = ["amqp", "sse", "ws"];

fn start(nats: &Nats, adjust: fn(Options) -> Options) -> [Gateway; 2] {
    let edge = options(nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true");
    [options(nats, "g0", ""), edge].map(adjust).map(Gateway::start_with)
}

/// Returns the names of a durable auto-delete queue, and of a queue without retries.
fn queues(protocol: &str) -> [String; 2] {
    ["auto-delete", "limited"].map(|kind| format!("{kind}-{protocol}"))
}

/// Returns consumers on `edge`, which hold the only message of each queue.
fn hold_messages(owner: &Gateway, edge: &Gateway) -> (Amqp, [Sse; 2], Ws) {
    let mut publisher = Amqp::connect(&owner.address("amqp"));
    for protocol in PROTOCOLS {
        let limited = vec![("x-queue-type", Field::Text("quorum")), ("x-delivery-limit", Field::Int(0))];
        let declarations = [(DURABLE | AUTO_DELETE, vec![]), (DURABLE, limited)];
        for (queue, (flags, arguments)) in queues(protocol).iter().zip(declarations) {
            publisher.send_declare(1, queue, flags, &arguments);
            publisher.expect_method(QUEUE_DECLARE_OK);
            publisher.publish(1, "", queue, 0, PERSISTENT, b"held");
        }
    }
    let mut amqp = Amqp::connect(&edge.address("amqp"));
    for queue in queues("amqp") {
        amqp.consume(&queue, &queue, 0);
        amqp.delivery();
    }
    let streams = queues("sse").map(|queue| {
        let mut stream = Sse::open(&edge.address("http"), &format!("queue={queue}&ack=explicit"), &[]);
        stream.next_event();
        stream
    });
    let mut socket = Ws::connect(&edge.address("http"));
    for queue in queues("ws") {
        socket.send(json!({"op": "subscribe", "sub": queue, "queue": queue, "ack": "explicit"}));
        while socket.message()["op"] != "event" {}
    }
    (amqp, streams, socket)
}

/// Waits until all consumers are gone, and returns the queues that have lost their message.
fn lost_messages(owner: &Gateway) -> Vec<String> {
    wait_until("the end of the consumers", || {
        get(owner, "/admin/v1/consumers").json()["consumers"].as_array()?.is_empty().then_some(())
    });
    let is_lost = |queue: &String| {
        let response = get(owner, &format!("/v1/queues/{queue}/events"));
        response.status != 200 || response.json() == json!([])
    };
    PROTOCOLS.into_iter().flat_map(queues).filter(is_lost).collect()
}

fn check_edge_failure(signal: Signal, adjust: fn(Options) -> Options) {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, adjust);
    let _consumers = hold_messages(&owner, &edge);
    edge.signal(signal);
    assert_eq!(lost_messages(&owner), [""; 0]);
}

#[test]
fn a_killed_edge_deletes_no_queue_and_fails_no_delivery() {
    check_edge_failure(Signal::SIGKILL, identity);
}

#[test]
fn a_frozen_edge_deletes_no_queue_and_fails_no_delivery() {
    check_edge_failure(Signal::SIGSTOP, with_short_lease);
}

#[test]
fn a_link_that_the_edge_gives_up_deletes_no_queue_and_fails_no_delivery() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, with_short_lease);
    let (amqp, streams, mut socket) = hold_messages(&owner, &edge);
    owner.signal(Signal::SIGSTOP);
    while socket.receive().is_ok() {}
    owner.signal(Signal::SIGCONT);
    drop((amqp, streams));
    let lost = lost_messages(&owner);
    assert!(queues("ws").iter().all(|queue| !lost.contains(queue)), "{lost:?}");
}

#[test]
fn consumers_that_leave_a_healthy_edge_delete_queues_and_fail_deliveries() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, identity);
    drop(hold_messages(&owner, &edge));
    assert_eq!(lost_messages(&owner), PROTOCOLS.map(queues).concat());
}
