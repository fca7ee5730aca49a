//! Which policy applies to a queue whose type does not support one of its keys.

use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::{publish, put_queue, queue, start};

const TYPES: [&str; 3] = ["classic", "quorum", "stream"];

/// Starts a server with one queue of each type, named after it.
fn start_with_queues() -> Gateway {
    let gateway = start();
    TYPES.into_iter().for_each(|kind| put_queue(&gateway, kind, &json!({"x-queue-type": kind})));
    gateway
}

fn policy(priority: i32, definition: &Value) -> Value {
    json!({"pattern": "^(classic|quorum|stream)$", "apply-to": "queues", "priority": priority, "definition": definition})
}

fn selected(gateway: &Gateway, member: &str) -> Value {
    TYPES.into_iter().map(|name| queue(gateway, name)[member].clone()).collect()
}

#[test]
fn a_policy_with_a_key_of_another_queue_type_discards_nothing() {
    let mixed = policy(0, &json!({"max-length": 2, "delivery-limit": 5}));
    let mut entry = mixed.clone();
    entry["name"] = json!("p");
    for (route, body, member) in [
        ("amqp-http PUT /api/policies/%2F/p", &mixed, "policy"),
        ("amqp-http PUT /api/operator-policies/%2F/p", &mixed, "operator_policy"),
        ("amqp-http POST /api/definitions/%2F", &json!({"policies": [entry]}), "policy"),
        ("POST /admin/v1/definitions?vhost=%2F", &json!({"policies": [entry]}), "policy"),
    ] {
        let gateway = start_with_queues();
        for name in TYPES {
            (0..5).for_each(|_| publish(&gateway, "amq.default", name));
        }
        gateway.http().password("guest", "guest").ok(route, body);
        wait_until("the limit of the quorum queue", || {
            (queue(&gateway, "quorum")["messages"] == 2).then_some(())
        });
        let gateway = gateway.kill_and_restart();
        assert_eq!(selected(&gateway, member), json!([null, "p", null]), "{route}");
        wait_until("the same depths", || (selected(&gateway, "messages") == json!([5, 2, 5])).then_some(()));
    }
}

#[test]
fn a_skipped_policy_does_not_hide_the_next_one() {
    let gateway = start_with_queues();
    gateway.rabbitmq().put("/policies/%2F/low", policy(0, &json!({"max-length-bytes": 1000})));
    for (definition, expected) in [
        (json!({"delivery-limit": 5}), ["low", "high", "low"]),
        (json!({"dead-letter-strategy": "at-most-once"}), ["low", "high", "low"]),
        (json!({"target-group-size": 3}), ["low", "high", "low"]),
        (json!({"max-age": "1D"}), ["low", "low", "high"]),
        (json!({"queue-mode": "lazy"}), ["high", "low", "low"]),
        (json!({"ha-mode": "all", "message-ttl": 5}), ["high", "low", "low"]),
        (json!({"message-ttl": 5}), ["high", "high", "low"]),
        (json!({"max-age": "1D", "max-length": 1}), ["low", "low", "low"]),
        (json!({"queue-leader-locator": "balanced", "consumer-timeout": 5000}), ["high", "high", "high"]),
    ] {
        gateway.rabbitmq().put("/policies/%2F/high", policy(9, &definition));
        assert_eq!(selected(&gateway, "policy"), json!(expected), "{definition}");
    }
}

#[test]
fn a_rejected_message_follows_the_policy_below_a_skipped_one() {
    let gateway = start_with_queues();
    put_queue(&gateway, "dead", &json!({}));
    let target = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "dead"});
    gateway.rabbitmq().put("/policies/%2F/low", policy(0, &target));
    gateway.rabbitmq().put("/policies/%2F/high", policy(9, &json!({"delivery-limit": 5})));
    publish(&gateway, "amq.default", "classic");
    gateway.rabbitmq().post("/queues/%2F/classic/get", json!({"ackmode": "reject_requeue_false"}));
    wait_until("the dead letter", || (queue(&gateway, "dead")["messages"] == 1).then_some(()));
}

#[test]
fn a_policy_of_the_admin_api_matches_whatever_its_keys() {
    let gateway = start_with_queues();
    let mixed = policy(0, &json!({"max-length": 2, "delivery-limit": 5}));
    gateway.rabbitmq().ok("PUT /policies/%2F/p", &mixed);
    let mut native = mixed.clone();
    native["apply_to"] =
        native.as_object_mut().and_then(|members| members.remove("apply-to")).expect("a kind");
    gateway.admin().password("guest", "guest").put("/policies/p", native);
    let gateway = gateway.kill_and_restart();
    assert_eq!(selected(&gateway, "policy"), json!(["p", "p", "p"]));
    gateway.rabbitmq().ok("PUT /policies/%2F/p", &mixed);
    assert_eq!(selected(&gateway, "policy"), json!([null, "p", null]));
}
