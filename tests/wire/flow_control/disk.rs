//! Flow control on a low, full or failing disk. Publishers are blocked with their protocol's signal and
//! resume automatically, consumers keep draining, and no confirmed message is lost.

use std::fs;
use std::path::PathBuf;

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, map};
use harness::eventmesh::{EventMesh, Generation, mesh_message};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

/// Starts a server with a fault that is active while the returned file exists.
fn with_fault(fault: &str, config: &str) -> (Gateway, tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("switch");
    let faults = format!("{fault}={}", fault_file.display());
    let options = Options::default().env("FRAMEGATE_FAULTS", &faults).config(config);
    (Gateway::start_with(options), dir, fault_file)
}

fn connect_messagex(gateway: &Gateway) -> MessageX {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": "guest", "password": "guest", "returnEvents": true}));
    client
}

fn event(n: u64) -> Value {
    json!({"specversion": "1.0", "id": format!("e{n}"), "source": "/t", "type": "t", "data": n})
}

fn wait_until_blocked(gateway: &Gateway, blocked: bool) {
    wait_until("the low-disk state to change", || {
        (gateway.metric("framegate_held_disk_low") == f64::from(blocked)).then_some(())
    });
}

fn amqp_publish(client: &mut Amqp, body: &[u8]) {
    client.publish(1, "", "q", 0, PERSISTENT, body);
}

/// Connects an AMQP client in confirm mode.
fn amqp_with_confirms(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client
}

#[test]
fn low_disk_space_blocks_publishers_but_not_consumers() {
    let (gateway, _dir, fault_file) = with_fault("low-when", "[limits]\nlook_every_ms = 10\n");
    let mut client = connect_messagex(&gateway);
    let mut amqp = amqp_with_confirms(&gateway);
    let mut ws = Ws::connect(&gateway.address("http"));
    client.declare("q");
    for n in 0..4 {
        client.publish("q", &json!(n));
    }
    amqp_publish(&mut amqp, b"4");
    amqp.expect_method(BASIC_ACK);
    fs::write(&fault_file, "").expect("enable fault");
    assert_eq!(client.event()["event"], "CONNECTION_BLOCKED");
    assert!(
        amqp.expect_method(CONNECTION_BLOCKED).text_at(0).starts_with("low on "),
        "connection.blocked includes the reason"
    );
    wait_until_blocked(&gateway, true);
    // New publishes wait. A connection that has not published before is notified on its first publish.
    let waiting = client
        .try_send("PUBLISH", json!({"routingKey": "q", "body": "held", "persistent": true}))
        .expect("send");
    amqp_publish(&mut amqp, b"held too");
    ws.send(json!({"op": "publish", "topic": "t", "event": event(1)}));
    assert_eq!(ws.message()["code"], "blocked");
    let refused = http::publish(&gateway.address("http"), "t", &event(2));
    assert_eq!((refused.status, refused.json()["code"].as_str()), (503, Some("held")), "{}", refused.text());
    assert!(refused.header("retry-after").is_some() && refused.json()["retryable"] == true);
    let mut new_publisher = amqp_with_confirms(&gateway);
    amqp_publish(&mut new_publisher, b"new publisher");
    new_publisher.expect_method(CONNECTION_BLOCKED);
    // Other operations are unaffected.
    let mut worker = connect_messagex(&gateway);
    worker.declare("another");
    worker.consume("q", 10);
    for n in 0..5 {
        let delivery = worker.delivery();
        assert_eq!(delivery["body"].to_string().trim_matches('"'), n.to_string());
        worker.ack(&delivery);
    }
    assert!(gateway.log().contains("free disk space, let consumers drain queues"), "{}", gateway.log());
    assert!(gateway.log().contains("the size limit of the NATS stream"));
    fs::remove_file(&fault_file).expect("disable fault");
    assert_eq!(client.event()["event"], "CONNECTION_UNBLOCKED");
    assert!(client.try_response(&waiting).expect("connection stays open").is_ok());
    for client in [&mut amqp, &mut new_publisher] {
        client.expect_method(CONNECTION_UNBLOCKED);
        client.expect_method(BASIC_ACK);
    }
    assert_eq!(ws.message()["code"], "unblocked");
    gateway.http().publish("t", &event(2));
    wait_until_blocked(&gateway, false);
    assert_eq!(gateway.metric("framegate_holds_total"), 1.0);
    let mut received: Vec<String> =
        (0..3).map(|_| worker.delivery()["body"].to_string().trim_matches('"').to_owned()).collect();
    received.sort();
    assert_eq!(received, ["held", "held too", "new publisher"], "each blocked publish is stored once");
}

#[test]
fn low_disk_space_rejects_bunqueue_and_eventmesh_publishes_but_allows_acks() {
    let (gateway, _dir, fault_file) = with_fault("low-when", "[limits]\nlook_every_ms = 10\n");
    let mut jobs = Bunqueue::connect(&gateway.address("bunqueue"));
    let job = || [("queue", "work".into()), ("data", map([("n", 1.into())]))];
    jobs.ok("PUSH", job());
    let address = gateway.address("eventmesh");
    let mut member = EventMesh::hello(&address, Generation::B, "sub", "readers");
    member.listen("t", "CLUSTERING", "ASYNC");
    let mut publisher = EventMesh::hello(&address, Generation::B, "pub", "writers");
    let message = mesh_message("t", "hello");
    publisher.publish(&message);
    fs::write(&fault_file, "").expect("enable fault");
    wait_until_blocked(&gateway, true);

    assert_eq!(jobs.fails("PUSH", job()), "publishers are held: disk space is low");
    let refused = publisher.call("ASYNC_MESSAGE_TO_SERVER", &message);
    let expected = "Tps overload, global flow control: disk space is low";
    assert_eq!((refused.code(), refused.desc()), (1, expected));
    assert_eq!(publisher.call("HEARTBEAT_REQUEST", &Value::Null).code(), 0, "the connection is still served");
    let pulled = jobs.ok("PULL", [("queue", "work".into())]);
    jobs.ok("ACK", [("id", pulled.get("job").get("id").clone())]);
    let push = member.push();
    member.ack(&push);

    fs::remove_file(&fault_file).expect("disable fault");
    wait_until_blocked(&gateway, false);
    jobs.ok("PUSH", job());
    publisher.publish(&message);
    assert_eq!(member.push().body["body"], "hello");
}

/// Sends 38 MiB through a store that is limited to 12 MiB.
#[test]
fn draining_a_full_disk_unblocks_publishers() {
    const MESSAGES: u64 = 600;
    const QUOTA: u64 = 12 << 20;
    let config = "[limits]\nlook_every_ms = 20\ndisk_free_min_bytes = 4194304\nadmission_bytes_max = 524288\n\
                  snapshot_every_ms = 200\n[storage]\nsegment_bytes = 1048576\n";
    let options = Options::default().env("FRAMEGATE_FAULTS", &format!("quota={QUOTA}")).config(config);
    let gateway = Gateway::start_with(options);
    let mut setup = connect_messagex(&gateway);
    setup.declare("q");
    let address = gateway.address("messagex");
    let publisher = std::thread::spawn(move || {
        let mut client = MessageX::connect(&address);
        let padding = "x".repeat(64 * 1024);
        for n in 0..MESSAGES {
            client.publish("q", &json!(format!("{n} {padding}")));
        }
    });
    wait_until_blocked(&gateway, true);
    let mut amqp = amqp_with_confirms(&gateway);
    amqp_publish(&mut amqp, b"held");
    amqp.expect_method(CONNECTION_BLOCKED);
    let mut worker = connect_messagex(&gateway);
    worker.consume("q", 20);
    let mut next = 0;
    let mut has_amqp_message = false;
    while next < MESSAGES || !has_amqp_message {
        let delivery = worker.delivery();
        let body = delivery["body"].as_str().expect("a string");
        if body == "held" {
            has_amqp_message = true;
        } else {
            assert!(body.starts_with(&format!("{next} ")), "{}: expected message {next}", &body[..10]);
            next += 1;
        }
        worker.ack(&delivery);
    }
    publisher.join().expect("publisher thread panicked");
    // Skip any further blocked and unblocked notifications.
    while amqp.method().id != BASIC_ACK {}
    wait_until_blocked(&gateway, false);
    assert!(gateway.metric("framegate_storage_disk_bytes") <= QUOTA as f64);
    assert_eq!(gateway.metric("framegate_held_disk_full"), 0.0);
}

#[test]
fn write_failure_stops_confirms_exits_with_70_and_recovers() {
    let (mut gateway, _dir, fault_file) = with_fault("fail-write-when", "");
    let mut client = connect_messagex(&gateway);
    client.declare("q");
    client.publish("q", &json!("before"));
    let mut waiting: Vec<MessageX> = (0..8).map(|_| connect_messagex(&gateway)).collect();
    fs::write(&fault_file, "").expect("enable fault");
    let payload = json!({"routingKey": "q", "body": "after", "persistent": true});
    let ids: Vec<_> =
        waiting.iter_mut().map(|publisher| publisher.try_send("PUBLISH", payload.clone())).collect();
    for (client, id) in waiting.iter_mut().zip(ids) {
        // An earlier publish may already have stopped the server.
        let Ok(id) = id else { continue };
        assert!(!matches!(client.try_response(&id), Ok(Ok(_))), "no confirm after a failed write");
    }
    assert_eq!(gateway.wait().code(), Some(70), "{}", gateway.log());
    let log = gateway.log();
    for expected in ["seg-", "errno 5", "check the disk"] {
        assert!(log.contains(expected), "{expected} is not in: {log}");
    }
    fs::remove_file(&fault_file).expect("disable fault");
    let gateway = gateway.kill_and_restart_with(Options::default());
    let mut client = connect_messagex(&gateway);
    assert_eq!(client.get("q").expect("recovered message")["body"], "before");
}

#[test]
fn shutdown_rejects_blocked_publishes_and_keeps_confirmed_ones() {
    let (mut gateway, _dir, fault_file) = with_fault("low-when", "[limits]\nlook_every_ms = 10\n");
    let mut client = connect_messagex(&gateway);
    client.declare("q");
    client.publish("q", &json!("kept"));
    fs::write(&fault_file, "").expect("enable fault");
    wait_until_blocked(&gateway, true);
    let id = client
        .try_send("PUBLISH", json!({"routingKey": "q", "body": "held", "persistent": true}))
        .expect("send");
    gateway.terminate();
    assert!(!matches!(client.try_response(&id), Ok(Ok(_))), "the blocked publish must not be confirmed");
    assert_eq!(gateway.wait().code(), Some(0), "{}", gateway.log());
    fs::remove_file(&fault_file).expect("disable fault");
    let gateway = gateway.kill_and_restart();
    let mut client = connect_messagex(&gateway);
    assert_eq!(client.get("q").expect("recovered message")["body"], "kept");
    assert!(client.get("q").is_none(), "the blocked publish must not be stored");
}
