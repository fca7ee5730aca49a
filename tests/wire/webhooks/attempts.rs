//! A webhook publishes its attempts and its disabling to its `attemptTopic`.

use harness::client::column;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::dead_letters::{path_of, publish};
use super::subscriptions::{event_with, fast_retries, start, subscribe};

/// Waits until a topic has `count` events, and returns them.
pub(super) fn wait_for_log(gateway: &Gateway, topic: &str, count: usize) -> Value {
    wait_until("the attempts", || {
        let (_, log) = gateway.http().call(&format!("GET /v1/topics/{topic}/history"), &Value::Null);
        (log.as_array()?.len() == count).then_some(log)
    })
}

#[test]
fn each_attempt_is_stored_with_its_event_status_and_the_start_of_the_response() {
    let gateway = start();
    let body = format!("no such order{}", "!".repeat(2000));
    let reply = Reaction::Respond(500, String::new(), body.clone().into());
    let receiver = Receiver::with(move |post| match post.json()["id"].as_str() {
        Some("bad") => reply.clone(),
        _ => Reaction::status(204),
    });
    let members = json!({"id": "acme", "attemptTopic": "log", "retry": fast_retries(2)});
    let path = path_of(&subscribe(&gateway, &receiver, "rooms.*", &members));
    publish(&gateway, "rooms.a", "good");
    wait_for_log(&gateway, "log", 1);
    publish(&gateway, "rooms.b", "bad");
    wait_for_log(&gateway, "log", 3);
    let recent = gateway.http().get(&format!("{path}/deliveries"))["deliveries"].take();
    assert_eq!(column(&recent, "eventId"), json!(["bad", "bad", "good"]));
    assert_eq!(column(&recent, "outcome"), json!(["failed", "retry", "delivered"]));

    let gateway = gateway.kill_and_restart();
    let log = wait_for_log(&gateway, "log", 3);
    let data = column(&log, "data");
    assert_eq!(column(&log, "subject"), json!(["good", "bad", "bad"]));
    for (member, expected) in [
        ("outcome", json!(["delivered", "retry", "failed"])),
        ("webhook", json!(["acme", "acme", "acme"])),
        ("eventId", json!(["good", "bad", "bad"])),
        ("topic", json!(["rooms.a", "rooms.b", "rooms.b"])),
        ("attempt", json!([1, 1, 2])),
        ("status", json!([204, 500, 500])),
        ("response", json!(["", body[..1024], body[..1024]])),
    ] {
        assert_eq!(column(&data, member), expected, "{member}");
    }
    assert!(data[1]["retryAt"].is_string() && data[2]["retryAt"].is_null(), "{data}");
    let failed = gateway
        .http()
        .get("/v1/topics/log/history?filter=%7B%22exact%22:%7B%22outcome%22:%22failed%22%7D%7D");
    assert_eq!(failed, json!([log[2]]));
}

#[test]
fn each_event_of_a_batch_a_missing_response_and_the_disabling_are_published() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::Close);
    let members = json!({"attemptTopic": "log", "mode": "batched", "maxBatch": 2, "maxWaitMs": 60_000,
        "retry": {"scheduleMs": [3_600_000]}});
    let created = subscribe(&gateway, &receiver, "t", &members);
    let events = json!([event_with(json!({"id": "a"})), event_with(json!({"id": "b"}))]).to_string();
    let batch = gateway.http().header("Content-Type", "application/cloudevents-batch+json");
    assert_eq!(batch.publish_bytes("t", events.as_bytes()).status, 202);
    let data = column(&wait_for_log(&gateway, "log", 2), "data");
    assert_eq!(column(&data, "eventId"), json!(["a", "b"]));
    assert!(data[0]["error"].is_string() && data[0]["status"].is_null(), "{data}");

    receiver.react(|_| Reaction::status(410));
    wait_until("the retries", || {
        (gateway.http().post(&format!("{}/retry", path_of(&created)), Value::Null)["retried"] == 2)
            .then_some(())
    });
    let log = wait_for_log(&gateway, "log", 5);
    let disabled = log.as_array().expect("a list").iter().find(|event| event["outcome"] == "disabled");
    let disabled = disabled.expect("the disabling");
    assert_eq!(
        json!([disabled["type"], disabled["data"]["webhook"], disabled["data"]["reason"]]),
        json!(["framegate.webhook.disabled", created["id"], "gone"])
    );
}

#[test]
fn webhooks_that_read_the_attempts_of_each_other_come_to_rest() {
    let gateway = start();
    let receiver = Receiver::start();
    subscribe(&gateway, &receiver, "a", &json!({"attemptTopic": "b"}));
    subscribe(&gateway, &receiver, "b", &json!({"attemptTopic": "a"}));
    publish(&gateway, "a", "e");
    assert_eq!(receiver.post().json()["id"], "e");
    assert_eq!(receiver.post().json()["data"]["eventId"], "e");
    // The second webhook stores its attempt, if any, before it settles the event.
    wait_until("the second delivery", || {
        let rows = gateway.admin().get("/webhooks")["webhooks"].take();
        (column(&rows, "pending") == json!([0, 0])).then_some(())
    });
    assert_eq!(column(&gateway.http().get("/v1/topics/a/history"), "id"), json!(["e"]));
}
