//! Reply ordering, pulls and atomic requests.

use framegate_storage::{Report, Resource, StoreError};

use super::rig::{Rig, consumer, message, name, pull, queue, seq, settlement, text};
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::{ConsumerId, PoolId, Seq};
use crate::types::message::Dedup;
use crate::types::request::{
    Answer, Consume, Credit, Define, Effect, Outcome, Publish, Query, Reply, Request,
};

fn declare_queues(rig: &mut Rig, peer: &mut super::rig::Peer, queues: &[&str]) {
    for name in queues {
        rig.call(peer, queue(name, QueueProperties::default())).expect("declare failed");
    }
}

#[test]
fn first_delivery_follows_a_consume_reply_queued_behind_a_confirm() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    let publish = Publish { answer: Answer::Cumulative, ..message("q", "a") };
    rig.send(&mut peer, vec![Request::Publish(publish), Request::Consume(consumer(1, "q", None))]);
    rig.pass();
    rig.pass();
    assert!(peer.effects().is_empty(), "nothing is durable yet");
    rig.run_until_idle();
    let effects = peer.effects();
    let confirmed = matches!(effects[0], Effect::Confirmed { .. });
    assert!(confirmed && matches!(effects[1], Effect::Reply(_, Ok(Reply::Done))), "{effects:?}");
    assert!(matches!(effects[2], Effect::Delivery(_)), "{effects:?}");
}

#[test]
fn one_confirm_covers_a_whole_block() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    let publish = || Request::Publish(Publish { answer: Answer::Cumulative, ..message("q", "a") });
    let ids = rig.send(&mut peer, (0..100).map(|_| publish()).collect());
    rig.run_until_idle();
    let effects = peer.effects();
    assert!(matches!(effects[..], [Effect::Confirmed { upto }] if upto == ids[99]), "{effects:?}");
}

#[test]
fn one_confirm_covers_the_transient_publishes_of_a_pass() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    let transient =
        || Request::Publish(Publish { answer: Answer::Cumulative, persistent: false, ..message("q", "a") });
    let ids = rig.send(&mut peer, (0..50).map(|_| transient()).collect());
    rig.run_until_idle();
    let effects = peer.effects();
    assert!(matches!(effects[..], [Effect::Confirmed { upto }] if upto == ids[49]), "{effects:?}");
}

#[test]
fn first_publish_on_a_full_disk_gets_one_blocked_notice() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    rig.shard.report(Report::Full(StoreError::Full { what: Resource::Disk }));
    rig.pass();
    assert!(peer.effects().is_empty(), "only publishers are notified");
    rig.send(&mut peer, vec![Request::Publish(message("q", "a")), Request::Publish(message("q", "b"))]);
    rig.pass();
    let blocked_notices =
        |effects: &[Effect]| effects.iter().filter(|e| matches!(e, Effect::Blocked(true))).count();
    assert_eq!(blocked_notices(&peer.effects()), 1);
    rig.shard.report(Report::Room);
    rig.pass();
    assert!(peer.effects().iter().any(|e| matches!(e, Effect::Blocked(false))));
}

#[test]
fn joining_a_pool_counts_existing_leases() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.put(&mut peer, message("q", "a"));
    assert_eq!(peer.texts(), ["a"]);
    let pool = crate::types::ids::PoolId(3);
    let join = Request::Credit(Credit::Join(crate::types::ids::ConsumerId(1), pool));
    rig.send(&mut peer, vec![join, Request::Credit(Credit::Pool(pool, Some(2)))]);
    for body in ["b", "c", "d"] {
        rig.put(&mut peer, message("q", body));
    }
    assert_eq!(peer.texts(), ["b"], "the existing lease counts against the limit of two");
}

#[test]
fn concurrent_pulls_keep_their_own_ack_modes() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    rig.send(&mut peer, vec![pull(7, "q", 1, 60_000, true), pull(7, "q", 1, 60_000, false)]);
    rig.put(&mut peer, message("q", "a"));
    rig.put(&mut peer, message("q", "b"));
    let fetched: Vec<String> = peer
        .effects()
        .into_iter()
        .filter_map(|e| match e {
            Effect::Reply(_, Ok(Reply::Fetched { messages, .. })) => Some(text(&messages[0])),
            _ => None,
        })
        .collect();
    assert_eq!(fetched, ["a", "b"]);
    let Ok(Reply::Queue(info)) = rig.call(&mut peer, Request::Query(Query::Queue(name("q")))) else {
        panic!("expected a queue")
    };
    assert_eq!((info.ready, info.unacked), (0, 1), "the first was settled as it was delivered");
    rig.call(&mut peer, Request::Settle(settlement(7, &[Seq(2)], Outcome::Ack)))
        .expect("the second is leased");
}

#[test]
fn atomic_request_is_all_or_nothing() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    rig.put(&mut peer, message("q", "a"));
    rig.call(&mut peer, pull(1, "q", 1, 0, false)).expect("pull failed");
    let ack = |seqs: &[Seq]| Request::Settle(settlement(1, seqs, Outcome::Ack));
    let publish = || Request::Publish(message("q", "b"));
    let before = rig.hashes().live;
    for refused in [
        vec![publish(), ack(&[Seq(1), Seq(9)])],
        vec![publish(), ack(&[Seq(1)]), ack(&[Seq(1)])],
        vec![publish(), pull(2, "q", 1, 0, true)],
    ] {
        assert!(rig.call(&mut peer, Request::Atomic(refused)).is_err());
        assert_eq!(rig.hashes().live, before, "the failed request had no effect");
    }
    let unroutable = Publish { mandatory: true, ..message("nobody", "c") };
    let requests = vec![publish(), ack(&[Seq(1)]), Request::Publish(unroutable)];
    let id = rig.send(&mut peer, vec![Request::Atomic(requests)])[0];
    let blocks = rig.store.waiting();
    rig.pass();
    assert_eq!(rig.store.waiting(), blocks + 1, "one block");
    let mut effects = peer.effects();
    assert_eq!(effects.len(), 1, "the reply must wait for durability: {effects:?}");
    rig.run_until_idle();
    effects.extend(peer.effects());
    assert!(
        matches!(&effects[0], Effect::Returned { id: returned_id, .. } if *returned_id == id),
        "{effects:?}"
    );
    let Effect::Reply(_, Ok(Reply::Atomic(published))) = &effects[1] else { panic!("{effects:?}") };
    assert_eq!(published.iter().map(|p| p.queues).collect::<Vec<_>>(), [1, 0]);
}

#[test]
fn duplicate_publish_returns_the_original_result() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let publish = |content, body| {
        let dedup = Some(Dedup { key: [7; 16], content });
        Request::Publish(Publish { dedup, ..Publish::to_topic(name("t"), super::rig::frame(body)) })
    };
    let Ok(Reply::Published(first)) = rig.call(&mut peer, publish(1, "a")) else {
        panic!("expected a publish reply")
    };
    for _ in 0..2 {
        let Ok(Reply::Published(repeated)) = rig.call(&mut peer, publish(1, "a")) else {
            panic!("expected a publish reply")
        };
        assert!(repeated.duplicate);
        assert_eq!((repeated.offset, repeated.cursor), (first.offset, first.cursor));
        assert!(matches!(rig.call(&mut peer, publish(2, "b")), Err(BrokerError::Conflict)));
        // Deduplication survives a restart.
        rig = Rig::on(&rig.store, rig.now);
        peer = rig.connect();
    }
    rig.wait(11 * 60 * 1000);
    let Ok(Reply::Published(later)) = rig.call(&mut peer, publish(2, "b")) else {
        panic!("expected a publish reply")
    };
    assert!(!later.duplicate && later.offset != first.offset);
}

#[test]
fn purge_is_ordered_and_keeps_leased_messages() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["q"]);
    rig.send(&mut peer, (0..5000).map(|n| Request::Publish(message("q", &n.to_string()))).collect());
    rig.run_until_idle();
    rig.call(&mut peer, pull(1, "q", 2, 0, false)).expect("pull failed");
    let requests = vec![
        Request::Settle(settlement(1, &[Seq(1)], Outcome::Requeue { delay_ms: 0 })),
        Request::Define(Define::Purge(name("q"))),
        Request::Query(Query::Queue(name("q"))),
        Request::Publish(message("q", "after")),
    ];
    rig.send(&mut peer, requests);
    rig.run_until_idle();
    let effects = peer.effects();
    assert!(matches!(&effects[1], Effect::Reply(_, Ok(Reply::Removed { messages: 4999 }))), "{effects:?}");
    let Effect::Reply(_, Ok(Reply::Queue(info))) = &effects[2] else { panic!("{effects:?}") };
    assert_eq!((info.ready, info.unacked), (0, 1));
    rig.assert_log_matches_state();
    rig.send(&mut peer, vec![Request::Consume(consumer(2, "q", None))]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["after"]);
}

#[test]
fn thousands_of_leases_of_a_lost_connection_return_in_order() {
    let mut rig = Rig::new();
    let mut survivor = rig.connect();
    let mut dropped = rig.connect();
    declare_queues(&mut rig, &mut survivor, &["q"]);
    rig.send(&mut survivor, (0..3000).map(|n| Request::Publish(message("q", &n.to_string()))).collect());
    rig.send(&mut dropped, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    assert_eq!(dropped.deliveries().len(), 3000);
    rig.disconnect(dropped);
    let Ok(Reply::Queue(info)) = rig.call(&mut survivor, Request::Query(Query::Queue(name("q")))) else {
        panic!("expected queue info")
    };
    assert_eq!((info.ready, info.unacked), (3000, 0));
    rig.send(&mut survivor, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    let received = survivor.deliveries();
    assert!(received.iter().all(|delivery| delivery.redelivered && delivery.attempt == 2));
    assert!(received.iter().map(|delivery| seq(delivery).0).eq(1..=3000));
    rig.assert_log_matches_state();
}

#[test]
fn deleting_a_queue_releases_its_pool_credit() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_queues(&mut rig, &mut peer, &["gone", "kept"]);
    let credit = Credit::Pool(PoolId(1), Some(1));
    rig.call(&mut peer, Request::Credit(credit)).expect("update failed");
    for (id, queue) in [(1, "gone"), (2, "kept")] {
        let consume = Consume { pool: Some(PoolId(1)), ..consumer(id, queue, None) };
        rig.call(&mut peer, Request::Consume(consume)).expect("consume failed");
    }
    rig.put(&mut peer, message("gone", "a"));
    rig.put(&mut peer, message("kept", "b"));
    assert_eq!(peer.texts(), ["a"], "the pool is used up");
    let delete = Define::DeleteQueue { name: name("gone"), if_unused: false, if_empty: false };
    rig.send(&mut peer, vec![Request::Define(delete)]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["b"]);
}

#[test]
fn volatile_dead_letter_is_readable_after_cache_eviction() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let volatile = QueueSpec { name: name("dead"), ..Default::default() };
    rig.call(&mut peer, Request::Define(Define::Queue(volatile))).expect("declare failed");
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.call(&mut peer, pull(1, "q", 1, 0, false)).expect("pull failed");
    let id = rig.shard.logged().queues().next().expect("the durable queue").id;
    rig.shard.bodies_mut().remove(id, Seq(1));
    rig.call(&mut peer, Request::Settle(settlement(1, &[Seq(1)], Outcome::Reject))).expect("reject failed");
    rig.send(&mut peer, vec![Request::Consume(consumer(2, "dead", None))]);
    rig.pass();
    let delivery = &rig.wait_for_deliveries(&mut peer)[0];
    assert_eq!(
        (text(delivery), delivery.consumer, delivery.envelope.deaths.len()),
        ("a".to_owned(), ConsumerId(2), 1)
    );
}
