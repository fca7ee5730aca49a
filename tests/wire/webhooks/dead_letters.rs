//! A webhook drops no event: it retries every failure, keeps dead letters, and a replay only adds deliveries.

use harness::client::column;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{
    ALLOW_LOOPBACK, TopicReader, event_with, fast_retries, start, subscribe, subscription_path,
};

pub(super) fn path_of(subscription: &Value) -> String {
    format!("/v1/subscriptions{}", subscription_path(subscription))
}

/// Waits until a webhook has `count` dead letters, and returns their first page.
pub(super) fn wait_for_dead_letters(gateway: &Gateway, path: &str, count: usize) -> Value {
    wait_until("the dead letters", || {
        let page = gateway.http().get(&format!("{path}/dead-letters"));
        (page["count"] == count && page["deadLetters"].as_array()?.len() == count).then_some(page)
    })
}

pub(super) fn wait_for_pending(gateway: &Gateway, count: u64) {
    wait_until("the pending events", || {
        (gateway.admin().get("/webhooks")["webhooks"][0]["pending"] == count).then_some(())
    });
}

fn resend(gateway: &Gateway, path: &str) -> Value {
    gateway.http().expect(202, &format!("POST {path}/dead-letters/resend"), &Value::Null)["resent"].take()
}

pub(super) fn publish(gateway: &Gateway, topic: &str, id: &str) {
    assert_eq!(gateway.http().publish(topic, &event_with(json!({"id": id}))).status, 202);
}

fn problem_reasons(gateway: &Gateway) -> String {
    column(&gateway.admin().get("/problems")["problems"], "reason").to_string()
}

#[test]
fn every_failed_answer_is_retried_and_then_kept() {
    let gateway = start();
    for status in [302, 400, 401, 403, 413, 422, 500] {
        let receiver = Receiver::with(move |_| Reaction::status(status));
        let topic = format!("t{status}");
        let created = subscribe(&gateway, &receiver, &topic, &json!({"retry": fast_retries(2)}));
        publish(&gateway, &topic, "e");
        let letter = wait_for_dead_letters(&gateway, &path_of(&created), 1)["deadLetters"][0].take();
        assert_eq!(
            json!([letter["webhook"], letter["reason"], letter["attempts"], letter["event"]]),
            json!([created["id"], "delivery_limit", 2, receiver.post().json()]),
            "{status}"
        );
        assert_eq!(receiver.post().json()["id"], "e");
    }
}

#[test]
fn dead_letters_survive_a_kill_and_are_resent_unchanged_to_their_webhook_only() {
    let mut gateway = start();
    for (source, topic) in [("orders", "orders"), ("rooms.*", "rooms.a")] {
        let receiver = Receiver::with(|_| Reaction::status(401));
        let path = path_of(&subscribe(&gateway, &receiver, source, &json!({"retry": fast_retries(1)})));
        // The server generates this event's id.
        gateway.admin().post("/exchanges/amq.topic/publish", json!({"key": topic, "data": "plain"}));
        let first = receiver.post();
        wait_for_dead_letters(&gateway, &path, 1);
        assert!(problem_reasons(&gateway).contains("webhook_dead_letters"));

        // An event that fails again is a dead letter again.
        assert_eq!(resend(&gateway, &path), 1);
        assert_eq!(receiver.post().body, first.body);
        wait_for_dead_letters(&gateway, &path, 1);

        // The resent event waits through the pause and the kill.
        gateway.http().post(&format!("{path}/pause"), Value::Null);
        let other = Receiver::start();
        let other_path = path_of(&subscribe(&gateway, &other, "#", &json!({"maxInflight": 1})));
        gateway = gateway.kill_and_restart();
        assert_eq!(resend(&gateway, &path), 1);
        gateway = gateway.kill_and_restart();
        wait_for_dead_letters(&gateway, &path, 0);
        wait_for_pending(&gateway, 1);
        receiver.react(|_| Reaction::status(204));
        gateway.http().post(&format!("{path}/enable"), Value::Null);
        let resent = receiver.post();
        assert_eq!((resent.header("webhook-id"), &resent.body), (first.header("webhook-id"), &first.body));
        wait_for_pending(&gateway, 0);
        assert!(!problem_reasons(&gateway).contains("webhook_dead_letters"));

        publish(&gateway, "last", source);
        assert_eq!(other.post().json()["id"], source);
        assert!(!gateway.admin().get("/groups").to_string().contains(".webhook-"));
        assert!(!gateway.admin().get("/definitions").to_string().contains("webhook-"));
        for path in [path, other_path] {
            gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
        }
        assert!(!gateway.admin().fetch("/topics").text().contains("webhook-"));
    }
}

#[test]
fn a_disabled_webhook_keeps_its_events_as_dead_letters() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(410));
    let path = path_of(&subscribe(&gateway, &receiver, "t", &json!({"types": ["kind"]})));
    publish(&gateway, "t", "first");
    let _ = receiver.post();
    wait_for_dead_letters(&gateway, &path, 1);
    assert_eq!(gateway.http().get(&path)["reason"], "gone");

    let gateway = gateway.restart();
    gateway.http().publish("t", &event_with(json!({"id": "filtered", "type": "other"})));
    // A resend moves these in several parts.
    let events = Value::from_iter((0..149).map(|n| event_with(json!({"id": n.to_string()}))));
    let batch = gateway.http().header("Content-Type", "application/cloudevents-batch+json");
    assert_eq!(batch.publish_bytes("t", events.to_string().as_bytes()).status, 202);
    wait_for_pending(&gateway, 0);
    let last_page = wait_until("both pages", || {
        let next = gateway.http().get(&format!("{path}/dead-letters"))["next"].as_u64()?;
        let page = gateway.http().get(&format!("{path}/dead-letters?from=offset:{next}"));
        (page["deadLetters"].as_array()?.len() == 50).then_some(page)
    });
    let last = &last_page["deadLetters"][49];
    assert_eq!(
        json!([last_page["count"], last_page["next"], last["reason"], last["attempts"], last["event"]["id"]]),
        json!([150, null, "disabled", 0, "148"])
    );
    // Pausing must not bypass the new handshake.
    for action in ["pause", "dead-letters/resend"] {
        gateway.http().expect(409, &format!("POST {path}/{action}"), &Value::Null);
    }

    receiver.react(|_| Reaction::status(204));
    gateway.http().post(&format!("{path}/enable"), Value::Null);
    assert_eq!(resend(&gateway, &path), 150);
    let mut ids = std::collections::BTreeSet::new();
    while ids.len() < 150 {
        ids.insert(receiver.post().json()["id"].to_string());
    }
    wait_for_dead_letters(&gateway, &path, 0);
}

#[test]
fn a_dead_letter_that_fails_in_a_dead_letter_topic_is_kept() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(400));
    let retry = json!({"clientErrors": "reject"});
    let [first, second] = [("t", "dead"), ("dead", "other")].map(|(topic, target)| {
        path_of(&subscribe(&gateway, &receiver, topic, &json!({"retry": retry, "deadLetterTopic": target})))
    });
    publish(&gateway, "t", "e");
    assert_eq!(TopicReader::open(&gateway, "dead").next(), "e");
    let letter = gateway.http().get("/v1/topics/dead/history")[0].take();
    assert_eq!(format!("/v1/subscriptions/{}", letter["framegatewebhook"].as_str().expect("an id")), first);
    assert_eq!(letter["framegatereason"], "rejected");
    assert_eq!(wait_for_dead_letters(&gateway, &second, 1)["deadLetters"][0]["reason"], "rejected");
    wait_for_dead_letters(&gateway, &first, 0);

    // Unlike the default of earlier releases, the choice to reject outlasts a restart.
    assert_eq!(gateway.restart().http().get(&first)["retry"]["clientErrors"], "reject");
}

#[test]
fn dead_letters_leave_by_a_removal_a_discard_or_their_limits() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(410));
    let paths =
        ["rooms.a", "rooms.*"].map(|source| path_of(&subscribe(&gateway, &receiver, source, &json!({}))));
    for id in ["0", "1", "2"] {
        publish(&gateway, "rooms.a", id);
    }
    let wait_for_each = |count| paths.each_ref().map(|path| wait_for_dead_letters(&gateway, path, count));
    wait_for_each(3);
    let offset = gateway.http().get("/v1/topics/rooms.a/history")[1]["framegateoffset"].to_string();
    gateway.http().delete(&format!("/v1/topics/rooms.a/history?offset={}", offset.trim_matches('"')));
    for page in wait_for_each(2) {
        assert!(!column(&column(&page["deadLetters"], "event"), "id").to_string().contains('1'), "{page}");
    }

    assert_eq!(gateway.http().delete(&format!("{}/dead-letters", paths[0]))["removed"], 2);
    assert_eq!(wait_for_dead_letters(&gateway, &paths[0], 0)["evicted"], 0);

    let policy = json!({"pattern": r"^framegate\.topic-backlog\.dead\.", "definition": {"max-age": "1s"}});
    gateway.admin().put("/policies/short", policy);
    assert_eq!(wait_for_dead_letters(&gateway, &paths[1], 0)["evicted"], 2);
    assert_eq!(column(&gateway.admin().get("/webhooks")["webhooks"], "dead_letters_evicted"), json!([0, 2]));
    assert!(problem_reasons(&gateway).contains("retention"));
}

#[test]
fn only_those_who_manage_a_webhook_reach_its_dead_letters() {
    let user = |name: &str, read: &str| {
        format!(
            "[[auth.users]]\nname = '{name}'\npassword = 'pw'\n\
             permissions = [{{ vhost = '/', configure = '.*', write = '.*', read = '{read}' }}]\n"
        )
    };
    let options = |read: &str| {
        Options::default().config(ALLOW_LOOPBACK).config(&user("bob", ".*")).config(&user("ann", read))
    };
    let gateway = Gateway::start_with(options(".*"));
    let [ann, bob] = ["ann", "bob"].map(|name| gateway.http().password(name, "pw"));
    let receiver = Receiver::with(|_| Reaction::status(410));
    let created =
        ann.post("/v1/subscriptions", json!({"config": {"topic": "rooms.*"}, "sink": receiver.url()}));
    let path = format!("{}/dead-letters", path_of(&created));
    for topic in ["rooms.open", "rooms.secret"] {
        ann.post(&format!("/v1/topics/{topic}/events"), json!(1));
    }
    wait_until("the dead letters", || ann.get(&path)["deadLetters"].get(1).map(drop));
    for route in [format!("GET {path}"), format!("POST {path}/resend"), format!("DELETE {path}")] {
        bob.expect(404, &route, &Value::Null);
    }
    let topic = format!("framegate.topic-backlog.dead.webhook-{}", created["id"].as_str().expect("an id"));
    bob.expect(403, &format!("GET /v1/topics/{topic}/history"), &Value::Null);

    let gateway = gateway.kill_and_restart_with(options("rooms.open"));
    let page = gateway.http().password("ann", "pw").get(&path);
    assert_eq!(column(&column(&page["deadLetters"], "event"), "framegatetopic"), json!(["rooms.open"]));
}

#[test]
fn a_replay_skips_no_event_that_is_owed() {
    let gateway = start();
    for (source, topic) in [("orders", "orders"), ("rooms.*", "rooms.a")] {
        let receiver =
            Receiver::with(|post| Reaction::status(if post.json()["id"] == "owed" { 500 } else { 204 }));
        let members = json!({"maxInflight": 1, "retry": {"scheduleMs": [3_600_000]}});
        let path = path_of(&subscribe(&gateway, &receiver, source, &members));
        for id in ["before", "owed", "between", "replayed"] {
            publish(&gateway, topic, id);
            assert_eq!(receiver.post().json()["id"], id);
        }
        // A replay ends the leases, so no event may be in flight.
        let wait_for_retry = || {
            wait_until("the retry", || {
                let group = gateway.admin().get("/groups")["groups"][0].take();
                group["offset"].as_u64().filter(|_| group["lag"] == 1 && group["unacked"] == 0)
            })
        };
        let last = format!("offset:{}", wait_for_retry() + 2);
        gateway.http().fails(&format!("POST {path}/replay"), Value::Null, 400, "is required");
        if source == topic {
            let admin = gateway.admin();
            let name = admin.get("/groups")["groups"][0]["name"].take();
            let group = format!("/topics/{topic}/groups/{}", name.as_str().expect("a name"));
            admin.fails(&format!("DELETE {group}"), Value::Null, 409, "framegate webhooks delete");
            let url = format!("http://{}", gateway.address("http"));
            let show = ["groups", "show", topic, name.as_str().expect("a name"), "--url", &url];
            let shown = harness::gateway::run(&show, &[], gateway.home()).1;
            assert!(shown.contains("distribution") && !shown.contains("max attempts"), "{shown}");
            admin.fails(&format!("POST {group}/seek"), json!({"to": "latest"}), 409, "/replay");
        }
        for (from, expected) in [("latest", &["owed"][..]), (last.as_str(), &["owed", "replayed"][..])] {
            gateway.http().expect(202, &format!("POST {path}/replay?from={from}"), &Value::Null);
            let mut ids = Vec::from_iter(expected.iter().map(|_| receiver.post().json()["id"].take()));
            ids.sort_by_key(Value::to_string);
            assert_eq!(ids, expected, "{source} from {from}");
            wait_for_retry();
        }
        assert!(receiver.try_post().is_none());
        gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
    }
}
