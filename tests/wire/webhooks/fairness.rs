//! Events that keep failing do not delay the others, and a receiver that is unavailable gets a visible pause.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use framegate_adaptor_api::util::now_ms;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{ALLOW_LOOPBACK, event_with, subscribe, subscription_path};

/// Starts a server with the default timeout, so that a loaded machine does not make the receiver seem unavailable.
fn start() -> Gateway {
    let config = ALLOW_LOOPBACK.replace("timeout_ms = 1000", "");
    Gateway::start_with(Options::default().config(&config).env("COUNT_ALLOCATIONS", "1"))
}

fn has_bad_event(body: &[u8]) -> bool {
    String::from_utf8_lossy(body).contains("bad-")
}

fn failing_bad_events_with(status: u16) -> Receiver {
    Receiver::with(move |post| Reaction::status(if has_bad_event(&post.body) { status } else { 204 }))
}

fn publish_bad(gateway: &Gateway, topic: &str, numbers: Range<u32>) {
    let batch = Value::from_iter(numbers.map(|number| event_with(json!({"id": format!("bad-{number}")}))));
    let headers = [("Content-Type", "application/cloudevents-batch+json")];
    gateway.http().headers(&headers).publish_bytes(topic, batch.to_string().as_bytes()).expect_status(202);
}

fn publish_good(gateway: &Gateway, topic: &str) {
    // The server drops an event with the id of a recent one.
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let id = format!("good-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
    gateway.http().publish(topic, &event_with(json!({"id": id}))).expect_status(202);
}

/// Returns the number of failed requests before the next one that the receiver accepts.
fn failures_before_good(receiver: &Receiver) -> usize {
    std::iter::repeat_with(|| receiver.post()).take_while(|post| has_bad_event(&post.body)).count()
}

#[test]
fn ten_failing_events_do_not_delay_a_good_one() {
    let gateway = start();
    let rows = [
        (500, "a", "a", json!({})),
        (401, "b.*", "b.1", json!({})),
        (503, "c", "c", json!({})),
        (503, "d.*", "d.1", json!({})),
        (500, "e", "e", json!({"maxInflight": 1})),
        (500, "f", "f", json!({"mode": "batched", "retry": {"scheduleMs": [1, 3_600_000]}})),
    ];
    for (status, source, topic, members) in rows {
        let receiver = failing_bad_events_with(status);
        subscribe(&gateway, &receiver, source, &members);
        publish_bad(&gateway, topic, 0..10);
        publish_good(&gateway, topic);
        // Behind the pauses that ten failures can cause, the event would arrive long after this wait has ended.
        let failures = failures_before_good(&receiver);
        assert!(members["maxInflight"] != 1 || failures >= 10, "the ordered event overtook others");
    }
}

#[test]
fn a_hundred_thousand_failing_events_do_not_delay_a_good_one() {
    const BAD: u32 = 100_000;
    let gateway = start();
    let receiver = failing_bad_events_with(500);
    let created = subscribe(&gateway, &receiver, "t.*", &json!({"retry": {"scheduleMs": [3_600_000]}}));
    let path = format!("/v1/subscriptions{}", subscription_path(&created));
    let heap_bytes = |gateway: &Gateway| gateway.metric("framegate_allocator_live_bytes_total");
    let empty_bytes = heap_bytes(&gateway);
    gateway.http().ok(&format!("POST {path}/pause"), &Value::Null);
    for first in (0..BAD).step_by(1000) {
        publish_bad(&gateway, "t.1", first..first + 1000);
    }
    publish_good(&gateway, "t.1");
    gateway.http().ok(&format!("POST {path}/enable"), &Value::Null);
    let failures = failures_before_good(&receiver);
    assert!(failures < 5000, "{failures} untried events went first");

    // Batches make the first attempts of the others quickly.
    gateway.http().ok(&format!("PATCH {path}"), &json!({"mode": "batched", "maxBatch": 1000}));
    for failed in (5000..=BAD).step_by(5000) {
        wait_until("further first attempts", || {
            while receiver.try_post().is_some() {}
            let retried = gateway.metric("framegate_cloudevents_webhook_retried_total");
            (retried >= f64::from(failed)).then_some(())
        });
    }
    publish_good(&gateway, "t.1");
    let failures = failures_before_good(&receiver);
    assert!(failures < 10, "{failures} waiting events went first");

    // The restart also empties the cache, which has its own budget.
    let gateway = gateway.restart();
    while receiver.try_post().is_some() {}
    publish_good(&gateway, "t.1");
    let failures = failures_before_good(&receiver);
    assert!(failures < 10, "{failures} events forgot their delay");
    // This includes the event's entries in two topics, and its deduplication key.
    let bytes_each = (heap_bytes(&gateway) - empty_bytes) / f64::from(BAD);
    assert!(empty_bytes > 0.0 && bytes_each < 500.0, "each waiting event takes {bytes_each} bytes");
    wait_until("all bad events to be pending", || {
        (gateway.admin().get("/webhooks")["webhooks"][0]["pending"] == BAD).then_some(())
    });
}

#[test]
fn an_unavailable_receiver_gets_few_requests_and_later_every_event() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(503));
    subscribe(&gateway, &receiver, "t", &json!({"retry": {"scheduleMs": [1], "maxAttempts": 100}}));
    publish_bad(&gateway, "t", 0..200);
    // At most eight requests precede the pause, so the last four are about a second apart.
    let times: Vec<_> = (0..12).map(|_| receiver.post().at).collect();
    assert!(times[11] - times[0] >= Duration::from_secs(2), "{:?}", times[11] - times[0]);

    let (accepted, bodies) = std::sync::mpsc::channel();
    receiver.react(move |post| {
        let _ = accepted.send(post.body.clone());
        Reaction::status(204)
    });
    let mut seen = BTreeSet::new();
    wait_until("every event", || {
        seen.extend(bodies.try_iter());
        (seen.len() == 200).then_some(())
    });
}

#[test]
fn a_pause_is_shown_with_its_next_attempt_and_holds_back_new_events() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::with(429, "Retry-After: 600"));
    let created = subscribe(&gateway, &receiver, "t", &json!({}));
    let path = format!("/v1/subscriptions{}", subscription_path(&created));
    let before_ms = now_ms();
    publish_bad(&gateway, "t", 0..1);
    let at_ms = wait_until("the pause", || {
        gateway.admin().get("/webhooks")["webhooks"][0]["next_attempt_ms"].as_u64()
    });
    assert!((before_ms + 599_000..now_ms() + 601_000).contains(&at_ms), "{at_ms}");
    publish_good(&gateway, "t");

    let at = jiff::Timestamp::from_second((at_ms / 1000).cast_signed()).expect("a time").to_string();
    let shown = gateway.http().fetch(&path).json();
    assert!(
        shown["nextAttemptAt"].as_str().expect("a time").starts_with(at.trim_end_matches('Z')),
        "{shown}"
    );
    let url = format!("http://{}", gateway.address("http"));
    let cli = |command| harness::gateway::run(&[command, "--url", &url], &[], gateway.home()).1;
    assert!(cli("webhooks").contains(&at), "{}", cli("webhooks"));
    let problems = cli("problems");
    for text in ["HTTP status 429", "the next attempt is in", "Make the receiver available"] {
        assert!(problems.contains(text), "{problems}");
    }
    assert_eq!(gateway.metric("framegate_cloudevents_webhook_attempts_total"), 1.0);

    receiver.react(|_| Reaction::status(204));
    assert_eq!(
        gateway.http().send(&format!("POST {path}/enable"), &Value::Null).json()["nextAttemptAt"],
        Value::Null
    );
    failures_before_good(&receiver);
}
