//! Poison messages, annotations, message priorities and consumer priorities in quorum queues.

use serde_json::{Value, json};

use super::rig::{
    Peer, Rig, consumer, dead_letter_to, info, message, name, pull, queue, seq, settlement, text,
};
use crate::limits::Limits;
use crate::types::annotations::Annotations;
use crate::types::arguments::{DeclarationRules, QueueType};
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::{ConsumerId, Seq};
use crate::types::request::{Consume, Lease, Outcome, Publish, Request};

const REQUEUE: Outcome = Outcome::Requeue { delay_ms: 0 };

fn declaration(arguments: &Value) -> Request {
    let spec = QueueSpec { name: name("q"), durable: true, ..QueueSpec::default() };
    let arguments = arguments.as_object().expect("an object").clone();
    let define = DeclarationRules::standard(QueueType::Quorum).parse(spec, arguments, &mut |_, _| {});
    Request::Define(define.expect("valid arguments"))
}

fn setup(declaration: Request) -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, declaration).expect("declare failed");
    (rig, peer)
}

fn restart(rig: &mut Rig) -> Peer {
    rig.run_until_idle();
    *rig = Rig::on(&rig.store, rig.now);
    rig.connect()
}

/// Settles the next message, and returns its body and attempt.
fn settle_next(rig: &mut Rig, peer: &mut Peer, outcome: Outcome) -> (String, u32) {
    rig.send(peer, vec![pull(1, "q", 1, 1000, false)]);
    let delivery = rig.wait_for_fetch(peer).remove(0);
    rig.call(peer, Request::Settle(settlement(1, &[seq(&delivery)], outcome))).expect("settle failed");
    (text(&delivery), delivery.attempt)
}

/// Annotates the next message with `value`, and releases it. Returns its earlier annotations.
fn annotate_next(rig: &mut Rig, peer: &mut Peer, value: &[u8]) -> Option<Annotations> {
    rig.send(peer, vec![pull(1, "q", 1, 1000, false)]);
    let delivery = rig.wait_for_fetch(peer).remove(0);
    let lease = Lease::Positions(ConsumerId(1), vec![seq(&delivery)]);
    rig.send(peer, vec![Request::Annotate(lease, reason(value)), Request::Release(ConsumerId(1))]);
    rig.run_until_idle();
    delivery.envelope.annotations
}

fn reason(value: &[u8]) -> Annotations {
    let mut annotations = Annotations::default();
    assert!(annotations.insert(&name("x-reason"), value));
    annotations
}

#[test]
fn annotations_survive_a_snapshot() {
    let (mut rig, mut peer) = setup(declaration(&json!({})));
    rig.put(&mut peer, message("q", "order"));
    assert_eq!(annotate_next(&mut rig, &mut peer, b"busy"), None);
    rig.shard.start_snapshot();
    rig.wait_for_snapshot();
    let mut peer = restart(&mut rig);
    assert_eq!(annotate_next(&mut rig, &mut peer, b"late"), Some(reason(b"busy")));
}

#[test]
fn annotations_leave_half_of_the_index_to_messages() {
    let (mut rig, mut peer) = setup(declaration(&json!({})));
    for _ in 0..200 {
        rig.put(&mut peer, message("q", "order"));
    }
    let limits = Limits { index_bytes_max: 1024 * 1024, ..Limits::default() };
    let mut rig = Rig::start(&rig.store, rig.now, limits);
    rig.run_until_idle();
    let mut peer = rig.connect();
    let mut seqs = Vec::new();
    while seqs.len() < 200 {
        rig.send(&mut peer, vec![pull(1, "q", 200, 1000, false)]);
        seqs.extend(rig.wait_for_fetch(&mut peer).iter().map(seq));
    }
    let request = Request::Annotate(Lease::Positions(ConsumerId(1), seqs), reason(&[0; 4000]));
    assert!(matches!(rig.call(&mut peer, request), Err(BrokerError::Limit { .. })));
}

#[test]
fn a_poison_message_is_dead_lettered_by_a_new_queue_and_otherwise_goes_to_the_back() {
    let plain = json!({});
    let dead_lettering = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    let mut unlimited = dead_lettering.clone();
    unlimited["x-delivery-limit"] = json!(-1);
    let stored =
        QueueProperties { arguments: QueueProperties::always_durable().arguments, ..dead_letter_to("dead") };
    for (case, first, arguments, priority, is_limited) in [
        ("new", declaration(&dead_lettering), &dead_lettering, None, true),
        ("of an earlier release", queue("q", stored), &dead_lettering, None, false),
        ("unlimited", declaration(&unlimited), &unlimited, None, false),
        ("no dead-letter exchange", declaration(&plain), &plain, None, false),
        ("high priority", declaration(&plain), &plain, Some(9), false),
    ] {
        let (mut rig, mut peer) = setup(first);
        rig.put(&mut peer, Publish { priority, ..message("q", "bad") });
        rig.put(&mut peer, message("q", "good"));
        peer = restart(&mut rig);
        rig.call(&mut peer, declaration(arguments)).expect("redeclare failed");
        for attempt in 1..=20 + u32::from(is_limited) {
            assert_eq!(settle_next(&mut rig, &mut peer, REQUEUE), ("bad".to_owned(), attempt), "{case}");
        }
        assert_eq!(settle_next(&mut rig, &mut peer, Outcome::Ack).0, "good", "{case}");
        rig.run_until_idle();
        rig.assert_log_matches_state();
        if !is_limited {
            peer = restart(&mut rig);
            assert_eq!(settle_next(&mut rig, &mut peer, REQUEUE), ("bad".to_owned(), 21), "{case}");
        }
        let ready = ["q", "dead"].map(|queue| info(&mut rig, &mut peer, queue).ready);
        assert_eq!(ready, if is_limited { [0, 1] } else { [1, 0] }, "{case}");
    }
}

#[test]
fn the_default_limit_never_discards_an_undeliverable_message() {
    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "missing"});
    let (mut rig, mut peer) = setup(declaration(&arguments));
    rig.put(&mut peer, message("q", "kept"));
    for _ in 0..20 {
        settle_next(&mut rig, &mut peer, REQUEUE);
    }
    settle_next(&mut rig, &mut peer, Outcome::Undeliverable);
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 1);
}

#[test]
fn messages_that_overflow_together_are_dead_lettered_in_delivery_order() {
    let arguments =
        json!({"x-max-length-bytes": 10, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    let (mut rig, mut peer) = setup(declaration(&arguments));
    for (body, priority) in [("low", None), ("high", Some(9)), ("0123456789", None)] {
        rig.put(&mut peer, Publish { priority, ..message("q", body) });
    }
    assert_eq!(info(&mut rig, &mut peer, "dead").ready, 2);
    rig.send(&mut peer, vec![pull(1, "dead", 1, 1000, false)]);
    assert_eq!(text(&rig.wait_for_fetch(&mut peer)[0]), "high");
}

#[test]
fn priorities_above_four_are_delivered_first() {
    for restarts in [false, true] {
        let (mut rig, mut peer) = setup(declaration(&json!({})));
        rig.put(&mut peer, message("q", "returned"));
        settle_next(&mut rig, &mut peer, REQUEUE);
        for priority in [0, 4, 5, 1, 9] {
            rig.put(&mut peer, Publish { priority: Some(priority), ..message("q", &priority.to_string()) });
        }
        if restarts {
            peer = restart(&mut rig);
        }
        for expected in ["5", "9", "returned", "0", "4", "1"] {
            assert_eq!(settle_next(&mut rig, &mut peer, Outcome::Ack).0, expected);
        }
    }
}

#[test]
fn a_consumer_of_higher_priority_takes_over_once_the_active_one_has_settled() {
    let (mut rig, mut publisher) = setup(declaration(&json!({"x-single-active-consumer": true})));
    let mut low = rig.connect();
    let mut high = rig.connect();
    let consume = |id, priority| Request::Consume(Consume { priority, ..consumer(id, "q", None) });
    let ack = |seqs: &[Seq]| Request::Settle(settlement(1, seqs, Outcome::Ack));
    let cancel = |id| Request::Cancel(ConsumerId(id));
    // Each step publishes one message, and counts the deliveries to `low` and `high`.
    for (step, is_high, request, expected) in [
        ("the first consumer is active", false, consume(1, 0), [1, 0]),
        ("an unsettled message delays the change", true, consume(2, 5), [0, 0]),
        ("the waiting consumer leaves", true, cancel(2), [2, 0]),
        ("another one waits", true, consume(3, 5), [0, 0]),
        ("everything is settled", false, ack(&[Seq(1), Seq(2), Seq(3)]), [0, 2]),
        ("the first consumer resumes", true, cancel(3), [1, 0]),
    ] {
        rig.call(if is_high { &mut high } else { &mut low }, request).expect(step);
        rig.put(&mut publisher, message("q", step));
        assert_eq!([low.texts().len(), high.texts().len()], expected, "{step}");
    }
}
