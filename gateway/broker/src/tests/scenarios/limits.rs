//! Queue length and byte limits.

use super::rig::{
    Peer, Rig, consumer, dead_letter_to, drain_dead_letters, info, message, name, pull, queue, seq,
    settlement, text,
};
use crate::types::definition::{BindTarget, BindingSpec, Overflow, QueueProperties};
use crate::types::error::BrokerError;
use crate::types::ids::{ConsumerId, Seq};
use crate::types::message::{DeathReason, Dedup};
use crate::types::request::{Answer, Define, Effect, Outcome, Publish, Reply, Request};

fn limited(overflow: Overflow, length_max: u64) -> QueueProperties {
    QueueProperties { overflow, length_max: Some(length_max), ..dead_letter_to("dead") }
}

/// Declares the queue `q` with `properties`, and the dead-letter queue `dead`.
fn rig_with(properties: QueueProperties) -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    (rig, peer)
}

/// Returns what `drain_dead_letters` reports for messages that were each dead-lettered once on overflow.
fn overflow_deaths(bodies: &[&str]) -> Vec<(String, DeathReason, u64)> {
    bodies.iter().map(|body| ((*body).to_owned(), DeathReason::MaxLen, 1)).collect()
}

fn publish(body: &str) -> Request {
    Request::Publish(message("q", body))
}

#[test]
fn overflow_drops_the_oldest_ready_message() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::DropHead, 2));
    for body in ["a", "b", "c", "d"] {
        rig.put(&mut peer, message("q", body));
    }
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 2);
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), overflow_deaths(&["a", "b"]));
    rig.assert_log_matches_state();
}

#[test]
fn leased_messages_do_not_count_until_they_return() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::DropHead, 2));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(2)))]);
    for body in ["a", "b", "c", "d"] {
        rig.put(&mut peer, message("q", body));
    }
    assert_eq!(peer.texts(), ["a", "b"]);
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 2);
    rig.send(&mut peer, vec![Request::Cancel(ConsumerId(1))]);
    let requeue = settlement(1, &[Seq(1), Seq(2)], Outcome::Requeue { delay_ms: 0 });
    rig.call(&mut peer, Request::Settle(requeue)).expect("requeue failed");
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 2);
    assert_eq!(
        drain_dead_letters(&mut rig, &mut peer, "dead"),
        overflow_deaths(&["a", "b"]),
        "requeued messages are dropped first"
    );
}

#[test]
fn immediately_delivered_messages_do_not_overflow() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublish] {
        let (mut rig, mut peer) = rig_with(limited(overflow, 1));
        rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
        rig.run_until_idle();
        rig.send(&mut peer, ["a", "b", "c", "d"].map(publish).to_vec());
        rig.run_until_idle();
        assert_eq!(peer.texts(), ["a", "b", "c", "d"]);
    }
}

#[test]
fn requeue_into_a_full_queue_is_redelivered_before_the_next_settlement() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::DropHead, 1));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    rig.send(&mut peer, ["a", "b"].map(publish).to_vec());
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a", "b"]);
    let requeue = settlement(1, &[Seq(1), Seq(2)], Outcome::Requeue { delay_ms: 0 });
    let ack = settlement(1, &[Seq(1)], Outcome::Ack);
    rig.send(&mut peer, vec![Request::Settle(requeue), Request::Settle(ack)]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a", "b"], "none was dropped");
    let status = info(&mut rig, &mut peer, "q");
    assert_eq!((status.ready, status.unacked), (0, 1), "the ack applies to the redelivery");
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), []);
}

#[test]
fn zero_length_queue_delivers_only_to_waiting_consumers() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::DropHead, 0));
    rig.put(&mut peer, message("q", "a"));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 0);
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), overflow_deaths(&["a"]));
    rig.send(&mut peer, vec![pull(1, "q", 1, 1000, true), publish("b")]);
    assert_eq!(rig.wait_for_fetch(&mut peer).iter().map(text).collect::<Vec<_>>(), ["b"]);
}

#[test]
fn overflow_rejection_follows_the_confirm_mode() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::RejectPublish, 1));
    rig.put(&mut peer, message("q", "a"));
    let ids = rig.send(
        &mut peer,
        vec![
            Request::Publish(Publish { answer: Answer::Cumulative, mandatory: true, ..message("q", "b") }),
            Request::Publish(Publish { answer: Answer::Reply, ..message("q", "c") }),
            Request::Publish(Publish { answer: Answer::Cumulative, ..message("dead", "safe") }),
            publish("d"),
        ],
    );
    rig.run_until_idle();
    let is_queue_full = |error: &BrokerError| *error == BrokerError::QueueFull { name: name("q") };
    let effects = peer.effects();
    assert!(
        matches!(&effects[..], [
        Effect::Refused { id, error },
        Effect::Reply(reply, Err(other)),
        Effect::Confirmed { upto },
    ] if *id == ids[0] && is_queue_full(error) && *reply == ids[1] && is_queue_full(other) && *upto == ids[2]),
        "{effects:?}"
    );
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 1);
    assert_eq!(info(&mut rig, &mut peer, "dead").ready, 1, "refused messages are not dead-lettered");
}

#[test]
fn overflow_rejection_does_not_affect_other_target_queues() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::RejectPublish, 1));
    let mut both = Publish { answer: Answer::Reply, ..message("q", "a") };
    both.keys.push(name("dead"));
    assert!(matches!(rig.call(&mut peer, Request::Publish(both.clone())), Ok(Reply::Published(_))));
    let refused = rig.call(&mut peer, Request::Publish(both));
    assert!(matches!(refused, Err(BrokerError::QueueFull { .. })));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 1);
    assert_eq!(info(&mut rig, &mut peer, "dead").ready, 2);
}

#[test]
fn reject_publish_dlx_dead_letters_the_new_message() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::RejectPublishDeadLetter, 1));
    rig.put(&mut peer, message("q", "a"));
    let refused =
        rig.call(&mut peer, Request::Publish(Publish { answer: Answer::Reply, ..message("q", "b") }));
    assert!(matches!(refused, Err(BrokerError::QueueFull { .. })));
    rig.put(&mut peer, message("q", "c"));
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), overflow_deaths(&["b", "c"]));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a"]);
    rig.assert_log_matches_state();
}

#[test]
fn overflow_rejects_the_whole_atomic_request() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::RejectPublish, 2));
    let three = Request::Atomic(["a", "b", "c"].map(publish).to_vec());
    assert_eq!(
        rig.call(&mut peer, three).expect_err("queue is full"),
        BrokerError::QueueFull { name: name("q") }
    );
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 0);
    let two = Request::Atomic(["a", "b"].map(publish).to_vec());
    assert!(matches!(rig.call(&mut peer, two), Ok(Reply::Atomic(_))));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 2);
}

#[test]
fn byte_limit_counts_only_the_payload() {
    let properties = QueueProperties { bytes_max: Some(100), ..dead_letter_to("dead") };
    let (mut rig, mut peer) = rig_with(properties);
    let body = |letter: char| letter.to_string().repeat(40);
    for letter in ['a', 'b'] {
        rig.put(&mut peer, message("q", &body(letter)));
    }
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 2);
    // Payload sizes survive a restart.
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.put(&mut peer, message("q", &"c".repeat(20)));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 3, "the queue is exactly at its byte limit");
    rig.put(&mut peer, message("q", "d"));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 3);
    rig.put(&mut peer, message("q", &"e".repeat(101)));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 0, "the message alone exceeds the limit");
    let dead = drain_dead_letters(&mut rig, &mut peer, "dead");
    assert_eq!(dead.iter().map(|(body, ..)| &body[..1]).collect::<Vec<_>>(), ["a", "b", "c", "d", "e"]);
    rig.assert_log_matches_state();
}

#[test]
fn byte_limit_tracks_leases_delays_and_purges() {
    let properties = QueueProperties {
        bytes_max: Some(10),
        overflow: Overflow::RejectPublish,
        ..QueueProperties::default()
    };
    let (mut rig, mut peer) = rig_with(properties);
    let fits = |rig: &mut Rig, peer: &mut Peer, bytes: usize| {
        let publish = Publish { answer: Answer::Reply, ..message("q", &"x".repeat(bytes)) };
        rig.call(peer, Request::Publish(publish)).is_ok()
    };
    assert!(fits(&mut rig, &mut peer, 8));
    assert!(!fits(&mut rig, &mut peer, 3));
    rig.send(&mut peer, vec![pull(1, "q", 1, 0, false)]);
    let held = rig.wait_for_fetch(&mut peer);
    assert!(fits(&mut rig, &mut peer, 10), "leased messages do not count");
    let ack = settlement(1, &[seq(&held[0])], Outcome::Ack);
    rig.call(&mut peer, Request::Settle(ack)).expect("ack failed");
    assert!(!fits(&mut rig, &mut peer, 1));
    let purge = Request::Define(crate::types::request::Define::Purge(name("q")));
    rig.call(&mut peer, purge).expect("purge failed");
    rig.put(&mut peer, Publish { delay_ms: 50, ..message("q", &"y".repeat(7)) });
    assert!(fits(&mut rig, &mut peer, 5), "delayed messages do not count");
    rig.wait(50);
    rig.run_until_idle();
    assert!(!fits(&mut rig, &mut peer, 1));
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 2);
}

#[test]
fn dead_letter_cycle_between_full_queues_terminates() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let overflow_to = |key: &str| QueueProperties { length_max: Some(3), ..dead_letter_to(key) };
    for (from, key) in [("q", "b"), ("b", "c"), ("c", "q")] {
        rig.call(&mut peer, queue(from, overflow_to(key))).expect("declare failed");
    }
    for number in 0..50 {
        rig.put(&mut peer, message("q", &number.to_string()));
    }
    for queue in ["q", "b", "c"] {
        assert_eq!(info(&mut rig, &mut peer, queue).ready, 3, "{queue}");
    }
    rig.assert_log_matches_state();
}

#[test]
fn refused_publish_with_a_key_is_stored_nowhere_and_its_retry_is_not_a_duplicate() {
    let (mut rig, mut peer) = rig_with(limited(Overflow::RejectPublish, 1));
    rig.call(&mut peer, queue("a", QueueProperties::default())).expect("declare failed");
    for queue_name in ["a", "q"] {
        let target = BindTarget::Queue(name(queue_name));
        let binding =
            BindingSpec { exchange: name("amq.fanout"), target, key: name(""), arguments: Vec::new() };
        rig.call(&mut peer, Request::Define(Define::Bind(binding))).expect("bind failed");
    }
    rig.put(&mut peer, message("q", "before"));
    let dedup = Some(Dedup { key: [7; 16], content: 7 });
    let publish = Publish { dedup, exchange: name("amq.fanout"), answer: Answer::Reply, ..message("", "x") };
    let refused = rig.call(&mut peer, Request::Publish(publish.clone()));
    assert!(matches!(refused, Err(BrokerError::QueueFull { .. })), "{refused:?}");
    assert_eq!(info(&mut rig, &mut peer, "a").ready, 0);
    rig.send(&mut peer, vec![pull(1, "q", 1, 0, true)]);
    assert_eq!(rig.wait_for_fetch(&mut peer).len(), 1);
    match rig.call(&mut peer, Request::Publish(publish.clone())) {
        Ok(Reply::Published(published)) => assert_eq!((published.duplicate, published.queues), (false, 2)),
        other => panic!("unexpected result: {other:?}"),
    }
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 1);
    match rig.call(&mut peer, Request::Publish(publish)) {
        Ok(Reply::Published(published)) => {
            assert!(published.duplicate, "every queue has accepted the message");
        }
        other => panic!("unexpected result: {other:?}"),
    }
    rig.assert_log_matches_state();
}
