//! Delayed-message exchanges.

use super::rig::{Peer, Rig, consumer, frame, name, queue, text};
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue, QueueProperties,
};
use crate::types::error::BrokerError;
use crate::types::message::Dedup;
use crate::types::request::{Answer, Define, Effect, Publish, PublishKind, Query, Reply, Request};

fn declare_delayed(exchange: &str, inner: ExchangeKind) -> Request {
    let spec = ExchangeSpec {
        name: name(exchange),
        kind: ExchangeKind::Delayed(Box::new(inner)),
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    Request::Define(Define::Exchange(spec))
}

fn bind(exchange: &str, queue: &str, key: &str) -> Request {
    let target = BindTarget::Queue(name(queue));
    let binding = BindingSpec { exchange: name(exchange), target, key: name(key), arguments: Vec::new() };
    Request::Define(Define::Bind(binding))
}

fn delayed_publish(exchange: &str, key: &str, body: &str, delay_ms: u64) -> Publish {
    Publish {
        persistent: true,
        delay_ms,
        answer: Answer::Reply,
        ..Publish::new(name(exchange), name(key), frame(body))
    }
}

/// Consumes a queue and returns the bodies.
fn drain(rig: &mut Rig, peer: &mut Peer, queue: &str) -> Vec<String> {
    let pull = super::rig::pull(900, queue, 1000, 0, true);
    match rig.call(peer, pull) {
        Ok(Reply::Fetched { messages, .. }) => messages.iter().map(text).collect(),
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Declares the delayed exchange `later`, and binds the queue `q` to it with the key `k`.
fn setup(inner: ExchangeKind) -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, declare_delayed("later", inner)).expect("declare failed");
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, bind("later", "q", "k")).expect("bind failed");
    (rig, peer)
}

#[test]
fn messages_are_routed_at_their_deadlines_in_order() {
    let (mut rig, mut peer) = setup(ExchangeKind::Direct);
    for (body, delay) in [("c", 300), ("a", 100), ("b", 200), ("a2", 100), ("now", 0)] {
        let published = rig.call(&mut peer, Request::Publish(delayed_publish("later", "k", body, delay)));
        let Ok(Reply::Published(published)) = published else { panic!("{published:?}") };
        assert!(published.routed, "a mandatory publish is reported as routed");
        assert_eq!(published.queues, u32::from(delay == 0));
    }
    assert_eq!(drain(&mut rig, &mut peer, "q"), ["now"]);
    rig.wait(99);
    rig.run_until_idle();
    assert!(drain(&mut rig, &mut peer, "q").is_empty(), "the deadline has not passed");
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(drain(&mut rig, &mut peer, "q"), ["a", "a2"]);
    rig.wait(10_000);
    rig.run_until_idle();
    assert_eq!(drain(&mut rig, &mut peer, "q"), ["b", "c"]);
    rig.assert_log_matches_state();
}

#[test]
fn delayed_message_survives_a_restart_and_is_delivered_once() {
    let (mut rig, mut peer) = setup(ExchangeKind::Topic);
    for (body, delay) in [("c", 300), ("a", 100), ("b", 200)] {
        rig.put(&mut peer, delayed_publish("later", "k", body, delay));
    }
    let transient = Publish { persistent: false, ..delayed_publish("later", "k", "lost", 100) };
    rig.put(&mut peer, transient);
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.wait(99);
    rig.run_until_idle();
    assert!(drain(&mut rig, &mut peer, "q").is_empty());
    rig.wait(1);
    rig.run_until_idle();
    // Restart again after every deadline has passed.
    rig.wait(500);
    rig = Rig::on(&rig.store, rig.now);
    rig.run_until_idle();
    let mut peer = rig.connect();
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.pass();
    let mut received = Vec::new();
    while received.len() < 3 {
        received.extend(rig.wait_for_deliveries(&mut peer).iter().map(text));
    }
    assert_eq!(received, ["a", "b", "c"]);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "no duplicates");
    rig.assert_log_matches_state();
}

#[test]
fn routing_uses_the_bindings_at_the_deadline() {
    let (mut rig, mut peer) = setup(ExchangeKind::Direct);
    rig.call(&mut peer, queue("r", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, delayed_publish("later", "k", "a", 100));
    rig.put(&mut peer, delayed_publish("later", "other", "b", 100));
    let Request::Define(Define::Bind(first)) = bind("later", "q", "k") else { panic!("expected a binding") };
    rig.call(&mut peer, Request::Define(Define::Unbind(first))).expect("unbind failed");
    rig.call(&mut peer, bind("later", "r", "k")).expect("bind failed");
    rig.call(&mut peer, bind("later", "r", "other")).expect("bind failed");
    rig.wait(100);
    rig.run_until_idle();
    assert!(drain(&mut rig, &mut peer, "q").is_empty());
    assert_eq!(drain(&mut rig, &mut peer, "r"), ["a", "b"]);
    rig.put(&mut peer, delayed_publish("later", "k", "gone", 100));
    let exchange = name("later");
    rig.call(&mut peer, Request::Define(Define::DeleteExchange { name: exchange, if_unused: false }))
        .expect("delete failed");
    rig.wait(100);
    rig.run_until_idle();
    assert!(drain(&mut rig, &mut peer, "r").is_empty());
    rig.assert_log_matches_state();
}

#[test]
fn ttl_starts_when_the_message_is_routed() {
    let (mut rig, mut peer) = setup(ExchangeKind::Fanout);
    rig.put(&mut peer, Publish { ttl_ms: Some(50), ..delayed_publish("later", "k", "a", 100) });
    rig.wait(100);
    rig.run_until_idle();
    rig.wait(49);
    rig.run_until_idle();
    let ready = |rig: &mut Rig, peer: &mut Peer| match rig.call(peer, Request::Query(Query::Queue(name("q"))))
    {
        Ok(Reply::Queue(info)) => info.ready,
        other => panic!("unexpected result: {other:?}"),
    };
    assert_eq!(ready(&mut rig, &mut peer), 1);
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(ready(&mut rig, &mut peer), 0);
}

#[test]
fn uncached_message_is_routed_by_its_headers() {
    let (mut rig, mut peer) = setup(ExchangeKind::Headers);
    let target = BindTarget::Queue(name("q"));
    let arguments = vec![(name("color"), HeaderValue::Text("red".into()))];
    let binding = BindingSpec { exchange: name("later"), target: target.clone(), key: name(""), arguments };
    rig.call(&mut peer, Request::Define(Define::Bind(binding))).expect("bind failed");
    // The binding from `setup` has no criteria and would match everything.
    let all = BindingSpec { exchange: name("later"), target, key: name("k"), arguments: Vec::new() };
    rig.call(&mut peer, Request::Define(Define::Unbind(all))).expect("unbind failed");
    for color in ["red", "blue"] {
        let attributes = [("datacontenttype", "text/plain"), ("color", color)];
        let limits = framegate_frame::Limits::GATEWAY;
        let frame = framegate_frame::Frame::build(
            framegate_frame::FrameKind::Event,
            attributes,
            color.as_bytes(),
            &limits,
        );
        rig.put(
            &mut peer,
            Publish { frame: frame.expect("invalid frame"), ..delayed_publish("later", "k", "", 100) },
        );
    }
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(drain(&mut rig, &mut peer, "q"), ["red"]);
}

#[test]
fn hidden_queue_is_inaccessible_to_clients() {
    let (mut rig, mut peer) = setup(ExchangeKind::Direct);
    rig.put(&mut peer, delayed_publish("later", "k", "a", 100));
    let Ok(Reply::Queues(queues)) = rig.call(&mut peer, Request::Query(Query::Queues)) else {
        panic!("expected a list of queues")
    };
    assert_eq!(queues.iter().map(|q| q.name.as_str()).collect::<Vec<_>>(), ["q"]);
    let Ok(Reply::Stats(stats)) = rig.call(&mut peer, Request::Query(Query::Stats)) else {
        panic!("expected statistics")
    };
    assert_eq!((stats.queues, stats.ready), (1, 0));
    let hidden = "amq.framegate.delayed";
    let pulled = rig.call(&mut peer, super::rig::pull(1, hidden, 1, 0, true));
    assert!(matches!(pulled, Err(BrokerError::NotFound { .. })), "{pulled:?}");
    let declared = rig.call(&mut peer, queue(hidden, QueueProperties::default()));
    assert!(matches!(declared, Err(BrokerError::Reserved { .. })), "{declared:?}");
    let push = Publish { kind: PublishKind::Queue, ..delayed_publish("", hidden, "x", 0) };
    let pushed = rig.call(&mut peer, Request::Publish(push));
    assert!(matches!(pushed, Err(BrokerError::Reserved { .. })), "{pushed:?}");
}

#[test]
fn simultaneous_deadlines_keep_order_and_duplicates_are_detected_early() {
    let (mut rig, mut peer) = setup(ExchangeKind::Direct);
    let dedup = |i: u32| Some(Dedup { key: [(i % 251) as u8; 16], content: i.into() });
    rig.put(&mut peer, Publish { dedup: dedup(7), ..delayed_publish("later", "k", "first", 50) });
    let duplicate = Publish { dedup: dedup(7), ..delayed_publish("later", "k", "first", 50) };
    let Ok(Reply::Published(published)) = rig.call(&mut peer, Request::Publish(duplicate)) else {
        panic!("expected a publish reply")
    };
    assert!(published.duplicate);
    let publishes: Vec<Request> =
        (0..1500).map(|i| Request::Publish(delayed_publish("later", "k", &i.to_string(), 100))).collect();
    rig.send(&mut peer, publishes);
    rig.run_until_idle();
    rig.wait(100);
    rig.run_until_idle();
    let mut expected = vec!["first".to_owned()];
    expected.extend((0..1500).map(|i| i.to_string()));
    let mut received = Vec::new();
    while received.len() < expected.len() {
        let more = drain(&mut rig, &mut peer, "q");
        assert!(!more.is_empty(), "received only {} messages", received.len());
        received.extend(more);
    }
    assert_eq!(received, expected);
    let returned = |e: &Effect| matches!(e, Effect::Returned { .. });
    assert!(!peer.effects().iter().any(returned));
}
