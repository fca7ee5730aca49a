//! The memory and work that a topic costs do not depend on the number of topics.

use std::ops::{Bound, Range};

use framegate_storage_memory::MemoryStore;
use serde_json::json;
use tokio::sync::oneshot;

use super::rig::{Peer, Rig, frame, name};
use crate::clock::Now;
use crate::feed::{FeedItem, From, Subscribe, Subscription};
use crate::limits::Limits;
use crate::shard::command::Command;
use crate::state::TopicState;
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::message::Dedup;
use crate::types::policy::{Policy, PolicyChange, PolicyKind};
use crate::types::request::{Define, Publish, PublishKind, Reply, Request};

fn start(limits: Limits) -> (Rig, Peer) {
    let limits = Limits { snapshot_every_ms: 0, ..limits };
    let mut rig = Rig::start(&MemoryStore::paused(), Now { wall_ms: 1_000_000, mono_ms: 10 }, limits);
    rig.run_until_idle();
    let peer = rig.connect();
    (rig, peer)
}

fn restart(rig: &Rig) -> Rig {
    let mut rig = Rig::start(&rig.store, rig.now, rig.shared().limits.clone());
    rig.run_until_idle();
    rig
}

/// Publishes one event to each of the topics `users.N`, with a deduplication key as an HTTP publish has.
fn fill(rig: &mut Rig, peer: &mut Peer, users: Range<u32>) {
    for first in users.clone().step_by(100) {
        let publish = |user: u32| {
            let key = (u128::from(rig.now.wall_ms) << 32 | u128::from(user)).to_le_bytes();
            let publish = Publish::to_topic(name(&format!("users.{user}")), frame("x"));
            Request::Publish(Publish { dedup: Some(Dedup { key, content: 1 }), ..publish })
        };
        let requests = (first..users.end.min(first + 100)).map(publish).collect();
        rig.send(peer, requests);
        rig.run_until_idle();
        peer.effects();
    }
}

fn publish(rig: &mut Rig, peer: &mut Peer, topic: &str) -> Result<Reply, BrokerError> {
    rig.call(peer, Request::Publish(Publish::to_topic(name(topic), frame(topic))))
}

fn subscribe(rig: &mut Rig, topic: &str, from: From) -> Subscription {
    rig.subscribe(Subscribe { patterns: vec![name(topic)], from }).expect("subscribe failed")
}

/// Lets `ms` pass, and runs sweeps until retention has caught up. Returns the most topics that one visited.
fn sweep(rig: &mut Rig, ms: u64) -> usize {
    rig.wait(ms);
    let mut most = 0;
    loop {
        let before = rig.shard.topics().retention_visits();
        rig.run_until_idle();
        match rig.shard.topics().retention_visits() - before {
            0 => return most,
            visits => most = most.max(visits),
        }
        rig.wait(10);
    }
}

fn names<'a>(topics: impl Iterator<Item = &'a TopicState>) -> Vec<&'a str> {
    topics.map(|topic| topic.spec.name.as_str()).collect()
}

#[test]
fn topic_with_one_event_takes_under_800_bytes_and_is_charged_for_them() {
    let [small, large] = [1000, 5000].map(|count| {
        let (mut rig, mut peer) = start(Limits::default());
        fill(&mut rig, &mut peer, 0..count);
        // A restart leaves out the memory of the store.
        let mut restarted = None;
        let allocated = allocation_counter::measure(|| _ = sweep(restarted.insert(restart(&rig)), 1000));
        (allocated.bytes_current, restarted.expect("a shard").shard.logged().index_bytes().cast_signed())
    });
    let allocated = (large.0 - small.0) / 4000;
    let charged = (large.1 - small.1) / 4000;
    assert!(allocated < 800, "{allocated} bytes per topic");
    // The deduplication window has its own limit, and takes about 110 bytes per key.
    assert!((allocated - 150..=allocated).contains(&charged), "{charged} of {allocated} bytes are charged");
}

#[test]
fn creating_publishing_and_freezing_allocate_the_same_at_any_count() {
    let [small, large] = [500, 10_000].map(|count| {
        let (mut rig, mut peer) = start(Limits::default());
        fill(&mut rig, &mut peer, 0..count);
        let create = allocation_counter::measure(|| {
            (count..count + 200).for_each(|user| fill(&mut rig, &mut peer, user..user + 1));
        });
        rig.wait(1);
        let publish = allocation_counter::measure(|| fill(&mut rig, &mut peer, 0..200));
        let freeze = allocation_counter::measure(|| drop(rig.shard.logged().freeze()));
        [create.count_total, publish.count_total, freeze.count_total]
    });
    assert!(small.iter().zip(large).all(|(small, large)| 2 * large <= 3 * small), "{small:?}, {large:?}");
}

#[test]
fn retention_visits_only_the_topics_that_are_due_and_few_at_a_time() {
    let (mut rig, mut peer) =
        start(Limits { topic_age_ms_max: 60_000, topic_idle_ms: 60_000, ..Limits::default() });
    fill(&mut rig, &mut peer, 0..5000);
    sweep(&mut rig, 30_000);
    fill(&mut rig, &mut peer, 0..100);
    assert_eq!(sweep(&mut rig, 1000), 0, "no event is due");

    let mut rig = restart(&rig);
    assert_eq!(sweep(&mut rig, 1000), 1024);
    assert_eq!(sweep(&mut rig, 1000), 0, "no event is due");
    let mut counts = Vec::new();
    for ms in [30_000, 30_000, 31_000, 60_000] {
        let visits = sweep(&mut rig, ms);
        assert!(visits <= 3 * 1024, "one sweep visited {visits} topics");
        let totals = rig.shard.logged().topic_totals("/");
        counts.push((totals.topics, totals.events));
    }
    assert_eq!(counts, [(5000, 100), (5000, 0), (100, 0), (0, 0)]);
    assert_eq!(rig.shard.logged().index_bytes(), start(Limits::default()).0.shard.logged().index_bytes());
    rig.assert_log_matches_state();
}

#[test]
fn only_a_subscription_by_name_keeps_an_empty_topic() {
    let cases: [(&[&str], &[&str]); 4] =
        [(&["users.*"], &[]), (&["#"], &[]), (&["users.1"], &["users.1"]), (&["#", "users.1"], &["users.1"])];
    for (patterns, kept) in cases {
        let (mut rig, mut peer) =
            start(Limits { topic_age_ms_max: 60_000, topic_idle_ms: 60_000, ..Limits::default() });
        let request = |from| Subscribe { patterns: patterns.iter().copied().map(name).collect(), from };
        let mut live = rig.subscribe(request(From::Latest)).expect("subscribe failed");
        fill(&mut rig, &mut peer, 0..3);
        rig.read(&mut live);
        let cursor = live.cursor().to_string();
        for _ in 0..3 {
            sweep(&mut rig, 61_000);
        }
        assert_eq!(names(rig.shard.logged().topics()), kept, "{patterns:?}");

        // The next event arrives without a loss notice, also after a reconnect.
        publish(&mut rig, &mut peer, "users.1").expect("publish failed");
        let resumed = rig.subscribe(request(From::After(cursor))).expect("subscribe failed");
        rig.run_until_idle();
        for mut subscription in [live, resumed] {
            let items = rig.read(&mut subscription);
            assert!(matches!(items[..], [FeedItem::Event(_)]), "{patterns:?}: {items:?}");
        }
    }
}

#[test]
fn policy_reaches_every_topic_over_several_passes_and_last_values_stay_small() {
    let (mut rig, mut peer) = start(Limits::default());
    fill(&mut rig, &mut peer, 0..3000);
    let totals = |rig: &Rig| rig.shard.logged().topic_totals("/");
    let before = totals(&rig);
    let body = json!({"pattern": "^users", "apply-to": "topics", "definition": {"max-length": 1}});
    let change = PolicyChange::Put(Policy::from_json(PolicyKind::Regular, "last", &body).expect("a policy"));
    let (reply, _answer) = oneshot::channel();
    rig.shard.handle(Command::Policy { vhost: name("/"), change, reply }, rig.now);
    assert!(rig.shard.patterns_evaluated() <= 1024);
    sweep(&mut rig, 1000);
    fill(&mut rig, &mut peer, 0..3000);
    sweep(&mut rig, 1000);
    let after = totals(&rig);
    assert_eq!((after.events, after.appended, after.memory_bytes), (3000, 6000, before.memory_bytes));
}

#[test]
fn index_lists_topics_by_name_prefix_and_rank() {
    let (mut rig, mut peer) = start(Limits::default());
    for topic in ["b.2", "c", "a", "b.1", "b.3"] {
        publish(&mut rig, &mut peer, topic).expect("publish failed");
    }
    let spec = TopicSpec { name: name("c"), age_ms_max: None, bytes_max: None };
    rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
    rig.call(&mut peer, Request::Define(Define::DeleteTopic(name("b.3")))).expect("delete failed");
    let rig = restart(&rig);
    let state = rig.shard.logged();
    assert_eq!(names(state.topics_by_name("/", Bound::Unbounded)), ["a", "b.1", "b.2", "c"]);
    assert_eq!(names(state.topics_in("/", "b.", None)), ["b.1", "b.2"]);
    assert_eq!(names(state.topics_in("/", "b.", Some(&name("b.1")))), ["b.2"]);
    assert_eq!(names(state.topic_at("/", 2).into_iter()), ["b.2"]);
    assert_eq!(names(state.declared_topics("/")), ["c"]);
    assert_eq!(state.topic_totals("/").bytes, state.topics().map(|topic| topic.bytes).sum::<u64>());
}

#[test]
fn topics_that_only_subscribers_used_give_way_to_publishers() {
    for restarts in [false, true] {
        let (mut rig, mut peer) = start(Limits { topics_max: 4, ..Limits::default() });
        let _subscriptions = ["s0", "s1", "s2"].map(|topic| subscribe(&mut rig, topic, From::Latest));
        publish(&mut rig, &mut peer, "s0").expect("publish failed");
        assert_eq!(names(rig.shard.logged().topics()), ["s0", "s1"]);
        if restarts {
            rig = restart(&rig);
            peer = rig.connect();
        }
        let results = ["a", "b", "c", "d"].map(|topic| publish(&mut rig, &mut peer, topic).err());
        assert_eq!(
            results,
            [None, None, None, Some(BrokerError::Limit { what: "topics per vhost", max: 4 })]
        );
        assert_eq!(names(rig.shard.logged().topics()), ["s0", "a", "b", "c"]);
    }
}

#[test]
fn subscriber_of_a_topic_that_was_not_created_learns_of_an_unretained_event() {
    let (mut rig, mut peer) = start(Limits { topics_max: 2, ..Limits::default() });
    let _first = subscribe(&mut rig, "first", From::Latest);
    let cursor = subscribe(&mut rig, "second", From::Latest).cursor().to_string();
    let resume = |rig: &mut Rig| {
        let mut subscription = subscribe(rig, "second", From::After(cursor.clone()));
        rig.run_until_idle();
        rig.read(&mut subscription)
    };
    assert!(resume(&mut rig).is_empty());
    rig.put(
        &mut peer,
        Publish { kind: PublishKind::Routed, ..Publish::to_topic(name("second"), frame("x")) },
    );
    let items = resume(&mut rig);
    assert!(matches!(items[..], [FeedItem::Lost { .. }]), "{items:?}");
}

#[test]
fn new_topics_are_refused_before_they_fill_the_index() {
    let (mut rig, mut peer) = start(Limits { index_bytes_max: 80_000, ..Limits::default() });
    let refusal = (0..200).find_map(|n| publish(&mut rig, &mut peer, &format!("t{n}")).err());
    assert_eq!(refusal, Some(BrokerError::Limit { what: "bytes of topics in the index", max: 70_000 }));
    rig.shard.handle(Command::DiskChecked { free: None }, rig.now);
    assert_eq!(rig.shared().gate.blocked_reason(), None);
    publish(&mut rig, &mut peer, "t0").expect("an existing topic accepts events");
}
