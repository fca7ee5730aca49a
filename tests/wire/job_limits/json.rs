//! JSON job data over HTTP.

use harness::{Gateway, http};
use serde_json::{Value, json};

fn round_trip(gateway: &Gateway, data: &str) -> Value {
    let address = gateway.address("bunqueue-http");
    let pushed =
        http::Client::new(&address).send_text("POST /queues/q/jobs", &format!(r#"{{"data":{data}}}"#));
    assert_eq!(pushed.status, 200, "{}", pushed.text());
    http::Client::new(&address).fetch("/queues/q/jobs?timeout=10000").json()["job"]["data"].take()
}

#[test]
fn objects_and_arrays_with_more_than_65535_members_keep_their_data() {
    let object: Value = (0..70_000).map(|n| (n.to_string(), n)).collect();
    let data = json!({"object": object, "array": vec![1; 70_000], "after": true});
    assert!(round_trip(&Gateway::start(), &data.to_string()) == data);
}

#[test]
fn a_lone_surrogate_becomes_a_replacement_character() {
    assert_eq!(round_trip(&Gateway::start(), r#""cut \ud83d""#), "cut \u{fffd}");
}
