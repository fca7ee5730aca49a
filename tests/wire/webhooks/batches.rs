//! Batched webhooks: size and time limits, retries and rejections.

use harness::receiver::{Reaction, Receiver};
use harness::wait_until;
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{TopicReader, event_with, start, subscribe};

#[test]
fn batch_is_sent_when_full_or_after_the_wait() {
    let gateway = start();
    let receiver = Receiver::start();
    let settings = json!({"mode": "batched", "maxBatch": 3, "maxWaitMs": 60000});
    subscribe(&gateway, &receiver, "t", &settings);
    for n in 0..3 {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
    }
    let post = receiver.post();
    assert_eq!(post.header("content-type"), "application/cloudevents-batch+json; charset=utf-8");
    let ids: Vec<Value> = post.json().as_array().expect("an array").iter().map(|e| e["id"].clone()).collect();
    assert_eq!(ids, ["0", "1", "2"]);
    // A partial batch is sent after `maxWaitMs`.
    let other = Receiver::start();
    subscribe(&gateway, &other, "u", &json!({"mode": "batched", "maxWaitMs": 50}));
    gateway.http().publish("u", &event_with(json!({"id": "alone"})));
    assert_eq!(other.post().json()[0]["id"], "alone");
}

#[test]
fn failed_batch_is_retried_unchanged() {
    let gateway = start();
    let mut first = true;
    let receiver =
        Receiver::with(move |_| Reaction::status(if std::mem::take(&mut first) { 500 } else { 204 }));
    let retry = json!({"maxAttempts": 3, "scheduleMs": [300]});
    let settings = json!({"mode": "batched", "maxBatch": 20, "maxWaitMs": 60000, "retry": retry});
    subscribe(&gateway, &receiver, "t", &settings);
    for n in 0..20 {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
    }
    let failed = receiver.post();
    let retried = receiver.post();
    assert_eq!(failed.header("webhook-id"), retried.header("webhook-id"));
    assert_eq!(failed.body, retried.body);
}

#[test]
fn batch_is_sent_at_the_byte_limit() {
    let gateway = start();
    let receiver = Receiver::start();
    let settings = json!({"mode": "batched", "maxBatch": 1000, "maxWaitMs": 60000, "maxInflight": 1});
    subscribe(&gateway, &receiver, "t", &settings);
    let event = |n: u32| json!({"specversion": "1.0", "id": n.to_string(), "source": "/t", "type": "kind", "data": "x".repeat(1100)});
    let batch = Value::Array((0..999).map(event).collect()).to_string();
    let headers = [("Content-Type", "application/cloudevents-batch+json")];
    let response = gateway.http().headers(&headers).publish_bytes("t", batch.as_bytes());
    assert_eq!(response.status, 202, "{}", response.text());
    let count = receiver.post().json().as_array().map_or(0, Vec::len);
    assert!(count > 100 && count < 999, "{count}");
}

#[test]
fn rejected_batch_is_resent_as_single_events() {
    let gateway = start();
    let receiver = Receiver::with(|post| {
        let bad = String::from_utf8_lossy(&post.body).contains("bad");
        Reaction::status(if bad { 400 } else { 204 })
    });
    let settings = json!({"mode": "batched", "maxBatch": 3, "maxWaitMs": 60000, "deadLetterTopic": "dead",
        "retry": {"clientErrors": "reject"}});
    subscribe(&gateway, &receiver, "t", &settings);
    for id in ["good1", "bad", "good2"] {
        gateway.http().publish("t", &event_with(json!({"id": id})));
    }
    let sizes: Vec<usize> =
        (0..4).map(|_| receiver.post().json().as_array().expect("an array").len()).collect();
    assert_eq!(sizes, [3, 1, 1, 1]);
    assert_eq!(TopicReader::open(&gateway, "dead").next(), "bad");
    wait_until("the two valid events", || {
        (gateway.metric("framegate_cloudevents_webhook_delivered_total") == 2.0).then_some(())
    });
}
