//! Consumer groups: settlement, retries, dead-lettering, membership and recovery.
//!
//! All helpers use the topic `orders`. A group's *floor* is its lowest unsettled offset, and its *lag* is the
//! number of unsettled events.

use super::rig::{Peer, Rig, frame, name, seq, settlement, text};
use crate::destination::AuthorizedSubscribe;
use crate::feed::{FeedItem, From, Subscribe, Subscription};
use crate::limits::GROUP_GAP_MAX;
use crate::shard::command::Command;
use crate::types::definition::TopicSpec;
use crate::types::group::{
    Distribution, GroupInfo, GroupSpec, GroupStart, KeySource, Member, MemberState, Retry,
};
use crate::types::ids::{ConsumerId, Offset, Seq};
use crate::types::message::{DeathReason, Delivery};
use crate::types::request::{
    Consume, Credit, Define, Effect, Fetch, Lease, Outcome, Publish, Query, Reply, Request, Settle,
};

/// Returns a group that starts at the oldest event and retries without delay or limit.
pub(super) fn group(group_name: &str) -> GroupSpec {
    GroupSpec {
        start: GroupStart::Earliest,
        retry: Retry::AT_ONCE,
        ..GroupSpec::new(name("orders"), name(group_name))
    }
}

pub(super) fn declare(rig: &mut Rig, peer: &mut Peer, spec: GroupSpec) {
    rig.call(peer, Request::Define(Define::Group(spec))).expect("declare failed");
}

pub(super) fn member(id: u32, prefetch: Option<u32>) -> Consume {
    super::rig::consumer(id, "orders", prefetch)
}

pub(super) fn join(rig: &mut Rig, peer: &mut Peer, group: &str, consume: Consume) {
    let member = Member::of(name(group));
    rig.call(peer, Request::ConsumeGroup(consume, member)).expect("join failed");
}

pub(super) fn event(body: &str) -> Request {
    Request::Publish(Publish::to_topic(name("orders"), frame(body)))
}

pub(super) fn publish(rig: &mut Rig, peer: &mut Peer, bodies: &[&str]) {
    for body in bodies {
        rig.call(peer, event(body)).expect("publish failed");
    }
}

pub(super) fn settle(rig: &mut Rig, peer: &mut Peer, consumer: u32, offsets: &[u64], outcome: Outcome) {
    let seqs: Vec<Seq> = offsets.iter().map(|o| Seq(*o)).collect();
    rig.call(peer, Request::Settle(settlement(consumer, &seqs, outcome))).expect("settle failed");
}

pub(super) fn info(rig: &mut Rig, peer: &mut Peer, group: &str) -> GroupInfo {
    let query = Query::Group { topic: name("orders"), group: name(group) };
    match rig.call(peer, Request::Query(query)) {
        Ok(Reply::Group(info)) => *info,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Waits for at least `n` deliveries, reading bodies from the log if necessary.
pub(super) fn take(rig: &mut Rig, peer: &mut Peer, n: usize) -> Vec<Delivery> {
    rig.pass();
    let mut all = Vec::new();
    while all.len() < n {
        all.extend(rig.wait_for_deliveries(peer));
    }
    all
}

pub(super) fn texts(deliveries: &[Delivery]) -> Vec<String> {
    deliveries.iter().map(text).collect()
}

#[test]
fn an_older_unacked_event_behind_newer_acks_survives_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["a", "b", "c", "d"]);
    let received = peer.deliveries();
    assert_eq!(texts(&received), ["a", "b", "c", "d"]);
    assert_eq!(
        received.iter().map(|delivery| (seq(delivery).0, delivery.origin.seq)).collect::<Vec<_>>(),
        [(0, 0), (1, 1), (2, 2), (3, 3)]
    );
    settle(&mut rig, &mut peer, 1, &[0, 2, 3], Outcome::Ack);
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!(
        (status.floor, status.settled_above, status.gaps, status.lag, status.unacked),
        (Offset(1), 2, 1, 1, 1)
    );
    rig.assert_log_matches_state();

    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.floor, status.settled_above, status.lag, status.unacked), (Offset(1), 2, 1, 0));
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["e"]);
    let received = take(&mut rig, &mut peer, 2);
    assert_eq!(texts(&received), ["b", "e"]);
    settle(&mut rig, &mut peer, 1, &[1], Outcome::Ack);
    assert_eq!(info(&mut rig, &mut peer, "g").floor, Offset(4), "the gap is closed");
}

#[test]
fn a_dead_lettered_event_is_not_repeated_after_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("g") });
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["a", "bad", "c"]);
    assert_eq!(peer.deliveries().len(), 3);
    settle(&mut rig, &mut peer, 1, &[1], Outcome::Reject);
    rig.assert_log_matches_state();

    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    join(&mut rig, &mut peer, "g", member(1, None));
    let received = take(&mut rig, &mut peer, 2);
    assert_eq!(texts(&received), ["a", "c"]);
    assert_eq!(info(&mut rig, &mut peer, "g").counts.dead_lettered, 1);
    let dead = GroupSpec { start: GroupStart::Earliest, ..GroupSpec::new(name("dead"), name("g")) };
    declare(&mut rig, &mut peer, dead);
    let consume = super::rig::consumer(2, "dead", None);
    rig.call(&mut peer, Request::ConsumeGroup(consume, Member::of(name("g")))).expect("join failed");
    let received = take(&mut rig, &mut peer, 1);
    let death = &received[0].envelope.deaths[0];
    assert_eq!(
        (text(&received[0]).as_str(), death.reason, &*death.queue),
        ("bad", DeathReason::Rejected, "g")
    );
    assert_eq!((&*death.keys[0], received[0].envelope.key()), ("orders", "dead"));
}

#[test]
fn groups_of_one_topic_have_independent_distributions() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("balanced"));
    let key = KeySource::Attribute(name("partitionkey"));
    declare(&mut rig, &mut peer, GroupSpec { distribution: Distribution::Sticky(key), ..group("sticky") });
    for consumer in 1..=3 {
        join(&mut rig, &mut peer, "balanced", member(consumer, None));
        join(&mut rig, &mut peer, "sticky", member(10 + consumer, None));
    }
    for n in 0..60 {
        let attributes = [("partitionkey", format!("k{}", n % 6))];
        let attributes = attributes.iter().map(|(k, v)| (*k, v.as_str()));
        let limits = framegate_frame::Limits::GATEWAY;
        let frame =
            framegate_frame::Frame::build(framegate_frame::FrameKind::Event, attributes, b"x", &limits);
        let publish = Publish::to_topic(name("orders"), frame.expect("invalid frame"));
        rig.call(&mut peer, Request::Publish(publish)).expect("publish failed");
    }
    let received = peer.deliveries();
    let delivered_to =
        |consumer: u32| received.iter().filter(move |delivery| delivery.consumer == ConsumerId(consumer));
    for consumer in 1..=3 {
        assert_eq!(delivered_to(consumer).count(), 20, "round robin");
    }
    for key in 0..6 {
        let key = format!("k{key}");
        let recipients: std::collections::BTreeSet<_> = (11..=13)
            .filter(|c| {
                delivered_to(*c).any(|delivery| delivery.frame.attr("partitionkey") == Some(key.as_str()))
            })
            .collect();
        assert_eq!(recipients.len(), 1, "all of {key} go to one member");
    }
    assert_eq!((11..=13).map(|c| delivered_to(c).count()).sum::<usize>(), 60, "each event is delivered once");
}

#[test]
fn event_is_not_delivered_before_it_is_durable() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", member(1, None));
    rig.send(&mut peer, vec![event("a")]);
    rig.pass();
    rig.pass();
    assert!(peer.deliveries().is_empty());
    rig.run_until_idle();
    assert_eq!(texts(&peer.deliveries()), ["a"]);
}

#[test]
fn lease_expiry_and_disconnect_redeliver_and_count_an_attempt() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { lease_ms: Some(1000), ..group("g") });
    let mut first = rig.connect();
    join(&mut rig, &mut first, "g", member(1, None));
    publish(&mut rig, &mut peer, &["a", "b"]);
    assert_eq!(texts(&first.deliveries()), ["a", "b"]);
    settle(&mut rig, &mut first, 1, &[0], Outcome::Extend { lease_ms: 5000 });
    join(&mut rig, &mut peer, "g", member(2, None));
    rig.wait(999);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "the group's default lease has not expired");
    rig.wait(1);
    rig.run_until_idle();
    let retried: Vec<_> = [first.deliveries(), peer.deliveries()].concat();
    assert_eq!(
        retried
            .iter()
            .map(|delivery| (text(delivery), delivery.attempt, delivery.redelivered))
            .collect::<Vec<_>>(),
        [("b".into(), 2, true)]
    );
    rig.disconnect(first);
    let retried = peer.deliveries();
    assert!(texts(&retried).contains(&"a".to_owned()));
    assert!(retried.iter().all(|delivery| delivery.attempt >= 2));
    assert_eq!(info(&mut rig, &mut peer, "g").members.len(), 1);
}

#[test]
fn failed_event_backs_off_and_is_dead_lettered_after_its_last_attempt() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let retry = Retry { attempts_max: 3, base_ms: 1000, max_ms: 16_000, jitter_percent: 20 };
    declare(&mut rig, &mut peer, GroupSpec { retry, dead_letter_topic: Some(name("dead")), ..group("g") });
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["bad", "good"]);
    assert_eq!(peer.deliveries().len(), 2);
    let nack = |rig: &mut Rig, peer: &mut Peer| settle(rig, peer, 1, &[0], Outcome::Requeue { delay_ms: 0 });
    nack(&mut rig, &mut peer);
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.waiting, status.unacked, status.lag), (1, 1, 2));
    rig.wait(799);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "redelivered too early");
    rig.wait(401);
    rig.run_until_idle();
    assert_eq!(
        peer.deliveries().iter().map(|delivery| (seq(delivery).0, delivery.attempt)).collect::<Vec<_>>(),
        [(0, 2)]
    );
    // The backoff continues across a restart.
    nack(&mut rig, &mut peer);
    rig.assert_log_matches_state();
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    join(&mut rig, &mut peer, "g", member(1, None));
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["good"]);
    rig.wait(1599);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty());
    rig.wait(801);
    assert_eq!(
        take(&mut rig, &mut peer, 1)
            .iter()
            .map(|delivery| (seq(delivery).0, delivery.attempt))
            .collect::<Vec<_>>(),
        [(0, 3)]
    );
    nack(&mut rig, &mut peer);
    rig.wait(60_000);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "expected exactly three attempts");
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.counts.dead_lettered, status.waiting, status.floor), (1, 0, Offset(1)));
}

#[test]
fn nested_dead_letter_is_dropped_and_counted() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("g") });
    let nested = GroupSpec {
        start: GroupStart::Earliest,
        dead_letter_topic: Some(name("dead.dead")),
        ..GroupSpec::new(name("dead"), name("h"))
    };
    declare(&mut rig, &mut peer, nested);
    join(&mut rig, &mut peer, "g", member(1, None));
    let second = super::rig::consumer(2, "dead", None);
    rig.call(&mut peer, Request::ConsumeGroup(second, Member::of(name("h")))).expect("join failed");
    publish(&mut rig, &mut peer, &["bad"]);
    assert_eq!(peer.deliveries().len(), 1);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Reject);
    assert_eq!(texts(&peer.deliveries()), ["bad"], "the event should be in the dead-letter topic");
    settle(&mut rig, &mut peer, 2, &[0], Outcome::Reject);
    let query = Query::Group { topic: name("dead"), group: name("h") };
    let Ok(Reply::Group(status)) = rig.call(&mut peer, Request::Query(query)) else {
        panic!("expected a group")
    };
    assert_eq!((status.counts.dropped_nested, status.counts.dead_lettered, status.lag), (1, 0, 0));
    assert!(
        rig.call(&mut peer, Request::Query(Query::Topic(name("dead.dead")))).is_err(),
        "the topic was never created"
    );
}

#[test]
fn uncached_dead_letter_reaches_live_subscribers() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("g") });
    join(&mut rig, &mut peer, "g", member(1, None));
    let big = "x".repeat(1 << 20);
    publish(&mut rig, &mut peer, &["bad"]);
    assert_eq!(peer.deliveries().len(), 1);
    let (reply, mut response) = tokio::sync::oneshot::channel();
    let request = Subscribe { patterns: vec![name("dead")], from: From::Latest };
    let request = AuthorizedSubscribe::unchecked(request);
    rig.shard.handle(Command::Subscribe { vhost: name("/"), request, reply }, rig.now);
    let mut live = Subscription::new(response.try_recv().expect("no reply").expect("subscribe failed"));
    // Evict the first event from the cache.
    for _ in 0..60 {
        publish(&mut rig, &mut peer, &[&big]);
    }
    rig.send(&mut peer, vec![Request::Settle(settlement(1, &[Seq(0)], Outcome::Reject))]);
    rig.run_until_idle();
    assert!(rig.shared().metrics.bodies_loaded.load(std::sync::atomic::Ordering::Relaxed) > 0);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let mut items = Vec::new();
    assert!(live.poll_next(&mut context, &mut items, 10).is_ready());
    let [FeedItem::Event(event)] = &items[..] else { panic!("expected one event") };
    assert_eq!(event.frame.data(), b"bad");
    assert_eq!(event.envelope.attempts, 1);
    drop(live);
}

#[test]
fn group_pauses_at_the_gap_limit() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    let max = GROUP_GAP_MAX;
    for _ in 0..=max / 1000 {
        rig.send(&mut peer, (0..1000).map(|_| event("x")).collect());
    }
    rig.run_until_idle();
    peer.effects();
    join(&mut rig, &mut peer, "g", member(1, None));
    let mut received = 0;
    while received < max {
        rig.pass();
        let n = peer.deliveries().len() as u64;
        if n == 0 {
            rig.run_until_idle();
        }
        received += n;
    }
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty());
    assert!(info(&mut rig, &mut peer, "g").paused);
    settle(&mut rig, &mut peer, 1, &[5], Outcome::Ack);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "the floor has not moved");
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Ack);
    rig.run_until_idle();
    assert_eq!(peer.deliveries().len(), 1);
}

#[test]
fn pull_returns_ready_events_that_settle_by_token() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    let fetch = Fetch {
        consumer: ConsumerId(7),
        queue: name("orders"),
        max: 2,
        wait_ms: 1000,
        auto_ack: false,
        lease_ms: None,
        tokens: true,
    };
    publish(&mut rig, &mut peer, &["a", "b", "c"]);
    let pull = || Request::FetchGroup(fetch.clone(), Member::of(name("g")));
    let Ok(Reply::Fetched { messages, remaining }) = rig.call(&mut peer, pull()) else {
        panic!("expected a fetch reply")
    };
    assert_eq!((texts(&messages), remaining), (vec!["a".into(), "b".into()], 1));
    let ack = Settle::new(Lease::Token(messages[0].token.expect("missing token")), Outcome::Ack).with_reply();
    rig.call(&mut peer, Request::Settle(ack)).expect("settle failed");
    assert_eq!(info(&mut rig, &mut peer, "g").floor, Offset(1));
    let Ok(Reply::Fetched { messages, .. }) = rig.call(&mut peer, pull()) else {
        panic!("expected a fetch reply")
    };
    assert_eq!(texts(&messages), ["c"]);
    rig.send(&mut peer, vec![pull()]);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "g").members.len(), 1, "a waiting pull counts as a member");
    rig.wait(1000);
    rig.run_until_idle();
    assert!(info(&mut rig, &mut peer, "g").members.is_empty());
}

#[test]
fn member_without_credit_is_eventually_reported_as_slow() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", member(1, Some(1)));
    publish(&mut rig, &mut peer, &["a", "b"]);
    rig.wait(10_000);
    assert_eq!(info(&mut rig, &mut peer, "g").members[0].state, MemberState::Healthy);
    rig.wait(1);
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.members[0].state, status.members[0].unacked), (MemberState::Slow, 1));
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Ack);
    assert_eq!(info(&mut rig, &mut peer, "g").members[0].state, MemberState::Healthy);
    let Ok(Reply::Presence(presence)) = rig.call(&mut peer, Request::Query(Query::Presence(name("orders"))))
    else {
        panic!("expected a presence reply")
    };
    assert_eq!((presence.subscribers, presence.members.len()), (0, 1));
    assert_eq!((presence.members[0].consumer, &*presence.members[0].user), (ConsumerId(1), "test"));
}

#[test]
fn deleting_a_group_or_topic_cancels_its_members() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    declare(&mut rig, &mut peer, group("h"));
    join(&mut rig, &mut peer, "g", member(1, None));
    join(&mut rig, &mut peer, "h", member(2, None));
    publish(&mut rig, &mut peer, &["a"]);
    peer.effects();
    let delete = Define::DeleteGroup { topic: name("orders"), group: name("g") };
    assert!(matches!(rig.call(&mut peer, Request::Define(delete)), Ok(Reply::Removed { messages: 1 })));
    let cancelled =
        |peer: &mut Peer| peer.effects().iter().filter(|e| matches!(e, Effect::Cancelled { .. })).count();
    assert_eq!(cancelled(&mut peer), 1);
    rig.call(&mut peer, Request::Define(Define::DeleteTopic(name("orders")))).expect("delete failed");
    assert_eq!(cancelled(&mut peer), 1);
    let Ok(Reply::Groups(groups)) = rig.call(&mut peer, Request::Query(Query::Groups(None))) else {
        panic!("expected a list of groups")
    };
    assert!(groups.is_empty());
    rig.assert_log_matches_state();
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert!(rig.call(&mut peer, Request::Query(Query::Topic(name("orders")))).is_err());
}

#[test]
fn topic_is_a_dead_letter_topic_only_while_a_group_targets_it() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let dead = |topic: &str, group_name: &str, dead: &str| GroupSpec {
        start: GroupStart::Earliest,
        retry: Retry::AT_ONCE,
        dead_letter_topic: Some(name(dead)),
        ..GroupSpec::new(name(topic), name(group_name))
    };
    declare(&mut rig, &mut peer, dead("orders", "g", "dead"));
    declare(&mut rig, &mut peer, dead("dead", "h", "deader"));
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["a", "b"]);
    assert_eq!(take(&mut rig, &mut peer, 2).len(), 2);
    settle(&mut rig, &mut peer, 1, &[0, 1], Outcome::Reject);
    let second = Consume { queue: name("dead"), ..member(2, None) };
    rig.call(&mut peer, Request::ConsumeGroup(second, Member::of(name("h")))).expect("join failed");
    assert_eq!(take(&mut rig, &mut peer, 2).len(), 2);
    settle(&mut rig, &mut peer, 2, &[0], Outcome::Reject);
    rig.call(&mut peer, Request::Define(Define::DeleteGroup { topic: name("orders"), group: name("g") }))
        .expect("delete failed");
    settle(&mut rig, &mut peer, 2, &[1], Outcome::Reject);
    let query = Query::Group { topic: name("dead"), group: name("h") };
    let Ok(Reply::Group(info)) = rig.call(&mut peer, Request::Query(query)) else {
        panic!("expected a group")
    };
    assert_eq!((info.counts.dropped_nested, info.counts.dead_lettered), (1, 1));
}

#[test]
fn slow_member_is_healthy_once_it_has_credit() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", member(1, Some(1)));
    publish(&mut rig, &mut peer, &["a", "b"]);
    rig.wait(11_000);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "g").members[0].state, MemberState::Slow);
    rig.call(&mut peer, Request::Credit(Credit::Consumer(ConsumerId(1), Some(9))))
        .expect("credit update failed");
    assert_eq!(info(&mut rig, &mut peer, "g").members[0].state, MemberState::Healthy);
}

#[test]
fn dead_letter_retention_starts_at_its_arrival() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let spec = TopicSpec { name: name("dead"), age_ms_max: Some(5000), bytes_max: None };
    rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
    declare(&mut rig, &mut peer, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("g") });
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["a"]);
    assert_eq!(take(&mut rig, &mut peer, 1).len(), 1);
    rig.wait(60_000);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Reject);
    for _ in 0..4 {
        rig.wait(1000);
        rig.run_until_idle();
    }
    let dead = rig.shard.topology().topic("/", "dead").expect("dead-letter topic not found");
    assert_eq!(rig.shard.logged().topic(dead).map(|t| t.entries.iter().count()), Some(1));
    rig.wait(2000);
    rig.run_until_idle();
    assert_eq!(rig.shard.logged().topic(dead).map(|t| t.entries.iter().count()), Some(0));
}

#[test]
fn cancelled_member_remains_until_its_pull_ends() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let distribution = Distribution::Sticky(KeySource::RoutingKey);
    declare(&mut rig, &mut peer, GroupSpec { distribution, ..group("g") });
    join(&mut rig, &mut peer, "g", member(1, Some(0)));
    let fetch = Fetch {
        consumer: ConsumerId(1),
        queue: name("orders"),
        max: 1,
        wait_ms: 1000,
        auto_ack: true,
        lease_ms: None,
        tokens: false,
    };
    rig.send(&mut peer, vec![Request::FetchGroup(fetch, Member::of(name("g")))]);
    rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    rig.send(&mut peer, vec![event("a")]);
    assert_eq!(texts(&rig.wait_for_fetch(&mut peer)), ["a"]);
    assert!(info(&mut rig, &mut peer, "g").members.is_empty());
}
