//! Snapshots, retention, timer cleanup, and reads that race with body relocation.
//!
//! Relocation is the step of compaction that appends a live body to the log again. The new copy cannot be
//! read from the store while its block is still open.

use framegate_storage::ShardId;
use framegate_storage_memory::MemoryStore;
use std::sync::atomic::Ordering;

use super::groups;
use super::rig::{Peer, Rig, consumer, frame, message, name, pull, queue, seq, settlement, text};
use crate::clock::Now;
use crate::feed::{FeedItem, From, Subscribe};
use crate::limits::Limits;
use crate::shard::log::segment_usage::LiveBody;
use crate::state::BodyOwner;
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, QueueProperties, TopicSpec,
};
use crate::types::group::{Distribution, GroupSpec, GroupStart, HistoryQuery, KeySource, Member};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::request::{Define, Outcome, Publish, Query, Reply, Request};

pub(super) fn start(limits: Limits) -> Rig {
    let mut rig = Rig::start(&MemoryStore::paused(), Now { wall_ms: 1_000_000, mono_ms: 10 }, limits);
    rig.run_until_idle();
    rig
}

/// Starts a shard with the body cache disabled.
fn start_uncached() -> (Rig, Peer) {
    let mut rig = start(Limits { cache_bytes_max: 0, ..Limits::default() });
    let peer = rig.connect();
    (rig, peer)
}

/// Relocates a message body into the open block.
fn relocate(rig: &mut Rig, queue: QueueId, seq: u64) {
    let slot = rig.shard.logged().queue(queue).and_then(|q| q.slots.get(seq)).expect("message not found");
    let body = slot.body().expect("the body is not in the log");
    let bytes = rig.store.fetch(ShardId(0), &[body]).remove(0);
    rig.shard.relocate_now(vec![(LiveBody { owner: BodyOwner::Queue(queue, Seq(seq)), body }, bytes)]);
}

/// Relocates an event body into the open block.
fn relocate_event(rig: &mut Rig, offset: u64) {
    let topic = rig.shard.logged().topics().next().expect("topic not found");
    let owner = BodyOwner::Topic(topic.id, Offset(offset));
    let body = topic.entries.get(offset).expect("event not found").body();
    let bytes = rig.store.fetch(ShardId(0), &[body]).remove(0);
    rig.shard.relocate_now(vec![(LiveBody { owner, body }, bytes)]);
}

#[test]
fn replay_includes_an_event_that_is_being_relocated() {
    for relocated in 0..3_usize {
        let (mut rig, mut peer) = start_uncached();
        for body in ["a", "b", "c"] {
            rig.put(&mut peer, Publish::to_topic(name("t"), frame(body)));
        }
        let request = Subscribe { patterns: vec![name("t")], from: From::Earliest };
        let mut subscription = rig.subscribe(request).expect("subscribe failed");
        relocate_event(&mut rig, relocated as u64);
        let waker = std::task::Waker::noop();
        let mut items = Vec::new();
        // Request the page while the body is in the open block.
        let poll = subscription.poll_next(&mut std::task::Context::from_waker(waker), &mut items, 10);
        assert!(poll.is_pending() && items.is_empty());
        rig.handle_queued_commands();
        rig.pass();
        items.extend(rig.read(&mut subscription));
        let bodies: Vec<String> = items
            .iter()
            .map(|item| match item {
                FeedItem::Event(event) => String::from_utf8_lossy(event.frame.data()).into_owned(),
                FeedItem::Lost { .. } => "lost".to_owned(),
            })
            .collect();
        assert_eq!(bodies, ["a", "b", "c"], "relocated event {relocated}");
    }
}

#[test]
fn group_receives_a_relocating_event_without_waiting_for_a_timer() {
    for distribution in [Distribution::LoadBalance, Distribution::Sticky(KeySource::RoutingKey)] {
        let (mut rig, mut peer) = start_uncached();
        groups::declare(&mut rig, &mut peer, GroupSpec { distribution, ..groups::group("g") });
        groups::publish(&mut rig, &mut peer, &["a"]);
        rig.send(&mut peer, vec![Request::ConsumeGroup(groups::member(1, None), Member::of(name("g")))]);
        relocate_event(&mut rig, 0);
        rig.run_until_idle();
        assert_eq!(groups::texts(&peer.deliveries()), ["a"]);
    }
}

#[test]
fn history_page_stops_at_a_relocating_event_unless_it_is_first() {
    let (mut rig, mut peer) = start_uncached();
    for body in ["a", "b", "c"] {
        rig.put(&mut peer, Publish::to_topic(name("t"), frame(body)));
    }
    for (relocated, expected) in [(0, ("abc", None)), (1, ("a", Some(1))), (2, ("ab", Some(2)))] {
        relocate_event(&mut rig, relocated);
        let from = GroupStart::Earliest;
        let query = HistoryQuery { topic: name("t"), from, before: None, until_ms: None, max: 10 };
        let id = rig.send(&mut peer, vec![Request::Query(Query::History(query))])[0];
        let history = rig.wait_for_history(&mut peer, id);
        let bodies: String = history.events.iter().map(|e| String::from_utf8_lossy(e.frame.data())).collect();
        assert_eq!((bodies.as_str(), history.next.map(|n| n.0)), expected, "relocated event {relocated}");
        rig.run_until_idle();
    }
    let topic = rig.shard.logged().topic(TopicId(0)).expect("topic not found");
    assert_eq!(topic.entries.iter().count(), 3);
}

#[test]
fn history_has_an_event_that_became_durable_in_the_same_pass() {
    let (mut rig, mut peer) = start_uncached();
    rig.put(&mut peer, Publish::to_topic(name("t"), frame("a")));
    rig.send(&mut peer, vec![Request::Publish(Publish::to_topic(name("t"), frame("b")))]);
    rig.pass();
    assert!(rig.store.release(usize::MAX) > 0);
    rig.handle_queued_commands();
    let from = GroupStart::Earliest;
    let query = HistoryQuery { topic: name("t"), from, before: None, until_ms: None, max: 10 };
    let id = rig.send(&mut peer, vec![Request::Query(Query::History(query))])[0];
    assert_eq!(rig.wait_for_history(&mut peer, id).events.len(), 2);
}

#[test]
fn live_subscription_starts_after_an_event_that_became_durable_in_the_same_pass() {
    let (mut rig, mut peer) = start_uncached();
    rig.send(&mut peer, vec![Request::Publish(Publish::to_topic(name("t"), frame("a")))]);
    rig.pass();
    assert!(rig.store.release(usize::MAX) > 0);
    rig.handle_queued_commands();
    let request = Subscribe { patterns: vec![name("t")], from: From::Latest };
    let mut subscription = rig.subscribe(request).expect("subscribe failed");
    rig.put(&mut peer, Publish::to_topic(name("t"), frame("b")));
    let items = rig.read(&mut subscription);
    assert!(matches!(&items[..], [FeedItem::Event(event)] if event.frame.data() == b"b"), "{items:?}");
}

#[test]
fn idle_shard_writes_no_snapshots() {
    let mut rig = start(Limits { snapshot_every_ms: 1000, ..Limits::default() });
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.shard.schedule_follow_up_snapshot();
    for _ in 0..50 {
        rig.wait(500);
        rig.run_until_idle();
        rig.wait_for_snapshot();
    }
    let snapshots = |rig: &Rig| rig.shared().metrics.snapshots.load(Ordering::Relaxed);
    let before = snapshots(&rig);
    assert!((1..=4).contains(&before), "{before} snapshots after a single declaration");
    for n in 0..50 {
        rig.put(&mut peer, message("q", &n.to_string()));
        rig.wait(500);
        rig.run_until_idle();
        rig.wait_for_snapshot();
    }
    let written = snapshots(&rig) - before;
    assert!((20..=27).contains(&written), "{written} snapshots in 25 active intervals");
}

#[test]
fn log_growth_triggers_snapshots_without_the_timer() {
    let mut rig = start(Limits { snapshot_log_bytes: 35_000, snapshot_every_ms: 0, ..Limits::default() });
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    let body = "x".repeat(10_000);
    for published in 1..=20 {
        rig.put(&mut peer, message("q", &body));
        rig.run_until_idle();
        rig.wait_for_snapshot();
        // Unlike a real store, the paused one fails a snapshot whose thread overtakes the release of its last block.
        let metrics = &rig.shared().metrics;
        let started =
            [&metrics.snapshots, &metrics.snapshot_failures].map(|count| count.load(Ordering::Relaxed));
        assert_eq!(started.iter().sum::<u64>(), published / 4, "after {published} messages");
    }
}

#[test]
fn head_expiry_timers_do_not_accumulate() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    // Each head expires earlier than the previous one, and one message remains.
    for round in 0..20_u64 {
        for n in 0..10 {
            let ttl_ms = Some(10_000 - 1000 * n);
            rig.put(&mut peer, Publish { ttl_ms, ..message("q", "x") });
        }
        for _ in 0..10 {
            rig.call(&mut peer, pull(1, "q", 1, 0, true)).expect("pull failed");
        }
        let last = Publish { ttl_ms: Some(100_000), ..message("q", "last") };
        rig.put(&mut peer, last);
        for _ in 0..22 {
            rig.wait(500);
            rig.run_until_idle();
        }
        if round > 0 {
            rig.call(&mut peer, pull(1, "q", 1, 0, true)).expect("pull failed");
        }
    }
    assert!(rig.shard.timer_count() < 30, "{} timers", rig.shard.timer_count());
}

#[test]
fn ack_clears_the_undeliverable_count() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", super::rig::dead_letter_to("dead"))).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    for outcome in [Outcome::Undeliverable, Outcome::Ack] {
        let delivery = peer.deliveries().remove(0);
        rig.call(&mut peer, Request::Settle(settlement(1, &[seq(&delivery)], outcome)))
            .expect("settle failed");
    }
    let queues = rig.shard.queues();
    assert!(queues.ids().into_iter().all(|id| !queues.get(id).unwrap().has_undeliverable_counts()));
}

#[test]
fn delayed_message_is_routed_while_being_relocated() {
    let (mut rig, mut peer) = start_uncached();
    let spec = ExchangeSpec {
        name: name("later"),
        kind: ExchangeKind::Delayed(Box::new(ExchangeKind::Fanout)),
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    rig.call(&mut peer, Request::Define(Define::Exchange(spec))).expect("declare failed");
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    let target = BindTarget::Queue(name("q"));
    let binding = BindingSpec { exchange: name("later"), target, key: name("k"), arguments: Vec::new() };
    rig.call(&mut peer, Request::Define(Define::Bind(binding))).expect("bind failed");
    let publish = |body: &str, ttl_ms| Publish {
        persistent: true,
        delay_ms: 1000,
        ttl_ms,
        ..Publish::new(name("later"), name("k"), frame(body))
    };
    rig.put(&mut peer, publish("a", Some(u64::MAX)));
    let delay_queue = rig
        .shard
        .queues()
        .delayed_exchange_queue(&name("/"), rig.shard.log())
        .expect("delay queue not found");
    rig.wait(1000);
    relocate(&mut rig, delay_queue, 1);
    rig.send(&mut peer, vec![pull(1, "q", 1, 5000, true)]);
    rig.run_until_idle();
    let received: Vec<String> = rig.wait_for_fetch(&mut peer).iter().map(text).collect();
    assert_eq!(received, ["a"], "the maximum TTL must not overflow");
}

#[test]
fn head_is_delivered_while_being_relocated() {
    let (mut rig, mut peer) = start_uncached();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    relocate(&mut rig, QueueId(0), 1);
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    assert_eq!(peer.texts(), ["a"]);
}

#[test]
fn retention_removes_more_than_one_batch_per_second() {
    let mut rig = start(Limits { topic_age_ms_max: 1000, ..Limits::default() });
    let mut peer = rig.connect();
    let spec = TopicSpec { name: name("t"), age_ms_max: None, bytes_max: None };
    rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
    for _ in 0..50 {
        let publish = || Request::Publish(Publish::to_topic(name("t"), frame("x")));
        rig.send(&mut peer, (0..100).map(|_| publish()).collect());
        rig.run_until_idle();
    }
    rig.wait(1500);
    for _ in 0..20 {
        rig.wait(20);
        rig.run_until_idle();
    }
    let topic = rig.shard.logged().topics().next().expect("topic not found");
    assert_eq!(topic.entries.first(), topic.entries.next());
    assert!(matches!(rig.call(&mut peer, Request::Query(Query::Topics)), Ok(Reply::Topics(_))));
}
