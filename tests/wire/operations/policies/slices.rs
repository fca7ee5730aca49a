//! A policy whose pattern is matched in slices applies to every queue once it is answered, and after a kill.

use harness::{Gateway, Options, http};
use serde_json::{Value, json};

/// Sends a request to RabbitMQ's API that must succeed, and returns the response body.
#[track_caller]
fn call(gateway: &Gateway, method: &str, path: &str, body: &Value) -> Value {
    let headers = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q="), ("Content-Type", "application/json")];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = http::request(&gateway.address("amqp-http"), method, path, &headers, body.as_bytes());
    assert!(response.status < 300, "{method} {path}: {} {}", response.status, response.text());
    serde_json::from_slice(&response.body).unwrap_or_default()
}

#[track_caller]
fn assert_policy_covers_only_dlqs(gateway: &Gateway, count: usize) {
    let queues = call(gateway, "GET", "/api/queues/%2F", &Value::Null);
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
            call(&gateway, "PUT", &path, &json!({"durable": true}));
        }
    };
    (0..10).for_each(declare);
    let policy = json!({"pattern": r"^(\w+[.-]?)+(?<!tmp)\.dlq$", "definition": {"max-length": 5}});
    call(&gateway, "PUT", "/api/policies/%2F/dlq", &policy);
    assert_policy_covers_only_dlqs(&gateway, 30);
    declare(10);
    assert_policy_covers_only_dlqs(&gateway, 33);
    assert_policy_covers_only_dlqs(&gateway.kill_and_restart(), 33);
}
