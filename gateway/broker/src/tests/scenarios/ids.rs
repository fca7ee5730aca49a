//! Reusing the ids of durable queues, topics and groups never mixes up old and new objects, in memory, in the
//! log or in snapshots.

use std::collections::BTreeSet;

use super::groups::{declare, event, group, join, member};
use super::rig::{Peer, Rig, consumer, frame, info, message, name, queue, seq, text};
use crate::access::Principal;
use crate::destination::authorize_erasure;
use crate::shard::command::{Command, Task};
use crate::shard::ids::AnswerTo;
use crate::shard::log::recovery::load_pages;
use crate::state::{Export, limit_ids};
use crate::types::definition::QueueProperties;
use crate::types::error::BrokerError;
use crate::types::ids::{Offset, RequestId};
use crate::types::request::{Answer, Define, Publish, Reply, Request};

fn delete(rig: &mut Rig, peer: &mut Peer, queue: &str) {
    let delete = Define::DeleteQueue { name: name(queue), if_unused: false, if_empty: false };
    rig.call(peer, Request::Define(delete)).expect("delete failed");
}

/// Asserts that the live state, the log and a snapshot agree.
fn assert_recoverable(rig: &Rig) {
    rig.assert_log_matches_state();
    let state = load_pages(Export::new(rig.shard.logged().freeze(), 7)).expect("invalid snapshot").state;
    assert_eq!(state.content_hash(), rig.shard.logged().content_hash());
}

#[test]
fn reused_queue_ids_do_not_repeat_sequence_numbers() {
    let _guard = limit_ids(4);
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut seen = BTreeSet::new();
    rig.call(&mut peer, queue("stays", QueueProperties::default())).expect("declare failed");
    for round in 0..30_u32 {
        let q = format!("q{round}");
        rig.call(&mut peer, queue(&q, QueueProperties::default())).expect("declare failed");
        assert_eq!(info(&mut rig, &mut peer, &q).ready, 0, "a new queue is empty");
        rig.put(&mut peer, message("stays", &q));
        for persistent in [true, false, true] {
            rig.put(&mut peer, Publish { persistent, ..message(&q, &q) });
        }
        rig.send(&mut peer, vec![Request::Consume(consumer(round, &q, Some(2)))]);
        rig.run_until_idle();
        for delivery in peer.deliveries() {
            assert_eq!(text(&delivery), q);
            assert!(
                seen.insert((delivery.origin.id, seq(&delivery))),
                "sequence number {} was reused",
                delivery.origin.seq
            );
        }
        assert_recoverable(&rig);
        if round % 5 == 3 {
            rig = Rig::on(&rig.store, rig.now);
            peer = rig.connect();
        }
        delete(&mut rig, &mut peer, &q);
    }
    assert_eq!(info(&mut rig, &mut peer, "stays").ready, 30);
    for n in 0..3 {
        rig.call(&mut peer, queue(&n.to_string(), QueueProperties::default())).expect("declare failed");
    }
    let error =
        rig.call(&mut peer, queue("more", QueueProperties::default())).expect_err("ids are exhausted");
    assert!(matches!(error, BrokerError::Limit { .. }), "{error}");
    assert!(seen.len() > 50);
}

#[test]
fn reused_topic_ids_do_not_repeat_offsets() {
    let _guard = limit_ids(3);
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut seen = BTreeSet::new();
    for round in 0..20_u32 {
        declare(&mut rig, &mut peer, group("g"));
        join(&mut rig, &mut peer, "g", member(round, Some(1)));
        for body in ["a", "b"] {
            let Request::Publish(publish) = event(body) else { unreachable!("an event") };
            match rig.call(&mut peer, Request::Publish(Publish { answer: Answer::Reply, ..publish })) {
                Ok(Reply::Published(p)) => {
                    let Offset(offset) = p.offset.expect("event is retained");
                    let id = rig.shard.topology().topic("/", "orders").expect("topic exists");
                    assert!(seen.insert((id.0, offset)), "offset {offset} was reused");
                }
                other => panic!("unexpected result: {other:?}"),
            }
        }
        assert_eq!(peer.texts(), ["a"], "round {round}");
        assert_recoverable(&rig);
        if round % 3 == 1 {
            rig = Rig::on(&rig.store, rig.now);
            peer = rig.connect();
        }
        rig.call(&mut peer, Request::Define(Define::DeleteTopic(name("orders")))).expect("delete failed");
    }
}

#[test]
fn stale_route_does_not_reach_a_queue_that_reuses_the_id() {
    let _guard = limit_ids(1);
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("old", QueueProperties::default())).expect("declare failed");
    let user = Principal::unrestricted(name("test"));
    let publish = Publish { answer: Answer::Reply, ..message("old", "for the old one") };
    let stale = crate::handle::route_request(rig.shared(), &user, &name("/"), Request::Publish(publish));
    delete(&mut rig, &mut peer, "old");
    rig.call(&mut peer, queue("new", QueueProperties::default())).expect("declare failed");
    let to = AnswerTo::Request(peer.id, RequestId(1000));
    rig.shard.task(to, peer.id, &name("/"), stale);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "new").ready, 0);
}

#[test]
fn erasure_finds_an_old_topic_whose_id_is_above_the_next_one() {
    let _guard = limit_ids(3);
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    for topic in ["a", "b", "acme.orders"] {
        let publish = Publish::to_topic(name(topic), frame("x"));
        rig.call(&mut peer, Request::Publish(publish)).expect("publish failed");
    }
    rig.call(&mut peer, Request::Define(Define::DeleteTopic(name("a")))).expect("delete failed");

    let vhost = name("/");
    let erasure =
        authorize_erasure(&Principal::unrestricted(name("ann")), &vhost, &name("acme.#")).expect("allowed");
    let task = Box::new(Task::EraseTopics(erasure));
    let (reply, _response) = tokio::sync::oneshot::channel();
    rig.shard.handle(Command::Call { vhost, task, caller: None, permit: None, reply }, rig.now);
    rig.run_until_idle();
    assert_eq!(Vec::from_iter(rig.shard.logged().topics().map(|topic| topic.spec.name.as_str())), ["b"]);
}
