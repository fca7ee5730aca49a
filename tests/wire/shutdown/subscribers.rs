//! A subscriber that is behind receives the events that were published before a stop.

use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// These events exceed both a socket's buffers and the ring buffer, so that some are read from the store.
const EVENTS: usize = 300;
const EVENT_BYTES: usize = 40_000;

fn start() -> Gateway {
    Gateway::start_with(Options::default().config("shutdown.grace_ms = 60000"))
}

fn publish_and_stop(gateway: &Gateway) {
    let data = json!("x".repeat(EVENT_BYTES));
    for _ in 0..EVENTS {
        gateway.http().publish_json("t", &data).expect_status(202);
    }
    gateway.terminate();
    wait_until("the stop", || gateway.log().contains("ms to end").then_some(()));
}

#[test]
fn an_sse_stream_receives_its_backlog_before_a_stop() {
    let mut gateway = start();
    let mut stream = gateway.http().open("GET /v1/sse?topic=t", &Value::Null);
    publish_and_stop(&gateway);
    // The events are parsed later, because a stop does not wait for a stream that pauses.
    let pieces = std::iter::repeat_with(|| stream.next_piece().expect("a complete stream"));
    let bytes = Vec::from_iter(pieces.take_while(|piece| !piece.is_empty())).concat();
    let text = String::from_utf8(bytes).expect("text");
    assert_eq!(text.lines().filter(|line| line.len() > EVENT_BYTES).count(), EVENTS);
    assert!(text.trim_end().lines().last().is_some_and(|line| line.contains("draining")));
    assert!(gateway.wait().success(), "{}", gateway.log());
}

#[test]
fn a_websocket_receives_its_backlog_before_a_stop() {
    for has_auto_ack in [false, true] {
        let mut gateway = start();
        let mut ws = Ws::connect(&gateway.address("http"));
        ws.subscribe("s", "t");
        if has_auto_ack {
            gateway.admin().post("/queues", json!({"name": "q"}));
            assert_eq!(
                ws.call(json!({"op": "subscribe", "sub": "q", "queue": "q", "ack": "auto"}))["op"],
                "ok"
            );
        }
        publish_and_stop(&gateway);
        let messages = ws.into_messages();
        assert_eq!(messages.iter().filter(|message| message["op"] == "event").count(), EVENTS);
        assert_eq!(messages.last().expect("a message")["code"], "draining");
        assert!(gateway.wait().success(), "{}", gateway.log());
    }
}
