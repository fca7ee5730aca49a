//! Regression tests for bugs found by the model test.

use super::rig::{Peer, Rig, consumer, frame, message, name, queue, seq, settlement};
use crate::feed::{FeedItem, From, Subscribe};
use crate::limits::Limits;
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue, QueueProperties, QueueSpec, TopicSpec,
};
use crate::types::ids::Seq;
use crate::types::message::Dedup;
use crate::types::request::{Define, Outcome, Publish, Query, Reply, Request};

fn bodies(items: &[FeedItem]) -> Vec<String> {
    let text = |item: &FeedItem| match item {
        FeedItem::Event(event) => String::from_utf8_lossy(event.frame.data()).into_owned(),
        FeedItem::Lost { .. } => "lost".to_owned(),
    };
    items.iter().map(text).collect()
}

fn replay_bodies(rig: &mut Rig, patterns: &[&str], from: From) -> Vec<String> {
    let patterns = patterns.iter().map(|p| name(p)).collect();
    let mut subscription = rig.subscribe(Subscribe { patterns, from }).expect("subscribe failed");
    bodies(&rig.read(&mut subscription))
}

fn publish_event(rig: &mut Rig, peer: &mut Peer, topic: &str, body: &str) {
    rig.put(peer, Publish::to_topic(name(topic), frame(body)));
}

#[test]
fn live_and_replayed_events_have_the_same_envelope() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let request = Subscribe { patterns: vec![name("t")], from: From::Latest };
    let mut live = rig.subscribe(request).expect("subscribe failed");
    rig.run_until_idle();
    let publish = Publish { persistent: false, ..Publish::to_topic(name("t"), frame("a")) };
    rig.put(&mut peer, publish);
    let request = Subscribe { patterns: vec![name("t")], from: From::Earliest };
    let mut replay = rig.subscribe(request).expect("subscribe failed");
    let envelopes = [rig.read(&mut live), rig.read(&mut replay)].map(|items| match &items[..] {
        [FeedItem::Event(event)] => event.envelope.clone(),
        other => panic!("unexpected result: {other:?}"),
    });
    assert_eq!(envelopes[0], envelopes[1]);
    assert!(!envelopes[0].persistent, "the publisher's flag is preserved");
}

#[test]
fn repeated_position_is_settled_once() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    let settle = settlement(1, &[Seq(1), Seq(1)], Outcome::Ack);
    let settled = rig.call(&mut peer, Request::Settle(settle));
    assert!(matches!(settled, Ok(Reply::Settled { count: 1 })), "{settled:?}");
}

#[test]
fn last_counts_only_durable_events() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    publish_event(&mut rig, &mut peer, "t", "a");
    rig.send(&mut peer, vec![Request::Publish(Publish::to_topic(name("t"), frame("b")))]);
    rig.pass();
    assert_eq!(replay_bodies(&mut rig, &["t"], From::Last(1)), ["a"], "b is not durable yet");
}

#[test]
fn power_failure_after_a_clean_restart_does_not_reuse_sequence_numbers() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.shard.finish();
    rig.store.release(usize::MAX);
    rig.pass();
    let mut delivered = Vec::new();
    for _ in 0..2 {
        let store = rig.store.clone();
        let now = rig.now;
        rig = Rig::start(&store, now, Limits::default());
        let mut peer = rig.connect();
        rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
        rig.send(&mut peer, vec![Request::Publish(message("q", "a"))]);
        rig.pass();
        delivered.extend(peer.deliveries().iter().map(|d| seq(d).0));
        rig.store.cut_unsynced();
    }
    assert!(delivered.is_empty(), "delivered {delivered:?} before the startup record was durable");
}

#[test]
fn volatile_message_ids_are_not_reused_after_a_restart() {
    let mut rig = Rig::new();
    let mut seen = Vec::new();
    for _ in 0..3 {
        let mut peer = rig.connect();
        let spec = QueueSpec { name: name("v"), ..QueueSpec::default() };
        rig.call(&mut peer, Request::Define(Define::Queue(spec))).expect("declare failed");
        rig.put(&mut peer, message("v", "a"));
        rig.send(&mut peer, vec![Request::Consume(consumer(1, "v", None))]);
        rig.run_until_idle();
        let origin = peer.deliveries()[0].origin.clone();
        seen.push((origin.id, origin.seq));
        rig = Rig::on(&rig.store, rig.now);
    }
    seen.dedup();
    assert_eq!(seen.len(), 3, "{seen:?}");
}

#[test]
fn queue_delivers_nothing_until_its_declaration_is_durable() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let consume = Request::Consume(consumer(1, "q", None));
    rig.send(&mut peer, vec![queue("q", QueueProperties::default())]);
    rig.pass();
    rig.send(&mut peer, vec![consume, Request::Publish(message("q", "a"))]);
    rig.pass();
    assert!(peer.effects().is_empty(), "a power failure could still reassign the queue id");
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a"]);
}

#[test]
fn elapsed_delay_does_not_bypass_the_durability_gate() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let gated = QueueProperties { deliver_durable: true, ..QueueProperties::default() };
    rig.call(&mut peer, queue("q", gated)).expect("declare failed");
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    rig.send(&mut peer, vec![Request::Publish(Publish { delay_ms: 100, ..message("q", "a") })]);
    rig.pass();
    rig.wait(100);
    rig.pass();
    assert!(peer.deliveries().is_empty());
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a"]);
}

#[test]
fn replay_includes_events_older_than_another_topics_retention() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let short = TopicSpec { name: name("short"), age_ms_max: Some(1000), bytes_max: None };
    rig.call(&mut peer, Request::Define(Define::Topic(short))).expect("declare failed");
    publish_event(&mut rig, &mut peer, "long", "a");
    publish_event(&mut rig, &mut peer, "short", "b");
    rig.wait(5000);
    rig.run_until_idle();
    publish_event(&mut rig, &mut peer, "long", "c");
    assert_eq!(replay_bodies(&mut rig, &["#"], From::Earliest), ["a", "c"], "only b has expired");
    assert_eq!(replay_bodies(&mut rig, &["#"], From::Time(0)), ["a", "c"]);
    assert_eq!(replay_bodies(&mut rig, &["#"], From::Last(2)), ["a", "c"]);
    assert_eq!(replay_bodies(&mut rig, &["#"], From::After("no cursor".to_owned())), ["lost", "a", "c"]);
}

#[test]
fn atomic_request_cannot_extend_a_lease_it_already_settled() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    let part = |outcome| Request::Settle(settlement(1, &[Seq(1)], outcome));
    let extend = Outcome::Extend { lease_ms: 5 };
    let refused = rig.call(&mut peer, Request::Atomic(vec![part(Outcome::Ack), part(extend)]));
    assert!(refused.is_err(), "{refused:?}");
    let done = rig.call(&mut peer, Request::Atomic(vec![part(extend), part(Outcome::Ack)]));
    assert!(done.is_ok(), "{done:?}");
}

#[test]
fn unbind_with_reordered_arguments_is_durable() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    let exchange = ExchangeSpec {
        name: name("h"),
        kind: ExchangeKind::Headers,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    rig.call(&mut peer, Request::Define(Define::Exchange(exchange))).expect("declare failed");
    let arguments = ["a", "b"].map(|n| (name(n), HeaderValue::Bool(true)));
    let mut binding = BindingSpec {
        exchange: name("h"),
        target: BindTarget::Queue(name("q")),
        key: name(""),
        arguments: arguments.to_vec(),
    };
    rig.call(&mut peer, Request::Define(Define::Bind(binding.clone()))).expect("bind failed");
    binding.arguments.reverse();
    rig.call(&mut peer, Request::Define(Define::Unbind(binding))).expect("unbind failed");
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    let all = Request::Query(Query::Bindings { exchange: None, queue: None });
    let bindings = rig.call(&mut peer, all);
    assert!(matches!(&bindings, Ok(Reply::Bindings(list)) if list.is_empty()), "{bindings:?}");
}

#[test]
fn new_head_of_a_full_queue_expires_on_time() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let properties = QueueProperties { length_max: Some(2), ..QueueProperties::default() };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.put(&mut peer, Publish { ttl_ms: Some(100), ..message("q", "b") });
    rig.put(&mut peer, message("q", "c"));
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(super::rig::info(&mut rig, &mut peer, "q").ready, 1, "a was dropped, b has expired");
}

#[test]
fn length_limit_is_enforced_after_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let properties = QueueProperties { length_max: Some(1), ..QueueProperties::default() };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.call(&mut peer, Request::Consume(consumer(1, "q", Some(1)))).expect("consume failed");
    assert_eq!(peer.texts(), ["a"]);
    rig.put(&mut peer, message("q", "b"));
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert_eq!(
        super::rig::info(&mut rig, &mut peer, "q").ready,
        1,
        "the limit applies to the requeued message"
    );
}

#[test]
fn duplicate_in_an_atomic_request_creates_no_topic() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let dedup = Some(Dedup { key: [7; 16], content: 1 });
    let publish =
        |topic: &str| Request::Publish(Publish { dedup, ..Publish::to_topic(name(topic), frame("once")) });
    rig.call(&mut peer, publish("first")).expect("publish failed");
    let Ok(Reply::Atomic(published)) = rig.call(&mut peer, Request::Atomic(vec![publish("second")])) else {
        panic!("expected an atomic reply")
    };
    assert!(published[0].duplicate);
    let Ok(Reply::Topics(topics)) = rig.call(&mut peer, Request::Query(Query::Topics)) else {
        panic!("expected a list of topics")
    };
    assert_eq!(topics.iter().map(|t| t.name.as_str()).collect::<Vec<_>>(), ["first"]);
}
