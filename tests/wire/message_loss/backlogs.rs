//! The default retention spares the events that a consumer group or a webhook is owed.

use harness::client::column;
use harness::receiver::Receiver;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{ALLOW_LOOPBACK, event_with, subscribe, subscription_path};

const POLL: &str = "GET /v1/topics/t/events?group=g";

fn wait_for_groups_beyond_retention(gateway: &Gateway, count: u64) {
    wait_until("the gauge", || {
        (gateway.metric("framegate_groups_beyond_retention") as u64 == count).then_some(())
    });
}

/// Returns an event that alone exceeds the size limit.
fn large_event(id: &str) -> Value {
    event_with(json!({"id": id, "data": "x".repeat(5000)}))
}

/// Waits until retention has removed an event that nobody is owed, and so has also seen the earlier ones.
fn wait_for_retention(gateway: &Gateway) {
    gateway.http().publish("no.reader", &large_event("0")).expect_status(202);
    wait_until("retention", || (gateway.admin().get("/topics/no.reader")["events"] == 0).then_some(()));
}

#[test]
fn groups_and_paused_webhooks_keep_their_events_beyond_the_default_limits() {
    for limit in ["topic_age_ms_max = 1", "topic_bytes_max = 4096"] {
        let options = Options::default().config(ALLOW_LOOPBACK).config(&format!("[limits]\n{limit}\n"));
        let gateway = Gateway::start_with(options);
        gateway.http().ok(&format!("{POLL}&wait=0"), &Value::Null);
        let webhooks = ["t", "*"].map(|topic| {
            let receiver = Receiver::start();
            let path = subscription_path(&subscribe(&gateway, &receiver, topic, &json!({"maxInflight": 1})));
            gateway.http().ok(&format!("POST /v1/subscriptions{path}/pause"), &Value::Null);
            (receiver, path)
        });
        for id in ["1", "2"] {
            gateway.http().publish("t", &large_event(id)).expect_status(202);
        }
        let gateway = gateway.kill_and_restart();
        wait_for_retention(&gateway);

        wait_for_groups_beyond_retention(&gateway, 3);
        let problems = gateway.admin().get("/problems")["problems"].take();
        let listed =
            problems.as_array().expect("problems").iter().filter(|p| p["reason"] == "beyond_retention");
        let mut listed: Vec<_> =
            listed.map(|p| json!([p["kind"], p["key"], p["count"]]).to_string()).collect();
        listed.sort();
        assert_eq!(listed, [r#"["group","t",2]"#, r#"["webhook","*",2]"#, r#"["webhook","t",2]"#], "{limit}");

        let events = gateway.http().ok(&format!("{POLL}&wait=30&max=1"), &Value::Null);
        assert_eq!(column(&events, "id"), json!(["1"]), "{limit}");
        for (receiver, path) in &webhooks {
            gateway.http().ok(&format!("POST /v1/subscriptions{path}/enable"), &Value::Null);
            assert_eq!(["1", "2"].map(|_| receiver.post().json()["id"].take()), ["1", "2"], "{limit}");
        }
        wait_for_groups_beyond_retention(&gateway, 1);

        // A retention that was set on the topic still applies.
        gateway.admin().ok("PATCH /topics/t", &json!({"age_ms_max": 1}));
        wait_until("the loss", || (gateway.admin().get("/topics/t/groups/g")["lost"] == 2).then_some(()));
        wait_for_groups_beyond_retention(&gateway, 0);
    }
}
