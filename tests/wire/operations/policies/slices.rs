//! A policy whose pattern is matched in slices applies to every queue once it is answered, and after a kill.

use harness::{Gateway, Options};
use serde_json::json;

#[track_caller]
fn assert_policy_covers_only_dlqs(gateway: &Gateway, count: usize) {
    let queues = gateway.rabbitmq().get("/queues/%2F");
    let queues = queues.as_array().expect("a list");
    assert_eq!(queues.len(), count);
    for queue in queues {
        let is_dlq = queue["name"].as_str().is_some_and(|name| name.ends_with("1.dlq"));
        assert_eq!(queue["policy"] == "dlq", is_dlq, "{queue}");
    }
}

#[test]
fn a_backtracking_policy_is_in_force_when_answered_and_after_a_kill() {
    let gateway = Gateway::start_with(Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'"));
    let declare = |customer: usize| {
        for suffix in ["1.dlq", "tmp.dlq", "retry"] {
            let path = format!("/api/queues/%2F/customer-{customer}.{suffix}");
            gateway.http_on("amqp-http").password("guest", "guest").put(&path, json!({"durable": true}));
        }
    };
    (0..10).for_each(declare);
    let policy = json!({"pattern": r"^(\w+[.-]?)+(?<!tmp)\.dlq$", "definition": {"max-length": 5}});
    gateway.rabbitmq().ok("PUT /policies/%2F/dlq", &policy);
    assert_policy_covers_only_dlqs(&gateway, 30);
    declare(10);
    assert_policy_covers_only_dlqs(&gateway, 33);
    assert_policy_covers_only_dlqs(&gateway.kill_and_restart(), 33);
}
