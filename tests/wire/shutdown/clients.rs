//! Graceful shutdown notifies clients and preserves confirmed messages. A disk failure exits with an error.

use std::fs;

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::json;

#[test]
fn graceful_shutdown_notifies_clients_and_keeps_confirmed_messages() {
    let mut gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    client.publish("q", &json!("kept"));
    let mut sse = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let mut ws = Ws::connect(&gateway.address("http"));
    ws.subscribe("s", "t");
    gateway.terminate();
    assert_eq!(client.event()["event"], "SERVER_SHUTDOWN");
    assert_eq!(ws.message()["code"], "draining");
    assert_eq!(ws.receive().expect_err("expected a close frame"), 1001);
    while let Some(event) = sse.try_next().expect("ends cleanly") {
        assert_eq!(event.name, "framegate");
    }
    assert_eq!(gateway.wait().code(), Some(0), "{}", gateway.log());
    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.get("q").expect("recovered message")["body"], "kept");
}

#[test]
fn sync_failure_stops_confirms_and_exits_with_70() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("failing");
    let faults = format!("fail-sync-when={}", fault_file.display());
    let mut gateway = Gateway::start_with(Options::default().env("FRAMEGATE_FAULTS", &faults));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    client.publish("q", &json!("before"));
    fs::write(&fault_file, "").expect("enable fault");
    let id = client
        .try_send("PUBLISH", json!({"routingKey": "q", "body": "after", "persistent": true}))
        .expect("send");
    assert!(!matches!(client.try_response(&id), Ok(Ok(_))), "no confirm after a failed sync");
    assert_eq!(gateway.wait().code(), Some(70), "{}", gateway.log());
    assert!(gateway.log().contains("seg-"), "the log names the file: {}", gateway.log());
    fs::remove_file(&fault_file).expect("disable fault");
    let gateway = gateway.kill_and_restart_with(Options::default());
    let mut client = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.get("q").expect("recovered message")["body"], "before");
}

#[test]
fn full_disk_blocks_publishers_until_space_is_freed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let fault_file = dir.path().join("full");
    let faults = format!("full-when={}", fault_file.display());
    let gateway = Gateway::start_with(Options::default().env("FRAMEGATE_FAULTS", &faults));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": "guest", "password": "guest", "returnEvents": true}));
    client.declare("q");
    client.publish("q", &json!(1));
    fs::write(&fault_file, "").expect("enable fault");
    let id =
        client.try_send("PUBLISH", json!({"routingKey": "q", "body": 2, "persistent": true})).expect("send");
    let mut other = MessageX::connect(&gateway.address("messagex"));
    other.consume("q", 10);
    let delivery = other.delivery();
    other.ack(&delivery);
    assert_eq!(client.event()["event"], "CONNECTION_BLOCKED");
    fs::remove_file(&fault_file).expect("disable fault");
    assert_eq!(client.event()["event"], "CONNECTION_UNBLOCKED");
    assert!(client.try_response(&id).expect("connection stays open").is_ok());
    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let mut recovered = client.get("q").expect("recovered message");
    if recovered["body"] == 1 {
        // Acks do not wait for a sync, so this one may have been lost.
        recovered = client.get("q").expect("recovered message");
    }
    assert_eq!(recovered["body"], 2);
}
