//! Reusing the ids of volatile queues, which are the exclusive and non-durable ones, never leaks state into
//! the new queue.

use super::rig::{Peer, Rig, consumer, info, message, name, queue, seq, settlement, text};
use crate::access::Principal;
use crate::handle::route_request;
use crate::shard::ids::AnswerTo;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::request::{Answer, Consume, Define, Outcome, Publish, Request};

fn declare(rig: &mut Rig, peer: &mut Peer, queue: &str) -> Result<(), BrokerError> {
    let spec = QueueSpec { name: name(queue), exclusive: true, ..QueueSpec::default() };
    rig.call(peer, Request::Define(Define::Queue(spec))).map(drop)
}

fn delete(rig: &mut Rig, peer: &mut Peer, queue: &str) {
    let delete = Define::DeleteQueue { name: name(queue), if_unused: false, if_empty: false };
    rig.call(peer, Request::Define(delete)).expect("delete failed");
}

#[test]
fn ids_of_deleted_queues_are_reused() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.shard.limit_volatile_ids(8);
    for round in 0..100 {
        let name = format!("q{round}");
        declare(&mut rig, &mut peer, &name).expect("declare failed");
        rig.put(&mut peer, message(&name, &name));
        rig.send(&mut peer, vec![Request::Consume(consumer(round, &name, None))]);
        rig.run_until_idle();
        assert_eq!(peer.deliveries().iter().map(text).collect::<Vec<_>>(), [name.as_str()]);
        delete(&mut rig, &mut peer, &name);
    }
    for queue in 0..8 {
        declare(&mut rig, &mut peer, &format!("k{queue}")).expect("declare failed");
    }
    let error = declare(&mut rig, &mut peer, "one too many").expect_err("expected an error");
    assert!(matches!(error, BrokerError::Limit { max: 8, .. }));
}

#[test]
fn stale_route_does_not_reach_a_queue_that_reuses_the_id() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.shard.limit_volatile_ids(1);
    declare(&mut rig, &mut peer, "old").expect("declare failed");
    let user = Principal::unrestricted(name("test"));
    let vhost = name("/");
    let publish = Publish { answer: Answer::Reply, ..message("old", "for the old one") };
    let stale = route_request(rig.shared(), &user, &vhost, Request::Publish(publish));
    delete(&mut rig, &mut peer, "old");
    declare(&mut rig, &mut peer, "new").expect("declare failed");
    let to = AnswerTo::Request(ConnectionId(peer.id.0), RequestId(1000));
    rig.shard.task(to, peer.id, &vhost, stale);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "new").ready, 0);
    rig.put(&mut peer, message("new", "for the new one"));
    assert_eq!(info(&mut rig, &mut peer, "new").ready, 1);
}

#[test]
fn stale_timer_does_not_affect_a_queue_that_reuses_the_id() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.shard.limit_volatile_ids(1);
    declare(&mut rig, &mut peer, "old").expect("declare failed");
    rig.put(&mut peer, message("old", "a"));
    rig.call(&mut peer, Request::Consume(consumer(1, "old", None))).expect("consume failed");
    let held = seq(&peer.deliveries()[0]);
    let later = settlement(1, &[held], Outcome::Requeue { delay_ms: 1000 });
    rig.call(&mut peer, Request::Settle(later)).expect("settle failed");
    delete(&mut rig, &mut peer, "old");
    declare(&mut rig, &mut peer, "new").expect("declare failed");
    rig.put(&mut peer, message("new", "b"));
    rig.call(&mut peer, Request::Consume(consumer(2, "new", None))).expect("consume failed");
    assert_eq!(peer.texts(), ["b"]);
    rig.wait(1000);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "new").unacked, 1, "the stale timer requeued nothing");
}

#[test]
fn timers_of_deleted_queues_and_closed_connections_are_purged() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let before = rig.shard.timer_count();
    for round in 0..50 {
        rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
        for _ in 0..100 {
            rig.send(
                &mut peer,
                vec![Request::Publish(Publish { delay_ms: 1 << 40, ..message("q", "late") })],
            );
        }
        rig.run_until_idle();
        delete(&mut rig, &mut peer, "q");
        let mut other = rig.connect();
        rig.call(&mut other, queue("held", QueueProperties::default())).expect("declare failed");
        rig.put(&mut other, message("held", "x"));
        rig.send(
            &mut other,
            vec![Request::Consume(Consume { lease_ms: Some(1 << 40), ..consumer(round, "held", None) })],
        );
        rig.run_until_idle();
        rig.disconnect(other);
    }
    let remaining = rig.shard.timer_count() - before;
    assert!(remaining < 300, "{remaining} timers are left of 5050");
    rig.wait(1 << 40);
    rig.run_until_idle();
    assert!(rig.shard.timer_count() < before + 10);
}

#[test]
fn id_is_reusable_while_a_read_retry_is_pending() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.shard.limit_volatile_ids(1);
    declare(&mut rig, &mut peer, "old").expect("declare failed");
    let id = rig.shard.topology().queue("/", "old").expect("queue exists");
    rig.shard.bodies_mut().simulate_pending_read(id);
    delete(&mut rig, &mut peer, "old");
    declare(&mut rig, &mut peer, "new").expect("no read is in flight");
}
