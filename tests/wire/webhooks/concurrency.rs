//! A webhook adapts the number of its concurrent requests to its receiver.

use std::ops::Range;
use std::time::{Duration, Instant};

use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{ALLOW_LOOPBACK, event_with, subscribe, subscription_path};

/// The tests need 32 requests to arrive within this time, and the server's own delays to be a small part of it, also on a
/// loaded machine.
const DELAY: Duration = Duration::from_millis(500);

/// The timeout is long, so that neither a loaded machine nor a hanging receiver ends a request.
fn options() -> Options {
    Options::default().config(&ALLOW_LOOPBACK.replace("timeout_ms = 1000", "timeout_ms = 120000"))
}

fn slow_receiver() -> Receiver {
    Receiver::with(|_| Reaction::Delay(DELAY))
}

fn publish(gateway: &Gateway, topic: &str, numbers: Range<u32>) {
    let event =
        |number: u32| event_with(json!({"id": number.to_string(), "partitionkey": number.to_string()}));
    let http = gateway.http().header("Content-Type", "application/cloudevents-batch+json");
    http.publish_bytes(topic, Value::from_iter(numbers.map(event)).to_string().as_bytes()).expect_status(202);
}

/// Returns the most requests that have arrived within a short time after `since`, and so were in flight together.
fn peak(receiver: &Receiver, since: Instant) -> usize {
    let mut times = Vec::from_iter(receiver.requests().iter().map(|post| post.at).filter(|at| *at > since));
    times.sort();
    let together =
        |(index, first): (usize, &Instant)| times[index..].partition_point(|at| *at - *first < DELAY * 4 / 5);
    times.iter().enumerate().map(together).max().unwrap_or(0)
}

fn wait_for_peak(receiver: &Receiver, since: Instant, requests: usize) {
    wait_until("more concurrent requests", || (peak(receiver, since) >= requests).then_some(()));
}

#[test]
fn concurrency_grows_unless_the_webhook_is_ordered_or_has_a_limit() {
    let gateway = Gateway::start_with(options());
    let rows = [
        (json!({}), 32..=256),
        (json!({"maxInflight": 4}), 4..=4),
        (json!({"maxInflight": 20}), 17..=20),
        (json!({"ordered": true}), 4..=4),
    ];
    let webhooks = rows.map(|(members, expected)| {
        let receiver = slow_receiver();
        let created = subscribe(&gateway, &receiver, "t", &members);
        assert_eq!(created["maxInflight"], members["maxInflight"]);
        (receiver, created, expected)
    });
    let start = Instant::now();
    publish(&gateway, "t", 0..1000);
    for (receiver, created, expected) in &webhooks {
        (0..64).for_each(|_| drop(receiver.post()));
        wait_for_peak(receiver, start, *expected.start());
        assert!(expected.contains(&peak(receiver, start)), "{}: {created}", peak(receiver, start));
    }

    let (receiver, created, _) = &webhooks[1];
    let path = format!("PATCH /v1/subscriptions{}", subscription_path(created));
    assert_eq!(gateway.http().ok(&path, &json!({"maxInflight": null})).get("maxInflight"), None);
    wait_for_peak(receiver, start, 16);
}

#[test]
fn a_webhook_with_few_events_does_not_grow() {
    let gateway = Gateway::start_with(options());
    let receiver = Receiver::start();
    subscribe(&gateway, &receiver, "t", &json!({}));
    for number in 0..100 {
        publish(&gateway, "t", number..number + 1);
        let delivered = || gateway.metric("framegate_cloudevents_webhook_delivered_total");
        wait_until("the delivery", || (delivered() > f64::from(number)).then_some(()));
    }
    receiver.react(|_| Reaction::Delay(DELAY));
    publish(&gateway, "t", 100..112);
    let mut times = Vec::from_iter((0..112).map(|_| receiver.post().at).skip(100));
    times.sort();
    assert!(times[4] - times[0] >= DELAY * 4 / 5, "the burst started with more than four requests");
}

#[test]
fn concurrency_falls_when_the_receiver_answers_429() {
    let gateway = Gateway::start_with(options());
    let receiver = slow_receiver();
    subscribe(&gateway, &receiver, "t", &json!({"retry": {"scheduleMs": [1]}}));
    publish(&gateway, "t", 0..1000);
    publish(&gateway, "t", 1000..2000);
    wait_for_peak(&receiver, Instant::now(), 24);
    // Fewer refusals than those that pause the sender.
    let mut refusals = 0..4;
    receiver.react(move |_| refusals.next().map_or(Reaction::Delay(DELAY), |_| Reaction::status(429)));
    let retried = || gateway.metric("framegate_cloudevents_webhook_retried_total");
    wait_until("the refusals", || (retried() == 4.0).then_some(()));
    // Requests that started before the refusals may still be on their way.
    let since = Instant::now() + 3 * DELAY;
    let later = std::iter::repeat_with(|| receiver.post().at).filter(|at| *at > since);
    let mut times = Vec::from_iter(later.take(24));
    times.sort();
    assert!(times[23] - times[0] >= DELAY * 4 / 5, "the receiver still gets 24 requests at once");
}

#[test]
fn receivers_that_hang_after_growing_leave_connections_for_a_healthy_one() {
    // This leaves 128 outbound connections. With half of them open, each webhook sends one request at a time.
    let gateway = Gateway::start_with(options().ulimit("-n 1024"));
    let start = Instant::now();
    let hanging = [(); 3].map(|()| slow_receiver());
    for receiver in &hanging {
        subscribe(&gateway, receiver, "bad", &json!({}));
    }
    publish(&gateway, "bad", 0..1000);
    for receiver in &hanging {
        (0..200).for_each(|_| drop(receiver.post()));
    }
    for receiver in &hanging {
        receiver.react(|_| Reaction::Hang);
    }
    publish(&gateway, "bad", 1000..1100);
    let peaks = hanging.each_ref().map(|receiver| peak(receiver, start));
    assert!(peaks.iter().all(|peak| (5..32).contains(peak)), "{peaks:?}");

    let healthy = slow_receiver();
    subscribe(&gateway, &healthy, "good", &json!({}));
    let start = Instant::now();
    publish(&gateway, "good", 0..200);
    wait_for_peak(&healthy, start, 4);
}
