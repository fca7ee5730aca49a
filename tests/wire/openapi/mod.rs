//! Checks that the OpenAPI documents match the served routes and have no dangling references.
//!
//! `tests/interop/openapi` checks the response schemas with generated requests.

mod refusals;
mod walk;

use std::collections::BTreeSet;

use harness::http::Response;
use harness::websocket::Ws;
use harness::{Gateway, http};
use serde_json::Value;

fn parse_document(response: &Response) -> Value {
    assert_eq!((response.status, response.header("content-type")), (200, Some("application/json")));
    response.json()
}

/// Collects every `$ref` within `value`.
fn collect_references<'a>(value: &'a Value, targets: &mut BTreeSet<&'a str>) {
    match value {
        Value::Object(members) => {
            targets.extend(members.get("$ref").and_then(Value::as_str));
            members.values().for_each(|member| collect_references(member, targets));
        }
        Value::Array(items) => items.iter().for_each(|item| collect_references(item, targets)),
        _ => {}
    }
}

pub(crate) fn check_references(document: &Value) {
    let mut targets = BTreeSet::new();
    collect_references(document, &mut targets);
    assert!(targets.len() > 5, "{targets:?}");
    for reference in targets {
        let pointer = reference.strip_prefix('#').unwrap_or_else(|| panic!("{reference} is external"));
        assert!(document.pointer(pointer).is_some(), "{reference} is dangling");
    }
}

#[test]
fn documented_methods_match_the_allow_header() {
    let gateway = Gateway::start();
    let document =
        parse_document(&http::request(&gateway.address("http"), "GET", "/v1/openapi.json", &[], b""));
    assert_eq!(document["openapi"], "3.1.0");
    check_references(&document);
    let paths = document["paths"].as_object().expect("paths");
    assert!(paths.len() > 15, "{} paths", paths.len());
    for (path, operations) in paths.iter().filter(|(path, _)| *path != "/v1/ws") {
        let described =
            operations.as_object().expect("operations").keys().map(|method| method.to_uppercase());
        let described: BTreeSet<String> = described.chain(["OPTIONS".to_owned()]).collect();
        let response =
            http::request(&gateway.address("http"), "OPTIONS", &path.replace(['{', '}'], ""), &[], b"");
        let allowed = response.header("allow").unwrap_or_else(|| panic!("{path}: {}", response.status));
        assert_eq!(allowed.split(", ").map(str::to_owned).collect::<BTreeSet<_>>(), described, "{path}");
    }
}

/// Returns whether `path` matches an OpenAPI path template.
fn matches_template(described: &str, path: &str) -> bool {
    let described: Vec<_> = described.split('/').collect();
    let path: Vec<_> = path.split('/').collect();
    described.len() == path.len()
        && described.iter().zip(path).all(|(segment, part)| segment.starts_with('{') || *segment == part)
}

/// Returns the exchanges recorded from the original bunqueue server.
fn recorded_exchanges() -> Vec<Value> {
    serde_json::from_str(include_str!("../../vectors/bunqueue/20-http.json")).expect("a list")
}

/// Returns the lower-case method and the path of a recorded request.
fn method_and_path(entry: &Value) -> (String, &str) {
    let text = |name: &str| entry["request"][name].as_str().expect("a string");
    (text("method").to_lowercase(), text("path").split('?').next().expect("a path"))
}

#[test]
fn recorded_bunqueue_responses_are_documented() {
    let gateway = Gateway::start();
    let document =
        parse_document(&http::request(&gateway.address("bunqueue-http"), "GET", "/openapi.json", &[], b""));
    assert_eq!(document["openapi"], "3.1.0");
    check_references(&document);
    let paths = document["paths"].as_object().expect("paths");
    for entry in recorded_exchanges() {
        let (method, path) = method_and_path(&entry);
        let operations = paths.iter().filter(|(described, _)| matches_template(described, path));
        let operation = operations.filter_map(|(_, operations)| operations.get(&method)).next();
        let is_served = method != "options" && entry["response_json"]["error"] != "Not found";
        assert_eq!(operation.is_some(), is_served, "{method} {path}");
        let documented = operation.map(|operation| &operation["responses"][entry["status"].to_string()]);
        assert!(
            documented.is_none_or(|response| !response.is_null()),
            "{method} {path}: {}",
            entry["status"]
        );
    }
}

#[test]
fn every_bunqueue_route_is_recorded_or_requested_here() {
    let gateway = Gateway::start();
    let address = gateway.address("bunqueue-http");
    let document = parse_document(&http::request(&address, "GET", "/openapi.json", &[], b""));
    let recorded = recorded_exchanges();
    let mut requested: Vec<_> = recorded.iter().map(method_and_path).collect();
    for (method, path, body) in [
        ("GET", "/openapi.json", ""),
        ("GET", "/events/queues/q", ""),
        ("POST", "/queues/q/jobs", r#"{"data": 1, "jobId": "j"}"#),
        ("GET", "/queues/q/jobs", ""),
        ("POST", "/jobs/j/move-to-delayed", r#"{"delay": 1000}"#),
    ] {
        let response = http::open(&address, method, path, &[], body.as_bytes()).expect(path);
        assert_eq!(response.status, 200, "{method} {path}");
        // An event stream has no end.
        if !path.starts_with("/events") {
            assert_ne!(response.finish().expect(path).json()["ok"], false, "{method} {path}");
        }
        requested.push((method.to_lowercase(), path));
    }
    for path in ["/ws", "/ws/queues/q"] {
        Ws::try_open(&address, path, "").expect(path);
        requested.push(("get".to_owned(), path));
    }
    let is_tested = |method: &str, path: &str| {
        requested.iter().any(|request| request.0 == method && matches_template(path, request.1))
    };
    let paths = document["paths"].as_object().expect("paths");
    let routes = paths.iter().flat_map(|(path, operations)| {
        operations.as_object().expect("operations").keys().map(move |method| (method, path))
    });
    let untested: Vec<_> = routes.filter(|(method, path)| !is_tested(method, path)).collect();
    assert!(untested.is_empty(), "untested routes: {untested:?}");
}

#[test]
fn invalid_parameters_are_rejected_on_every_route() {
    let gateway = Gateway::start();
    for (method, path) in [
        ("GET", "/v1/subscriptions?topic=a%0A"),
        ("GET", "/v1/topics/t/history?reverse=no"),
        ("GET", "/v1/sse?topic=t&errors=out"),
        ("POST", "/v1/events?topic=a.%2A"),
    ] {
        let event = br#"{"specversion": "1.0", "id": "1", "source": "/s", "type": "t", "subject": "good"}"#;
        let headers = [("Content-Type", "application/cloudevents+json")];
        let response = http::request(&gateway.address("http"), method, path, &headers, event);
        assert_eq!(response.status, 400, "{method} {path}: {}", response.text());
    }
}
