//! A subscriber is told when events that it has not read are removed.

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

use super::streams::control;

/// More than one page of a replay.
const EVENTS: usize = 600;

fn publish(gateway: &Gateway, topic: &str, ids: std::ops::Range<usize>) {
    let mut socket = Ws::connect(&gateway.address("http"));
    let event = |id: usize| json!({"specversion": "1.0", "id": id.to_string(), "source": topic, "type": "t"});
    for ids in Vec::from_iter(ids).chunks(100) {
        let events: Vec<_> = ids.iter().copied().map(event).collect();
        assert_eq!(socket.call(json!({"op": "publish", "topic": topic, "events": events}))["op"], "ok");
    }
}

/// Starts a replay that waits for credit after its first event.
fn stalled_replay(gateway: &Gateway, pattern: &str) -> Ws {
    let mut socket = Ws::connect(&gateway.address("http"));
    let subscribe = json!({"op": "subscribe", "sub": "s", "topic": pattern, "from": "earliest", "ack": "explicit", "credit": 1});
    assert_eq!(socket.call(subscribe)["op"], "ok");
    assert_eq!(socket.message()["op"], "event");
    socket
}

/// Counts the loss notices before the event with the id `EVENTS`.
fn count_losses(mut socket: Ws) -> usize {
    socket.send(json!({"op": "credit", "sub": "s", "add": 999}));
    let last = EVENTS.to_string();
    let is_last = |message: &Value| message["event"]["id"] == last;
    let messages = std::iter::repeat_with(|| socket.message()).take_while(|message| !is_last(message));
    messages.filter(|message| message["code"] == "lost").count()
}

#[test]
fn deleting_a_topic_notifies_only_the_subscribers_that_are_behind_on_it() {
    let gateway = Gateway::start();
    publish(&gateway, "t.kept", 0..EVENTS);
    publish(&gateway, "t.deleted", 0..EVENTS);
    let [named, wildcard, unaffected] =
        ["t.deleted", "t.*", "t.kept"].map(|pattern| stalled_replay(&gateway, pattern));
    gateway.admin().delete("/topics/t.deleted");
    let later = stalled_replay(&gateway, "t.*");
    for topic in ["t.kept", "t.deleted"] {
        publish(&gateway, topic, EVENTS..EVENTS + 1);
    }
    assert_eq!([named, wildcard, unaffected, later].map(count_losses), [1, 1, 0, 0]);
}

#[test]
fn start_at_a_removed_offset_is_a_gap() {
    let gateway = Gateway::start_with(Options::default().config("[limits]\ntopic_bytes_max = 4096\n"));
    let address = gateway.address("http");
    publish(&gateway, "t", 0..100);
    wait_until("retention", || {
        let history = http::Client::new(&address).fetch("/v1/topics/t/history?limit=1").json();
        (history[0]["id"] != "0").then_some(())
    });
    for (from, resume) in [("offset:0", "gap"), ("offset:99", "exact")] {
        let is_lost = resume == "gap";
        let mut stream = Sse::open(&address, &format!("topic=t&from={from}"), &[]);
        assert_eq!(stream.header("x-framegate-resume"), Some(resume));
        if is_lost {
            assert_eq!(control(&mut stream, "lost").expect("a notice").json()["requested"], from);
        } else {
            assert_eq!(stream.next_event().json()["id"], "99");
        }
        let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "t", "from": from});
        assert_eq!(Ws::connect(&address).call(subscribe)["lost"], is_lost);
        let query = format!("?topic=t&from={from}");
        let first = Ws::try_connect(&address, &query, "cloudevents.json").expect("connect").receive();
        assert_eq!(first.map(|event| event["id"].clone()), if is_lost { Err(4410) } else { Ok(json!("99")) });
        let mut client = MessageX::connect(&gateway.address("messagex"));
        assert_eq!(client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "from": from}))["lost"], is_lost);
    }

    let assert_resume = |topic: &str, resume| {
        let stream = Sse::open(&address, &format!("topic={topic}&from=offset:0"), &[]);
        assert_eq!(stream.header("x-framegate-resume"), Some(resume));
    };
    assert_resume("unused", "exact");
    gateway.admin().delete("/topics/t");
    assert_resume("t", "gap");
    publish(&gateway, "t", 100..101);
    assert_resume("t", "exact");
}
