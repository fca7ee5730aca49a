//! The spans of sampled messages.

use framegate_frame::{Frame, FrameKind, Limits};

use super::rig::{Peer, Rig, consumer, dead_letter_to, message, name, pull, queue, seq, settlement};
use super::{groups, jobs};
use crate::feed::{From, Subscribe};
use crate::limits::{SPANS_BUFFERED_MAX, TRACED_COPIES_MAX};
use crate::shared::{Config, Hooks};
use crate::trace::{DroppedSpans, Span, SpanKind, Tracer};
use crate::types::definition::QueueProperties;
use crate::types::group::GroupSpec;
use crate::types::request::{Consume, Fetch, JobRequest, NewJob, Outcome, Publish, Request};
use crate::types::route::{Endpoint, ROUTE_CONSUMER, RouteAction, RouteTask};

const PARENT: &str = "00-0000000000000000000000000000000a-000000000000000b-01";
/// The time at which a new rig starts.
const START_MS: u64 = 1_000_000;

fn sampled_frame() -> Frame {
    Frame::build(FrameKind::Event, [("traceparent", PARENT)], b"payload", &Limits::GATEWAY).unwrap()
}

fn sampled(queue: &str) -> Publish {
    Publish { frame: sampled_frame(), ..message(queue, "") }
}

fn traced_rig(tracer: &Tracer) -> Rig {
    let hooks = Hooks { tracer: Some(tracer.clone()), ..Hooks::default() };
    Rig::configured(Config { hooks, ..Config::default() })
}

/// Starts a traced shard with the queues `q` and `other`.
fn setup(properties: QueueProperties) -> (Rig, Peer, Tracer) {
    let tracer = Tracer::new(1_000_000);
    let mut rig = traced_rig(&tracer);
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", properties)).unwrap();
    rig.call(&mut peer, queue("other", QueueProperties::default())).unwrap();
    (rig, peer, tracer)
}

/// Pulls one message, and settles it after 10 ms.
fn process(rig: &mut Rig, peer: &mut Peer, queue: &str, outcome: Outcome) {
    rig.send(peer, vec![pull(1, queue, 1, 1000, false)]);
    let delivery = rig.wait_for_fetch(peer).remove(0);
    assert_eq!(delivery.frame.attr("traceparent"), Some(PARENT));
    rig.wait(10);
    rig.call(peer, Request::Settle(settlement(1, &[seq(&delivery)], outcome))).unwrap();
}

/// Asserts that the spans form one connected trace, and match `NAME START..END ERROR` in any order.
#[track_caller]
fn assert_trace(tracer: &Tracer, expected: &[&str]) {
    let spans = tracer.drain(usize::MAX);
    let publish = spans.iter().find(|span| span.kind == SpanKind::Producer).expect("no publish span");
    for span in &spans {
        assert_eq!((span.trace_id, span.parent_id), (10, if span == publish { 11 } else { publish.span_id }));
    }
    assert!(!format!("{spans:?}").contains("payload"));
    let describe = |span: &Span| {
        let start = span.start_ms - START_MS;
        let end = span.end_ms - START_MS;
        format!("{} {start}..{end} {}", span.name, span.error.unwrap_or("ok"))
    };
    let mut found = spans.iter().map(describe).collect::<Vec<_>>();
    let mut expected = expected.to_vec();
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);
}

#[test]
fn trace_follows_a_message_through_a_retry_and_dead_lettering() {
    let (mut rig, mut peer, tracer) = setup(dead_letter_to("other"));
    rig.send(&mut peer, vec![Request::Publish(sampled("q"))]);
    rig.pass();
    rig.wait(3);
    rig.run_until_idle();
    rig.wait(7);
    process(&mut rig, &mut peer, "q", Outcome::Requeue { delay_ms: 0 });
    rig.wait(10);
    process(&mut rig, &mut peer, "q", Outcome::Reject);
    process(&mut rig, &mut peer, "other", Outcome::Ack);
    assert_trace(
        &tracer,
        &[
            "publish q 0..3 ok",
            "wait q 0..10 ok",
            "deliver q 10..20 requeued",
            "wait q 20..30 ok",
            "deliver q 30..40 rejected",
            "dead-letter q 40..40 rejected",
            "wait other 40..40 ok",
            "deliver other 40..50 ok",
        ],
    );
}

#[test]
fn disconnect_ends_a_delivery_and_expiry_ends_a_wait() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).unwrap();
    rig.put(&mut peer, Publish { ttl_ms: Some(50), ..sampled("q") });
    rig.wait(10);
    rig.disconnect(peer);
    rig.wait(990);
    rig.run_until_idle();
    assert_trace(
        &tracer,
        &[
            "publish q 0..0 ok",
            "wait q 0..0 ok",
            "deliver q 0..10 abandoned",
            "wait q 10..1000 ok",
            "discard q 1000..1000 expired",
        ],
    );
}

#[test]
fn expiry_into_a_dead_letter_exchange_is_not_an_error() {
    let (mut rig, mut peer, tracer) = setup(dead_letter_to("other"));
    rig.put(&mut peer, Publish { ttl_ms: Some(50), ..sampled("q") });
    rig.wait(1000);
    rig.run_until_idle();
    assert_trace(&tracer, &["publish q 0..0 ok", "wait q 0..1000 ok", "dead-letter q 1000..1000 ok"]);
}

#[test]
fn only_the_sampled_message_of_an_auto_ack_consumer_has_spans() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    rig.call(&mut peer, Request::Consume(Consume { auto_ack: true, ..consumer(1, "q", None) })).unwrap();
    rig.put(&mut peer, Publish { persistent: false, ..sampled("q") });
    rig.put(&mut peer, message("q", "plain"));
    assert_trace(&tracer, &["publish q 0..0 ok", "wait q 0..0 ok", "deliver q 0..0 ok"]);
}

#[test]
fn job_keeps_its_trace_across_a_backoff() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    jobs::push(&mut rig, &mut peer, vec![NewJob { frame: sampled_frame(), ..jobs::new_job("a") }]);
    let token = jobs::pull(&mut rig, &mut peer)[0].token;
    rig.wait(10);
    jobs::call(&mut rig, &mut peer, jobs::fail("a", token)).unwrap();
    rig.wait(4990);
    rig.run_until_idle();
    let token = jobs::pull(&mut rig, &mut peer)[0].token;
    jobs::call(&mut rig, &mut peer, JobRequest::Ack(vec![jobs::ack("a", token)])).unwrap();
    assert_trace(
        &tracer,
        &[
            "publish q 0..0 ok",
            "wait q 0..0 ok",
            "deliver q 0..10 failed",
            "wait q 10..5000 ok",
            "deliver q 5000..5000 ok",
        ],
    );
}

#[test]
fn event_has_spans_for_its_group_and_one_for_its_subscribers() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    groups::declare(
        &mut rig,
        &mut peer,
        GroupSpec { dead_letter_topic: Some(name("dead")), ..groups::group("g") },
    );
    groups::join(&mut rig, &mut peer, "g", groups::member(1, None));
    let _subscriptions = ["orders", "#.orders"].map(|pattern| {
        rig.subscribe(Subscribe { patterns: vec![name(pattern)], from: From::Latest }).unwrap()
    });
    rig.run_until_idle();
    rig.put(&mut peer, Publish::to_topic(name("orders"), sampled_frame()));
    rig.wait(10);
    groups::settle(&mut rig, &mut peer, 1, &[0], Outcome::Reject);
    assert_trace(
        &tracer,
        &[
            "publish orders 0..0 ok",
            "broadcast orders 0..0 ok",
            "wait orders 0..0 ok",
            "deliver orders 0..10 rejected",
            "dead-letter orders 10..10 rejected",
        ],
    );
}

#[test]
fn moved_message_keeps_its_trace() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    rig.put(&mut peer, sampled("q"));
    let mut route = rig.connect();
    let consumer = ROUTE_CONSUMER;
    let queue = name("q");
    let fetch =
        Fetch { consumer, queue, max: 1, wait_ms: 5000, auto_ack: false, lease_ms: None, tokens: false };
    rig.send_route_task(&mut route, RouteTask::Pull(fetch));
    let messages = vec![(RouteAction::Move, rig.wait_for_fetch(&mut route).remove(0))];
    rig.wait(5);
    rig.send_route_task(&mut route, RouteTask::Settle { target: Endpoint::Queue(name("other")), messages });
    process(&mut rig, &mut peer, "other", Outcome::Ack);
    assert_trace(
        &tracer,
        &[
            "publish q 0..0 ok",
            "wait q 0..5 ok",
            "move other 5..5 ok",
            "wait other 5..5 ok",
            "deliver other 5..15 ok",
        ],
    );
}

#[test]
fn refusal_is_an_error_and_a_reply_address_is_hidden() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    rig.put(&mut peer, Publish { exchange: name("missing"), ..sampled("q") });
    let spans = tracer.drain(usize::MAX);
    let found: Vec<_> = spans.iter().map(|span| (span.name.as_str(), span.error)).collect();
    assert_eq!(found, [("publish missing", Some("not_found"))]);
    rig.put(&mut peer, sampled("framegate.reply.job.secret"));
    assert_trace(&tracer, &["publish (anonymous) 0..0 unroutable"]);
}

#[test]
fn spans_above_the_limits_are_counted() {
    let (mut rig, mut peer, tracer) = setup(QueueProperties::default());
    for index in 0..=TRACED_COPIES_MAX {
        groups::declare(&mut rig, &mut peer, groups::group(&format!("g{index}")));
    }
    rig.put(&mut peer, Publish::to_topic(name("orders"), sampled_frame()));
    assert_eq!(tracer.dropped(), DroppedSpans { rate_limited: 0, buffer_full: 1 });
    rig.send(&mut peer, vec![Request::Publish(sampled("nowhere")); SPANS_BUFFERED_MAX]);
    assert_eq!((tracer.drain(usize::MAX).len(), tracer.dropped().buffer_full), (SPANS_BUFFERED_MAX, 2));
}

#[test]
fn message_above_the_rate_is_delivered_without_spans() {
    let tracer = Tracer::new(0);
    let mut rig = traced_rig(&tracer);
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).unwrap();
    rig.put(&mut peer, sampled("q"));
    process(&mut rig, &mut peer, "q", Outcome::Ack);
    assert_eq!((tracer.drain(1).len(), tracer.dropped().rate_limited), (0, 1));
}
