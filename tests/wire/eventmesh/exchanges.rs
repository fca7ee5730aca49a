//! Replays recorded EventMesh HTTP exchanges and compares the status, headers and JSON.

use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http};
use serde_json::{Value, json};

use crate::eventmesh::sessions::{Worker, open};

const EVENT: &str = r#"{"specversion":"1.0","id":"e1","source":"/x","type":"t","datacontenttype":"application/json","data":{"a":1}}"#;

struct Replay {
    gateway: Gateway,
    worker: Option<Worker>,
    /// The ID of the open streaming session.
    session: String,
    /// The ID of an unacknowledged delivery.
    delivery: String,
}

impl Replay {
    fn start() -> Self {
        let config = "[protocols.eventmesh]\nrate_limits = { limited = 0 }\n";
        let args = vec!["--listen".to_owned(), "eventmesh-admin=127.0.0.1:0".to_owned()];
        let gateway = Gateway::start_with(Options { args, ..Options::default() }.config(config));
        Self { gateway, worker: None, session: String::new(), delivery: String::new() }
    }

    fn subscribe_and_publish(&self) {
        self.gateway
            .http_on("eventmesh-http")
            .send_text(
                "POST /events/subscribe",
                r#"{"clientId":"c1","topic":"orders","mode":"LOAD_BALANCE"}"#,
            )
            .expect_success();
        self.gateway
            .http_on("eventmesh-http")
            .send_text("POST /events/publish?topic=orders", EVENT)
            .expect_success();
    }

    /// Brings the gateway into the state that an exchange needs.
    fn prepare(&mut self, name: &str) {
        match name {
            "poll_one" | "sse_event" | "ws_push" => self.subscribe_and_publish(),
            "ack_ok" => {
                self.subscribe_and_publish();
                let address = self.gateway.address("eventmesh-http");
                let polled = http::Client::new(&address).fetch("/events/poll?clientId=c1&max=1").json();
                self.delivery = polled[0]["deliveryId"].as_str().expect("a delivery").to_owned();
            }
            "session_stream_chunk" => {
                self.worker = Some(Worker::start(&self.gateway, "worker", json!({})));
                self.session = open(&self.gateway, "c1");
            }
            _ => {}
        }
    }

    fn expand(&self, text: &str) -> String {
        text.replace("<sid>", &self.session)
    }

    fn run(&mut self, exchange: &Value) {
        let name = exchange["name"].as_str().expect("a name");
        self.prepare(name);
        let request = &exchange["request"];
        let response = &exchange["response"];
        // Some of Apache EventMesh's storage backends have no lite topics.
        let without_lite = (name == "lite_not_supported").then(|| {
            let config = "[protocols.eventmesh]\nlite_topics = false\n";
            Gateway::start_with(Options::default().config(config))
        });
        let gateway = without_lite.as_ref().unwrap_or(&self.gateway);
        let port = if request["port"] == "admin" { "eventmesh-admin" } else { "eventmesh-http" };
        let address = gateway.address(port);
        if let Some(path) = request["websocket"].as_str() {
            let expected: Value =
                serde_json::from_str(response["text_frame"].as_str().expect("a frame")).expect("valid JSON");
            let mut socket = Ws::try_open(&address, path, "").expect("a socket");
            return assert_json_matches(name, &socket.message(), &expected);
        }
        let method = request["method"].as_str().expect("a method");
        let path = self.expand(request["path"].as_str().expect("a path"));
        let mut headers: Vec<(&str, &str)> = Vec::new();
        let mut body = request["body"].as_str().unwrap_or_default().replace("d-<opaque>", &self.delivery);
        for (header, value) in request["headers"].as_object().into_iter().flatten() {
            let value = value.as_str().expect("a string");
            match header.as_str() {
                "Content-Length" => body = "x".repeat(value.parse().expect("a length")),
                header => headers.push((header, value)),
            }
        }
        let waiting = (name == "reply_ok").then(|| self.start_request(&address));
        let stream = http::open(&address, method, &path, &headers, body.as_bytes()).expect("a response");
        if let Some(status) = response["status"].as_u64() {
            assert_eq!(u64::from(stream.status), status, "{name}");
        }
        for (header, value) in response["headers"].as_object().into_iter().flatten() {
            let header = header.to_lowercase();
            let actual =
                stream.headers.iter().find(|(name, _)| *name == header).map(|(_, value)| value.as_str());
            assert_eq!(actual, value.as_str(), "{name}: {header}");
        }
        let chunk = response["body_chunk"].as_str().and_then(|chunk| chunk.trim().strip_prefix("data: "));
        let expected = match chunk {
            Some(chunk) => serde_json::from_str(&self.expand(chunk)).expect("valid JSON"),
            None => serde_json::from_str(&self.expand(&response["body_chunk_json"].to_string()))
                .expect("valid JSON"),
        };
        if !matches!(expected, Value::Null) {
            if name == "session_stream_chunk" {
                self.worker.as_ref().expect("a worker").turn().send_chunk(0, "He", false);
            }
            let event = Sse::of(stream).try_next().expect("read").expect("an event");
            return assert_json_matches(name, &event.json(), &expected);
        }
        let received = stream.finish().expect("a body");
        if !response["json"].is_null() {
            assert_json_matches(name, &received.json(), &response["json"]);
        }
        for key in response["json_keys"].as_array().into_iter().flatten() {
            assert!(received.json()[key.as_str().expect("a key")].is_string(), "{name}: {}", received.text());
        }
        for (key, value) in response["json_partial"].as_object().into_iter().flatten() {
            assert_eq!(received.json()[key], *value, "{name}");
        }
        if let Some(prefix) = response["error_prefix"].as_str() {
            let error = received.json()["error"].as_str().expect("an error").to_owned();
            assert!(error.starts_with(prefix), "{name}: {error}");
        }
        if let Some(waiting) = waiting {
            let replied = waiting.join().expect("client thread panicked");
            assert_eq!((replied.status, replied.json()["id"].as_str()), (200, Some("e1")));
        }
    }

    /// Starts a request with the correlation ID `req-1`, and waits until it is delivered.
    fn start_request(&self, address: &str) -> std::thread::JoinHandle<http::Response> {
        self.gateway
            .http_on("eventmesh-http")
            .send_text("POST /events/subscribe", r#"{"clientId":"w","topic":"price","mode":"LOAD_BALANCE"}"#)
            .expect_success();
        let event = r#"{"specversion":"1.0","id":"q","source":"/x","type":"t","emcorrelationid":"req-1"}"#;
        let caller = address.to_owned();
        let waiting = std::thread::spawn(move || {
            http::Client::new(&caller).send_bytes("POST /events/request?topic=price", event.as_bytes())
        });
        let polled = http::Client::new(address).fetch("/events/poll?clientId=w&timeoutMs=30000").json();
        assert_eq!(polled[0]["event"]["emcorrelationid"], "req-1");
        waiting
    }
}

/// Asserts that two JSON values are equal, except for delivery IDs and the topic that framegate adds to
/// events.
fn assert_json_matches(name: &str, actual: &Value, expected: &Value) {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => {
            let keys = |object: &serde_json::Map<String, Value>| {
                let mut keys: Vec<String> = object.keys().cloned().collect();
                keys.sort();
                keys
            };
            assert_eq!(keys(actual), keys(expected), "{name}");
            for (key, value) in expected {
                let mut value = value.clone();
                if key == "event" {
                    value["framegatetopic"] = "orders".into();
                }
                assert_json_matches(name, &actual[key], &value);
            }
        }
        (Value::Array(actual), Value::Array(expected)) => {
            assert_eq!(actual.len(), expected.len(), "{name}: {actual:?}");
            actual
                .iter()
                .zip(expected)
                .for_each(|(actual, expected)| assert_json_matches(name, actual, expected));
        }
        (Value::String(actual), Value::String(expected)) if expected == "d-<opaque>" => {
            assert!(actual.starts_with("d-") && actual.len() > 34, "{name}: {actual}");
        }
        _ => assert_eq!(actual, expected, "{name}"),
    }
}

#[test]
fn responses_match_the_recorded_exchanges() {
    let file: Value =
        serde_json::from_str(include_str!("../../vectors/eventmesh/http-exchanges.json")).expect("vectors");
    let exchanges = file["exchanges"].as_array().expect("exchanges");
    let mut replay = Replay::start();
    let mut replayed = 0;
    for exchange in exchanges {
        let name = exchange["name"].as_str().expect("a name");
        // These belong to the A2A gateway.
        if name.starts_with("a2a_") {
            continue;
        }
        replay.run(exchange);
        replayed += 1;
    }
    println!("exchanges: {replayed} of {}, and 3 of the A2A gateway", exchanges.len() - 3);
    assert_eq!(replayed, 31);
}
