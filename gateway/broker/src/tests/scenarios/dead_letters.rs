//! Dead-letter reasons, cycles, delivery limits and routing of uncached messages.

use super::rig::{
    Peer, Rig, consumer, dead_letter_to, drain_dead_letters, frame, info, message, name, queue, seq,
    settlement, text,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage_memory::MemoryStore;
use serde_json::json;
use tokio::sync::oneshot;

use crate::clock::Now;
use crate::limits::{Limits, WORK_BATCH_MAX};
use crate::shard::command::Command;
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HashProperty, HeaderValue, QueueProperties,
    QueueSpec,
};
use crate::types::ids::{ConsumerId, Seq};
use crate::types::message::DeathReason;
use crate::types::policy::{Policy, PolicyChange, PolicyKind};
use crate::types::request::{Define, Outcome, Publish, Query, Reply, Request};

/// Settles up to `times` deliveries with `outcome` and returns how many arrived.
fn settle_repeatedly(rig: &mut Rig, peer: &mut Peer, times: usize, outcome: Outcome) -> usize {
    rig.send(peer, vec![Request::Consume(consumer(5, "q", Some(1)))]);
    let mut delivered = 0;
    for _ in 0..times {
        rig.run_until_idle();
        let Some(delivery) = peer.deliveries().pop() else { break };
        delivered += 1;
        assert_eq!(delivery.attempt as usize, delivered);
        rig.call(peer, Request::Settle(settlement(5, &[seq(&delivery)], outcome))).expect("settle failed");
    }
    delivered
}

#[test]
fn exceeding_the_delivery_limit_dead_letters_the_message() {
    for (outcome, reason) in [
        (Outcome::Requeue { delay_ms: 0 }, DeathReason::DeliveryLimit),
        (Outcome::Undeliverable, DeathReason::Undeliverable),
    ] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
        let properties = QueueProperties { delivery_limit: Some(1), ..dead_letter_to("dead") };
        rig.call(&mut peer, queue("q", properties)).expect("declare failed");
        rig.put(&mut peer, message("q", "a"));
        assert_eq!(settle_repeatedly(&mut rig, &mut peer, 9, outcome), 2, "one failure is allowed");
        let expected = [("a".to_owned(), reason, 1)];
        assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), expected);
        rig.assert_log_matches_state();
    }
}

#[test]
fn leases_returned_together_are_dead_lettered_in_queue_order() {
    for disconnect in [true, false] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        let mut other = rig.connect();
        rig.call(&mut other, queue("dead", QueueProperties::default())).expect("declare failed");
        let properties = QueueProperties { delivery_limit: Some(0), ..dead_letter_to("dead") };
        rig.call(&mut other, queue("q", properties)).expect("declare failed");
        let consumers = [7, 3, 900, 5, 1, 40];
        for id in consumers {
            rig.send(&mut peer, vec![Request::Consume(consumer(id, "q", Some(2)))]);
        }
        rig.run_until_idle();
        let bodies: Vec<String> = (10..22).map(|n| n.to_string()).collect();
        for body in &bodies {
            rig.put(&mut other, message("q", body));
        }
        assert_eq!(peer.deliveries().len(), bodies.len());
        if disconnect {
            rig.disconnect(peer);
        } else {
            rig.call(&mut peer, Request::Recover(None)).expect("recover failed");
        }
        let dead = drain_dead_letters(&mut rig, &mut other, "dead");
        assert_eq!(
            dead.iter().map(|(body, ..)| body.clone()).collect::<Vec<_>>(),
            bodies,
            "connection lost: {disconnect}"
        );
    }
}

#[test]
fn failures_count_over_lost_connections_delays_and_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let properties = QueueProperties { delivery_limit: Some(2), ..QueueProperties::default() };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    assert_eq!(settle_repeatedly(&mut rig, &mut peer, 1, Outcome::Requeue { delay_ms: 100 }), 1);
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(peer.deliveries()[0].attempt, 2);
    rig.disconnect(peer);
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(1)))]);
    rig.pass();
    assert_eq!(rig.wait_for_deliveries(&mut peer)[0].attempt, 3, "two failures are allowed");
    rig.disconnect(peer);
    let mut peer = rig.connect();
    let status = info(&mut rig, &mut peer, "q");
    assert_eq!((status.ready, status.unacked), (0, 0), "the third failure exceeds the limit");
}

#[test]
fn queue_without_a_delivery_limit_redelivers_indefinitely() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    assert_eq!(settle_repeatedly(&mut rig, &mut peer, 30, Outcome::Requeue { delay_ms: 0 }), 30);
}

#[test]
fn expiry_cycle_drops_the_message_but_rejection_cycle_does_not() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", dead_letter_to("q"))).expect("declare failed");
    rig.put(&mut peer, Publish { ttl_ms: Some(10), ..message("q", "expires") });
    rig.wait(10);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 0);
    rig.put(&mut peer, message("q", "rejected"));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(1)))]);
    for count in 1..4 {
        rig.run_until_idle();
        let received = peer.deliveries();
        assert_eq!(received.iter().map(text).collect::<Vec<_>>(), ["rejected"]);
        let deaths = &received[0].envelope.deaths;
        assert_eq!(
            deaths.iter().map(|d| d.count).collect::<Vec<_>>(),
            if count == 1 { vec![] } else { vec![count - 1] }
        );
        rig.call(&mut peer, Request::Settle(settlement(1, &[seq(&received[0])], Outcome::Reject)))
            .expect("reject failed");
    }
}

#[test]
fn retry_queue_returns_a_message_after_every_rejection() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", dead_letter_to("retry"))).expect("declare failed");
    let retry = QueueProperties { message_ttl_ms: Some(100), ..dead_letter_to("q") };
    rig.call(&mut peer, queue("retry", retry)).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(1)))]);
    for round in 0..20_u64 {
        rig.run_until_idle();
        let received = peer.deliveries().pop().expect("redelivery");
        let counts: Vec<_> = received.envelope.deaths.iter().map(|d| (d.reason, d.count)).collect();
        if round > 0 {
            assert_eq!(counts, [(DeathReason::Expired, round), (DeathReason::Rejected, round)]);
        }
        rig.call(&mut peer, Request::Settle(settlement(1, &[seq(&received)], Outcome::Reject)))
            .expect("reject failed");
        rig.wait(99);
        rig.run_until_idle();
        assert!(peer.deliveries().is_empty(), "the deadline has not passed");
        rig.wait(1);
    }
    rig.assert_log_matches_state();
}

/// Declares a headers exchange that routes red messages to the queue `dead`.
fn declare_headers_exchange(rig: &mut Rig, peer: &mut Peer) {
    let exchange = ExchangeSpec {
        name: name("dlx"),
        kind: ExchangeKind::Headers,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    rig.call(peer, Request::Define(Define::Exchange(exchange))).expect("declare failed");
    rig.call(peer, queue("dead", QueueProperties::default())).expect("declare failed");
    let binding = BindingSpec {
        exchange: name("dlx"),
        target: BindTarget::Queue(name("dead")),
        key: name(""),
        arguments: vec![(name("color"), HeaderValue::Text("red".into()))],
    };
    rig.call(peer, Request::Define(Define::Bind(binding))).expect("bind failed");
}

#[test]
fn uncached_dead_letter_is_routed_by_its_headers() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare_headers_exchange(&mut rig, &mut peer);
    let to_headers =
        QueueProperties { dead_letter_exchange: Some(name("dlx")), ..QueueProperties::default() };
    rig.call(&mut peer, queue("q", to_headers)).expect("declare failed");
    for color in ["red", "blue", "red"] {
        let attributes = [("color", color)];
        let limits = framegate_frame::Limits::GATEWAY;
        let frame = framegate_frame::Frame::build(
            framegate_frame::FrameKind::Event,
            attributes,
            color.as_bytes(),
            &limits,
        );
        let publish = Publish { ttl_ms: Some(100), frame: frame.expect("invalid frame"), ..message("q", "") };
        rig.put(&mut peer, publish);
    }
    // A restart empties the cache.
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.wait(100);
    rig.run_until_idle();
    let status = info(&mut rig, &mut peer, "q");
    assert_eq!((status.ready, status.unacked), (0, 0));
    let red = ("red".to_owned(), DeathReason::Expired, 1);
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), [red.clone(), red]);
    rig.assert_log_matches_state();
}

#[test]
fn uncached_dead_letter_outlives_its_queue() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    // A byte limit needs the frame.
    let limited = QueueProperties { bytes_max: Some(1000), ..QueueProperties::default() };
    rig.call(&mut peer, queue("dead", limited)).expect("declare failed");
    rig.call(&mut peer, queue("q", dead_letter_to("dead"))).expect("declare failed");
    rig.put(&mut peer, Publish { ttl_ms: Some(100), ..message("q", "a") });
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.wait(100);
    // The pass starts to read the body, and the deletion is handled before the result.
    rig.pass();
    rig.send(&mut peer, vec![Request::Define(delete_source())]);
    rig.run_until_idle();
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), [("a".to_owned(), DeathReason::Expired, 1)]);
    rig.assert_log_matches_state();
}

#[test]
fn uncached_dead_letter_follows_the_bindings_at_its_death() {
    for deletes_queue in [false, true] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        declare_headers_exchange(&mut rig, &mut peer);
        let properties = QueueProperties { dead_letter_exchange: Some(name("dlx")), ..Default::default() };
        rig.call(&mut peer, queue("q", properties)).expect("declare failed");
        let frame = Frame::build(FrameKind::Event, [("color", "red")], b"a", &FrameLimits::GATEWAY);
        let frame = frame.expect("invalid frame");
        rig.put(&mut peer, Publish { ttl_ms: Some(100), frame, ..message("q", "") });
        rig = Rig::on(&rig.store, rig.now);
        let mut peer = rig.connect();
        rig.wait(100);
        rig.pass();
        let mut teardown = vec![Define::DeleteExchange { name: name("dlx"), if_unused: false }];
        teardown.extend(deletes_queue.then(delete_source));
        rig.send(&mut peer, teardown.into_iter().map(Request::Define).collect());
        rig.run_until_idle();
        assert_eq!(
            drain_dead_letters(&mut rig, &mut peer, "dead"),
            [("a".to_owned(), DeathReason::Expired, 1)]
        );
        rig.assert_log_matches_state();
    }
}

#[test]
fn uncached_dead_letter_outlives_the_policy_that_gave_it_a_target() {
    for strategy in ["at-most-once", "at-least-once"] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        declare_headers_exchange(&mut rig, &mut peer);
        rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
        let definition = json!({ "dead-letter-exchange": "dlx", "dead-letter-strategy": strategy });
        let body = json!({ "pattern": "^q$", "apply-to": "queues", "definition": definition });
        let policy = Policy::from_json(PolicyKind::Regular, "dlx", &body).expect("invalid policy");
        change_policy(&mut rig, PolicyChange::Put(policy));
        let frame = Frame::build(FrameKind::Event, [("color", "red")], b"a", &FrameLimits::GATEWAY);
        let frame = frame.expect("invalid frame");
        rig.put(&mut peer, Publish { ttl_ms: Some(100), frame, ..message("q", "") });
        rig = Rig::on(&rig.store, rig.now);
        let mut peer = rig.connect();
        rig.wait(100);
        rig.pass();
        change_policy(&mut rig, PolicyChange::Delete(PolicyKind::Regular, name("dlx")));
        rig.run_until_idle();
        let expected = [("a".to_owned(), DeathReason::Expired, 1)];
        assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), expected, "{strategy}");
    }
}

fn change_policy(rig: &mut Rig, change: PolicyChange) {
    let (reply, _answer) = oneshot::channel();
    rig.shard.handle(Command::Policy { vhost: name("/"), change, reply }, rig.now);
}

fn delete_source() -> Define {
    Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false }
}

#[test]
fn expired_messages_that_return_are_dead_lettered_before_a_purge_or_deletion() {
    let count = WORK_BATCH_MAX + 1;
    let endings = [Define::Purge(name("q")), delete_source()].map(Request::Define);
    for ending in endings.into_iter().chain([Request::Cancel(ConsumerId(5))]) {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
        let properties = QueueProperties { message_ttl_ms: Some(100), ..dead_letter_to("dead") };
        let spec = QueueSpec { name: name("q"), auto_delete: true, properties, ..QueueSpec::default() };
        rig.call(&mut peer, Request::Define(Define::Queue(spec))).expect("declare failed");
        rig.send(&mut peer, vec![Request::Consume(consumer(5, "q", None))]);
        let mut held = Vec::new();
        for _ in 0..count {
            rig.put(&mut peer, message("q", "a"));
            rig.run_until_idle();
            held.extend(peer.deliveries().iter().map(seq));
        }
        assert_eq!(held.len(), count);
        rig.wait(100);
        rig.send(
            &mut peer,
            vec![Request::Settle(settlement(5, &held, Outcome::Requeue { delay_ms: 0 })), ending],
        );
        rig.run_until_idle();
        assert_eq!(info(&mut rig, &mut peer, "dead").ready, count as u64);
    }
}

#[test]
fn uncached_dead_letter_reaches_a_topic() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let to_topic = QueueProperties {
        dead_letter_exchange: Some(name(crate::AMQ_TOPIC)),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    rig.call(&mut peer, queue("q", to_topic)).expect("declare failed");
    rig.put(&mut peer, Publish::to_topic(name("dead"), frame("first")));
    rig.put(&mut peer, Publish { ttl_ms: Some(100), ..message("q", "a") });
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.wait(100);
    rig.run_until_idle();
    let Ok(Reply::Topic(topic)) = rig.call(&mut peer, Request::Query(Query::Topic(name("dead")))) else {
        panic!("expected a topic")
    };
    assert_eq!(topic.next.0, 2);
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 0);
    rig.assert_log_matches_state();
}

#[test]
fn rejection_and_delivery_limit_record_different_reasons() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
    let properties = QueueProperties { delivery_limit: Some(0), ..dead_letter_to("dead") };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    for body in ["a", "b"] {
        rig.put(&mut peer, message("q", body));
    }
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", Some(2)))]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a", "b"]);
    rig.call(&mut peer, Request::Settle(settlement(1, &[Seq(1)], Outcome::Reject))).expect("reject failed");
    rig.call(&mut peer, Request::Recover(Some(ConsumerId(1)))).expect("recover failed");
    let expected =
        [("a".to_owned(), DeathReason::Rejected, 1), ("b".to_owned(), DeathReason::DeliveryLimit, 1)];
    assert_eq!(drain_dead_letters(&mut rig, &mut peer, "dead"), expected);
}

#[test]
fn dead_letter_is_hashed_by_the_same_property_as_a_publish() {
    // Test with and without a cached body.
    for cache_bytes_max in [1 << 30, 0] {
        let limits = Limits { cache_bytes_max, ..Limits::default() };
        let mut rig = Rig::start(&MemoryStore::paused(), Now { wall_ms: 1_000_000, mono_ms: 10 }, limits);
        let mut peer = rig.connect();
        let kind = ExchangeKind::ConsistentHash(HashOn::Property(HashProperty::MessageId));
        let spec = ExchangeSpec {
            name: name("spread"),
            kind,
            durable: true,
            auto_delete: false,
            internal: false,
            alternate: None,
        };
        rig.call(&mut peer, Request::Define(Define::Exchange(spec))).expect("declare failed");
        let targets = ["d0", "d1", "d2", "d3"];
        for queue_name in targets {
            rig.call(&mut peer, queue(queue_name, QueueProperties::default())).expect("declare failed");
            let target = BindTarget::Queue(name(queue_name));
            let binding =
                BindingSpec { exchange: name("spread"), target, key: name("1"), arguments: Vec::new() };
            rig.call(&mut peer, Request::Define(Define::Bind(binding))).expect("bind failed");
        }
        let dead = QueueProperties {
            dead_letter_exchange: Some(name("spread")),
            message_ttl_ms: Some(10),
            ..QueueProperties::default()
        };
        rig.call(&mut peer, queue("q", dead)).expect("declare failed");
        let with_id = |n: u32| {
            let id = format!("id-{n}");
            let frame = Frame::build(FrameKind::Event, [("id", id.as_str())], b"x", &FrameLimits::GATEWAY)
                .expect("invalid frame");
            Publish { frame, ..message("q", "") }
        };
        let mut expected = [0; 4];
        for n in 0..40 {
            rig.put(&mut peer, Publish { exchange: name("spread"), ..with_id(n) });
        }
        for (index, queue_name) in targets.iter().enumerate() {
            expected[index] = info(&mut rig, &mut peer, queue_name).ready;
            assert!(expected[index] > 0, "{queue_name} got nothing");
        }
        for n in 0..40 {
            rig.put(&mut peer, with_id(n));
        }
        rig.wait(10);
        rig.run_until_idle();
        for (index, queue_name) in targets.iter().enumerate() {
            assert_eq!(
                info(&mut rig, &mut peer, queue_name).ready,
                2 * expected[index],
                "{queue_name}, cache {cache_bytes_max}"
            );
        }
    }
}

#[test]
fn shard_is_idle_while_expired_messages_wait_for_their_bodies() {
    let count = WORK_BATCH_MAX + 1;
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    // A target with a byte limit needs each frame in memory.
    let target = QueueProperties { bytes_max: Some(1 << 20), ..QueueProperties::default() };
    rig.call(&mut peer, queue("dead", target)).expect("declare failed");
    let source = QueueProperties { message_ttl_ms: Some(10), ..dead_letter_to("dead") };
    rig.call(&mut peer, queue("q", source)).expect("declare failed");
    rig.send(&mut peer, vec![Request::Publish(message("q", "body")); count]);
    rig.run_until_idle();

    let mut rig = Rig::on(&rig.store, rig.now);
    rig.wait(10);
    rig.shard.run_timers(rig.now);
    rig.shard.end_pass();
    rig.shard.end_pass();
    assert!(rig.shard.bodies().has_pending_reads());
    assert!(!rig.shard.has_more());

    rig.run_until_idle();
    let mut peer = rig.connect();
    assert_eq!(info(&mut rig, &mut peer, "dead").ready, count as u64);
}
