//! The lifetime of expiring, auto-delete and exclusive queues.

use super::rig::{
    Peer, Rig, consumer, dead_letter_to, drain_dead_letters, message, name, pull, queue, settlement,
};
use crate::shard::command::Command;
use crate::types::connection::ConnectionCommand;
use crate::types::definition::{BindTarget, BindingSpec, QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::{ConsumerId, Seq};
use crate::types::marks::Mark;
use crate::types::request::{Define, Outcome, Query, Reply, Request};

fn setup() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, declare_expiring()).expect("declare failed");
    (rig, peer)
}

fn declare_expiring() -> Request {
    queue("q", QueueProperties { expires_ms: Some(1000), ..QueueProperties::default() })
}

fn exists(rig: &mut Rig, peer: &mut Peer) -> bool {
    rig.run_until_idle();
    rig.call(peer, Request::Query(Query::Queue(name("q")))).is_ok()
}

#[test]
fn unused_queue_expires_despite_publishes() {
    let (mut rig, mut peer) = setup();
    rig.wait(600);
    rig.put(&mut peer, message("q", "a"));
    rig.wait(399);
    assert!(exists(&mut rig, &mut peer), "the deadline has not passed");
    rig.wait(1);
    assert!(!exists(&mut rig, &mut peer));
    rig.assert_log_matches_state();
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert!(!exists(&mut rig, &mut peer), "the deletion is durable");
}

#[test]
fn redeclaring_and_pulling_reset_the_expiry() {
    let passive = || Request::Define(Define::QueuePassive(name("q")));
    let uses: [fn() -> Request; 3] = [declare_expiring, passive, || pull(7, "q", 1, 0, true)];
    for request in uses {
        let (mut rig, mut peer) = setup();
        for _ in 0..5 {
            rig.wait(900);
            assert!(exists(&mut rig, &mut peer));
            rig.call(&mut peer, request()).expect("request failed");
        }
        rig.wait(1000);
        assert!(!exists(&mut rig, &mut peer));
    }
}

#[test]
fn expiry_waits_for_a_consumer_that_the_server_disconnected() {
    let (mut rig, mut peer) = setup();
    let mut reader = rig.connect();
    rig.call(&mut reader, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    rig.shard.handle(Command::Connection(reader.id, ConnectionCommand::Drain), rig.now);
    rig.run_until_idle();
    rig.disconnect(reader);
    rig.call(&mut peer, declare_expiring()).expect("declare failed");
    rig.wait(180_999);
    assert!(exists(&mut rig, &mut peer), "another use must not shorten the wait");
    rig.wait(1);
    assert!(!exists(&mut rig, &mut peer));
}

#[test]
fn expiry_period_starts_when_a_lease_without_a_connection_ends() {
    let (mut rig, mut peer) = setup();
    rig.put(&mut peer, message("q", "a"));
    rig.run_until_idle();
    let _reply = super::calls::call(&mut rig, pull(0, "q", 1, 0, false));
    // The lease lasts 30 s.
    for ms in [0, 29_500, 500, 999] {
        rig.wait(ms);
        assert!(exists(&mut rig, &mut peer), "after another {ms} ms");
    }
    rig.wait(1);
    assert!(!exists(&mut rig, &mut peer));
}

#[test]
fn refused_pull_resets_the_expiry() {
    let (mut rig, mut peer) = setup();
    rig.call(&mut peer, queue("other", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, Request::Consume(consumer(7, "other", None))).expect("consume failed");
    rig.wait(900);
    let refused = rig.call(&mut peer, pull(7, "q", 1, 0, true));
    assert!(matches!(refused, Err(BrokerError::ConsumerExists)), "{refused:?}");
    rig.wait(999);
    assert!(exists(&mut rig, &mut peer));
    rig.wait(1);
    assert!(!exists(&mut rig, &mut peer));
}

#[test]
fn consumers_and_waiting_pulls_prevent_expiry() {
    let (mut rig, mut peer) = setup();
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    rig.wait(5000);
    assert!(exists(&mut rig, &mut peer));
    rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    rig.wait(999);
    assert!(exists(&mut rig, &mut peer));
    rig.send(&mut peer, vec![pull(2, "q", 1, 5000, true)]);
    rig.wait(4000);
    assert!(exists(&mut rig, &mut peer));
    rig.wait(1000);
    assert!(exists(&mut rig, &mut peer), "the wait ended just now");
    rig.wait(1000);
    assert!(!exists(&mut rig, &mut peer));
}

#[test]
fn unsettled_delivery_prevents_the_expiry_of_a_quorum_queue() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let properties = QueueProperties {
        expires_ms: Some(1000),
        deliver_durable: false,
        ..QueueProperties::always_durable()
    };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    lease_first_message(&mut rig, &mut peer);
    rig.wait(5000);
    assert!(exists(&mut rig, &mut peer));
    rig.call(&mut peer, Request::Settle(settlement(7, &[Seq(1)], Outcome::Ack))).expect("ack failed");
    rig.wait(1000);
    assert!(!exists(&mut rig, &mut peer));
}

#[test]
fn expiry_period_of_a_quorum_queue_starts_when_its_last_lease_ends() {
    let settle = |outcome| Request::Settle(settlement(7, &[Seq(1)], outcome));
    for end in [settle(Outcome::Ack), settle(Outcome::Requeue { delay_ms: 0 }), Request::Recover(None)] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        let properties = QueueProperties {
            expires_ms: Some(1000),
            deliver_durable: false,
            ..QueueProperties::always_durable()
        };
        rig.call(&mut peer, queue("q", properties)).expect("declare failed");
        lease_first_message(&mut rig, &mut peer);
        rig.wait(1000);
        rig.wait(900);
        rig.call(&mut peer, end).expect("the lease did not end");
        rig.wait(999);
        assert!(exists(&mut rig, &mut peer));
        rig.wait(1);
        assert!(!exists(&mut rig, &mut peer));
    }
}

/// Leases position 1 of `q` to holder 7, replaces the queue, and leases its first message to the same holder.
/// Returns the position of that message.
fn lease_from_both_queues(rig: &mut Rig, peer: &mut Peer, durable: bool) -> Seq {
    lease_first_message(rig, peer);
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    rig.call(peer, Request::Define(delete)).expect("delete failed");
    let spec = QueueSpec { name: name("q"), durable, ..QueueSpec::default() };
    rig.call(peer, Request::Define(Define::Queue(spec))).expect("declare failed");
    rig.put(peer, message("q", "new"));
    rig.run_until_idle();
    match rig.call(peer, pull(7, "q", 1, 0, false)) {
        Ok(Reply::Fetched { messages, .. }) => Seq(messages[0].origin.seq),
        other => panic!("{other:?}"),
    }
}

#[test]
fn delivery_of_a_deleted_queue_settles_nothing_in_its_successor() {
    for (durable, is_atomic) in [(true, false), (true, true), (false, false), (false, true)] {
        let (mut rig, mut peer) = setup();
        let new = lease_from_both_queues(&mut rig, &mut peer, durable);
        let ack = |seq| Request::Settle(settlement(7, &[seq], Outcome::Ack));
        if is_atomic {
            commit(&mut rig, &mut peer).expect("commit failed");
        } else {
            assert!(matches!(rig.call(&mut peer, ack(Seq(1))), Err(BrokerError::UnknownDelivery)));
        }
        rig.call(&mut peer, ack(new)).expect("the new message is still leased");
    }
}

#[test]
fn one_settlement_covers_deliveries_of_a_deleted_queue_and_its_successor() {
    for is_atomic in [false, true] {
        let (mut rig, mut peer) = setup();
        let new = lease_from_both_queues(&mut rig, &mut peer, true);
        let ack = Request::Settle(settlement(7, &[Seq(1), new], Outcome::Ack));
        rig.call(&mut peer, if is_atomic { Request::Atomic(vec![ack]) } else { ack }).expect("ack failed");
        let reply = rig.call(&mut peer, Request::Recover(None));
        assert!(matches!(reply, Ok(Reply::Settled { count: 0 })), "{reply:?}");
        rig.run_until_idle();
        rig.assert_log_matches_state();
    }
}

/// Publishes to the new queue `q`, and leases that message to holder 7.
fn lease_first_message(rig: &mut Rig, peer: &mut Peer) {
    rig.put(peer, message("q", "input"));
    rig.run_until_idle();
    let reply = rig.call(peer, pull(7, "q", 1, 0, false));
    assert!(matches!(&reply, Ok(Reply::Fetched { messages, .. }) if messages.len() == 1), "{reply:?}");
}

/// Publishes to the queue `out` and acknowledges the first message of holder 7, atomically.
fn commit(rig: &mut Rig, peer: &mut Peer) -> Result<Reply, BrokerError> {
    rig.call(peer, queue("out", QueueProperties::default())).expect("declare failed");
    let ack = Request::Settle(settlement(7, &[Seq(1)], Outcome::Ack));
    rig.call(peer, Request::Atomic(vec![Request::Publish(message("out", "output")), ack]))
}

#[test]
fn commit_acknowledges_a_delivery_of_a_deleted_queue_once() {
    let (mut rig, mut peer) = setup();
    lease_first_message(&mut rig, &mut peer);
    rig.wait(1000);
    assert!(!exists(&mut rig, &mut peer));
    let reply = commit(&mut rig, &mut peer);
    assert!(matches!(&reply, Ok(Reply::Atomic(published)) if published[0].queues == 1), "{reply:?}");
    assert!(matches!(commit(&mut rig, &mut peer), Err(BrokerError::UnknownDelivery)));
}

#[test]
fn commit_fails_for_a_delivery_that_was_requeued_before_its_queue_was_deleted() {
    let (mut rig, mut peer) = setup();
    lease_first_message(&mut rig, &mut peer);
    rig.call(&mut peer, Request::Recover(None)).expect("recover failed");
    rig.wait(1000);
    assert!(!exists(&mut rig, &mut peer));
    assert!(matches!(commit(&mut rig, &mut peer), Err(BrokerError::UnknownDelivery)));
}

#[test]
fn expiry_period_starts_three_minutes_after_a_restart() {
    let (mut rig, _) = setup();
    rig.wait(900);
    rig.run_until_idle();
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.wait(180_999);
    assert!(exists(&mut rig, &mut peer));
    rig.wait(1);
    assert!(!exists(&mut rig, &mut peer));
}

fn declare(durable: bool, exclusive: bool, auto_delete: bool) -> Request {
    let spec = QueueSpec { name: name("q"), durable, exclusive, auto_delete, ..QueueSpec::default() };
    Request::Define(Define::Queue(spec))
}

#[test]
fn auto_delete_queue_is_deleted_with_its_last_consumer() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, declare(true, false, true)).expect("declare failed");
    rig.call(&mut peer, pull(7, "q", 1, 0, true)).expect("pull failed");
    // Neither the pull nor a restart triggers auto-deletion.
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    let mut other = rig.connect();
    assert!(exists(&mut rig, &mut peer));
    for client in [&mut peer, &mut other] {
        rig.call(client, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    }
    rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    assert!(exists(&mut rig, &mut peer));
    rig.disconnect(other);
    assert!(!exists(&mut rig, &mut peer));
    rig.assert_log_matches_state();
}

#[test]
fn auto_deletion_on_disconnect_discards_leases_without_dead_lettering() {
    for holder in 1..=6 {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        let mut other = rig.connect();
        rig.call(&mut other, queue("dead", QueueProperties::default())).expect("declare failed");
        // With this limit, any requeue would dead-letter the message.
        let properties = QueueProperties { delivery_limit: Some(0), ..dead_letter_to("dead") };
        let spec = QueueSpec {
            name: name("q"),
            durable: true,
            auto_delete: true,
            properties,
            ..QueueSpec::default()
        };
        rig.call(&mut other, Request::Define(Define::Queue(spec))).expect("declare failed");
        for id in 1..=6 {
            let limit = Some(u32::from(id == holder));
            rig.call(&mut peer, Request::Consume(consumer(id, "q", limit))).expect("consume failed");
        }
        rig.put(&mut other, message("q", "a"));
        assert_eq!(peer.texts(), ["a"]);
        rig.disconnect(peer);
        assert!(!exists(&mut rig, &mut other));
        assert_eq!(drain_dead_letters(&mut rig, &mut other, "dead"), []);
    }
}

#[test]
fn durable_exclusive_queue_survives_neither_disconnect_nor_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut other = rig.connect();
    rig.call(&mut peer, declare(true, true, false)).expect("declare failed");
    rig.put(&mut other, message("q", "publishing is open to all"));
    let before = rig.hashes();
    rig.disconnect(peer);
    assert!(!exists(&mut rig, &mut other));
    assert_eq!(rig.hashes().replayed, before.replayed, "exclusive queues are not logged");
    rig.call(&mut other, declare(true, true, false)).expect("the name is free again");
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert!(!exists(&mut rig, &mut peer));
}

#[test]
fn exclusive_queue_is_locked_for_other_connections() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut other = rig.connect();
    rig.call(&mut peer, declare(false, true, false)).expect("declare failed");
    let binding = || BindingSpec {
        exchange: name("amq.direct"),
        target: BindTarget::Queue(name("q")),
        key: name("k"),
        arguments: Vec::new(),
    };
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    let requests = [
        declare(false, true, false),
        declare(false, false, false),
        Request::Define(Define::QueuePassive(name("q"))),
        Request::Define(Define::Purge(name("q"))),
        Request::Define(Define::Bind(binding())),
        Request::Define(Define::Unbind(binding())),
        Request::Define(delete),
        Request::Consume(consumer(1, "q", None)),
        pull(2, "q", 1, 0, true),
    ];
    for request in requests {
        let refused = rig.call(&mut other, request.clone());
        assert!(matches!(refused, Err(BrokerError::Locked { .. })), "{request:?}: {refused:?}");
    }
    let non_exclusive = rig.call(&mut peer, declare(false, false, false));
    assert!(
        matches!(non_exclusive, Err(BrokerError::Inequivalent { argument, .. }) if argument == "exclusive")
    );
}

#[test]
fn generated_names_are_unique_and_prefixed() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut generate = || {
        let spec = QueueSpec { prefix: "amq.gen-", ..QueueSpec::default() };
        match rig.call(&mut peer, Request::Define(Define::Queue(spec))) {
            Ok(Reply::Queue(info)) => info.name.to_string(),
            other => panic!("unexpected result: {other:?}"),
        }
    };
    let names = [generate(), generate()];
    assert!(names.iter().all(|n| n.starts_with("amq.gen-") && n.len() > 20), "{names:?}");
    assert_ne!(names[0], names[1]);
}

/// The texts are a fixture. If they change, the old ones need a migration.
#[test]
fn marks_are_stored_in_format_1_and_deleted_with_their_queue() {
    let keys = |rig: &Rig| -> Vec<String> {
        let values = rig.shard.logged().kv.iter();
        values.map(|value| format!("{} {}", value.key.namespace, value.key.key)).collect()
    };
    for (mark, key) in [
        (Mark::DeadLettersToQueue, "framegate.dead-letters-to-queue/q"),
        (Mark::NoTopicEvents, "framegate.no-topic-events/q"),
        (Mark::PolicyExempt, "framegate.policy-exempt/q"),
        (Mark::RetainsExhausted, "framegate.retains-exhausted/q"),
        (Mark::LimitedIfDeadLettering, "framegate.limited-if-dead-lettering/q"),
        (Mark::LimitedByDefault, "framegate.limited-by-default/q"),
    ] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        let mut properties = QueueProperties::default();
        properties.marks.insert(mark);
        rig.call(&mut peer, queue("q", properties)).expect("declare failed");
        assert_eq!(keys(&rig), [format!("framegate.restrictions {key}")]);
        rig.assert_log_matches_state();

        let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
        rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
        assert!(keys(&rig).is_empty(), "{key}");
    }
}
