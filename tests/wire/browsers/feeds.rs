//! The memory of topic subscriptions.

use harness::sse::Sse;
use harness::{Gateway, http};
use serde_json::json;

const STREAMS: usize = 40;
const EVENTS: usize = 20;
const EVENT_KIB: usize = 32;

#[test]
fn delivered_events_leave_memory_and_are_replayed_from_the_log() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let text = |number: usize| format!("{number} {}", "x".repeat(EVENT_KIB * 1024));
    let mut streams: Vec<_> =
        (0..STREAMS).map(|n| Sse::open(&address, &format!("topic=t.{n}"), &[])).collect();
    let mut deliver = |number| {
        for (n, stream) in streams.iter_mut().enumerate() {
            let id = format!("{n}-{number}");
            let event =
                json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t", "data": text(number)});
            let response = http::publish(&address, &format!("t.{n}"), &event);
            assert!(response.status < 300, "{}", response.text());
            assert!(stream.next_event().data.contains(&text(number)), "event {number} of t.{n}");
        }
    };
    deliver(0);
    let before = gateway.rss_kib();
    (1..=EVENTS).for_each(deliver);
    // Keeping the events with their encodings would take twice their size.
    let growth = gateway.rss_kib().saturating_sub(before) as usize;
    assert!(growth < STREAMS * EVENTS * EVENT_KIB, "grew by {growth} KiB");

    let mut late = Sse::open(&address, "topic=t.0&from=earliest", &[]);
    for number in 0..=EVENTS {
        assert!(late.next_event().data.contains(&text(number)), "replayed event {number}");
    }
}
