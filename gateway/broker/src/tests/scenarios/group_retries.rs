//! The retry settings of groups, and the dead letters that they keep.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::groups::{declare, info, join, member, publish, settle, take, texts};
use super::rig::{Peer, Rig, frame, name, seq};
use crate::access::Principal;
use crate::destination::resolve_external;
use crate::feed::{FeedItem, From, Subscribe};
use crate::limits::DEAD_LETTERS_AGE_MS_MAX;
use crate::shard::command::{Batch, Command, Task};
use crate::types::dead_letter_store::DeadLetter;
use crate::types::error::BrokerError;
use crate::types::external::ExternalMessage;
use crate::types::group::{GroupSpec, GroupStart, HistoryQuery, Member, Retry};
use crate::types::ids::{Offset, RequestId};
use crate::types::message::{DeathReason, Origin};
use crate::types::request::{Consume, Define, Outcome, Query, Request};
use crate::types::retry_settings::{RetryChange, RetrySettings};

const NACK: Outcome = Outcome::Requeue { delay_ms: 0 };

/// Returns a group as clients create it.
fn group(group_name: &str, attempts_max: Option<u64>, schedule_ms: Option<Vec<u64>>) -> GroupSpec {
    GroupSpec {
        start: GroupStart::Earliest,
        retry: Retry { attempts_max: 0, ..Retry::default() },
        retry_settings: RetrySettings::new(attempts_max, schedule_ms).expect("valid settings"),
        ..GroupSpec::new(name("orders"), name(group_name))
    }
}

/// Returns the number of the kept and of the evicted dead letters of `g`.
fn dead_letters(rig: &mut Rig, peer: &mut Peer) -> (u64, u64) {
    info(rig, peer, "g").dead_letters.map_or((0, 0), |stored| (stored.count, stored.evicted))
}

fn texts_after(rig: &mut Rig, peer: &mut Peer, ms: u64) -> Vec<String> {
    rig.wait(ms);
    rig.run_until_idle();
    peer.texts()
}

/// Starts a shard in which `g` has given up on "bad", at offset 1, and has processed the events around it.
fn with_dead_letter() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g", None, None));
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["a", "bad", "c"]);
    take(&mut rig, &mut peer, 3);
    settle(&mut rig, &mut peer, 1, &[0, 2], Outcome::Ack);
    settle(&mut rig, &mut peer, 1, &[1], Outcome::Reject);
    assert_eq!(dead_letters(&mut rig, &mut peer), (1, 0));
    (rig, peer)
}

/// Rejects the oldest dead letter of `g` in its store, as an operator's resend does.
fn resend(rig: &mut Rig) {
    let mut operator = rig.connect();
    operator.user = Principal::internal(name("server"));
    let dead = info(rig, &mut operator, "g").dead_letters.expect("a store").topic;
    let consume = super::rig::consumer(9, &dead, Some(1));
    rig.call(&mut operator, Request::ConsumeGroup(consume, Member::of(name("g")))).expect("join failed");
    let offset = seq(&take(rig, &mut operator, 1)[0]).0;
    settle(rig, &mut operator, 9, &[offset], Outcome::Reject);
    rig.disconnect(operator);
}

#[test]
fn the_schedule_spaces_the_attempts_and_the_limit_ends_them() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g", Some(4), Some(vec![100, 50_000])));
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["bad"]);
    take(&mut rig, &mut peer, 1);
    for delay_ms in [100, 50_000, 50_000] {
        settle(&mut rig, &mut peer, 1, &[0], NACK);
        // The jitter is 20 percent.
        assert!(texts_after(&mut rig, &mut peer, delay_ms * 79 / 100).is_empty(), "{delay_ms}");
        rig.wait(delay_ms * 42 / 100);
        assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["bad"]);
    }
    settle(&mut rig, &mut peer, 1, &[0], NACK);
    let status = info(&mut rig, &mut peer, "g");
    assert_eq!((status.lag, status.counts.dead_lettered, status.counts.dropped), (0, 1, 0));
    assert_eq!(dead_letters(&mut rig, &mut peer), (1, 0));
    rig.assert_log_matches_state();
}

#[test]
fn expired_leases_and_lost_connections_use_up_the_limit_across_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g", Some(2), None));
    publish(&mut rig, &mut peer, &["bad"]);
    join(&mut rig, &mut peer, "g", member(1, None));
    take(&mut rig, &mut peer, 1);
    rig.disconnect(peer);
    rig.run_until_idle();

    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    join(&mut rig, &mut peer, "g", Consume { lease_ms: Some(1000), ..member(1, None) });
    assert_eq!(take(&mut rig, &mut peer, 1)[0].attempt, 2);
    assert!(texts_after(&mut rig, &mut peer, 1001).is_empty());
    assert_eq!(dead_letters(&mut rig, &mut peer), (1, 0));
}

#[test]
fn changed_settings_are_stored_and_take_precedence_over_a_redeclaration() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g", Some(3), Some(vec![10])));
    declare(&mut rig, &mut peer, group("g", None, None));
    let other = || Request::Define(Define::Group(group("g", Some(4), None)));
    assert!(matches!(rig.call(&mut peer, other()), Err(BrokerError::Inequivalent { .. })));

    let set = |group: &str, attempts_max| {
        let change = RetryChange { attempts_max: Some(Some(attempts_max)), schedule_ms: None };
        Request::Define(Define::GroupRetry { topic: name("orders"), group: name(group), change })
    };
    assert!(matches!(rig.call(&mut peer, set("g", 0)), Err(BrokerError::Invalid { .. })));
    rig.call(&mut peer, set("g", 7)).expect("change failed");
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.call(&mut peer, other()).expect("a deployed worker is refused");
    let settings = info(&mut rig, &mut peer, "g").spec.retry_settings;
    assert_eq!((settings.attempts_max, settings.schedule_ms), (Some(7), Some(vec![10])));

    // A limit would make this group drop events.
    declare(&mut rig, &mut peer, super::groups::group("plugin"));
    assert!(matches!(rig.call(&mut peer, set("plugin", 1)), Err(BrokerError::Invalid { .. })));
}

#[test]
fn a_resent_event_reaches_its_group_as_the_original_and_can_fail_again() {
    let (mut rig, mut peer) = with_dead_letter();
    for offset in [3, 4] {
        resend(&mut rig);
        assert_eq!(dead_letters(&mut rig, &mut peer), (0, 0));
        rig.assert_log_matches_state();
        rig = Rig::on(&rig.store, rig.now);
        peer = rig.connect();
        join(&mut rig, &mut peer, "g", member(1, None));
        let received = take(&mut rig, &mut peer, 1);
        let again = &received[0];
        assert_eq!(texts(&received), ["bad"]);
        assert_eq!((seq(again).0, again.origin.seq, again.attempt), (offset, 1, 1));
        assert!(again.envelope.deaths.is_empty());
        settle(&mut rig, &mut peer, 1, &[offset], Outcome::Reject);
        assert_eq!(dead_letters(&mut rig, &mut peer), (1, 0));
    }
}

#[test]
fn no_other_reader_of_the_topic_gets_a_resent_event() {
    let (mut rig, mut peer) = with_dead_letter();
    declare(&mut rig, &mut peer, group("before", None, None));
    let mut live = rig.subscribe(Subscribe::new([name("orders")], From::Latest)).expect("subscribe failed");
    resend(&mut rig);
    declare(&mut rig, &mut peer, group("after", None, None));
    let seek = Define::SeekGroup { topic: name("orders"), group: name("before"), to: GroupStart::Earliest };
    assert_eq!(info(&mut rig, &mut peer, "before").lag, 3);
    rig.call(&mut peer, Request::Define(seek)).expect("seek failed");
    for (group, lag) in [("before", 3), ("after", 3), ("g", 1)] {
        assert_eq!(info(&mut rig, &mut peer, group).lag, lag, "{group}");
    }

    assert!(rig.read(&mut live).is_empty());
    for (from, offsets) in
        [(From::Earliest, &[0, 1, 2][..]), (From::Last(1), &[2]), (From::LastPerTopic, &[2])]
    {
        let mut subscription =
            rig.subscribe(Subscribe::new([name("orders")], from)).expect("subscribe failed");
        let read = rig.read(&mut subscription).into_iter().map(|item| match item {
            FeedItem::Event(event) => event.origin.seq,
            other => panic!("unexpected item: {other:?}"),
        });
        assert_eq!(read.collect::<Vec<_>>(), offsets);
    }
    publish(&mut rig, &mut peer, &["d"]);
    let query = HistoryQuery {
        topic: name("orders"),
        from: GroupStart::Latest,
        before: None,
        until_ms: None,
        max: 2,
    };
    let ids = rig.send(&mut peer, vec![Request::Query(Query::History(query))]);
    let history = rig.wait_for_history(&mut peer, ids[0]);
    assert_eq!(history.events.iter().map(|event| event.origin.seq).collect::<Vec<_>>(), [2, 4]);
    rig.assert_log_matches_state();
}

#[test]
fn a_history_from_outside_cannot_mark_an_event_as_resent() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g", None, None));
    let origin = Origin { vhost: name("/"), name: name("other"), id: 7, seq: 7 };
    let entry = DeadLetter::entry(&name("another-group"), DeathReason::Rejected, &origin, 1);
    let mut record = ExternalMessage::new(name("orders"), frame("a"));
    record.deaths = vec![DeadLetter::resent_entry(entry)];
    let routed = resolve_external(rig.shared(), &peer.user, &name("/"), record).expect("routing failed");
    let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a new semaphore has its permit");
    let tasks = vec![(RequestId(u64::MAX), Task::Publish(routed))];
    let batch = Batch { connection: peer.id, tasks, permit: None, slot, applied: None };
    rig.shard.handle(Command::Batch(batch), rig.now);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "g").lag, 1);
}

#[test]
fn a_dead_letter_outlives_its_original_until_its_own_age_limit() {
    let (mut rig, mut peer) = with_dead_letter();
    texts_after(&mut rig, &mut peer, DEAD_LETTERS_AGE_MS_MAX / 2);
    let topic = rig.call(&mut peer, Request::Query(Query::Topic(name("orders"))));
    assert!(matches!(&topic, Ok(crate::Reply::Topic(topic)) if topic.first == Offset(3)), "{topic:?}");
    resend(&mut rig);
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["bad"]);
    settle(&mut rig, &mut peer, 1, &[3], Outcome::Reject);
    texts_after(&mut rig, &mut peer, DEAD_LETTERS_AGE_MS_MAX + 3_600_000);
    assert_eq!(dead_letters(&mut rig, &mut peer), (0, 1));

    let dead = info(&mut rig, &mut peer, "g").dead_letters.expect("a store").topic;
    peer.user = Principal::internal(name("server"));
    let Ok(crate::Reply::Topic(store)) = rig.call(&mut peer, Request::Query(Query::Topic(dead))) else {
        panic!("the store is missing");
    };
    assert_eq!([store.age_ms_max, store.bytes_max], [30 * 86_400_000, 1 << 30]);
}

#[test]
fn the_ttl_of_a_group_does_not_apply_to_its_dead_letters() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, GroupSpec { ttl_ms: Some(1000), ..group("g", None, None) });
    join(&mut rig, &mut peer, "g", member(1, None));
    publish(&mut rig, &mut peer, &["bad"]);
    take(&mut rig, &mut peer, 1);
    settle(&mut rig, &mut peer, 1, &[0], Outcome::Reject);
    assert!(texts_after(&mut rig, &mut peer, 2000).is_empty());
    resend(&mut rig);
    assert_eq!(texts(&take(&mut rig, &mut peer, 1)), ["bad"]);
}

#[test]
fn the_dead_letters_and_settings_go_with_their_group_or_topic() {
    let delete_group = Define::DeleteGroup { topic: name("orders"), group: name("g") };
    for deletion in [delete_group, Define::DeleteTopic(name("orders"))] {
        let (mut rig, mut peer) = with_dead_letter();
        let change = RetryChange { attempts_max: Some(Some(1)), schedule_ms: None };
        let set = Define::GroupRetry { topic: name("orders"), group: name("g"), change };
        rig.call(&mut peer, Request::Define(set)).expect("change failed");
        let dead = info(&mut rig, &mut peer, "g").dead_letters.expect("a store").topic;
        rig.call(&mut peer, Request::Define(deletion)).expect("delete failed");
        peer.user = Principal::internal(name("server"));
        let found = rig.call(&mut peer, Request::Query(Query::Topic(dead)));
        assert!(matches!(found, Err(BrokerError::NotFound { .. })), "{found:?}");
        declare(&mut rig, &mut peer, group("g", None, None));
        rig.assert_log_matches_state();
        rig = Rig::on(&rig.store, rig.now);
        let mut peer = rig.connect();
        assert!(info(&mut rig, &mut peer, "g").spec.retry_settings.is_empty());
    }
}
