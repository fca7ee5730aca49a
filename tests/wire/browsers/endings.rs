//! Streams without control messages, and streams that end.

use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const ANSWER: &str = "topic=answer&encoding=data&control=false&end=done&end=failed";

fn publish(gateway: &Gateway, kind: &str, text: &str) {
    gateway.http().post(&format!("/v1/topics/answer/events?type={kind}"), json!(text));
}

/// Reads a stream to its orderly end. Returns the data of its messages, and the last id.
fn read_all(mut stream: Sse) -> (Vec<Value>, String) {
    let events = Vec::from_iter(std::iter::from_fn(|| stream.try_next().expect("an orderly end")));
    let last_id = events.last().expect("an event").id.clone();
    (events.iter().map(|event| event.json()).collect(), last_id)
}

#[test]
fn a_stream_ends_after_its_last_event_and_cannot_be_resumed_from_there() {
    let gateway = Gateway::start();
    let live = gateway.http().subscribe(ANSWER);
    for (kind, text) in [("piece", "a"), ("piece", "b"), ("done", "c"), ("piece", "late")] {
        publish(&gateway, kind, text);
    }
    let (texts, last_id) = read_all(live);
    assert_eq!(texts, ["a", "b", "c"]);

    let gateway = gateway.kill_and_restart();
    let open = |query: &str, id: &str| Sse::open(&gateway.address("http"), query, &[("Last-Event-ID", id)]);
    let mut replay = gateway.http().subscribe(&format!("{ANSWER}&from=offset:0"));
    let first_id = replay.next_event().id;
    assert_eq!(read_all(open(ANSWER, &first_id)).0, ["b", "c"]);
    assert_eq!(open(ANSWER, &last_id).status, 204);
    assert_eq!(open("topic=answer", &last_id).next_event().json()["data"], "late");

    let (messages, last_id) = read_all(open("topic=answer&end=done", &first_id));
    assert_eq!(messages.last().expect("a message")["code"], "ended");
    assert_eq!(open("topic=answer&end=done", &last_id).status, 204);
}

#[test]
fn an_incomplete_stream_without_control_messages_fails() {
    let gateway = Gateway::start_with(Options::default().config("[limits]\ntopic_bytes_max = 4096\n"));
    (0..100).for_each(|_| publish(&gateway, "piece", "a"));
    let from_start = format!("/v1/sse?{ANSWER}&from=offset:0");
    wait_until("retention", || {
        (gateway.http().get("/v1/topics/answer/history")[0]["framegateoffset"] != "0").then_some(())
    });
    assert_eq!(gateway.http().expect(410, &format!("GET {from_start}"), &Value::Null)["code"], "lost");

    let mut stream = gateway.http().subscribe(ANSWER);
    gateway.terminate();
    let outcome = stream.try_next();
    assert!(outcome.is_err(), "{outcome:?}");
}

#[test]
fn invalid_endings_are_refused() {
    let gateway = Gateway::start();
    for (query, detail) in [
        ("topic=t&end=", "end"),
        ("topic=t&control=maybe", "maybe"),
        ("topic=t&group=g&ack=auto&end=done", "end"),
    ] {
        gateway.http().fails(&format!("GET /v1/sse?{query}"), Value::Null, 400, detail);
    }
}
