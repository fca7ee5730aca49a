//! The end of an SSE stream's lifetime ends neither its leases nor its queue.

use harness::amqp_spec::NO_PROPERTIES;
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

use super::{connect, publish};

#[test]
fn leases_and_a_durable_queue_outlast_the_lifetime_and_expired_leases_count() {
    let gateway = Gateway::start_with(Options::default().config("[protocols.cloudevents]\nlifetime_s = 2\n"));
    let address = gateway.address("http");
    let post = |path: &str, body: Value| {
        let headers = [("Content-Type", "application/json")];
        http::Client::new(&address).headers(&headers).send_text(&format!("POST {path}"), &body.to_string())
    };
    let mut client = connect(&gateway);
    let streams = [("acked", 30), ("expired", 3)].map(|(name, lease_s)| {
        let queue = json!({"name": name, "auto_delete": true, "delivery_limit": 1});
        assert_eq!(post("/admin/v1/queues", queue).status, 201);
        publish(&mut client, name, NO_PROPERTIES, b"work");
        Sse::open(&address, &format!("queue={name}&ack=explicit&lease={lease_s}"), &[])
    });
    let [acked, _] = streams.map(|mut stream| {
        let event = stream.next_event().json();
        let last = std::iter::from_fn(|| stream.try_next().unwrap()).last().unwrap();
        assert_eq!(last.json()["code"], "lifetime_over");
        event
    });

    assert_eq!(post("/v1/acks", json!({"acks": [acked["framegateackid"]]})).json()["settled"], 1);
    let redelivered = wait_until("the lease to expire", || {
        http::Client::new(&address).fetch("/v1/queues/expired/events").json().get(0).cloned()
    });
    assert_eq!(redelivered["framegateattempt"], 2);
}
