//! A consumer group without a dead-letter topic keeps an event until a member settles it.

use harness::sse::Sse;
use harness::{Gateway, http};
use serde_json::json;

#[test]
fn an_event_outlives_any_number_of_disconnects() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t"});
    assert_eq!(http::publish(&address, "t", &event).status, 202);
    for attempt in 1..=10 {
        let mut member = Sse::open(&address, "topic=t&group=g&from=earliest&ack=explicit", &[]);
        assert_eq!(member.next_event().json()["framegateattempt"], attempt);
    }
}
