//! The end of an SSE stream's lifetime is the server's choice, so it costs the consumer no message.

use harness::amqp_spec::NO_PROPERTIES;
use harness::sse::Sse;
use harness::{Gateway, Options, http};
use serde_json::json;

use super::{connect, next_body, publish};

#[test]
fn the_lifetime_neither_deletes_a_durable_queue_nor_counts_as_a_delivery() {
    let gateway = Gateway::start_with(Options::default().config("[protocols.cloudevents]\nlifetime_s = 2\n"));
    let address = gateway.address("http");
    let queue = json!({"name": "q", "auto_delete": true, "delivery_limit": 0}).to_string();
    let headers = [("Content-Type", "application/json")];
    assert_eq!(http::request(&address, "POST", "/admin/v1/queues", &headers, queue.as_bytes()).status, 201);
    let mut client = connect(&gateway);
    publish(&mut client, "q", NO_PROPERTIES, b"kept");

    let mut stream = Sse::open(&address, "queue=q&ack=explicit", &[]);
    let last = std::iter::from_fn(|| stream.try_next().unwrap()).last().unwrap();
    assert_eq!(last.json()["code"], "lifetime_over");
    assert_eq!(next_body(&mut client, "q"), b"kept");
}
