//! Resending one event, retrying now, and a replay with an end.

use harness::client::column;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::dead_letters::{path_of, publish, wait_for_dead_letters, wait_for_pending};
use super::subscriptions::{fast_retries, start, subscribe};

const SOURCES: [(&str, &str); 2] = [("orders", "orders"), ("rooms.*", "rooms.a")];

fn accepted(gateway: &Gateway, route: &str) -> Value {
    gateway.http().expect(202, &format!("POST {route}"), &Value::Null)
}

/// Returns the route that resends the event of an attempt or a dead letter.
fn resend(path: &str, entry: &Value) -> String {
    format!("{path}/resend?ref={}", entry["ref"].as_str().expect("a ref"))
}

/// Waits for `count` recent attempts, and returns them oldest first.
fn attempts(gateway: &Gateway, path: &str, count: usize) -> Vec<Value> {
    wait_until("the attempts", || {
        let list = gateway.http().get(&format!("{path}/deliveries"))["deliveries"].take();
        Some(Vec::from_iter(list.as_array()?.iter().rev().cloned())).filter(|list| list.len() == count)
    })
}

fn wait_for_retry(gateway: &Gateway) {
    wait_until("the retry", || gateway.admin().get("/webhooks")["webhooks"][0]["next_retry_ms"].as_u64());
}

#[test]
fn one_dead_letter_is_resent_after_its_topic_has_dropped_it_and_the_others_stay() {
    let mut gateway = start();
    let policy =
        json!({"pattern": "^(orders|rooms|framegate.topic-backlog.0)", "definition": {"max-length": 1}});
    for (source, topic) in SOURCES {
        let receiver = Receiver::with(|_| Reaction::status(500));
        let members = json!({"maxInflight": 1, "retry": fast_retries(1)});
        let path = path_of(&subscribe(&gateway, &receiver, source, &members));
        let posts = ["a", "b", "c"].map(|id| {
            publish(&gateway, topic, id);
            receiver.post()
        });
        let letter = wait_for_dead_letters(&gateway, &path, 3)["deadLetters"][1].take();
        assert_eq!(letter["ref"], attempts(&gateway, &path, 3)[1]["ref"]);
        gateway.admin().put("/policies/short", policy.clone());
        wait_until("the retention", || {
            gateway.http().get(&format!("/v1/topics/{topic}/history")).get(1).is_none().then_some(())
        });
        gateway.admin().delete("/policies/short");

        // The resent event waits through the pause and the kill, and a repeated request does not copy it again.
        gateway.http().post(&format!("{path}/pause"), Value::Null);
        for _ in 0..2 {
            assert_eq!(accepted(&gateway, &resend(&path, &letter))["resent"], 1);
        }
        gateway = gateway.kill_and_restart();
        let letters = wait_for_dead_letters(&gateway, &path, 2)["deadLetters"].take();
        assert_eq!(column(&column(&letters, "event"), "id"), json!(["a", "c"]));
        wait_for_pending(&gateway, 1);
        receiver.react(|_| Reaction::status(204));
        gateway.http().post(&format!("{path}/enable"), Value::Null);
        let resent = receiver.post();
        assert_eq!(
            (resent.header("webhook-id"), &resent.body),
            (posts[1].header("webhook-id"), &posts[1].body)
        );
        wait_for_pending(&gateway, 0);
        assert!(receiver.try_post().is_none());

        assert_eq!(gateway.http().delete(&format!("{path}/dead-letters"))["removed"], 2);
        let gone = format!("POST {}", resend(&path, &letters[0]));
        gateway.http().fails(&gone, Value::Null, 404, "neither a dead letter nor a retained event");
        gateway.http().fails(&format!("POST {path}/resend"), Value::Null, 400, "is required");
        gateway.http().fails(&format!("POST {path}/resend?ref=7"), Value::Null, 400, "such as 12-345");
        gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
    }
}

#[test]
fn an_attempt_of_a_deleted_webhook_resends_no_other_event_to_its_successor() {
    let mut gateway = start();
    let other_topic = ("returns", "returns");
    for (first, second, status) in [(SOURCES[1], SOURCES[1], 204), (SOURCES[0], other_topic, 500)] {
        let receiver = Receiver::with(move |_| Reaction::status(status));
        let members = json!({"id": "acme", "retry": fast_retries(1)});
        let path = path_of(&subscribe(&gateway, &receiver, first.0, &members));
        publish(&gateway, first.1, "old");
        let old = attempts(&gateway, &path, 1).remove(0);
        gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
        gateway = gateway.kill_and_restart();

        subscribe(&gateway, &receiver, second.0, &members);
        publish(&gateway, second.1, "new");
        let new = attempts(&gateway, &path, 1).remove(0);
        wait_for_pending(&gateway, 0);
        gateway.http().fails(&format!("POST {}", resend(&path, &old)), Value::Null, 404, "neither");
        accepted(&gateway, &resend(&path, &new));
        assert_eq!(attempts(&gateway, &path, 2)[1]["eventId"], "new");
        gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
    }
}

#[test]
fn a_resend_or_a_retry_sends_only_its_events_and_keeps_their_attempt_counts() {
    let gateway = start();
    for (source, topic) in SOURCES {
        let receiver =
            Receiver::with(|post| Reaction::status(if post.json()["id"] == "good" { 204 } else { 500 }));
        let members = json!({"maxInflight": 1, "retry": {"scheduleMs": [3_600_000]}});
        let path = path_of(&subscribe(&gateway, &receiver, source, &members));
        for id in ["good", "bad", "worse"] {
            publish(&gateway, topic, id);
        }
        let first = attempts(&gateway, &path, 3);
        for (index, count) in [(0, 4), (1, 5)] {
            accepted(&gateway, &resend(&path, &first[index]));
            attempts(&gateway, &path, count);
        }
        wait_until("both retries", || {
            (gateway.admin().get("/groups")["groups"][0]["unacked"] == 0).then_some(())
        });
        wait_for_retry(&gateway);
        assert_eq!(accepted(&gateway, &format!("{path}/retry"))["retried"], 2);
        let later = Value::from(&attempts(&gateway, &path, 7)[3..]);
        assert_eq!(column(&later, "eventId"), json!(["good", "bad", "bad", "worse"]), "{source}");
        assert_eq!(column(&later, "attempt"), json!([1, 2, 3, 2]), "{source}");

        gateway.http().post(&format!("{path}/pause"), Value::Null);
        gateway.http().fails(&format!("POST {path}/retry"), Value::Null, 409, "paused");
        gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
    }
}

#[test]
fn a_retry_ends_the_pause_for_an_unavailable_receiver_and_waiting_uses_no_attempt() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::with(503, "Retry-After: 3600"));
    let path = path_of(&subscribe(&gateway, &receiver, "t", &json!({"retry": {"scheduleMs": [3_600_000]}})));
    publish(&gateway, "t", "failed");
    wait_for_retry(&gateway);
    publish(&gateway, "t", "waiting");
    wait_until("the lease", || (gateway.admin().get("/groups")["groups"][0]["unacked"] == 1).then_some(()));

    receiver.react(|_| Reaction::status(204));
    assert_eq!(accepted(&gateway, &format!("{path}/retry"))["retried"], 1);
    let mut later = attempts(&gateway, &path, 3).split_off(1);
    later.sort_by_key(|attempt| attempt["eventId"].to_string());
    assert_eq!(column(&later.into(), "attempt"), json!([2, 1]));
}

#[test]
fn a_replay_ends_at_until() {
    let gateway = start();
    for (source, topic) in SOURCES {
        let receiver = Receiver::start();
        let path = path_of(&subscribe(&gateway, &receiver, source, &json!({"maxInflight": 1})));
        for id in ["0", "1", "2", "3"] {
            publish(&gateway, topic, id);
            assert_eq!(receiver.post().json()["id"], id);
        }
        let offsets = column(&attempts(&gateway, &path, 4).into(), "offset");
        let history = gateway.http().get(&format!("/v1/topics/{topic}/history"));
        let cursor = |index: usize| history[index]["framegatecursor"].as_str().expect("a cursor");
        for (range, expected) in [
            (format!("from=offset:{}&until=offset:{}", offsets[1], offsets[2]), &["1", "2"][..]),
            (format!("from=earliest&until=offset:{}", offsets[0]), &["0"]),
            (format!("from={}&until={}", cursor(0), cursor(2)), &["1", "2"]),
            ("from=earliest&until=2000-01-01T00:00:00Z".to_owned(), &[]),
            (format!("from=offset:{}&until=2100-01-01T00:00:00Z", offsets[3]), &["3"]),
        ] {
            wait_for_pending(&gateway, 0);
            accepted(&gateway, &format!("{path}/replay?{range}"));
            wait_for_pending(&gateway, 0);
            let ids = Vec::from_iter(
                std::iter::from_fn(|| receiver.try_post()).map(|post| post.json()["id"].take()),
            );
            assert_eq!(ids, expected, "{source} {range}");
        }
        for range in ["from=offset:5&until=offset:4", "from=earliest&until=earliest", "from=earliest&until=x"]
        {
            gateway.http().fails(&format!("POST {path}/replay?{range}"), Value::Null, 400, "until");
        }
        gateway.http().expect(204, &format!("DELETE {path}"), &Value::Null);
    }
}

#[test]
fn a_start_or_a_replay_before_the_retained_events_gets_a_loss_notice() {
    let gateway = start();
    let receiver = Receiver::start();
    gateway.admin().put("/policies/short", json!({"pattern": "^t$", "definition": {"max-length": 1}}));
    publish(&gateway, "t", "lost");
    publish(&gateway, "t", "kept");
    wait_until("the retention", || gateway.http().get("/v1/topics/t/history").get(1).is_none().then_some(()));
    for (id, from, notice) in [("a", "offset:0", Some("gap")), ("b", "offset:1", None)] {
        let definition = json!({"id": id, "config": {"topic": "t", "from": from}, "sink": receiver.url()});
        let created = gateway.http().send("POST /v1/subscriptions", &definition);
        assert_eq!((created.status, created.header("x-framegate-resume")), (201, notice));
        let replayed =
            gateway.http().send(&format!("POST /v1/subscriptions/{id}/replay?from={from}"), &Value::Null);
        assert_eq!((replayed.status, replayed.header("x-framegate-resume")), (202, notice));
    }

    // A webhook on a pattern has no events from before its creation.
    let path = path_of(&subscribe(&gateway, &receiver, "rooms.*", &json!({})));
    let cursor = gateway.http().publish_json("rooms.a", &json!(1)).json()["cursor"].take();
    for (from, notice) in [("2000-01-01T00:00:00Z", Some("gap")), (cursor.as_str().expect("a cursor"), None)]
    {
        let replayed = gateway.http().send(&format!("POST {path}/replay?from={from}"), &Value::Null);
        assert_eq!(replayed.header("x-framegate-resume"), notice, "{from}");
    }
}
