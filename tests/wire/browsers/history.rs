//! Positions and times in history.

use framegate_adaptor_api::now_ms;
use harness::Gateway;
use harness::sse::Sse;
use harness::websocket::Ws;
use serde_json::{Value, json};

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
        expected["framegateoffset"] = offset.to_string().into();
        expected["framegatecursor"] = delivered.id.into();
        expected["framegatetime"] = event["framegatetime"].clone();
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
