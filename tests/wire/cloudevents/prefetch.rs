//! A WebSocket's consumer takes events ahead of its credit, and releases those that it has not started.

use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

fn subscribe(gateway: &Gateway, mut source: Value, credit: u32) -> Ws {
    let mut socket = Ws::connect(&gateway.address("http"));
    for (name, value) in [("op", "subscribe"), ("sub", "s"), ("ack", "explicit")] {
        source[name] = value.into();
    }
    source["credit"] = credit.into();
    assert_eq!(socket.call(source)["op"], "ok");
    socket
}

/// Sends an operation, and returns its response and the next `count` events.
fn call(socket: &mut Ws, op: Value, count: usize) -> (Value, Vec<Value>) {
    socket.send(op);
    let (events, mut responses): (Vec<_>, Vec<_>) =
        (0..=count).map(|_| socket.message()).partition(|message| message["op"] == "event");
    assert_eq!(events.len(), count, "{responses:?}");
    (responses.remove(0), events)
}

fn prefetch(count: u32) -> Value {
    json!({"op": "prefetch", "sub": "s", "count": count})
}

fn settle(op: &str, events: &[Value]) -> Value {
    json!({"op": op, "sub": "s", "ackIds": events.iter().map(|event| &event["ackId"]).collect::<Vec<_>>()})
}

fn publish(gateway: &Gateway, target: &str, count: u32) {
    for n in 0..count {
        gateway.http().expect(202, &format!("POST /v1/{target}/events"), &json!(n));
    }
}

#[test]
fn released_events_return_in_order_without_using_an_attempt() {
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "q"}));
    for (source, target) in
        [(json!({"queue": "q"}), "queues/q"), (json!({"topic": "t", "group": "g"}), "topics/t")]
    {
        let mut socket = subscribe(&gateway, source, 1);
        publish(&gateway, target, 5);
        let first = socket.message();
        let (response, ahead) = call(&mut socket, prefetch(2), 2);
        assert_eq!(response["op"], "ok");
        for op in [prefetch(0), settle("release", &ahead)] {
            assert_eq!(call(&mut socket, op, 0).0["op"], "ok");
        }
        let (_, again) = call(&mut socket, settle("ack", &[first]), 1);
        assert_eq!([&again[0]["event"]["data"], &again[0]["attempt"]], [1, 1], "{target}");
        assert_eq!(
            call(&mut socket, prefetch(1001), 0).0["detail"],
            "invalid count 1001: expected at most 1000"
        );
    }
}

#[test]
fn nothing_is_prefetched_where_attempts_are_limited() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.put("/policies/limit", json!({"pattern": "^limited$", "definition": {"delivery-limit": 3}}));
    admin.post("/queues", json!({"name": "limited"}));
    gateway.http().expect(202, "POST /v1/queues/jobs/jobs", &json!({"data": 1, "delay": 600_000}));
    for (source, target) in [
        (json!({"queue": "limited"}), "queues/limited"),
        (json!({"queue": "jobs"}), "queues/jobs"),
        (json!({"topic": "t", "group": "g", "maxAttempts": 3}), "topics/t"),
    ] {
        let mut socket = subscribe(&gateway, source, 1);
        publish(&gateway, target, 3);
        assert_eq!(socket.message()["event"]["data"], 0);
        assert_eq!(call(&mut socket, prefetch(2), 0).0["code"], "not_implemented", "{target}");
        for op in ["resume", "ping"] {
            let sub = (op == "resume").then_some("s");
            assert_ne!(call(&mut socket, json!({"op": op, "sub": sub}), 0).0["op"], "error");
        }
    }
    let mut socket = Ws::connect(&gateway.address("http"));
    socket.subscribe("s", "other");
    assert_eq!(socket.call(prefetch(2))["code"], "bad_request");
}

#[test]
fn an_expired_lease_does_not_keep_the_other_events_of_an_ack_leased() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "q"}));
    let mut socket = subscribe(&gateway, json!({"queue": "q"}), 3);
    publish(&gateway, "queues/q", 3);
    let events = [(); 3].map(|()| socket.message());
    assert_eq!(socket.call(json!({"op": "pause", "sub": "s"}))["op"], "ok");
    for (events, by_ms) in [(&events[..], 86_400_000), (&events[1..2], 1)] {
        let mut extend = settle("extend", events);
        extend["by"] = by_ms.into();
        assert_eq!(socket.call(extend)["op"], "ok");
    }
    admin.wait_for_ready("q", 1);
    assert_eq!(socket.call(settle("ack", &events))["code"], "unknown_delivery");
    wait_until("the other acks", || (admin.get("/queues/q")["unacked"] == 0).then_some(()));
    admin.wait_for_ready("q", 1);
}
