//! Positions and times in history.

use framegate_adaptor_api::util::now_ms;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{message, v5};
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::ALLOW_LOOPBACK;

fn history(gateway: &Gateway, query: &str) -> Vec<Value> {
    let path = format!("/v1/topics/chat/history{query}");
    serde_json::from_value(gateway.http().fetch(&path).json()).expect("a batch")
}

#[test]
fn history_has_positions_from_which_a_subscription_continues() {
    let gateway = Gateway::start();
    let mut live = Sse::open(&gateway.address("http"), "topic=chat", &[]);
    let started_ms = now_ms();
    // The second event claims a position of its own, and the third is large enough to be written in chunks.
    for (index, data) in ["a".to_owned(), "b".to_owned(), "c".repeat(300_000)].into_iter().enumerate() {
        let mut event = json!({"specversion": "1.0", "id": index.to_string(), "source": "/s", "type": "t",
            "time": "2001-02-03T04:05:06Z", "data": data});
        if index == 1 {
            for name in ["framegateoffset", "framegatecursor", "framegatetime"] {
                event[name] = "forged".into();
            }
        }
        gateway.http().publish("chat", &event);
    }
    let finished_ms = now_ms();

    let events = history(&gateway, "");
    assert_eq!(events.len(), 3);
    for (offset, event) in events.iter().enumerate() {
        let delivered = live.next_event();
        let time = event["framegatetime"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        // Broker time may differ slightly from the system's.
        assert!(
            (started_ms - 2000..finished_ms + 2000).contains(&time.as_millisecond().unsigned_abs()),
            "{time}"
        );
        let mut expected = delivered.json();
        assert_eq!(expected["framegateoffset"], offset.to_string());
        expected["framegatecursor"] = delivered.id.into();
        assert_eq!(*event, expected);
    }
    let text = gateway.http().fetch("/v1/topics/chat/history").text();
    assert!(!text.contains("forged"));
    let page = Ws::connect(&gateway.address("http")).call(json!({"op": "history", "topic": "chat"}));
    assert_eq!(page["events"], json!(events));
    assert_eq!(history(&gateway, "?from=offset:1&limit=1"), events[1..2]);

    let gateway = gateway.kill_and_restart();
    let restored = history(&gateway, "");
    assert_eq!(restored, events);
    let cursor = restored[0]["framegatecursor"].as_str().unwrap();
    let mut stream = Sse::open(&gateway.address("http"), &format!("topic=chat&from={cursor}"), &[]);
    assert_eq!(stream.header("x-framegate-resume"), Some("exact"));
    assert_eq!(
        [stream.next_event().json()["id"].clone(), stream.next_event().json()["id"].clone()],
        ["1", "2"]
    );
    let mut socket = Ws::connect(&gateway.address("http"));
    let from = &restored[1]["framegatecursor"];
    assert_eq!(
        socket.call(json!({"op": "subscribe", "sub": "s", "topic": "chat", "from": from}))["op"],
        "ok"
    );
    assert_eq!(socket.message()["event"]["id"], "2");
}

#[test]
fn a_filter_selects_the_events_of_a_page() {
    let gateway = Gateway::start();
    for (index, kind) in ["a", "b", "a", "b", "a", "b"].into_iter().enumerate() {
        gateway.http().post(&format!("/v1/topics/chat/events?type={kind}"), json!(index));
    }
    let filter = "filter=%7B%22exact%22:%7B%22type%22:%22a%22%7D%7D";
    for (query, expected, next) in [
        ("", json!([0, 2, 4]), None),
        ("&limit=2", json!([0, 2]), Some("3")),
        ("&from=offset:3", json!([4]), None),
        ("&from=latest&limit=2", json!([2, 4]), None),
        ("&from=latest&before=4&reverse", json!([2, 0]), None),
    ] {
        let page = gateway.http().fetch(&format!("/v1/topics/chat/history?{filter}{query}"));
        assert_eq!(harness::client::column(&page.json(), "data"), expected, "{query}");
        assert_eq!(page.header("framegate-next"), next, "{query}");
    }
}

#[test]
fn every_reader_gets_the_same_time_of_arrival() {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(ALLOW_LOOPBACK)));
    let receivers = ["chat", "*"].map(|topic| {
        let receiver = Receiver::start();
        gateway
            .http()
            .ok("POST /v1/subscriptions", &json!({"config": {"topic": topic}, "sink": receiver.url()}));
        receiver
    });
    let mut live = gateway.http().subscribe("topic=chat");
    let mut device = v5("device").open(&gateway);
    device.publish(&message("chat", "21.5").with_id(1).retained());
    let mut events = vec![live.next_event().json()];
    events.extend(receivers.map(|receiver| receiver.post().json()));
    events.push(gateway.http().get("/v1/topics/chat/events?group=g&from=earliest")[0].take());
    let time = history(&gateway, "")[0]["framegatetime"].take();
    assert!(time.is_string());

    // Only the retained message outlives the topic.
    gateway.admin().delete("/topics/chat");
    let gateway = gateway.restart();
    events.push(gateway.http().subscribe("topic=chat&from=last_per_topic").next_event().json());
    assert_eq!(harness::client::column(&events.into(), "framegatetime"), json!(vec![time; 5]));
}
