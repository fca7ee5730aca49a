//! Event distribution in sticky and filtered groups.
//!
//! A sticky group sends all events with one key to the same member. A filtered group sends each event to a
//! member whose filter matches it.

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_frame::{Frame, FrameKind, Limits};

use super::groups::{declare, event, group, info, join, member, publish, settle, take, texts};
use super::rig::{Peer, Rig, name, text};
use crate::types::event::ConnectionEvent;
use crate::types::group::{Distribution, Filter, GroupSpec, KeySource, Member};
use crate::types::ids::ConsumerId;
use crate::types::message::{Delivery, Envelope};
use crate::types::request::{Consume, Outcome, Publish, Request};

fn keyed_event(key: usize) -> Request {
    let key = format!("key-{key}");
    let frame = Frame::build(FrameKind::Event, [("partitionkey", key.as_str())], b"x", &Limits::GATEWAY);
    Request::Publish(Publish::to_topic(name("orders"), frame.expect("invalid frame")))
}

fn sticky_group() -> GroupSpec {
    let source = KeySource::Attribute(name("partitionkey"));
    GroupSpec { distribution: Distribution::Sticky(source), ..group("g") }
}

/// Returns the member that received each key, and asserts that there is only one.
fn owners(deliveries: &[Delivery]) -> BTreeMap<String, ConsumerId> {
    let mut owners = BTreeMap::new();
    for delivery in deliveries {
        let key = delivery.frame.attr("partitionkey").expect("missing key").to_owned();
        let owner = *owners.entry(key).or_insert(delivery.consumer);
        assert_eq!(owner, delivery.consumer, "a key has one owner");
    }
    owners
}

#[test]
fn when_one_of_ten_sticky_members_leaves_only_its_keys_move() {
    const KEYS: usize = 500;
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, sticky_group());
    for consumer in 1..=10 {
        join(&mut rig, &mut peer, "g", member(consumer, None));
    }
    let round = |rig: &mut Rig, peer: &mut Peer| {
        rig.send(peer, (0..KEYS).chain(0..KEYS).map(keyed_event).collect());
        rig.run_until_idle();
        let received = peer.deliveries();
        assert_eq!(received.len(), 2 * KEYS);
        owners(&received)
    };
    let before = round(&mut rig, &mut peer);
    rig.call(&mut peer, Request::Cancel(ConsumerId(4))).expect("cancel failed");
    let after = round(&mut rig, &mut peer);
    let owned = before.values().filter(|c| **c == ConsumerId(4)).count();
    let moved = before.iter().filter(|(key, owner)| after[*key] != **owner).count();
    assert!(owned > 20, "the member owned only {owned} keys");
    assert_eq!(moved, owned, "only that member's keys move");
    // A new member takes keys from the others, but no key moves between them.
    join(&mut rig, &mut peer, "g", member(11, None));
    let joined = round(&mut rig, &mut peer);
    assert!(after.iter().all(|(key, owner)| joined[key] == *owner || joined[key] == ConsumerId(11)));
}

#[test]
fn named_sticky_member_regains_its_keys_after_reconnecting() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, sticky_group());
    // Consumers 2 and 12 share the name `worker-2`.
    let named = |n: u32| Member { name: Some(name(&format!("worker-{}", n % 10))), ..Member::of(name("g")) };
    for n in 1..=3 {
        rig.call(&mut peer, Request::ConsumeGroup(member(n, None), named(n))).expect("join failed");
    }
    rig.send(&mut peer, (0..100).map(keyed_event).collect());
    rig.run_until_idle();
    let before = owners(&peer.deliveries());
    let mut other = rig.connect();
    rig.call(&mut peer, Request::Cancel(ConsumerId(2))).expect("cancel failed");
    rig.call(&mut other, Request::ConsumeGroup(member(12, None), named(12))).expect("join failed");
    rig.send(&mut peer, (0..100).map(keyed_event).collect());
    rig.run_until_idle();
    let after = [owners(&peer.deliveries()), owners(&other.deliveries())];
    let after: BTreeMap<String, ConsumerId> = after.into_iter().flatten().collect();
    assert!(before.iter().all(|(key, owner)| after[key].0 % 10 == owner.0));
}

#[test]
fn sticky_member_without_credit_blocks_only_its_own_keys() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, sticky_group());
    join(&mut rig, &mut peer, "g", member(1, Some(1)));
    join(&mut rig, &mut peer, "g", member(2, None));
    rig.send(&mut peer, (0..40).chain(0..40).map(keyed_event).collect());
    rig.run_until_idle();
    let received = peer.deliveries();
    let slow = received.iter().filter(|delivery| delivery.consumer == ConsumerId(1)).count();
    assert_eq!(slow, 1);
    let status = info(&mut rig, &mut peer, "g");
    let waiting: u64 = status.members.iter().map(|m| m.assigned).sum();
    assert_eq!(received.len() as u64 + waiting, 80);
    assert!(waiting > 20, "only {waiting} events are assigned to the blocked member");
    // When the blocked member leaves, the other receives its events in order.
    rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    let rest = peer.deliveries();
    assert_eq!(rest.len() as u64, waiting);
    assert!(rest.windows(2).all(|w| w[0].origin.seq < w[1].origin.seq));
}

struct StartsWith(&'static str);

impl Filter for StartsWith {
    fn matches(&self, _: &Envelope, frame: &Frame) -> bool {
        frame.data().starts_with(self.0.as_bytes())
    }

    fn export(&self) -> Option<String> {
        Some(self.0.to_owned())
    }
}

fn join_with_prefix(rig: &mut Rig, peer: &mut Peer, id: u32, prefix: &'static str) {
    let filter: Arc<dyn Filter> = Arc::new(StartsWith(prefix));
    let filtered = Member { filter: Some(filter), ..Member::of(name("g")) };
    rig.call(peer, Request::ConsumeGroup(member(id, None), filtered)).expect("join failed");
}

#[test]
fn filtered_group_delivers_matches_and_permanently_skips_the_rest() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { distribution: Distribution::Filtered, ..group("g") });
    publish(&mut rig, &mut peer, &["a1", "c1"]);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "g").lag, 2, "nothing is skipped without members");
    join_with_prefix(&mut rig, &mut peer, 1, "a");
    join_with_prefix(&mut rig, &mut peer, 2, "b");
    publish(&mut rig, &mut peer, &["b1", "a2", "x"]);
    rig.run_until_idle();
    let received = peer.deliveries();
    let mut pairs: Vec<_> = received.iter().map(|delivery| (delivery.consumer.0, text(delivery))).collect();
    pairs.sort();
    assert_eq!(pairs, [(1, "a1".into()), (1, "a2".into()), (2, "b1".into())]);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Ack);
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.counts.skipped, status.lag, status.floor.0), (2, 2, 2));
    rig.assert_log_matches_state();
    // Skipped events stay skipped after a restart, even for a member without a filter.
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    join(&mut rig, &mut peer, "g", member(3, None));
    let mut rest = texts(&take(&mut rig, &mut peer, 2));
    rest.sort();
    assert_eq!(rest, ["a2", "b1"]);
}

#[test]
fn event_matching_several_filters_goes_to_the_least_loaded_member() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { distribution: Distribution::Filtered, ..group("g") });
    join_with_prefix(&mut rig, &mut peer, 1, "a");
    join_with_prefix(&mut rig, &mut peer, 2, "");
    rig.send(&mut peer, (0..10).map(|_| event("b")).chain((0..20).map(|_| event("a"))).collect());
    rig.run_until_idle();
    let received = peer.deliveries();
    let count_for =
        |consumer| received.iter().filter(|delivery| delivery.consumer == ConsumerId(consumer)).count();
    assert_eq!((count_for(1), count_for(2)), (15, 15));
}

#[test]
fn filtered_group_keeps_the_events_of_a_member_that_reconnects() {
    let mut rig = Rig::new();
    let mut a = rig.connect();
    let mut b = rig.connect();
    declare(&mut rig, &mut a, GroupSpec { distribution: Distribution::Filtered, ..group("g") });
    join_with_prefix(&mut rig, &mut a, 1, "a");
    join_with_prefix(&mut rig, &mut b, 1, "b");
    publish(&mut rig, &mut a, &["b1"]);
    assert_eq!(texts(&take(&mut rig, &mut b, 1)), ["b1"]);
    rig.disconnect(b);
    publish(&mut rig, &mut a, &["b2", "x", "a1"]);
    assert_eq!(texts(&take(&mut rig, &mut a, 1)), ["a1"]);
    assert_eq!(info(&mut rig, &mut a, "g").counts.skipped, 1);
    let mut b = rig.connect();
    join_with_prefix(&mut rig, &mut b, 1, "b");
    assert_eq!(texts(&take(&mut rig, &mut b, 2)), ["b1", "b2"]);

    // After a restart, the wait starts with the first member.
    rig.assert_log_matches_state();
    rig = Rig::on(&rig.store, rig.now);
    rig.wait(60_000);
    let mut a = rig.connect();
    let mut b = rig.connect();
    join_with_prefix(&mut rig, &mut a, 1, "a");
    assert_eq!(texts(&take(&mut rig, &mut a, 1)), ["a1"]);
    for _ in 0..5 {
        rig.wait(30_000);
        rig.run_until_idle();
    }
    rig.wait(29_000);
    join_with_prefix(&mut rig, &mut b, 1, "b");
    assert_eq!(texts(&take(&mut rig, &mut b, 2)), ["b1", "b2"]);

    rig.disconnect(b);
    rig.run_until_idle();
    rig.wait(30_000);
    publish(&mut rig, &mut a, &["b3", "a2"]);
    assert_eq!(texts(&take(&mut rig, &mut a, 1)), ["a2"]);
    assert_eq!(info(&mut rig, &mut a, "g").counts.skipped, 4);
}

#[test]
fn filtered_group_waits_for_a_member_that_still_holds_a_lease() {
    let mut rig = Rig::new();
    let mut a = rig.connect();
    let mut b = rig.connect();
    declare(&mut rig, &mut a, GroupSpec { distribution: Distribution::Filtered, ..group("g") });
    join_with_prefix(&mut rig, &mut a, 1, "a");
    join_with_prefix(&mut rig, &mut b, 1, "b");
    publish(&mut rig, &mut a, &["b1"]);
    assert_eq!(texts(&take(&mut rig, &mut b, 1)), ["b1"]);
    rig.call(&mut b, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    for _ in 0..3 {
        publish(&mut rig, &mut a, &["b2", "a"]);
        assert_eq!(texts(&take(&mut rig, &mut a, 1)), ["a"]);
        rig.wait(30_000);
    }
    assert_eq!(info(&mut rig, &mut a, "g").counts.skipped, 0);
    join_with_prefix(&mut rig, &mut b, 2, "b");
    assert_eq!(texts(&take(&mut rig, &mut b, 3)), ["b2"; 3]);
}

#[test]
fn filtered_group_waits_three_minutes_for_a_member_that_may_still_be_reading() {
    let reports = [ConnectionEvent::Draining, ConnectionEvent::GatewayLost, ConnectionEvent::AcksOnWrite];
    for report in reports.map(Some).into_iter().chain([None]) {
        let mut rig = Rig::new();
        let mut a = rig.connect();
        let mut b = rig.connect();
        let mut visitor = rig.connect();
        declare(&mut rig, &mut a, GroupSpec { distribution: Distribution::Filtered, ..group("g") });
        join_with_prefix(&mut rig, &mut a, 1, "a");
        let consume = Consume { auto_ack: report.is_none(), ..member(1, None) };
        let filtered = Member { filter: Some(Arc::new(StartsWith("b"))), ..Member::of(name("g")) };
        rig.call(&mut b, Request::ConsumeGroup(consume, filtered)).expect("join failed");
        if let Some(report) = report {
            rig.send(&mut b, vec![Request::Report(report)]);
        }
        rig.run_until_idle();
        rig.disconnect(b);
        join_with_prefix(&mut rig, &mut visitor, 1, "b");
        rig.disconnect(visitor);
        publish(&mut rig, &mut a, &["b"]);
        for (ms, skipped) in [(0, 0), (179_000, 0), (2000, 1)] {
            rig.wait(ms);
            publish(&mut rig, &mut a, &["a"]);
            assert_eq!(texts(&take(&mut rig, &mut a, 1)), ["a"]);
            assert_eq!(info(&mut rig, &mut a, "g").counts.skipped, skipped);
        }
    }
}
