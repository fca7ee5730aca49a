//! The position of a consumer group in its topic: seeks, TTLs, retention and history.
//!
//! A group's *floor* is its lowest unsettled offset, and its *lag* is the number of unsettled events.

use super::groups::{declare, event, group, info, join, member, publish, settle, take, texts};
use super::maintenance::start;
use super::rig::{Peer, Rig, frame, name, seq, text};
use crate::limits::Limits;
use crate::shard::command::Command;
use crate::types::definition::TopicSpec;
use crate::types::group::{GroupSpec, GroupStart, HistoryQuery, Member};
use crate::types::ids::{ConsumerId, Offset};
use crate::types::request::{Consume, Define, Lease, Outcome, Publish, Query, Request, Settle};

#[test]
fn ttl_is_checked_before_each_attempt() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { ttl_ms: Some(5000), ..group("g") });
    join(&mut rig, &mut peer, "g", member(1, Some(1)));
    let expiring = Publish { ttl_ms: Some(100), ..Publish::to_topic(name("orders"), frame("own")) };
    publish(&mut rig, &mut peer, &["a"]);
    rig.call(&mut peer, Request::Publish(expiring)).expect("publish failed");
    publish(&mut rig, &mut peer, &["c"]);
    assert_eq!(texts(&peer.deliveries()), ["a"]);
    rig.wait(100);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Requeue { delay_ms: 5000 });
    assert_eq!(texts(&peer.deliveries()), ["c"], "the second event's own TTL has passed");
    rig.wait(5000);
    settle(&mut rig, &mut peer, 1, &[2], Outcome::Ack);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "the first is too old for another attempt");
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.counts.expired, status.floor, status.lag), (2, Offset(3), 0));
    rig.assert_log_matches_state();
}

#[test]
fn seek_restarts_delivery_and_revokes_leases() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", Consume { tokens: true, ..member(1, Some(2)) });
    let started = rig.now.wall_ms;
    for body in ["a", "b", "c", "d"] {
        publish(&mut rig, &mut peer, &[body]);
        rig.wait(1000);
    }
    let received = peer.deliveries();
    assert_eq!(texts(&received), ["a", "b"]);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Ack);
    assert_eq!(texts(&peer.deliveries()), ["c"]);
    let seek = |to| Request::Define(Define::SeekGroup { topic: name("orders"), group: name("g"), to });
    rig.call(&mut peer, seek(GroupStart::Earliest)).expect("seek failed");
    let replayed = peer.deliveries();
    assert_eq!(
        replayed.iter().map(|delivery| (text(delivery), delivery.redelivered)).collect::<Vec<_>>(),
        [("a".into(), true), ("b".into(), true)]
    );
    let stale_ack =
        Settle::new(Lease::Token(received[1].token.expect("missing token")), Outcome::Ack).with_reply();
    assert!(rig.call(&mut peer, Request::Settle(stale_ack)).is_err(), "the old lease is revoked");
    rig.call(&mut peer, seek(GroupStart::Offset(Offset(3)))).expect("seek failed");
    assert_eq!(texts(&peer.deliveries()), ["d"]);
    rig.call(&mut peer, seek(GroupStart::Time(started + 1500))).expect("seek failed");
    assert_eq!(texts(&peer.deliveries()), ["c", "d"]);
    rig.call(&mut peer, seek(GroupStart::Latest)).expect("seek failed");
    assert!(peer.deliveries().is_empty());
    publish(&mut rig, &mut peer, &["e"]);
    assert_eq!(texts(&peer.deliveries()), ["e"]);
    rig.assert_log_matches_state();
}

#[test]
fn group_counts_events_lost_to_retention_and_continues() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let spec = TopicSpec { name: name("orders"), age_ms_max: Some(10_000), bytes_max: None };
    rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
    declare(&mut rig, &mut peer, group("g"));
    publish(&mut rig, &mut peer, &["a", "b", "c"]);
    join(&mut rig, &mut peer, "g", member(1, Some(2)));
    assert_eq!(texts(&take(&mut rig, &mut peer, 2)), ["a", "b"]);
    settle(&mut rig, &mut peer, 1, &[1], Outcome::Ack);
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["c"]);
    rig.wait(9000);
    publish(&mut rig, &mut peer, &["d"]);
    rig.wait(2000);
    rig.run_until_idle();
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.floor, status.counts.lost, status.lag, status.settled_above), (Offset(3), 2, 1, 0));
    settle(&mut rig, &mut peer, 1, &[0, 2], Outcome::Requeue { delay_ms: 0 });
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["d"], "removed events are not redelivered");
    rig.assert_log_matches_state();
}

/// Returns the number of events that the topic keeps after `ms` have passed.
fn events_after(rig: &mut Rig, ms: u64) -> u64 {
    rig.wait(ms);
    rig.run_until_idle();
    rig.shard.logged().topics().next().expect("topic not found").count
}

#[test]
fn default_retention_removes_only_what_every_group_has_settled() {
    let by_age = Limits { topic_age_ms_max: 500, ..Limits::default() };
    let by_size = Limits { topic_bytes_max: 1, ..Limits::default() };
    for limits in [by_age, by_size] {
        let mut rig = start(limits.clone());
        let mut peer = rig.connect();
        declare(&mut rig, &mut peer, group("g"));
        declare(&mut rig, &mut peer, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("absent") });
        publish(&mut rig, &mut peer, &["acked", "retried", "waiting"]);
        join(&mut rig, &mut peer, "g", member(1, None));
        assert_eq!(take(&mut rig, &mut peer, 3).len(), 3);
        settle(&mut rig, &mut peer, 1, &[0], Outcome::Ack);
        settle(&mut rig, &mut peer, 1, &[1], Outcome::Requeue { delay_ms: 60_000 });
        assert_eq!(events_after(&mut rig, 2000), 3);

        rig = Rig::start(&rig.store, rig.now, limits);
        assert_eq!(events_after(&mut rig, 30 * 86_400_000), 3);
        let mut peer = rig.connect();
        let delete =
            |group| Request::Define(Define::DeleteGroup { topic: name("orders"), group: name(group) });
        assert_eq!(info(&mut rig, &mut peer, "absent").lag, 3);
        rig.call(&mut peer, delete("absent")).expect("delete failed");
        assert_eq!(events_after(&mut rig, 1000), 2);

        join(&mut rig, &mut peer, "g", member(1, None));
        let mut owed = texts(&take(&mut rig, &mut peer, 2));
        owed.sort();
        assert_eq!(owed, ["retried", "waiting"]);
        settle(&mut rig, &mut peer, 1, &[1, 2], Outcome::Ack);
        assert_eq!(events_after(&mut rig, 1000), 0);
        assert_eq!(info(&mut rig, &mut peer, "g").counts.lost, 0);
    }
}

#[test]
fn one_limit_of_a_topic_does_not_make_the_other_default_apply_to_a_group() {
    let limits = Limits { topic_age_ms_max: 500, topic_bytes_max: 1, ..Limits::default() };
    for (age_ms_max, bytes_max) in [(Some(60_000), None), (None, Some(1 << 20))] {
        let mut rig = start(limits.clone());
        let mut peer = rig.connect();
        let spec = TopicSpec { name: name("orders"), age_ms_max, bytes_max };
        rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
        declare(&mut rig, &mut peer, group("g"));
        publish(&mut rig, &mut peer, &["a", "b"]);
        assert_eq!(events_after(&mut rig, 2000), 2);
        let lost = if age_ms_max.is_some() { 2 } else { 0 };
        assert_eq!(events_after(&mut rig, 60_000), 2 - lost);
        assert_eq!(info(&mut rig, &mut peer, "g").counts.lost, lost);
    }
}

#[test]
fn unsettled_events_that_reach_the_age_limit_are_dead_lettered() {
    for is_cached in [true, false] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        let spec = TopicSpec { name: name("orders"), age_ms_max: Some(10_000), bytes_max: None };
        rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
        declare(&mut rig, &mut peer, GroupSpec { dead_letter_topic: Some(name("dead")), ..group("g") });
        publish(&mut rig, &mut peer, &["a"]);
        join(&mut rig, &mut peer, "g", member(1, Some(1)));
        assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["a"]);
        settle(&mut rig, &mut peer, 1, &[0], Outcome::Requeue { delay_ms: 60_000 });
        publish(&mut rig, &mut peer, &["leased", "undelivered"]);
        assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["leased"]);
        rig.run_until_idle();
        if !is_cached {
            let store = rig.store.clone();
            let now = rig.now;
            drop(rig);
            rig = Rig::on(&store, now);
            peer = rig.connect();
        }
        // The first sweep reads the body if necessary.
        for wait_ms in [11_000, 1000] {
            rig.wait(wait_ms);
            rig.run_until_idle();
        }
        let status = info(&mut rig, &mut peer, "g");
        assert_eq!((status.counts.dead_lettered, status.counts.lost, status.lag), (3, 0, 0), "{is_cached}");
        rig.assert_log_matches_state();
    }
}

#[test]
fn history_returns_a_range_and_the_next_offset() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let started = rig.now.wall_ms;
    for n in 0..10 {
        publish(&mut rig, &mut peer, &[&n.to_string()]);
        rig.wait(1000);
    }
    let mut read_history = |from, before: Option<u64>, until_ms, max| {
        let query = HistoryQuery { topic: name("orders"), from, before: before.map(Offset), until_ms, max };
        let id = rig.send(&mut peer, vec![Request::Query(Query::History(query))])[0];
        let history = rig.wait_for_history(&mut peer, id);
        let bodies: Vec<String> = history
            .events
            .iter()
            .map(|e| String::from_utf8(e.frame.data().to_vec()).expect("invalid UTF-8"))
            .collect();
        (bodies.concat(), history.next.map(|n| n.0))
    };
    assert_eq!(read_history(GroupStart::Earliest, None, None, 4), ("0123".into(), Some(4)));
    assert_eq!(read_history(GroupStart::Offset(Offset(4)), None, None, 100), ("456789".into(), None));
    assert_eq!(read_history(GroupStart::Latest, None, None, 3), ("789".into(), None));
    assert_eq!(read_history(GroupStart::Latest, Some(5), None, 2), ("34".into(), None));
    assert_eq!(
        read_history(GroupStart::Time(started + 2500), None, Some(started + 5000), 100),
        ("345".into(), None)
    );
    assert_eq!(read_history(GroupStart::Offset(Offset(99)), None, None, 1), (String::new(), None));
}

#[test]
fn seek_revokes_leases_that_are_still_being_returned() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let mut dropped = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut dropped, "g", member(1, None));
    for _ in 0..15 {
        rig.send(&mut peer, (0..200).map(|_| event("x")).collect());
        rig.run_until_idle();
    }
    assert_eq!(info(&mut rig, &mut peer, "g").unacked, 3000);
    rig.shard.handle(Command::Disconnect(dropped.id), rig.now);
    let to = GroupStart::Offset(Offset(2000));
    let seek = Define::SeekGroup { topic: name("orders"), group: name("g"), to };
    rig.call(&mut peer, Request::Define(seek)).expect("seek failed");
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.unacked, status.lag), (0, 1000));
    join(&mut rig, &mut peer, "g", member(1, None));
    let received = take(&mut rig, &mut peer, 1000);
    rig.run_until_idle();
    assert!(peer.deliveries().is_empty(), "no duplicates");
    let offsets: Vec<u64> = received.iter().map(|delivery| seq(delivery).0).collect();
    assert_eq!(offsets, (2000..3000).collect::<Vec<_>>());
    assert_eq!(info(&mut rig, &mut peer, "g").unacked, 1000);
}

fn seek(rig: &mut Rig, peer: &mut Peer, to: GroupStart) {
    let seek = Define::SeekGroup { topic: name("orders"), group: name("g"), to };
    rig.call(peer, Request::Define(seek)).expect("seek failed");
}

#[test]
fn redelivered_flag_survives_a_seek_and_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    join(&mut rig, &mut peer, "g", member(1, Some(2)));
    publish(&mut rig, &mut peer, &["a", "b", "c"]);
    assert_eq!(peer.texts(), ["a", "b"]);
    // Seek past the undelivered event "c", then back to the start.
    seek(&mut rig, &mut peer, GroupStart::Latest);
    rig.call(&mut peer, Request::Cancel(ConsumerId(1))).expect("cancel failed");
    seek(&mut rig, &mut peer, GroupStart::Earliest);
    rig.shard.finish();
    rig.run_until_idle();
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    join(&mut rig, &mut peer, "g", member(1, None));
    let replayed: Vec<_> =
        take(&mut rig, &mut peer, 3).iter().map(|delivery| (text(delivery), delivery.redelivered)).collect();
    assert_eq!(replayed, [("a".to_owned(), true), ("b".to_owned(), true), ("c".to_owned(), false)]);
}

#[test]
fn new_group_receives_events_that_were_not_yet_durable() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    rig.send(&mut peer, vec![event("a")]);
    rig.pass();
    rig.send(&mut peer, vec![Request::Define(Define::Group(group("g")))]);
    rig.send(&mut peer, vec![Request::ConsumeGroup(member(1, None), Member::of(name("g")))]);
    rig.pass();
    rig.store.release(1);
    rig.pass();
    assert!(peer.texts().is_empty(), "the group itself is not durable");
    rig.store.release(usize::MAX);
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["a"]);
}
