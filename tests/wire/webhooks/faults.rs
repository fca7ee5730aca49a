//! Webhooks keep their events, and delay no others, when a receiver misbehaves or an owner loses access.

use std::collections::BTreeSet;

use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{
    ALLOW_LOOPBACK, TopicReader, event_with, fast_retries, start, subscribe, subscription_path,
};

const EVENTS: usize = 6;

/// Publishes to the topics `bad` and `good`, and checks that `healthy` receives all events of `good`.
fn assert_isolated(gateway: &Gateway, healthy: &Receiver) {
    for n in 0..EVENTS {
        gateway.http().publish("bad", &event_with(json!({"id": n.to_string()})));
        gateway.http().publish("good", &event_with(json!({"id": n.to_string()})));
    }
    let seen: BTreeSet<String> = (0..EVENTS).map(|_| healthy.post().json()["id"].to_string()).collect();
    assert_eq!(seen.len(), EVENTS);
}

/// Repairs the receiver and checks that every event reaches it.
fn assert_recovers(faulty: &Receiver) {
    while faulty.try_post().is_some() {}
    faulty.react(|_| Reaction::status(204));
    let mut seen = BTreeSet::new();
    wait_until("every event", || {
        while let Some(post) = faulty.try_post() {
            seen.insert(post.json()["id"].to_string());
        }
        (seen.len() == EVENTS).then_some(())
    });
}

/// Checks isolation and recovery for a receiver that handles every POST with `reaction`.
fn assert_tolerates(reaction: Reaction) {
    let gateway = start();
    let healthy = Receiver::start();
    let faulty = Receiver::with(move |_| reaction.clone());
    subscribe(&gateway, &healthy, "good", &json!({}));
    let created = subscribe(&gateway, &faulty, "bad", &json!({"retry": fast_retries(100)}));
    assert_isolated(&gateway, &healthy);
    let _ = faulty.post();
    wait_until("a failed attempt", || {
        let log = gateway
            .http()
            .fetch(&format!("/v1/subscriptions{}/deliveries", subscription_path(&created)))
            .json();
        log["deliveries"].as_array()?.iter().any(|attempt| attempt["outcome"] == "retry").then_some(())
    });
    assert_recovers(&faulty);
}

#[test]
fn tolerates_a_hanging_receiver() {
    assert_tolerates(Reaction::Hang);
}

#[test]
fn tolerates_a_trickling_response() {
    assert_tolerates(Reaction::Drip(
        b"HTTP/1.1 200 OK\r\nX-Long: ".iter().copied().chain([b'x'; 4096]).collect(),
    ));
}

#[test]
fn tolerates_closed_and_reset_connections() {
    assert_tolerates(Reaction::Close);
    assert_tolerates(Reaction::Reset);
}

#[test]
fn tolerates_malformed_responses() {
    assert_tolerates(Reaction::Raw(b"SSH-2.0-OpenSSH_9.9\r\n".to_vec()));
    assert_tolerates(Reaction::Raw(b"HTTP/1.1 200 OK\r\nContent-Length: 5".to_vec()));
}

#[test]
fn tolerates_oversized_response_headers() {
    assert_tolerates(Reaction::Raw(
        b"HTTP/1.1 200 OK\r\n".iter().copied().chain(b"a: b\r\n".repeat(100_000)).collect(),
    ));
}

#[test]
fn endless_response_body_does_not_block_delivery() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::Endless(200));
    subscribe(&gateway, &receiver, "t", &json!({"retry": fast_retries(100)}));
    for n in 0..EVENTS {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
    }
    let seen: BTreeSet<String> = (0..EVENTS).map(|_| receiver.post().json()["id"].to_string()).collect();
    assert_eq!(seen.len(), EVENTS, "only the status matters");
    wait_until("all deliveries", || {
        (gateway.metric("framegate_cloudevents_webhook_delivered_total") == EVENTS as f64).then_some(())
    });
    assert!(receiver.try_post().is_none(), "no event should be sent twice");
}

#[test]
fn a_redirect_is_not_followed() {
    let gateway = start();
    let redirect_target = Receiver::start();
    for status in [301, 302, 303, 307, 308] {
        let location = format!("Location: {}", redirect_target.url());
        let receiver = Receiver::with(move |_| Reaction::with(status, &location));
        let topic = format!("t{status}");
        subscribe(&gateway, &receiver, &topic, &json!({"retry": fast_retries(1), "deadLetterTopic": "dead"}));
        gateway.http().publish(&topic, &event_with(json!({"id": status.to_string()})));
        let _ = receiver.post();
    }
    let mut dead = TopicReader::open(&gateway, "dead");
    let seen: BTreeSet<String> = (0..5).map(|_| dead.next()).collect();
    assert_eq!(seen.len(), 5);
    assert!(redirect_target.requests().is_empty(), "the redirect was followed");
}

#[test]
fn hanging_receivers_do_not_delay_a_healthy_one() {
    let gateway = start();
    let hanging: Vec<Receiver> = (0..20).map(|_| Receiver::with(|_| Reaction::Hang)).collect();
    for receiver in &hanging {
        subscribe(&gateway, receiver, "t", &json!({"retry": fast_retries(100)}));
    }
    let healthy = Receiver::start();
    subscribe(&gateway, &healthy, "t", &json!({}));
    for n in 0..EVENTS {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
    }
    for receiver in &hanging {
        let _ = receiver.post();
    }
    let seen: BTreeSet<String> = (0..EVENTS).map(|_| healthy.post().json()["id"].to_string()).collect();
    assert_eq!(seen.len(), EVENTS);
    // A graceful shutdown does not wait for the hanging requests.
    let _ = gateway.restart();
}

#[test]
fn connection_reuse_causes_no_failed_attempts() {
    let gateway = start();
    let receiver = Receiver::start();
    subscribe(&gateway, &receiver, "t", &json!({"maxInflight": 1}));
    for n in 0..20 {
        gateway.http().publish("t", &event_with(json!({"id": n.to_string()})));
        assert_eq!(receiver.post().json()["id"], n.to_string());
    }
    assert_eq!(gateway.metric("framegate_cloudevents_webhook_attempts_total"), 20.0);
    let closing = Receiver::with(|_| Reaction::with(204, "Connection: close"));
    subscribe(&gateway, &closing, "u", &json!({"maxInflight": 1}));
    for n in 0..5 {
        gateway.http().publish("u", &event_with(json!({"id": n.to_string()})));
        assert_eq!(closing.post().json()["id"], n.to_string());
    }
    assert_eq!(gateway.metric("framegate_cloudevents_webhook_retried_total"), 0.0);
}

#[test]
fn webhook_pauses_while_its_owner_lacks_permission() {
    let token = |name: &str, read: &str| {
        format!(
            "[[auth.tokens]]\nname = '{name}'\ntoken = '{name}'\ntags = ['administrator']\n\
         permissions = [{{ vhost = '/', write = '.*', read = '{read}' }}]\n"
        )
    };
    let options =
        |owner: &str| Options::default().config(ALLOW_LOOPBACK).config(&token("root", ".*")).config(owner);
    let send = |gateway: &Gateway, user: &str, method: &str, path: &str, body: Value| {
        let path = format!("/v1/{path}?access_token={user}");
        gateway.http().send_text(&format!("{method} {path}"), &body.to_string())
    };
    let mut gateway = Gateway::start_with(options(&token("ann", "t")));
    let receiver = Receiver::start();
    let spec = json!({"config": {"topic": "t"}, "sink": receiver.url(), "maxInflight": 1});
    let path = format!(
        "subscriptions{}",
        subscription_path(&send(&gateway, "ann", "POST", "subscriptions", spec).json())
    );

    // First the permission is removed, and then the owner.
    let mut published = Vec::new();
    for owner in [token("ann", "other"), String::new()] {
        gateway = gateway.kill_and_restart_with(options(&owner));
        let as_root = |method, path: &str| send(&gateway, "root", method, path, Value::Null);
        let subscription = as_root("GET", &path).json();
        assert_eq!([&subscription["status"], &subscription["reason"]], ["paused", "forbidden"]);
        assert_eq!(as_root("POST", &format!("{path}/enable")).status, 403);
        published.push(as_root("POST", "topics/t/events").json()["id"].take());
        assert_eq!(as_root("GET", "topics/t/presence").json()["members"], json!([]));
        assert!(receiver.try_post().is_none());
    }

    let _gateway = gateway.kill_and_restart_with(options(&token("ann", "t")));
    for id in published {
        assert_eq!(receiver.post().json()["id"], id);
    }
}

#[test]
fn dead_letters_survive_the_limit_on_topics() {
    let gateway =
        Gateway::start_with(Options::default().config(ALLOW_LOOPBACK).config("[limits]\ntopics_max = 1\n"));
    let request = |method, path: &str| gateway.http().send_bytes(&format!("{method} {path}"), b"");
    let wait_for_dead_letter = |topic: &str| {
        wait_until("a dead letter", || {
            (request("GET", &format!("/v1/topics/{topic}/history")).json()[0]["id"] == "e").then_some(())
        });
    };
    let receivers = [(); 2].map(|()| Receiver::with(|_| Reaction::status(400)));
    subscribe(&gateway, &receivers[0], "t", &json!({"retry": fast_retries(1), "deadLetterTopic": "first"}));
    gateway.http().publish("t", &event_with(json!({"id": "e"})));
    wait_for_dead_letter("first");

    // The reserve is used up, so this webhook keeps its event until there is room.
    let members = json!({"config": {"topic": "t", "from": "earliest"}, "retry": fast_retries(1),
        "deadLetterTopic": "second"});
    subscribe(&gateway, &receivers[1], "t", &members);
    wait_until("the refusal", || gateway.log().contains("topics per vhost").then_some(()));
    assert!(request("DELETE", "/admin/v1/topics/first").status < 300);
    wait_for_dead_letter("second");
}

#[test]
fn publishers_cannot_set_the_attributes_of_a_delivery() {
    let gateway = start();
    let address = gateway.address("http");
    let receivers = [(); 3].map(|()| Receiver::start());
    for (receiver, mode) in receivers.iter().zip(["structured", "binary", "batched"]) {
        subscribe(&gateway, receiver, "t", &json!({"mode": mode}));
    }
    let mut stream = harness::sse::Sse::open(&address, "topic=t", &[]);
    let mut event = json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t",
        "datacontenttype": "text/plain", "data": "x", "own": "kept"});
    for name in ["ackid", "attempt", "offset", "cursor", "time", "topic", "user"] {
        event[format!("framegate{name}")] = "forged".into();
    }
    assert_eq!(http::publish(&address, "t", &event).status, 202);
    let history = http::Client::new(&address).fetch("/v1/topics/t/history").text();
    let [structured, binary, batched] = receivers.each_ref().map(Receiver::post);
    for text in [stream.next_event().data, history, structured.json().to_string(), batched.json().to_string()]
    {
        assert!(text.contains("kept") && !text.contains("forged"), "{text}");
    }
    assert_eq!([binary.header("ce-own"), binary.header("ce-framegateackid")], ["kept", ""]);
}
