//! Routes, moves and deduplication follow the rules for removal.

mod dedup;
mod jobs;
mod messages;
mod relays;

use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

/// Sends `METHOD /path` to a listener, and returns the status and the reply. A null body is not sent.
fn call(gateway: &Gateway, listener: &str, route: &str, body: &Value) -> (u16, Value) {
    let (method, path) = route.split_once(' ').expect("a method and a path");
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let response = http::request(&gateway.address(listener), method, path, &[], text.as_bytes());
    (response.status, serde_json::from_str(&response.text()).unwrap_or_default())
}

/// Makes a request of the admin API, which must succeed.
fn admin(gateway: &Gateway, route: &str, body: Value) -> Value {
    let (status, reply) = call(gateway, "http", &route.replacen(' ', " /admin/v1", 1), &body);
    assert!(status < 300, "{route}: {reply}");
    reply
}

fn get(gateway: &Gateway, path: &str) -> Value {
    admin(gateway, &format!("GET {path}"), Value::Null)
}

fn add_route(gateway: &Gateway, from: &str, to: &str) {
    admin(gateway, "POST /routes", json!({"from": from, "to": to}));
}

fn wait_for_ready(gateway: &Gateway, queue: &str, count: u64) {
    wait_until(&format!("{count} messages in {queue}"), || {
        (get(gateway, &format!("/queues/{queue}"))["ready"] == count).then_some(())
    });
}
