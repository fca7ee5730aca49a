//! A filtered subscription that starts with the last events counts only those that match.

use std::ops::Range;

use harness::Gateway;
use harness::sse::Sse;
use harness::websocket::Ws;
use serde_json::json;

const FILTER: &str = "filter=%7B%22exact%22:%7B%22type%22:%22chat%22%7D%7D";

#[test]
fn the_last_events_are_counted_after_the_filter_within_a_limit() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut publisher = Ws::connect(&address);
    let mut publish = |kind: &str, ids: Range<u32>| {
        let event =
            |id: &u32| json!({"specversion": "1.0", "id": id.to_string(), "source": kind, "type": kind});
        for ids in Vec::from_iter(ids).chunks(1000) {
            let events: Vec<_> = ids.iter().map(event).collect();
            assert_eq!(publisher.call(json!({"op": "publish", "topic": "t", "events": events}))["op"], "ok");
        }
    };
    for id in 0..3 {
        publish("chat", id..id + 1);
        publish("typing", id * 50..(id + 1) * 50);
    }
    for (last, expected) in [(1, 2..3), (2, 1..3), (50, 0..3)] {
        let query = format!("topic=t&rewind={last}&{FILTER}");
        let mut stream = Sse::open(&address, &query, &[]);
        let mut binding =
            Ws::try_open(&address, &format!("/v1/ws?{query}"), "cloudevents.json").expect("an upgrade");
        let mut socket = Ws::connect(&address);
        let filters = json!({"exact": {"type": "chat"}});
        socket.call(
            json!({"op": "subscribe", "sub": "s", "topic": "t", "from": {"last": last}, "filters": filters}),
        );
        for id in expected {
            for event in [stream.next_event().json(), binding.message(), socket.message()["event"].take()] {
                assert_eq!(event["id"], id.to_string(), "last {last}");
            }
        }
    }

    // Only the newest match remains among the last 10,000 events.
    publish("typing", 150..10_075);
    let mut stream = Sse::open(&address, &format!("topic=t&rewind=3000&{FILTER}"), &[]);
    publish("chat", 3..4);
    for id in ["2", "3"] {
        assert_eq!(stream.next_event().json()["id"], id);
    }
}
