//! What a routed or moved message keeps, and which messages a replay moves.

use harness::gateway::run;
use harness::peers::amqp::Amqp;
use harness::receiver::Receiver;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::add_route;
use crate::webhooks::subscriptions as webhooks;

/// Declares a queue that dead-letters to `target`.
fn declare(gateway: &Gateway, name: &str, target: &str, mut members: Value) {
    members["name"] = json!(name);
    members["dead_letter_key"] = json!(target);
    members["dead_letter_exchange"] = json!("");
    gateway.admin().ok("POST /queues", &members);
}

fn messages(gateway: &Gateway, queue: &str) -> Vec<Value> {
    gateway.admin().get(&format!("/queues/{queue}/messages"))["messages"].as_array().expect("a list").clone()
}

fn bodies(gateway: &Gateway, queue: &str) -> Value {
    messages(gateway, queue).iter().map(|message| message["data"].clone()).collect()
}

#[test]
fn routed_message_keeps_the_publishers_expiry_but_not_that_of_its_source() {
    const HOUR_MS: u64 = 3_600_000;
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "declared", "message_ttl_ms": HOUR_MS}));
    gateway
        .admin()
        .put("/policies/ttl", json!({"pattern": "^policy$", "definition": {"message-ttl": HOUR_MS}}));
    for source in ["declared", "policy"] {
        let target = format!("{source}.out");
        add_route(&gateway, &format!("queue:{source}"), &format!("queue:{target}"));
        for ttl_ms in [None, Some(HOUR_MS / 2), Some(HOUR_MS * 2)] {
            let message =
                ttl_ms.map_or_else(|| json!({"data": "x"}), |ttl_ms| json!({"data": "x", "ttl_ms": ttl_ms}));
            gateway.admin().post(&format!("/queues/{source}/publish"), message);
        }
        gateway.admin().wait_for_ready(&target, 3);
        let ttl = |message: &Value| Some(message["expires_at_ms"].as_u64()? - message["time_ms"].as_u64()?);
        let ttls: Vec<_> = messages(&gateway, &target).iter().map(ttl).collect();
        assert_eq!(ttls, [None, Some(HOUR_MS / 2), Some(HOUR_MS * 2)], "{source}");
    }
}

#[test]
fn move_ends_a_dead_letter_cycle_across_a_restart() {
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "dead"}));
    declare(&gateway, "tasks", "dead", json!({"length_max": 1}));
    declare(&gateway, "retry", "tasks", json!({"length_max": 1}));
    gateway.admin().post("/queues/tasks/publish", json!({"data": "first", "persistent": true}));
    gateway.admin().post("/queues/tasks/publish", json!({"data": "second", "persistent": true}));
    gateway.admin().wait_for_ready("dead", 1);
    gateway.admin().post("/queues/tasks/purge", Value::Null);
    let history = messages(&gateway, "dead")[0]["deaths"].take();

    assert_eq!(gateway.admin().post("/queues/dead/move", json!({"target": "retry"}))["moved"], 1);
    let gateway = gateway.kill_and_restart();
    assert_eq!(messages(&gateway, "retry")[0]["deaths"], history);
    gateway.admin().post("/queues/retry/publish", json!({"data": "overflow", "persistent": true}));
    gateway.admin().wait_for_ready("tasks", 1);
    let returned =
        gateway.admin().post("/queues/tasks/get", json!({"outcome": "requeue"}))["messages"][0].take();
    let queues: Value =
        returned["deaths"].as_array().unwrap().iter().map(|death| death["queue"].clone()).collect();
    assert_eq!([&returned["data"], &queues], [&json!("first"), &json!(["retry", "tasks"])]);
}

#[test]
fn cycle_after_a_move_is_detected_again() {
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "dead"}));
    declare(&gateway, "first", "dead", json!({"message_ttl_ms": 1}));
    declare(&gateway, "ping", "pong", json!({"message_ttl_ms": 1}));
    // `pong` was created with default settings.
    gateway.admin().delete("/queues/pong");
    declare(&gateway, "pong", "ping", json!({"message_ttl_ms": 1}));
    gateway.admin().post("/queues/first/publish", json!({"data": "x", "persistent": true}));
    gateway.admin().wait_for_ready("dead", 1);
    gateway.admin().post("/queues/dead/move", json!({"target": "ping"}));
    let removed =
        |reason| gateway.metric(&format!("framegate_messages_removed_total{{reason=\"{reason}\"}}")) as u64;
    wait_until("the cycle to end", || (removed("dead_letter_cycle") == 1).then_some(()));
    assert_eq!(removed("dead_lettered"), 2);
}

#[test]
fn replay_moves_only_the_dead_letters_of_its_origin() {
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "dead"}));
    for queue in ["a", "b"] {
        declare(&gateway, queue, "dead", json!({}));
    }
    for (count, body) in (1..).zip(["a1", "b1", "a2", "b2", "a3", "b3"]) {
        gateway
            .admin()
            .post(&format!("/queues/{}/publish", &body[..1]), json!({"data": body, "persistent": true}));
        gateway.admin().post(&format!("/queues/{}/get", &body[..1]), json!({"outcome": "reject"}));
        gateway.admin().wait_for_ready("dead", count);
    }
    gateway.admin().post("/queues/dead/publish", json!({"data": "alive", "persistent": true}));

    let replay = |count| {
        gateway.admin().post("/queues/dead/move", json!({"target": "a", "origin": "a", "count": count}))
    };
    assert_eq!(replay(2), json!({"moved": 2, "remaining": 5, "stopped_by": null}));
    assert_eq!(replay(3), json!({"moved": 1, "remaining": 4, "stopped_by": null}));
    assert_eq!(replay(3), json!({"moved": 0, "remaining": 4, "stopped_by": null}));
    assert_eq!(bodies(&gateway, "a"), json!(["a1", "a2", "a3"]));
    assert_eq!(bodies(&gateway, "dead"), json!(["b1", "b2", "b3", "alive"]));

    let env = [("FRAMEGATE_URL", &*gateway.address("http"))];
    let (code, _, error) = run(&["move", "dead", "b", "--origin", "b"], &env, gateway.home());
    assert_eq!(code, Some(0), "{error}");
    assert_eq!(
        [bodies(&gateway, "b"), bodies(&gateway, "dead")],
        [json!(["b1", "b2", "b3"]), json!(["alive"])]
    );
}

#[test]
fn stored_routes_and_webhooks_leave_the_connections_and_pulls_to_clients() {
    const COUNT: u64 = 12;
    let gateway = webhooks::start();
    let receiver = Receiver::start();
    for number in 0..COUNT {
        add_route(&gateway, "topic:t", &format!("queue:q{number}"));
        webhooks::subscribe(&gateway, &receiver, "t", &json!({}));
    }
    let limits = "[limits]\nconnections_max = 10\nwaiters_max = 2\n";
    let gateway =
        gateway.kill_and_restart_with(Options::default().config(webhooks::ALLOW_LOOPBACK).config(limits));
    gateway.http().publish("t", &webhooks::event_with(json!({"id": "1"})));
    for number in 0..COUNT {
        gateway.admin().wait_for_ready(&format!("q{number}"), 1);
        assert_eq!(receiver.post().method, "POST");
    }
    let mut clients: Vec<_> = (0..6).map(|_| Amqp::connect(&gateway.address("amqp"))).collect();
    assert!(clients[5].get("q0").is_some());
}
