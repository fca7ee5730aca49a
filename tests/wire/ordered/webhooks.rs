//! Ordered webhooks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use harness::gateway::run;
use harness::receiver::{Reaction, ReceivedRequest, Receiver};
use harness::{Gateway, Options, wait_until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use super::event;
use crate::webhooks::subscriptions::{ALLOW_LOOPBACK, fast_retries, subscribe, subscription_path};

/// Starts a server with the default timeout, so that a loaded machine causes no repeated requests.
fn start() -> Gateway {
    Gateway::start_with(Options::default().config(&ALLOW_LOOPBACK.replace("timeout_ms = 1000", "")))
}

/// Returns the key and the number of each event of a request.
fn events_of(post: &ReceivedRequest) -> Vec<(String, u64)> {
    let body = post.json();
    let events = body.as_array().map_or(std::slice::from_ref(&body), Vec::as_slice);
    let parse = |event: &Value| {
        let (key, n) = event["id"].as_str()?.split_once('-')?;
        Some((key.to_owned(), n.parse().ok()?))
    };
    events.iter().map(|event| parse(event).expect("an id")).collect()
}

#[test]
fn a_webhook_keeps_the_order_of_each_key_through_failures() {
    const KEYS: u64 = 20;
    const EVENTS_PER_KEY: u64 = 6;
    let gateway = start();
    let rows = [
        ("a", "a", json!({"maxInflight": 16})),
        ("b.*", "b.1", json!({})),
        ("c", "c", json!({"mode": "batched", "maxBatch": 7, "maxWaitMs": 5})),
    ];
    let mut webhooks = Vec::new();
    for (seed, (source, topic, mut members)) in (0..).zip(rows) {
        // The number of each key's next event, and the events that came instead.
        let state = Arc::new(Mutex::new((BTreeMap::<String, u64>::new(), Vec::new())));
        let shared = Arc::clone(&state);
        let mut rng = StdRng::seed_from_u64(seed);
        let receiver = Receiver::with(move |post| {
            let (next, unexpected) = &mut *shared.lock().expect("no panic");
            let status = [503, 500, 500, 400].get(rng.random_range(0..12)).copied().unwrap_or(204);
            for (key, n) in events_of(post) {
                let next = next.entry(key.clone()).or_default();
                unexpected.extend((n != *next).then_some((key, n)));
                *next += u64::from(status == 204);
            }
            Reaction::status(status)
        });
        members["ordered"] = true.into();
        members["retry"] = fast_retries(30);
        assert_eq!(subscribe(&gateway, &receiver, source, &members)["ordered"], true);
        webhooks.push((topic, receiver, state));
    }
    // The option must come from the stored record.
    let gateway = gateway.kill_and_restart();
    for (topic, _receiver, state) in &webhooks {
        let events = (0..KEYS).flat_map(|key| (0..EVENTS_PER_KEY).map(move |n| event(&format!("k{key}"), n)));
        gateway.http().publish(topic, &Value::from_iter(events));
        let unexpected = wait_until("all events", || {
            let (next, unexpected) = &*state.lock().expect("no panic");
            (next.values().sum::<u64>() >= KEYS * EVENTS_PER_KEY).then(|| unexpected.clone())
        });
        assert_eq!(unexpected, [], "{topic}");
    }
}

#[test]
fn only_other_keys_overtake_while_a_webhook_is_paused() {
    let gateway = start();
    let receiver =
        Receiver::with(|post| Reaction::status(if events_of(post)[0].0 == "good" { 204 } else { 503 }));
    let members = json!({"ordered": true, "retry": {"scheduleMs": [3_600_000]}});
    let path = subscription_path(&subscribe(&gateway, &receiver, "t", &members));
    let events = (0..3).flat_map(|n| (0..6).map(move |key| event(&format!("bad{key}"), n)));
    gateway.http().publish("t", &Value::from_iter(events));
    wait_until("the pause", || {
        gateway.http().get(&format!("/v1/subscriptions{path}")).get("nextAttemptAt").cloned()
    });

    gateway.http().publish("t", &json!([event("good", 0), event("good", 1), event("bad0", 3)]));
    let mut good = 0;
    while good < 2 {
        let (key, n) = events_of(&receiver.post()).remove(0);
        assert_eq!(n, if key == "good" { good } else { 0 }, "{key}");
        good += u64::from(key == "good");
    }
}

#[test]
fn a_dead_letter_releases_its_key_and_can_be_resent() {
    let gateway = start();
    let receiver = Receiver::with(|post| Reaction::status(if events_of(post)[0].1 < 2 { 500 } else { 204 }));
    let args = ["webhooks", "add", "t", &receiver.url(), "--ordered", "--url", &gateway.address("http")];
    let (code, _, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(0), "{error}");
    let created = &gateway.http().get("/v1/subscriptions")["subscriptions"][0];
    let path = format!("/v1/subscriptions{}", subscription_path(created));
    let patch = format!("PATCH {path}");
    gateway.http().fails(&patch, json!({"ordered": false}), 400, "cannot be changed");
    assert_eq!(gateway.http().ok(&patch, &json!({"retry": fast_retries(2)}))["ordered"], true);
    // Otherwise, the worker that the change replaces could take the first event.
    let gateway = gateway.kill_and_restart();

    gateway.http().publish("t", &Value::from_iter((0..3).map(|n| event("k", n))));
    let next = |_| events_of(&receiver.post())[0].1;
    assert_eq!([(); 5].map(next), [0, 0, 1, 1, 2]);
    receiver.react(|_| Reaction::status(204));
    assert_eq!(gateway.http().post(&format!("{path}/dead-letters/resend"), Value::Null)["resent"], 2);
    assert_eq!([(); 2].map(next), [0, 1]);
}
