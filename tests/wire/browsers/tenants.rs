//! Erasing the topics that match a pattern.

use harness::client::column;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{message, v3, v5};
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::presence::{options, token};
use super::removals::{QUICK_ERASURE, has_text, read_stream};
use crate::webhooks::subscriptions::ALLOW_LOOPBACK;

const ERASE: &str = "/v1/topics?pattern=t.acme.%23";
/// Names that a comparison of prefixes or of single words would confuse with the tenant's.
const NEIGHBOURS: [&str; 5] = ["t", "t.acm", "t.acme-eu.doc", "t.acme2.doc", "u.t.acme.doc"];

fn publish_batch(gateway: &Gateway, topics: impl Iterator<Item = String>, text: &str) {
    let events = topics.map(|topic| json!({"type": "t", "subject": topic, "data": text})).collect();
    gateway
        .http()
        .header("Content-Type", "application/cloudevents-batch+json")
        .ok("POST /v1/events", &events);
}

fn topics(gateway: &Gateway) -> Value {
    column(&gateway.admin().get("/topics")["topics"], "name")
}

#[test]
fn an_erasure_is_logged_and_durable_and_touches_no_topic_outside_its_pattern() {
    let gateway = Gateway::start();
    let poll = |gateway: &Gateway| gateway.http().get("/v1/topics/%23/events?group=all&max=100");
    poll(&gateway);
    let cursor = gateway.http().publish_json("t.acme2.doc", &json!("first")).cursor();
    // The topics, the events of one of them and the group's copies each need several slices.
    for start in [0, 1000] {
        publish_batch(&gateway, (start..start + 1000).map(|number| format!("t.acme.doc.{number}")), "secret");
        publish_batch(&gateway, (0..700).map(|_| "t.acme".to_owned()), "secret");
        publish_batch(&gateway, NEIGHBOURS.into_iter().map(str::to_owned), "kept");
    }
    gateway.admin().post("/topics", json!({"name": "t.acme.declared"}));
    let mut open = gateway.http().subscribe("topic=t.acme2.%23");

    assert_eq!(gateway.http().delete(ERASE), json!({"topics": 2002, "events": 3400}));
    gateway.http().publish_json("t.acme2.doc", &json!("end"));
    assert_eq!(open.next_event().json()["data"], "end");
    let line = wait_until("the log line", || {
        gateway.log().lines().find(|line| line.contains("erase topics")).map(str::to_owned)
    });
    for part in ["administrative change", "user", "t.acme.#", "2002", "3400"] {
        assert!(line.contains(part), "{line}");
    }

    let gateway = gateway.kill_and_restart();
    assert_eq!(topics(&gateway), json!(NEIGHBOURS));
    for topic in NEIGHBOURS {
        let history = gateway.http().get(&format!("/v1/topics/{topic}/history")).to_string();
        assert_eq!(history.matches("kept").count(), 2, "{topic}");
    }
    // Another tenant's page resumes without a loss notice.
    assert_eq!(read_stream(&gateway, &format!("topic=t.acme2.%23&from={cursor}")), ["kept", "kept"]);
    let expected = [vec!["first"], vec!["kept"; 10], vec!["end"]].concat();
    assert_eq!(column(&poll(&gateway), "data"), json!(expected));
    assert_eq!(gateway.http().delete(ERASE), json!({"topics": 0, "events": 0}));
    assert_eq!(gateway.admin().delete("/topics?pattern=t.*.doc"), json!({"topics": 2, "events": 6}));
    assert_eq!(topics(&gateway), json!(["t", "t.acm", "u.t.acme.doc"]));
}

#[test]
fn an_erasure_leaves_no_copy_of_the_events_in_the_data_directory() {
    let config = format!("{QUICK_ERASURE}{ALLOW_LOOPBACK}");
    let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(&config)));
    let http = gateway.http();
    let down = Receiver::with(|_| Reaction::status(503));
    let webhooks = [("t.#", 1), ("t.acme.doc", 1), ("t.#", 20)].map(|(topic, attempts)| {
        let webhook =
            json!({"config": {"topic": topic}, "sink": down.url(), "retry": {"maxAttempts": attempts}});
        http.post("/v1/subscriptions", webhook)["id"].as_str().expect("an id").to_owned()
    });
    let groups = ["t.%23/events?group=failing", "t.acme.doc/events?group=failing", "t.%23/events?group=away"];
    for group in groups {
        http.get(&format!("/v1/topics/{group}"));
    }
    gateway.admin().post("/queues", json!({"name": "full"}));
    let limit = json!({"max-length": 0, "overflow": "reject-publish"});
    gateway.admin().put("/policies/full", json!({"pattern": "^full$", "definition": limit}));
    gateway.admin().post("/routes", json!({"from": "topic:t.#", "to": "queue:full"}));
    let device = v5("device").stored();
    let mut offline = device.open(&gateway);
    offline.subscribe("t/#", 1);
    offline.disconnect();

    http.post("/v1/topics/t.acme.doc/events?retain=true", json!("secret of a topic"));
    http.publish_json("t.acme.gone", &json!("secret of a deleted topic"));
    http.post("/v1/topics/t.acme2.doc/events?retain=true", json!("kept"));
    v3("sensor").open(&gateway).publish(&message("t/acme/sensor", "secret without a topic").retained());
    for (group, count) in [(groups[0], 4), (groups[1], 1)] {
        let events = http.get(&format!("/v1/topics/{group}&max=10"));
        let ids = column(&events, "framegateackid");
        let nacks: Vec<_> =
            ids.as_array().into_iter().flatten().map(|id| json!({"id": id, "requeue": false})).collect();
        assert_eq!(nacks.len(), count, "{events}");
        http.post("/v1/acks", json!({"nacks": nacks}));
    }
    let letters = |id: &str| http.get(&format!("/v1/subscriptions/{id}/dead-letters")).to_string();
    wait_until("dead letters", || {
        (letters(&webhooks[0]).contains("kept") && letters(&webhooks[1]).contains("secret")).then_some(())
    });
    gateway.admin().delete("/topics/t.acme.gone");
    let data = gateway.home().join("data");
    assert!(has_text(&data, "secret of") && has_text(&data, "secret without"));

    assert_eq!(http.delete(ERASE), json!({"topics": 1, "events": 1}));
    wait_until("the erasure", || gateway.log().contains("erased the removed events").then_some(()));
    assert!(!has_text(&data, "secret of") && !has_text(&data, "secret without"));
    assert!(letters(&webhooks[0]).contains("kept"));
    assert_eq!(gateway.admin().get("/topics/t.%23/groups/failing")["dead_letters"], 1);
    assert_eq!(column(&http.get(&format!("/v1/topics/{}&max=10", groups[2])), "data"), json!(["kept"]));
    assert_eq!(device.resume(&gateway).bodies(), [r#""kept""#]);
    assert_eq!(gateway.admin().get("/retained")["messages"].as_array().map(Vec::len), Some(1));
    gateway.admin().delete("/policies/full");
    gateway.admin().wait_for_ready("full", 1);
}

#[test]
fn an_erasure_needs_configure_on_every_name_that_its_pattern_can_match() {
    let gateway = Gateway::start_with(options(""));
    let client = |scope: &str| gateway.http().token(&token("backend", "", scope));
    client("write:topic:t.#").publish_json("t.acme.doc", &json!(1));
    for (scope, query, status, detail) in [
        ("read:topic:t.# write:topic:t.#", "pattern=t.acme.%23", 403, "configure"),
        ("configure:topic:t.acme.*", "pattern=t.acme.%23", 403, "configure"),
        ("configure:topic:t.acme.#", "pattern=t.*.doc", 403, "configure"),
        ("configure:topic:t.acme.#", "pattern=%23", 403, "configure"),
        ("configure:queue:t.*", "pattern=t.acme.%23", 403, "configure"),
        ("configure:vhost:*", "pattern=framegate.topic-backlog.%23", 403, "configure"),
        ("configure:topic:t.#", "pattern=t.acme.", 400, "%23"),
        ("configure:topic:t.#", "pattern=t.acme*", 400, "whole word"),
        ("configure:topic:t.#", "pattern=", 400, "empty"),
        ("configure:topic:t.#", "", 400, "pattern"),
        ("configure:topic:t.#", "pattern=t.%23&offset=1", 400, "'offset'"),
    ] {
        client(scope).fails(&format!("DELETE /v1/topics?{query}"), Value::Null, status, detail);
    }
    assert_eq!(client("configure:topic:t.acme.#").delete(ERASE), json!({"topics": 1, "events": 1}));
}
