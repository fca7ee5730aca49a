//! Queue arguments, the selection of policies, and the defaults of an import.

mod import;
mod policies;

use harness::http::{self, Response};
use harness::peers::amqp::Amqp;
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn start() -> Gateway {
    Gateway::start_with(Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'"))
}

fn amqp(gateway: &Gateway) -> Amqp {
    Amqp::connect(&gateway.address("amqp"))
}

/// Sends `METHOD path` as `guest`, to RabbitMQ's API if the path starts with `/api/`.
fn send(gateway: &Gateway, route: &str, body: &Value) -> Response {
    let (method, path) = route.split_once(' ').expect("a method and a path");
    let listener = if path.starts_with("/api/") { "amqp-http" } else { "http" };
    let headers = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q="), ("Content-Type", "application/json")];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http::request(&gateway.address(listener), method, path, &headers, body.as_bytes())
}

/// Sends a request that must succeed, and returns the response body.
#[track_caller]
fn call(gateway: &Gateway, route: &str, body: &Value) -> Value {
    let response = send(gateway, route, body);
    assert!(response.status < 300, "{route} {body}: {} {}", response.status, response.text());
    serde_json::from_slice(&response.body).unwrap_or_default()
}

#[track_caller]
fn queue(gateway: &Gateway, name: &str) -> Value {
    call(gateway, &format!("GET /api/queues/%2F/{name}"), &Value::Null)
}

#[track_caller]
fn put_queue(gateway: &Gateway, name: &str, arguments: &Value) {
    call(gateway, &format!("PUT /api/queues/%2F/{name}"), &json!({"durable": true, "arguments": arguments}));
}

/// Publishes a persistent message, which must be routed.
#[track_caller]
fn publish(gateway: &Gateway, exchange: &str, key: &str) {
    let message = json!({"routing_key": key, "payload": "x", "properties": {"delivery_mode": 2}});
    assert_eq!(
        call(gateway, &format!("POST /api/exchanges/%2F/{exchange}/publish"), &message)["routed"],
        true
    );
}
