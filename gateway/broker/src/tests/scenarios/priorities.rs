//! Delivery order in priority queues.

use super::rig::{Peer, Rig, consumer, message, name, queue, seq, settlement};
use crate::tests::rng::TestRng;
use crate::types::definition::QueueProperties;
use crate::types::ids::{ConsumerId, Seq};
use crate::types::request::{Define, Outcome, Publish, Reply, Request};

fn priority_queue() -> QueueProperties {
    QueueProperties { max_priority: Some(9), ..QueueProperties::default() }
}

fn job_queue() -> QueueProperties {
    QueueProperties { is_job_queue: true, ..QueueProperties::default() }
}

fn with_priority(priority: Option<i32>, body: &str) -> Publish {
    Publish { priority, ..message("q", body) }
}

/// Declares a priority queue and publishes the given messages.
fn setup(properties: QueueProperties, messages: &[(Option<i32>, &str)]) -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    for (priority, body) in messages {
        rig.put(&mut peer, with_priority(*priority, body));
    }
    (rig, peer)
}

fn drain(rig: &mut Rig, peer: &mut Peer) -> Vec<String> {
    rig.send(peer, vec![Request::Consume(consumer(9, "q", None))]);
    rig.run_until_idle();
    peer.texts()
}

#[test]
fn delivery_is_ordered_by_priority_then_age() {
    let messages = [
        (None, "none"),
        (Some(3), "a3"),
        (Some(9), "a9"),
        (Some(200), "b9"),
        (Some(3), "b3"),
        (Some(-4), "below"),
    ];
    let (mut rig, mut peer) = setup(priority_queue(), &messages);
    assert_eq!(drain(&mut rig, &mut peer), ["a9", "b9", "a3", "b3", "none", "below"]);
    rig.assert_log_matches_state();
}

#[test]
fn priorities_of_a_job_queue_span_the_i32_range() {
    let messages = [(None, "0"), (Some(i32::MIN), "min"), (Some(i32::MAX), "max"), (Some(-1), "-1")];
    let (mut rig, mut peer) = setup(job_queue(), &messages);
    assert_eq!(drain(&mut rig, &mut peer), ["max", "0", "-1", "min"]);
}

#[test]
fn queue_without_priorities_is_fifo() {
    let (mut rig, mut peer) = setup(QueueProperties::default(), &[(Some(1), "a"), (Some(9), "b")]);
    assert_eq!(drain(&mut rig, &mut peer), ["a", "b"]);
}

#[test]
fn requeued_message_keeps_its_position_within_its_priority() {
    let messages = [(Some(1), "a1"), (Some(5), "a5"), (Some(5), "b5"), (Some(1), "b1")];
    let (mut rig, mut peer) = setup(priority_queue(), &messages);
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(3)))]);
    rig.run_until_idle();
    let received = peer.deliveries();
    assert_eq!(received.iter().map(|d| seq(d).0).collect::<Vec<_>>(), [2, 3, 1]);
    rig.send(&mut peer, vec![Request::Cancel(ConsumerId(1))]);
    rig.put(&mut peer, with_priority(Some(5), "c5"));
    // Requeue out of delivery order, leaving one message leased.
    for seq in [Seq(1), Seq(2)] {
        let requeue = settlement(1, &[seq], Outcome::Requeue { delay_ms: 0 });
        rig.call(&mut peer, Request::Settle(requeue)).expect("requeue failed");
    }
    assert_eq!(drain(&mut rig, &mut peer), ["a5", "c5", "a1", "b1"]);
}

#[test]
fn a_delayed_message_enters_its_priority_when_it_is_due() {
    let (mut rig, mut peer) = setup(priority_queue(), &[]);
    rig.put(&mut peer, Publish { delay_ms: 500, ..with_priority(Some(5), "late5") });
    rig.put(&mut peer, with_priority(Some(5), "b5"));
    rig.put(&mut peer, with_priority(Some(1), "a1"));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(1)))]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["b5"]);
    rig.wait(500);
    rig.run_until_idle();
    rig.call(&mut peer, Request::Settle(settlement(1, &[Seq(2)], Outcome::Ack))).expect("ack failed");
    assert_eq!(peer.texts(), ["late5"]);
    assert_eq!(drain(&mut rig, &mut peer), ["a1"]);
}

#[test]
fn order_survives_a_restart_and_purge_clears_all_priorities() {
    let messages = [(Some(1), "a1"), (Some(5), "a5"), (Some(1), "b1"), (Some(9), "a9")];
    let (mut rig, mut peer) = setup(priority_queue(), &messages);
    rig.put(&mut peer, Publish { delay_ms: 500, ..with_priority(Some(7), "late7") });
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(2)))]);
    rig.pass();
    let mut received = Vec::new();
    while received.len() < 2 {
        received.extend(rig.wait_for_deliveries(&mut peer).iter().map(super::rig::text));
    }
    assert_eq!(received, ["a9", "a5"], "bodies are read in the order of delivery");
    let purge = Request::Define(Define::Purge(name("q")));
    assert!(matches!(rig.call(&mut peer, purge), Ok(Reply::Removed { messages: 2 })));
    assert_eq!(drain(&mut rig, &mut peer), [""; 0]);
    rig.wait(500);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["late7"]);
    rig.assert_log_matches_state();
}

#[test]
fn random_priorities_are_delivered_in_sorted_order() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", job_queue())).expect("declare failed");
    let mut rng = TestRng::new(1);
    let mut expected = Vec::new();
    for number in 0..3000_i32 {
        let priority = rng.below(41) as i32 - 20;
        expected.push((std::cmp::Reverse(priority), number));
        rig.send(&mut peer, vec![Request::Publish(with_priority(Some(priority), &number.to_string()))]);
    }
    expected.sort_unstable();
    rig.run_until_idle();
    let expected: Vec<String> = expected.iter().map(|(_, number)| number.to_string()).collect();
    assert_eq!(drain(&mut rig, &mut peer), expected);
}
