//! A handover, or the stop of any gateway, costs consumers no message.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use harness::amqp_spec::PERSISTENT;
use harness::bunqueue::{Bunqueue, map};
use harness::interrupted::{Holder, SlowReaders};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::{Gateway, http, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::gateways::{hand_over, options, wait_for_owner};
use crate::nats::Nats;

const CONFIG: &str = "shutdown.grace_ms = 60000\n";
const ACK: &[u8] = br#"{"outcome":"ack"}"#;

/// Starts the owner `g0`, the standby `g1` and an edge.
fn cluster(nats: &Nats) -> [Gateway; 3] {
    let [owner, standby, edge] =
        ["g0", "g1", "e0"].map(|node| with_optional_listeners(options(nats, node, CONFIG)));
    [owner, standby, edge.env("FRAMEGATE_CLUSTER__EDGE", "true")].map(Gateway::start_with)
}

/// Hands the shard over while the gateway at `index` has consumers.
fn check_handover(index: usize) {
    let nats = Nats::single();
    let nodes = cluster(&nats);
    let holder = Holder::start(&nodes[index]);
    let readers = SlowReaders::start(&nodes[index], &nodes[0]);
    hand_over(&nodes[1], "0", "g1").expect("handed over");
    holder.finish();
    readers.finish().assert_rest_is_on(&nodes[1]);
    Holder::assert_messages_are_on(&nodes[1]);
}

#[test]
fn a_handover_loses_nothing_of_the_owners_consumers() {
    check_handover(0);
}

#[test]
fn a_handover_loses_nothing_of_the_successors_consumers() {
    check_handover(1);
}

#[test]
fn a_stopping_owner_loses_nothing_of_an_edges_consumers() {
    let nats = Nats::single();
    let [mut owner, standby, edge] = cluster(&nats);
    let holder = Holder::start(&edge);
    let readers = SlowReaders::start(&edge, &owner);
    owner.terminate();
    holder.finish();
    wait_for_owner(&standby, 0, "g1");
    readers.finish().assert_rest_is_on(&standby);
    Holder::assert_messages_are_on(&standby);
    assert!(owner.wait().success(), "{}", owner.log());
}

#[test]
fn a_stopping_edge_loses_nothing_of_its_consumers() {
    let nats = Nats::single();
    let [owner, _standby, mut edge] = cluster(&nats);
    let holder = Holder::start(&edge);
    let readers = SlowReaders::start(&edge, &owner);
    edge.terminate();
    holder.finish();
    let received = readers.finish();
    assert!(edge.wait().success(), "{}", edge.log());
    received.assert_rest_is_on(&owner);
    Holder::assert_messages_are_on(&owner);
}

#[test]
fn a_stopping_edge_waits_for_requests_whose_acks_are_not_yet_stored() {
    let nats = Nats::single();
    let owner = Gateway::start_with(options(&nats, "g0", CONFIG));
    let mut edge = Gateway::start_with(options(&nats, "e0", CONFIG).env("FRAMEGATE_CLUSTER__EDGE", "true"));
    let mut publisher = MessageX::connect(&owner.address("messagex"));
    for queue in ["a", "b", "empty"] {
        publisher.declare(queue);
    }
    for queue in ["a", "b"] {
        publisher.publish(queue, &json!("payload"));
    }
    let send = |method: &'static str, path: &'static str| {
        let address = edge.address("http");
        let body = if method == "POST" { ACK } else { &[] };
        thread::spawn(move || http::Client::new(&address).send_bytes(&format!("{method} {path}"), body))
    };
    let waiting = send("GET", "/v1/queues/empty/events?ack=auto&wait=300");
    let list = || owner.admin().fetch("/connections").text();
    wait_until("the waiting poll", || list().contains("cloudevents").then_some(()));
    let pid = Pid::from_raw(nats.pid(0).try_into().expect("a pid"));
    kill(pid, Signal::SIGSTOP).expect("a signal");
    harness::wait::wait_until_stopped(nats.pid(0));
    let removals = [send("GET", "/v1/queues/a/events?ack=auto"), send("POST", "/admin/v1/queues/b/get")];
    wait_until("the acks", || (owner.metric("framegate_acked_total") >= 2.0).then_some(()));

    edge.terminate();
    // A stopping gateway cuts off other requests after 1.5 s.
    let cut_at = Instant::now() + Duration::from_millis(1700);
    wait_until("the end of other requests", || (Instant::now() > cut_at).then_some(()));
    kill(pid, Signal::SIGCONT).expect("a signal");

    for removal in removals {
        let response = removal.join().expect("a response");
        assert!(response.text().contains("payload"), "{}", response.text());
    }
    assert_eq!(waiting.join().expect("a response").text(), "[]");
    assert!(edge.wait().success(), "{}", edge.log());
}

#[test]
fn a_stopping_owner_delivers_a_large_get_through_an_edge() {
    const BYTES: usize = 12_000_000;
    let nats = Nats::single();
    let [owner, _standby, edge] = cluster(&nats);
    let mut publisher = Amqp::connect(&owner.address("amqp"));
    MessageX::connect(&owner.address("messagex")).declare("q");
    publisher.publish(1, "", "q", 0, PERSISTENT, &vec![255; BYTES]);
    let address = edge.address("http");
    let queue = || http::Client::new(&address).admin().fetch("/queues/q").json();
    wait_until("the message", || (queue()["ready"] == 1).then_some(()));
    let get =
        thread::spawn(move || http::Client::new(&address).admin().send_bytes("POST /queues/q/get", ACK));
    wait_until("the ack", || (owner.metric("framegate_acked_total") >= 1.0).then_some(()));
    owner.terminate();
    let response = get.join().expect("a response");
    assert!(response.body.len() > BYTES, "{}", response.text());
}

#[test]
fn a_stopping_edge_waits_for_deliveries_whose_acks_are_not_yet_stored() {
    let nats = Nats::single();
    let [owner, edge] = ["g0", "e0"].map(|node| with_optional_listeners(options(&nats, node, CONFIG)));
    let owner = Gateway::start_with(owner);
    let mut edge = Gateway::start_with(edge.env("FRAMEGATE_CLUSTER__EDGE", "true"));
    MessageX::connect(&owner.address("messagex")).declare("a");
    let subscribe = "SUBSCRIBE\nid:1\ndestination:/amq/queue/a\n\n\0";
    let mut consumer = TcpStream::connect(edge.address("stomp")).expect("a connection");
    consumer.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    write!(consumer, "CONNECT\naccept-version:1.2\nhost:/\n\n\0{subscribe}").expect("a write");
    wait_until("the consumer", || (owner.metric("framegate_queue_consumers") > 0.0).then_some(()));
    let pid = Pid::from_raw(nats.pid(0).try_into().expect("a pid"));
    kill(pid, Signal::SIGSTOP).expect("a signal");
    harness::wait::wait_until_stopped(nats.pid(0));
    consumer.write_all(b"SEND\ndestination:/amq/queue/a\npersistent:true\n\npayload\0").expect("a write");
    wait_until("the ack", || (owner.metric("framegate_acked_total") >= 1.0).then_some(()));

    edge.terminate();
    // The stall outlasts the 5 s for which an ordinary close waits.
    let resume_at = Instant::now() + Duration::from_secs(7);
    wait_until("the end of the stall", || (Instant::now() > resume_at).then_some(()));
    kill(pid, Signal::SIGCONT).expect("a signal");

    let mut received = String::new();
    consumer.read_to_string(&mut received).expect("the last frames");
    assert!(received.contains("payload"), "{received}");
    drop(consumer);
    assert!(edge.wait().success(), "{}", edge.log());
}

#[test]
fn a_killed_edge_loses_no_event_of_a_stream() {
    let nats = Nats::single();
    let [owner, _standby, mut edge] = cluster(&nats);
    let readers = SlowReaders::start(&edge, &owner);
    assert!(owner.metric("framegate_queue_consumers") > 0.0);
    edge.kill();
    let received = readers.finish_streams();
    wait_until("the requeue", || (owner.metric("framegate_queue_consumers") == 0.0).then_some(()));
    received.assert_rest_is_on(&owner);
}

#[test]
fn a_worker_keeps_its_job_when_its_edge_stops() {
    let nats = Nats::single();
    let [owner, _standby, mut edge] = cluster(&nats);
    let mut worker = Bunqueue::connect(&edge.address("bunqueue"));
    let id = worker.ok("PUSH", [("queue", "q".into()), ("data", map([]))]).get("id").clone();
    let pulled =
        worker.ok("PULL", [("queue", "q".into()), ("owner", "w".into()), ("lockTtl", 600_000.into())]);
    edge.terminate();
    assert!(edge.wait().success(), "{}", edge.log());
    let mut worker = Bunqueue::connect(&owner.address("bunqueue"));
    assert_eq!(worker.ok("GetState", [("id", id.clone())]).get("state").text(), "active");
    worker.ok("ACK", [("id", id), ("token", pulled.get("token").clone())]);
}

/// Stalls NATS, and returns a worker on `gateway` that awaits the reply to its pull of the job `a`.
fn pull_during_a_stall(nats: &Nats, owner: &Gateway, gateway: &Gateway) -> Bunqueue {
    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    worker.ok(
        "PUSH",
        [("queue", "q".into()), ("data", map([])), ("jobId", "a".into()), ("maxAttempts", 1.into())],
    );
    kill(Pid::from_raw(nats.pid(0).try_into().expect("a pid")), Signal::SIGSTOP).expect("a signal");
    harness::wait::wait_until_stopped(nats.pid(0));
    worker.send("PULL", map([("queue", "q".into()), ("owner", "w".into()), ("lockTtl", 600_000.into())]));
    wait_until("the pull", || (owner.metric("framegate_delivered_total") >= 1.0).then_some(()));
    worker
}

fn resume(nats: &Nats) {
    kill(Pid::from_raw(nats.pid(0).try_into().expect("a pid")), Signal::SIGCONT).expect("a signal");
}

fn assert_job_is_unused(owner: &Gateway) {
    let mut worker = Bunqueue::connect(&owner.address("bunqueue"));
    let pulled = worker.ok("PULL", [("queue", "q".into()), ("timeout", 10_000.into())]);
    assert_eq!(pulled.get("job").get("id").text(), "a");
}

#[test]
fn an_unanswered_pull_uses_no_attempt_when_its_edge_stops() {
    let nats = Nats::single();
    let [owner, _standby, mut edge] = cluster(&nats);
    let mut worker = pull_during_a_stall(&nats, &owner, &edge);
    edge.terminate();
    assert!(worker.try_next_reply().is_err(), "the connection ends without a reply");
    resume(&nats);
    assert!(edge.wait().success(), "{}", edge.log());
    assert_job_is_unused(&owner);
}

#[test]
fn an_unanswered_pull_uses_no_attempt_when_its_owner_stops() {
    let nats = Nats::single();
    let [mut owner, standby, _edge] = cluster(&nats);
    let mut worker = pull_during_a_stall(&nats, &owner, &owner);
    owner.terminate();
    assert!(worker.try_next_reply().is_err(), "the connection ends without a reply");
    resume(&nats);
    assert!(owner.wait().success(), "{}", owner.log());
    wait_for_owner(&standby, 0, "g1");
    assert_job_is_unused(&standby);
}
