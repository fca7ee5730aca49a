//! A consumer group without a dead-letter topic keeps an event until a member settles it.

use harness::sse::Sse;
use harness::{Gateway, http, wait_until};
use serde_json::json;

#[test]
fn an_event_outlives_any_number_of_disconnects() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t"});
    assert_eq!(http::publish(&address, "t", &event).status, 202);
    for attempt in 1..=10 {
        let mut member = Sse::open(&address, "topic=t&group=g&from=earliest&ack=explicit", &[]);
        let event = member.next_event().json();
        assert_eq!(event["framegateattempt"], attempt);
        drop(member);
        wait_until("the member to leave", || {
            let listed = http::Client::new(&address).admin().fetch("/consumers").json();
            // The holder of the remaining lease is listed too, as an inactive consumer.
            listed["consumers"].as_array()?.iter().all(|consumer| consumer["active"] == false).then_some(())
        });
        // The lease outlives the stream, so shorten it instead of waiting.
        let body = json!({"extends": [{"id": event["framegateackid"], "by": 1}]}).to_string();
        assert_eq!(http::Client::new(&address).send_bytes("POST /v1/acks", body.as_bytes()).status, 200);
    }
}
