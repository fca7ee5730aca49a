//! Event distribution in sticky and filtered groups.
//!
//! A sticky group sends all events with one key to the same member. A filtered group delivers only the events
//! that match its filter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_frame::{Frame, FrameKind, Limits};

use super::calls::call;
use super::groups::{declare, group, info, join, member, publish, settle, take, texts};
use super::rig::{Peer, Rig, name, settlement, text};
use crate::limits::{MEMBER_AWAY_MS, MEMBERS_AWAY_MAX};
use crate::types::error::BrokerError;
use crate::types::group::{Distribution, Filter, GroupSpec, KeySource, Member};
use crate::types::ids::ConsumerId;
use crate::types::message::{Delivery, Envelope};
use crate::types::request::{Define, Fetch, Lease, Outcome, Publish, Reply, Request, Settle};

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

/// Pulls as a long poll does, without a connection.
fn poll(rig: &mut Rig, worker: &str, lease_ms: u64) -> Vec<Delivery> {
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: name("orders"),
        max: 1000,
        wait_ms: 0,
        auto_ack: false,
        lease_ms: Some(lease_ms),
        tokens: true,
    };
    let member = Member { name: Some(name(worker)), ..Member::of(name("g")) };
    let mut answer = call(rig, Request::FetchGroup(fetch, member));
    loop {
        if let Ok(reply) = answer.try_recv() {
            let Ok(Reply::Fetched { messages, .. }) = reply else { panic!("unexpected reply: {reply:?}") };
            return messages;
        }
        rig.run_until_idle();
        rig.wait(5);
    }
}

/// Polls once, acknowledges the events, and returns their keys.
fn poll_keys(rig: &mut Rig, worker: &str) -> BTreeSet<String> {
    let deliveries = poll(rig, worker, 1000);
    for token in deliveries.iter().filter_map(|delivery| delivery.token) {
        let ack = Settle { lease: Lease::Token(token), ..settlement(0, &[], Outcome::Ack) };
        drop(call(rig, Request::Settle(ack)));
    }
    owners(&deliveries).into_keys().collect()
}

/// Returns a sticky group whose members `a` and `b` are between polls.
fn polled_group() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, sticky_group());
    for worker in ["a", "b"] {
        poll_keys(&mut rig, worker);
    }
    (rig, peer)
}

fn publish_keys(rig: &mut Rig, peer: &mut Peer) {
    rig.send(peer, (0..40).map(keyed_event).collect());
    rig.run_until_idle();
}

#[test]
fn named_sticky_member_keeps_its_keys_between_polls_until_it_stays_away() {
    let (mut rig, mut peer) = polled_group();
    publish_keys(&mut rig, &mut peer);
    let [of_a, of_b] = ["a", "b"].map(|worker| poll_keys(&mut rig, worker));
    assert!(of_a.len() > 10 && of_b.len() > 10 && of_a.len() + of_b.len() == 40, "{of_a:?} {of_b:?}");
    publish_keys(&mut rig, &mut peer);
    assert_eq!(poll_keys(&mut rig, "b"), of_b);
    assert_eq!(poll_keys(&mut rig, "a"), of_a);
    assert_eq!(info(&mut rig, &mut peer, "g").members.len(), 2);

    // An event without a key does not wait for a member that is away.
    publish(&mut rig, &mut peer, &["x", "y"]);
    assert_eq!(texts(&poll(&mut rig, "a", 1_000_000)), ["x", "y"]);

    publish_keys(&mut rig, &mut peer);
    rig.wait(MEMBER_AWAY_MS - 1000);
    assert_eq!(poll_keys(&mut rig, "a"), of_a);
    rig.wait(1000);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "g").members.len(), 1);
    assert_eq!(poll_keys(&mut rig, "a"), of_b);
}

#[test]
fn polling_sticky_member_keeps_its_keys_while_it_holds_leases() {
    let (mut rig, mut peer) = polled_group();
    publish_keys(&mut rig, &mut peer);
    let of_a = poll_keys(&mut rig, "a");
    assert!(!poll(&mut rig, "b", 3 * MEMBER_AWAY_MS).is_empty());
    rig.wait(2 * MEMBER_AWAY_MS);
    publish_keys(&mut rig, &mut peer);
    assert_eq!(poll_keys(&mut rig, "a"), of_a);
}

#[test]
fn a_sticky_group_keeps_a_limited_number_of_members_between_polls() {
    let (mut rig, mut peer) = polled_group();
    for worker in 0..MEMBERS_AWAY_MAX {
        poll_keys(&mut rig, &worker.to_string());
    }
    assert_eq!(info(&mut rig, &mut peer, "g").members.len(), MEMBERS_AWAY_MAX);
}

struct StartsWith(&'static str);

impl Filter for StartsWith {
    fn matches(&self, _: &Envelope, frame: &Frame) -> bool {
        frame.data().starts_with(self.0.as_bytes())
    }

    fn describe(&self) -> String {
        format!("{}*", self.0)
    }
}

pub(super) fn with_prefix(prefix: Option<&'static str>) -> Member {
    let filter = prefix.map(|prefix| Arc::new(StartsWith(prefix)) as Arc<dyn Filter>);
    Member { filter, ..Member::of(name("g")) }
}

fn join_with_prefix(rig: &mut Rig, peer: &mut Peer, id: u32, prefix: &'static str) {
    rig.call(peer, Request::ConsumeGroup(member(id, None), with_prefix(Some(prefix)))).expect("join failed");
}

fn filtered_group() -> GroupSpec {
    GroupSpec { distribution: Distribution::Filtered, ..group("g") }
}

#[test]
fn filtered_group_shares_the_matches_and_permanently_skips_the_rest() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, filtered_group());
    publish(&mut rig, &mut peer, &["a1", "c1"]);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "g").lag, 2, "nothing is skipped without members");
    join_with_prefix(&mut rig, &mut peer, 1, "a");
    rig.run_until_idle();
    join_with_prefix(&mut rig, &mut peer, 2, "a");
    publish(&mut rig, &mut peer, &["b1", "a2", "x"]);
    rig.run_until_idle();
    let received = peer.deliveries();
    let pairs: Vec<_> = received.iter().map(|delivery| (delivery.consumer.0, text(delivery))).collect();
    assert_eq!(pairs, [(1, "a1".into()), (2, "a2".into())]);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Ack);
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.counts.skipped, status.lag, status.floor.0), (3, 1, 3));
    rig.assert_log_matches_state();
}

#[test]
fn filtered_group_keeps_its_first_filter_until_it_is_deleted() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, filtered_group());
    // Like a stored group of release 0.1.4, it starts without a filter.
    rig = Rig::on(&rig.store, rig.now);
    peer = rig.connect();
    assert_eq!(info(&mut rig, &mut peer, "g").filter, None);
    join_with_prefix(&mut rig, &mut peer, 1, "a");
    rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    publish(&mut rig, &mut peer, &["a1", "b1"]);
    for restarts in [false, true] {
        if restarts {
            rig = Rig::on(&rig.store, rig.now);
            peer = rig.connect();
        }
        for (prefix, given) in [(Some("b"), "b*"), (None, "")] {
            let refusal =
                rig.call(&mut peer, Request::ConsumeGroup(member(2, None), with_prefix(prefix))).err();
            assert_eq!(refusal, Some(BrokerError::other_group_filter(&name("g"), "a*", given)));
        }
        rig.wait(3_600_000);
        let status = info(&mut rig, &mut peer, "g");
        assert_eq!((status.filter.as_deref(), status.lag), (Some("a*"), 2));
    }
    join_with_prefix(&mut rig, &mut peer, 3, "a");
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["a1"]);

    let delete = Define::DeleteGroup { topic: name("orders"), group: name("g") };
    rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
    declare(&mut rig, &mut peer, filtered_group());
    rig.assert_log_matches_state();
    rig = Rig::on(&rig.store, rig.now);
    peer = rig.connect();
    join_with_prefix(&mut rig, &mut peer, 1, "b");
}
