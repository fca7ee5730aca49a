//! Delivery to so many subscribers of one topic that the server writes to them in batches.

use std::iter::repeat_with;

use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, http};
use serde_json::{Value, json};

/// The number of subscribers for each protocol. Batches start above 64 in total.
const SUBSCRIBERS: usize = 70;
const ROUNDS: usize = 12;
/// The payload sizes of a round. A batch defers the write of a small event, and writes a large one at once.
const EVENT_BYTES: [usize; 3] = [10, 5000, 10];
/// The extra payload per round for a stalled subscriber. It fills the socket before the last round.
const FILLER_BYTES: usize = 500_000;

/// Returns a subscriber's next event.
type Subscriber = Box<dyn FnMut() -> Value>;

/// Opens an event stream and a WebSocket.
fn subscribe(address: &str, topics: &[&str]) -> [Subscriber; 2] {
    let mut stream = Sse::open(address, &format!("topic={}", topics.join("&topic=")), &[]);
    let mut socket = Ws::connect(address);
    for topic in topics {
        socket.subscribe(topic, topic);
    }
    let read_socket = move || {
        let message = repeat_with(|| socket.message()).find(|message| message["op"] == "event");
        message.expect("an event")["event"].take()
    };
    [Box::new(move || stream.next_event().json()), Box::new(read_socket)]
}

fn padded_event(topic: &str, id: usize, bytes: usize) -> Value {
    let data = "x".repeat(bytes);
    json!({"specversion": "1.0", "id": id.to_string(), "source": topic, "type": topic, "data": data})
}

#[track_caller]
fn expect_news(subscriber: &mut Subscriber, ids: std::ops::Range<usize>) {
    let mut news = repeat_with(subscriber).filter(|event| event["type"] == "news");
    for id in ids {
        assert_eq!(news.next().expect("an event")["id"], id.to_string());
    }
}

#[test]
fn many_subscribers_receive_every_event_in_order_while_others_are_stalled() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut stalled = subscribe(&address, &["news", "filler"]);
    let mut readers: Vec<Subscriber> =
        (0..SUBSCRIBERS).flat_map(|_| subscribe(&address, &["news"])).collect();
    for round in 0..ROUNDS {
        http::Client::new(&address).publish("filler", &padded_event("filler", round, FILLER_BYTES));
        let ids = round * EVENT_BYTES.len()..(round + 1) * EVENT_BYTES.len();
        for (id, bytes) in ids.clone().zip(EVENT_BYTES) {
            http::Client::new(&address).publish("news", &padded_event("news", id, bytes));
        }
        for reader in &mut readers {
            expect_news(reader, ids.clone());
        }
    }
    for subscriber in &mut stalled {
        expect_news(subscriber, 0..ROUNDS * EVENT_BYTES.len());
    }
}
