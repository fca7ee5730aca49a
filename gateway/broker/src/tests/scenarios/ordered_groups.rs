//! Ordered groups, in which each `partitionkey` has at most one event in progress.
//!
//! An event's body names its key by its first letter, as in `a1`. A body that starts with `-` has no key.

use std::sync::atomic::Ordering;

use framegate_frame::{Frame, FrameKind, Limits};

use super::group_modes::with_prefix;
use super::groups::{declare, group, info, join, member, settle, texts};
use super::rig::{Peer, Rig, name, settlement};
use crate::limits::{BLOCKED_KEYS_LISTED_MAX, GROUP_GAP_MAX, GROUP_KEYS_MAX};
use crate::shard::command::Command;
use crate::types::group::{BlockedKey, DeliveryOrder, Distribution, GroupSpec, GroupStart, Member, Retry};
use crate::types::ids::{ConsumerId, Offset, Seq};
use crate::types::request::{Consume, Define, Fetch, Outcome, Publish, Request};

const WINDOW_BYTES: usize = 1 << 30;
const NONE: [&str; 0] = [];
const HOUR: Outcome = Outcome::Requeue { delay_ms: 3_600_000 };

fn ordered() -> GroupSpec {
    GroupSpec { distribution: Distribution::Ordered, ..group("g") }
}

fn event(key: Option<&str>, body: &str) -> Request {
    let attributes = key.map(|key| ("partitionkey", key));
    let frame = Frame::build(FrameKind::Event, attributes, body.as_bytes(), &Limits::GATEWAY);
    Request::Publish(Publish::to_topic(name("orders"), frame.expect("invalid frame")))
}

/// A group `g`, and a connection whose consumer 1 has unlimited credit.
struct Scene {
    rig: Rig,
    peer: Peer,
}

impl Scene {
    fn without_member(spec: GroupSpec) -> Self {
        let mut rig = Rig::new();
        let mut peer = rig.connect_with_window(WINDOW_BYTES);
        declare(&mut rig, &mut peer, spec);
        Self { rig, peer }
    }

    fn new(spec: GroupSpec) -> Self {
        let mut scene = Self::without_member(spec);
        scene.join(member(1, None));
        scene
    }

    fn join(&mut self, consume: Consume) {
        join(&mut self.rig, &mut self.peer, "g", consume);
    }

    fn restart(&mut self) {
        self.rig = Rig::on(&self.rig.store, self.rig.now);
        self.peer = self.rig.connect_with_window(WINDOW_BYTES);
        self.join(member(1, None));
    }

    /// Returns the bodies that have arrived once the shard is idle.
    fn received(&mut self) -> Vec<String> {
        self.rig.run_until_idle();
        self.peer.texts()
    }

    fn send(&mut self, requests: impl IntoIterator<Item = Request>) -> Vec<String> {
        let mut requests = requests.into_iter().peekable();
        let mut received = Vec::new();
        while requests.peek().is_some() {
            self.rig.send(&mut self.peer, requests.by_ref().take(1000).collect());
            received.extend(self.received());
        }
        received
    }

    fn publish(&mut self, bodies: &[&str]) -> Vec<String> {
        self.send(bodies.iter().map(|body| event(Some(&body[..1]).filter(|key| *key != "-"), body)))
    }

    fn settle(&mut self, offset: u64, outcome: Outcome) -> Vec<String> {
        settle(&mut self.rig, &mut self.peer, 1, &[offset], outcome);
        self.received()
    }

    fn wait(&mut self, ms: u64) -> Vec<String> {
        self.rig.wait(ms);
        self.received()
    }

    fn blocked(&mut self) -> Vec<BlockedKey> {
        info(&mut self.rig, &mut self.peer, "g").blocked.oldest
    }
}

#[test]
fn a_key_has_one_event_in_progress_and_events_without_a_key_do_not_wait() {
    let mut scene = Scene::new(ordered());
    assert_eq!(scene.publish(&["a1", "a2", "b1", "-1", "-2", "a3", "b2"]), ["a1", "b1", "-1", "-2"]);
    assert_eq!(scene.settle(2, Outcome::Ack), ["b2"]);
    assert_eq!(scene.settle(0, Outcome::Ack), ["a2"]);
    assert_eq!(scene.settle(1, Outcome::Ack), ["a3"]);
    assert_eq!(scene.settle(5, Outcome::Ack), NONE);
    assert_eq!(scene.publish(&["a4", "b3"]), ["a4"]);
    assert_eq!(scene.send([event(Some(""), "empty"), event(Some(""), "empty")]), ["empty", "empty"]);
}

#[test]
fn a_retry_holds_back_only_its_key_also_after_a_restart() {
    let mut scene = Scene::new(ordered());
    scene.publish(&["a1", "a2", "a3"]);
    assert_eq!(scene.blocked(), []);
    assert_eq!(scene.settle(0, Outcome::Requeue { delay_ms: 5000 }), NONE);
    let next_attempt_ms = Some(scene.rig.now.wall_ms + 5000);
    let blocked =
        BlockedKey { key: "a".to_owned(), offset: Offset(0), waiting: 2, attempts: 1, next_attempt_ms };
    assert_eq!(scene.blocked(), std::slice::from_ref(&blocked));
    assert_eq!(scene.publish(&["b1"]), ["b1"]);

    scene.rig = Rig::on(&scene.rig.store, scene.rig.now);
    scene.peer = scene.rig.connect();
    assert_eq!(scene.blocked(), [BlockedKey { key: String::new(), waiting: 0, ..blocked }]);
    scene.restart();
    assert_eq!(scene.received(), ["b1"]);
    assert_eq!(scene.blocked(), std::slice::from_ref(&blocked));
    assert_eq!(scene.wait(4999), NONE);
    assert_eq!(scene.wait(1), ["a1"]);
    assert_eq!(scene.blocked(), [BlockedKey { next_attempt_ms: None, ..blocked }]);
    assert_eq!(scene.settle(0, Outcome::Ack), ["a2"]);
    assert_eq!(scene.blocked(), []);
}

#[test]
fn a_retry_that_becomes_due_while_the_server_is_down_is_delivered_once_and_first() {
    let mut scene = Scene::new(ordered());
    scene.publish(&["b1", "a1", "a2"]);
    scene.settle(1, Outcome::Requeue { delay_ms: 5000 });
    scene.rig.wait(6000);
    scene.restart();
    assert_eq!(scene.received(), ["b1", "a1"]);
    assert_eq!(scene.settle(1, Outcome::Ack), ["a2"]);
}

#[test]
fn an_event_whose_lease_expires_or_whose_member_leaves_returns_before_its_successor() {
    let mut scene = Scene::new(GroupSpec { lease_ms: Some(1000), ..ordered() });
    assert_eq!(scene.publish(&["a1", "a2"]), ["a1"]);
    assert_eq!(scene.wait(1000), ["a1"]);

    let mut other = scene.rig.connect();
    join(&mut scene.rig, &mut other, "g", member(1, None));
    assert_eq!(other.texts(), NONE);
    let first = std::mem::replace(&mut scene.peer, other);
    scene.rig.disconnect(first);
    assert_eq!(scene.received(), ["a1"]);
    assert_eq!(scene.settle(0, Outcome::Ack), ["a2"]);
}

#[test]
fn when_a_crash_undoes_acks_the_later_events_of_the_key_follow_again() {
    let mut scene = Scene::new(ordered());
    scene.publish(&["a1", "a2", "a3", "a4"]);
    scene.settle(0, Outcome::Ack);
    // A publish is synced, and so is the ack before it.
    scene.publish(&["a5"]);
    assert_eq!(scene.settle(1, Outcome::Ack), ["a3"]);
    assert_eq!(scene.settle(2, Outcome::Ack), ["a4"]);
    scene.rig.store.cut_unsynced();
    scene.restart();
    assert_eq!(scene.received(), ["a2"]);
    assert_eq!(scene.settle(1, Outcome::Ack), ["a3"]);
    assert_eq!(scene.settle(2, Outcome::Ack), ["a4"]);
}

#[test]
fn a_poison_event_releases_its_key_when_it_is_dead_lettered_or_dropped() {
    for dead_letter_topic in [Some(name("failed")), None] {
        let retry = Retry { attempts_max: 2, ..Retry::AT_ONCE };
        let mut scene = Scene::new(GroupSpec { retry, dead_letter_topic, ..ordered() });
        scene.publish(&["a1", "a2", "a3"]);
        assert_eq!(scene.settle(0, Outcome::Requeue { delay_ms: 0 }), ["a1"]);
        assert_eq!(scene.settle(0, Outcome::Requeue { delay_ms: 0 }), ["a2"]);
        assert_eq!(scene.blocked(), []);
        assert_eq!(scene.settle(1, Outcome::Reject), ["a3"]);
    }
}

#[test]
fn a_refused_event_blocks_its_key_until_another_member_takes_it() {
    let mut scene = Scene::new(ordered());
    scene.publish(&["a1", "a2"]);
    assert_eq!(scene.settle(0, Outcome::Undeliverable), NONE);
    assert_eq!(scene.publish(&["b1"]), ["b1"]);
    assert_eq!(scene.blocked().len(), 1);
    scene.join(member(2, None));
    assert_eq!(scene.received(), ["a1"]);
}

#[test]
fn expired_events_release_their_key() {
    let mut scene = Scene::new(GroupSpec { ttl_ms: Some(1000), ..ordered() });
    scene.publish(&["a1", "a2"]);
    scene.settle(0, Outcome::Requeue { delay_ms: 1000 });
    scene.wait(500);
    scene.publish(&["a3"]);
    assert_eq!(scene.wait(500), ["a3"]);
    assert_eq!(info(&mut scene.rig, &mut scene.peer, "g").counts.expired, 2);
}

#[test]
fn events_that_the_filter_rejects_are_skipped_and_do_not_hold_their_key() {
    let mut scene = Scene::without_member(ordered());
    let consume = |id, prefix| Request::ConsumeGroup(member(id, None), with_prefix(prefix));
    scene.rig.call(&mut scene.peer, consume(1, Some("yes"))).expect("join failed");
    assert!(scene.rig.call(&mut scene.peer, consume(2, None)).is_err(), "members share the filter");
    assert_eq!(scene.send(["no", "yes 1", "no", "yes 2"].map(|body| event(Some("a"), body))), ["yes 1"]);
    assert_eq!(scene.settle(1, Outcome::Ack), ["yes 2"]);
    assert_eq!(info(&mut scene.rig, &mut scene.peer, "g").counts.skipped, 2);
}

#[test]
fn a_seek_starts_each_key_again() {
    let mut scene = Scene::new(ordered());
    scene.publish(&["a1", "a2", "a3"]);
    scene.settle(0, Outcome::Ack);
    scene.settle(1, HOUR);
    let seek = Define::SeekGroup { topic: name("orders"), group: name("g"), to: GroupStart::Earliest };
    assert_eq!(scene.send([Request::Define(seek)]), ["a1"]);
    assert_eq!(scene.blocked(), []);
    assert_eq!(scene.settle(0, Outcome::Ack), ["a2"]);
}

#[test]
fn a_pull_gets_one_event_of_each_key_and_may_take_retries_last_or_never() {
    let mut scene = Scene::without_member(ordered());
    let pull = |scene: &mut Scene, order| {
        let fetch = Fetch {
            consumer: ConsumerId(1),
            queue: name("orders"),
            max: 10,
            wait_ms: 1000,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        let member = Member { order, ..Member::of(name("g")) };
        scene.rig.send(&mut scene.peer, vec![Request::FetchGroup(fetch, member)]);
        texts(&scene.rig.wait_for_fetch(&mut scene.peer))
    };
    scene.publish(&["a1", "a2", "b1", "b2"]);
    assert_eq!(pull(&mut scene, DeliveryOrder::Oldest), ["a1", "b1"]);
    scene.settle(0, Outcome::Requeue { delay_ms: 10 });
    scene.settle(2, Outcome::Ack);
    scene.wait(10);
    assert_eq!(pull(&mut scene, DeliveryOrder::Newest), ["b2"]);
    scene.publish(&["c1", "c2"]);
    assert_eq!(pull(&mut scene, DeliveryOrder::RetriesLast), ["c1", "a1"]);
}

#[test]
fn due_retries_that_exceed_the_read_ahead_budget_do_not_keep_a_new_event_from_being_read() {
    let mut scene = Scene::new(ordered());
    scene.send((0..100).map(|key| event(Some(&key.to_string()), "retry")));
    let failed: Vec<u64> = (0..100).collect();
    settle(&mut scene.rig, &mut scene.peer, 1, &failed, Outcome::Requeue { delay_ms: 5000 });
    scene.publish(&["a1"]);
    scene.rig.wait(6000);

    let limits =
        crate::limits::Limits { cache_bytes_max: 0, read_ahead_bytes_max: 1024, ..Default::default() };
    scene.rig = Rig::start(&scene.rig.store, scene.rig.now, limits);
    scene.rig.run_until_idle();
    scene.peer = scene.rig.connect_with_window(WINDOW_BYTES);
    let retries_last = Member { order: DeliveryOrder::RetriesLast, ..Member::of(name("g")) };
    scene.rig.send(&mut scene.peer, vec![Request::ConsumeGroup(member(1, None), retries_last)]);
    let received = scene.received();
    assert_eq!(received.len(), 101);
    assert_eq!(received[0], "a1");
}

#[test]
fn a_stuck_key_with_a_long_backlog_holds_back_no_other_key_and_drains_in_order() {
    const BACKLOG: u64 = GROUP_GAP_MAX + 1000;
    let mut scene = Scene::new(ordered());
    assert_eq!(scene.send((0..BACKLOG).map(|_| event(Some("a"), "stuck"))), ["stuck"]);
    scene.settle(0, HOUR);
    for restarts in [false, true] {
        if restarts {
            scene.restart();
        }
        assert_eq!(scene.publish(&["b"]), ["b"]);
        scene.settle(BACKLOG + u64::from(restarts), Outcome::Ack);
        assert_eq!(scene.blocked()[0].waiting, BACKLOG - 1);
        let metrics = &scene.rig.shared().metrics;
        let bytes =
            metrics.cache_bytes.load(Ordering::Relaxed) + metrics.read_ahead_bytes.load(Ordering::Relaxed);
        assert!(bytes < 256 * 1024, "the backlog keeps {bytes} bytes of bodies in memory");
    }

    assert_eq!(scene.wait(3_600_000), ["stuck"]);
    let reads = |scene: &Scene| scene.rig.shared().metrics.paused_loading.load(Ordering::Relaxed);
    let reads_before = reads(&scene);
    for offset in 0..10_000 {
        let ack = settlement(1, &[Seq(offset)], Outcome::Ack);
        scene.rig.send(&mut scene.peer, vec![Request::Settle(ack)]);
        scene.rig.run_until_idle();
        let offsets: Vec<_> = scene.peer.deliveries().iter().map(|delivery| delivery.origin.seq).collect();
        assert_eq!(offsets, [offset + 1]);
    }
    assert!(reads(&scene) - reads_before < 10, "bodies are read ahead");
}

#[test]
fn a_group_pauses_at_its_limit_of_keys_and_lists_few_of_them() {
    let mut scene = Scene::new(ordered());
    let events = (0..=GROUP_KEYS_MAX).map(|key| event(Some(&key.to_string()), ""));
    assert_eq!(scene.send(events).len(), GROUP_KEYS_MAX);
    let failed: Vec<u64> = (1..=500).collect();
    settle(&mut scene.rig, &mut scene.peer, 1, &failed, HOUR);
    let status = info(&mut scene.rig, &mut scene.peer, "g");
    assert_eq!((status.paused, status.blocked.count), (true, 500));
    assert_eq!(status.blocked.oldest.len(), BLOCKED_KEYS_LISTED_MAX);
    assert_eq!(scene.settle(0, Outcome::Ack).len(), 1);
}

#[test]
fn while_the_index_is_full_a_group_reads_few_events_ahead_and_still_delivers() {
    let mut scene = Scene::without_member(ordered());
    scene.send((0..5000).map(|_| event(Some("a"), "a")));
    scene.publish(&["b"]);
    scene.rig.shared().metrics.index_bytes.store(u64::MAX, Ordering::Relaxed);
    scene.join(member(1, None));
    assert_eq!(scene.received(), ["a"]);
    assert!(info(&mut scene.rig, &mut scene.peer, "g").paused);
    assert_eq!(scene.settle(0, Outcome::Ack), ["a"]);

    scene.rig.shard.handle(Command::DiskChecked { free: None }, scene.rig.now);
    assert_eq!(scene.received(), ["b"]);
}
