//! Publishers and consumers on our own interfaces. They pass no option that makes them safer.

use harness::Gateway;
use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::websocket::Ws;
use serde_json::{Value, json};

use crate::conservation::ledger::{Id, Kind, Place};
use crate::conservation::publishers::event;
use crate::conservation::server::GROUP;

type Publish = fn(&Gateway, &Place, Id);

/// Each returns when the server has confirmed the message.
pub(super) const PUBLISHERS: &[Publish] = &[publish_over_http, publish_over_websocket, publish_over_tcp];

pub(super) fn tcp(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

fn publish_over_http(gateway: &Gateway, place: &Place, id: Id) {
    let collection = if place.is_topic() { "topics" } else { "queues" };
    let route = format!("POST /v1/{collection}/{}/events", place.name);
    gateway.http().labelling_events().ok(&route, &event(id));
}

fn publish_over_websocket(gateway: &Gateway, place: &Place, id: Id) {
    if !place.is_topic() {
        return publish_over_tcp(gateway, place, id);
    }
    let request = json!({"op": "publish", "topic": place.name, "event": event(id)});
    let reply = Ws::connect(&gateway.address("http")).call(request);
    assert_eq!(reply["op"], "ok", "{reply}");
}

fn publish_over_tcp(gateway: &Gateway, place: &Place, id: Id) {
    let (command, target) =
        if place.is_topic() { ("TOPIC_PUBLISH", "topic") } else { ("PUBLISH", "queueName") };
    tcp(gateway).ok(command, json!({target: place.name, "body": id.body()}));
}

/// Receives two messages, acknowledges the first, and disappears. Returns the id of the first.
type Work = fn(&Gateway, &Place) -> Id;

pub(super) const WORKERS: &[(Work, &[Kind])] = &[
    (work_over_sse, &[Kind::Queue, Kind::Group]),
    (work_over_websocket, &[Kind::Queue, Kind::Group]),
    (work_by_polling, &[Kind::Queue, Kind::Group]),
    (work_over_tcp, &[Kind::Queue]),
];

fn sse_route(place: &Place) -> String {
    match place.kind {
        Kind::Group => format!("GET /v1/sse?topic={}&group={GROUP}", place.name),
        _ => format!("GET /v1/sse?queue={}", place.name),
    }
}

fn websocket_subscription(place: &Place) -> Value {
    match place.kind {
        Kind::Group => json!({"op": "subscribe", "sub": "s", "topic": place.name, "group": GROUP}),
        _ => json!({"op": "subscribe", "sub": "s", "queue": place.name}),
    }
}

/// Subscribes without naming a mode of acknowledgement, as a careless client does.
pub(super) fn subscribe_carelessly(gateway: &Gateway, place: &Place) {
    drop(gateway.http().try_open(&sse_route(place), &Value::Null));
    Ws::connect(&gateway.address("http")).call(websocket_subscription(place));
}

fn work_over_sse(gateway: &Gateway, place: &Place) -> Id {
    // The leases outlast the stream, so the default credit would leave nothing for the next worker.
    let route = format!("{}&ack=explicit&credit=2", sse_route(place));
    let mut stream = Sse::of(gateway.http().open(&route, &Value::Null));
    let [first, _] = [stream.next_event(), stream.next_event()];
    acknowledge(gateway, &first.json())
}

fn work_over_websocket(gateway: &Gateway, place: &Place) -> Id {
    let mut request = websocket_subscription(place);
    request["ack"] = "explicit".into();
    let mut client = Ws::connect(&gateway.address("http"));
    assert_eq!(client.call(request)["op"], "ok");
    let [first, _] = [client.message(), client.message()];
    client.send_text(&json!({"op": "ack", "sub": "s", "ackIds": [first["ackId"]]}).to_string());
    Id::of_delivery(&first.to_string())
}

fn work_by_polling(gateway: &Gateway, place: &Place) -> Id {
    let events =
        harness::wait::wait_until("a message", || Some(poll(gateway, place, 2)).filter(|e| !e.is_empty()));
    acknowledge(gateway, &events[0])
}

fn work_over_tcp(gateway: &Gateway, place: &Place) -> Id {
    let mut client = tcp(gateway);
    client.ok("CONSUME", json!({"queueName": place.name}));
    let [first, _] = [client.delivery(), client.delivery()];
    client.ack(&first);
    Id::of_delivery(&first.to_string())
}

/// Returns the events that are ready. The first call for a group creates it.
pub(super) fn poll(gateway: &Gateway, place: &Place, count_max: usize) -> Vec<Value> {
    let path = match place.kind {
        Kind::Group => format!("/v1/topics/{}/events?group={GROUP}&", place.name),
        _ => format!("/v1/queues/{}/events?", place.name),
    };
    gateway.http().get(&format!("{path}max={count_max}&wait=0")).as_array().cloned().unwrap_or_default()
}

pub(super) fn acknowledge(gateway: &Gateway, event: &Value) -> Id {
    gateway.http().post("/v1/acks", json!({"acks": [event["framegateackid"]]}));
    Id::of_delivery(&event.to_string())
}
