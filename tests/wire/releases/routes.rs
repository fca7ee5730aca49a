//! Every released HTTP route is still served, on the same listener and with the same method.

use harness::Gateway;
use serde_json::{Value, json};

use super::client::Client;
use super::recordings::{LATEST, assert_interface_kept, interface};

/// Returns the body for a route that is recorded without one. This must match
/// `tests/compat/record/interface.py`.
fn body_for(method: &str, path: &str) -> Value {
    match method {
        "PUT" if path.ends_with("card") => json!({"name": "x", "description": "x"}),
        // Send an invalid event, because a valid request would wait for a reply.
        _ if path.ends_with("/request") => json!({"specversion": "invalid"}),
        "POST" | "PUT" | "PATCH" => json!({}),
        _ => Value::Null,
    }
}

#[test]
fn released_routes_return_the_same_status() {
    let gateway =
        Gateway::start_with(LATEST.options().env("FRAMEGATE_LISTENERS__STOMP_WS__ADDR", "127.0.0.1:0"));
    let client = Client::connect(&gateway);
    let mut differences = Vec::new();
    for line in &interface("routes.txt") {
        let words: Vec<_> = line.splitn(5, ' ').collect();
        let [listener, method, path, expected, ..] = words[..] else { panic!("invalid line {line:?}") };
        let body = words.get(4).map_or_else(|| body_for(method, path), |body| body.parse().expect(line));
        let send = |path: &str| client.http(listener).open(&format!("{method} {path}"), &body);
        let error = |path: &str| send(path).finish().expect(line).text().replace(path, "");
        let status = send(path).status;
        if status.to_string() != expected {
            differences.push(format!("{line}: got {status}"));
        } else if status == 404 && error(path) == error(&format!("{path}/no/such/route")) {
            // The recorded 404 is for a missing object, which reads differently from a missing route.
            differences.push(format!("{line}: no such route"));
        }
    }
    assert_interface_kept("routes.txt", &differences);
}
