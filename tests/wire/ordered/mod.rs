//! Consumer groups and webhooks that keep the order of each `partitionkey`.

mod backlog;
mod members;
mod webhooks;
mod workload;

use harness::Gateway;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use self::workload::Workload;

/// Returns the event with the id `KEY-N`.
fn event(key: &str, n: u64) -> Value {
    json!({"specversion": "1.0", "id": format!("{key}-{n}"), "source": "/t", "type": "t", "partitionkey": key})
}

/// Polls the group `g` of the topic `t`.
fn poll(gateway: &Gateway, query: &str) -> Vec<Value> {
    serde_json::from_value(gateway.http().get(&format!("/v1/topics/t/events?group=g&{query}")))
        .expect("events")
}

fn ids(events: &[Value]) -> Vec<&str> {
    events.iter().map(|event| event["id"].as_str().expect("an id")).collect()
}

fn ack(gateway: &Gateway, events: &[Value]) {
    let acks: Vec<_> = events.iter().map(|event| &event["framegateackid"]).collect();
    assert_eq!(gateway.http().post("/v1/acks", json!({"acks": acks}))["settled"], events.len());
}

#[test]
fn a_thousand_keys_keep_their_order_through_failures_and_three_kills() {
    let mut gateway = Gateway::start();
    let workload = Workload::publish(&gateway, 1000);
    for _ in 0..3 {
        workload.work_until_interrupted(&[&gateway], || gateway.signal(Signal::SIGKILL));
        gateway = gateway.kill_and_restart();
    }
    workload.finish(&gateway, || gateway.signal(Signal::SIGKILL));
}
