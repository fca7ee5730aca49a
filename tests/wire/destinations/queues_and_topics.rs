//! Queue and topic semantics as observed by clients.

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

struct Received {
    body: i64,
    redelivered: bool,
    delivery: Value,
}

fn receive(client: &mut MessageX, n: usize) -> Vec<Received> {
    (0..n)
        .map(|_| {
            let delivery = client.delivery();
            Received {
                body: delivery["body"].as_i64().expect("a number"),
                redelivered: delivery["redelivered"] == true,
                delivery,
            }
        })
        .collect()
}

#[test]
fn requeued_message_keeps_its_position_and_is_marked_redelivered() {
    let gateway = Gateway::start();
    let mut consumer = MessageX::connect(&gateway.address("messagex"));
    consumer.declare("q");
    for n in 1..=5 {
        consumer.publish("q", &json!(n));
    }
    consumer.consume("q", 3);
    let first = receive(&mut consumer, 3);
    assert_eq!(first.iter().map(|entry| entry.body).collect::<Vec<_>>(), [1, 2, 3]);
    consumer.ok("NACK", json!({"deliveryTag": first[1].delivery["deliveryTag"], "requeue": true}));
    let redelivered = receive(&mut consumer, 1);
    assert_eq!((redelivered[0].body, redelivered[0].redelivered), (2, true));
    assert_eq!(redelivered[0].delivery["deliveryCount"], 2);
}

#[test]
fn disconnect_requeues_unacked_messages_in_order() {
    let gateway = Gateway::start();
    let mut consumer = MessageX::connect(&gateway.address("messagex"));
    consumer.declare("q");
    for n in 1..=6 {
        consumer.publish("q", &json!(n));
    }
    let mut other_consumer = MessageX::connect(&gateway.address("messagex"));
    other_consumer.consume("q", 4);
    let unacked = receive(&mut other_consumer, 4);
    other_consumer.ack(&unacked[1].delivery);
    let fifth = other_consumer.delivery();
    assert_eq!(fifth["body"], 5, "the ack frees a prefetch slot");
    drop(other_consumer);
    wait_until("the messages to be requeued", || {
        (consumer.ok("QUEUE_GET", json!({"name": "q"}))["unackedCount"] == 0).then_some(())
    });
    consumer.consume("q", 10);
    let received = receive(&mut consumer, 5);
    let expected = [(1, true), (3, true), (4, true), (5, true), (6, false)];
    assert_eq!(received.iter().map(|entry| (entry.body, entry.redelivered)).collect::<Vec<_>>(), expected);
}

#[test]
fn two_consumers_share_a_queue() {
    let gateway = Gateway::start();
    let mut publisher = MessageX::connect(&gateway.address("messagex"));
    publisher.declare("q");
    let mut consumer = MessageX::connect(&gateway.address("messagex"));
    let mut other_consumer = MessageX::connect(&gateway.address("messagex"));
    consumer.consume("q", 1);
    other_consumer.consume("q", 1);
    for n in 0..10 {
        publisher.publish("q", &json!(n));
    }
    let mut seen = Vec::new();
    for _ in 0..5 {
        for client in [&mut consumer, &mut other_consumer] {
            let delivery = client.delivery();
            seen.push(delivery["body"].as_i64().expect("a number"));
            client.ack(&delivery);
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..10).collect::<Vec<_>>());
}

#[test]
fn exchanges_route_by_their_kind() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    for queue in ["d", "f1", "f2", "t", "h"] {
        client.declare(queue);
    }
    for (name, kind) in [("xd", "direct"), ("xf", "fanout"), ("xt", "topic"), ("xh", "headers")] {
        client.ok("EXCHANGE_DECLARE", json!({"name": name, "type": kind, "durable": true}));
    }
    let mut bind = |exchange: &str, queue: &str, key: &str, arguments: Value| {
        client.ok(
            "QUEUE_BIND",
            json!({"queueName": queue, "exchangeName": exchange, "routingKey": key, "arguments": arguments}),
        );
    };
    bind("xd", "d", "k", json!({}));
    bind("xf", "f1", "", json!({}));
    bind("xf", "f2", "", json!({}));
    bind("xt", "t", "a.*.#", json!({}));
    bind("xh", "h", "", json!({"x-match": "all", "n": 1, "s": "x"}));
    let mut publish = |exchange: &str, key: &str, headers: Value| {
        client.ok(
            "PUBLISH",
            json!({"exchangeName": exchange, "routingKey": key, "body": 1, "headers": headers}),
        )["queues"]
            .as_u64()
            .expect("count")
    };
    assert_eq!(publish("xd", "k", json!({})), 1);
    assert_eq!(publish("xd", "other", json!({})), 0);
    assert_eq!(publish("xf", "anything", json!({})), 2);
    assert_eq!(publish("xt", "a.b", json!({})), 1);
    assert_eq!(publish("xt", "a.b.c.d", json!({})), 1);
    assert_eq!(publish("xt", "a", json!({})), 0);
    assert_eq!(publish("xh", "", json!({"n": 1, "s": "x", "more": true})), 1);
    assert_eq!(publish("xh", "", json!({"n": 2, "s": "x"})), 0);
}

#[test]
fn a_rejected_message_goes_to_the_dead_letter_exchange() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("dead");
    let arguments = json!({"deadLetterExchange": "", "deadLetterRoutingKey": "dead"});
    client.ok("QUEUE_DECLARE", json!({"name": "q", "durable": true, "arguments": arguments}));
    client.publish("q", &json!("poison"));
    client.consume("q", 1);
    let delivery = client.delivery();
    client.ok("REJECT", json!({"deliveryTag": delivery["deliveryTag"], "requeue": false}));
    let received = wait_until("the dead letter", || client.get("dead"));
    assert_eq!(received["body"], "poison");
}

#[test]
fn topic_replays_retained_events_from_any_position() {
    let gateway = Gateway::start();
    let http_address = gateway.address("http");
    for n in 0..10 {
        let event =
            json!({"specversion": "1.0", "id": format!("e{n}"), "source": "/t", "type": "t", "data": n});
        let response = http::publish(&http_address, "kept", &event);
        assert_eq!(response.status, 202, "{}", response.text());
        assert_eq!(response.json()["offset"].to_string().trim_matches('"').parse::<u64>().ok(), Some(n));
    }
    let mut sse = Sse::open(&http_address, "topic=kept&lastEventId=earliest", &[]);
    let mut cursors = Vec::new();
    for n in 0..10 {
        let event = sse.next_event();
        assert_eq!(event.json()["data"], n);
        cursors.push(event.id);
    }
    let mut resumed = Sse::open(&http_address, "topic=kept", &[("Last-Event-ID", &cursors[6])]);
    assert_eq!(resumed.header("x-framegate-resume"), Some("exact"));
    assert_eq!(resumed.next_event().json()["data"], 7);
    let mut last = Sse::open(&http_address, "topic=kept&rewind=2", &[]);
    assert_eq!(last.next_event().json()["data"], 8);
}

#[test]
fn wildcard_receives_all_live_events_and_replays_retained_ones() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut live = Sse::open(&address, "topic=orders.%23", &[]);
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let reply = client.ok(
        "PUBLISH",
        json!({"exchangeName": "amq.topic", "routingKey": "orders.eu.1", "body": "live only"}),
    );
    assert_eq!(reply["routed"], true);
    assert_eq!(live.next_event().json()["data"], "live only");
    let event = json!({"specversion": "1.0", "id": "k", "source": "/t", "type": "t", "data": "kept"});
    assert_eq!(http::publish(&address, "orders.us", &event).status, 202);
    assert_eq!(live.next_event().json()["data"], "kept");
    let mut replay = Sse::open(&address, "topic=orders.*&lastEventId=earliest", &[]);
    assert_eq!(replay.next_event().json()["data"], "kept");
}

#[test]
fn an_exact_subscription_creates_its_topic_and_a_broker_publish_does_not() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let publish = json!({"exchangeName": "amq.topic", "routingKey": "t1", "body": 1});
    assert_eq!(client.ok("PUBLISH", publish.clone())["routed"], false);
    let topics = |gateway: &Gateway| {
        let response = gateway.admin().fetch("/topics").json();
        response["topics"].as_array().expect("topics").len()
    };
    assert_eq!(topics(&gateway), 0);
    let mut sse = Sse::open(&gateway.address("http"), "topic=t1", &[]);
    assert_eq!(topics(&gateway), 1);
    assert_eq!(client.ok("PUBLISH", publish)["routed"], true);
    assert_eq!(sse.next_event().json()["data"], 1);
}

#[test]
fn publishing_the_same_event_again_stores_it_once() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let event =
        |data: i64| json!({"specversion": "1.0", "id": "same", "source": "/t", "type": "t", "data": data});
    let first = http::publish(&address, "dedup", &event(1));
    let duplicate = http::publish(&address, "dedup", &event(1));
    let other = http::publish(&address, "dedup", &event(2));
    assert_eq!((first.status, duplicate.status, other.status), (202, 202, 409), "{}", other.text());
    assert_eq!(first.json()["duplicate"], false);
    assert_eq!(duplicate.json()["duplicate"], true);
    assert_eq!(duplicate.json()["offset"], first.json()["offset"]);
}
