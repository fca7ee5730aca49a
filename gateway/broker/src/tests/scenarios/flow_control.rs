//! Blocking and unblocking publishers.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use framegate_storage::ShardId;
use framegate_storage_memory::MemoryStore;

use super::groups;
use super::rig::{Peer, Rig, consumer, message, name, queue, seq, settlement};
use super::store::Store;
use crate::clock::Now;
use crate::limits::Limits;
use crate::shard::command::Command;
use crate::shared::Measurement;
use crate::types::blocking::BlockedReason;
use crate::types::definition::QueueProperties;
use crate::types::ids::Seq;
use crate::types::request::{Define, Effect, Outcome, Request};

fn setup(limits: Limits) -> (Rig, Peer) {
    let mut rig = Rig::start(&MemoryStore::paused(), Now { wall_ms: 1_000_000, mono_ms: 10 }, limits);
    rig.run_until_idle();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    peer.effects();
    (rig, peer)
}

/// Reports the result of a disk check, which also makes the shard reevaluate its other limits. `None` means
/// that the free space is unknown.
fn report_free_space(rig: &mut Rig, free: Option<u64>) {
    rig.shard.handle(Command::DiskChecked { free }, rig.now);
    rig.pass();
}

/// Takes the connection's flow-control notices: `true` for blocked and `false` for unblocked.
fn blocked_notices(peer: &mut Peer) -> Vec<bool> {
    let blocked = |effect: &Effect| if let Effect::Blocked(blocked) = effect { Some(*blocked) } else { None };
    peer.effects().iter().filter_map(blocked).collect()
}

#[test]
fn reserve_of_a_quota_grows_with_the_backlog() {
    let is_blocked = |disk_free_min_bytes: u64, capacity: Option<u64>, messages: usize| {
        let (mut rig, mut peer) = setup(Limits { disk_free_min_bytes, ..Limits::default() });
        for _ in 1..messages {
            rig.put(&mut peer, message("q", "a"));
        }
        let free = Some(4000);
        // The second measurement includes the backlog that the first check counted.
        for _ in 0..2 {
            let shared = rig.shared();
            let mut read = || Measurement { capacity, free, grown: 0 };
            shared.space.measure(&shared.limits, &shared.admission, &mut read);
            report_free_space(&mut rig, free);
        }
        rig.shared().gate.blocked_reason() == Some(BlockedReason::DiskLow)
    };
    assert!(is_blocked(1000, Some(100_000), 10));
    assert!(!is_blocked(1000, Some(100_000), 1), "a small backlog");
    assert!(!is_blocked(1000, Some(8000), 10), "half of the quota stays usable");
    assert!(!is_blocked(1000, None, 10), "no quota");
    assert!(!is_blocked(0, Some(100_000), 10), "the check is disabled");
}

#[test]
fn low_disk_space_blocks_publishers_with_hysteresis() {
    let (mut rig, mut peer) = setup(Limits { disk_free_min_bytes: 1000, ..Limits::default() });
    report_free_space(&mut rig, None);
    report_free_space(&mut rig, Some(1000));
    assert_eq!((blocked_notices(&mut peer), rig.shared().gate.blocked_reason()), (vec![], None));
    report_free_space(&mut rig, Some(999));
    assert_eq!(
        (blocked_notices(&mut peer), rig.shared().gate.blocked_reason()),
        (vec![true], Some(BlockedReason::DiskLow))
    );
    // Publishers resume once the free space is 25% above the minimum.
    report_free_space(&mut rig, Some(1249));
    assert!(blocked_notices(&mut peer).is_empty(), "still below the resume threshold");
    report_free_space(&mut rig, Some(1250));
    assert_eq!((blocked_notices(&mut peer), rig.shared().gate.blocked_reason()), (vec![false], None));
    let metrics = &rig.shared().metrics;
    assert_eq!(
        (metrics.holds.load(Ordering::Relaxed), metrics.held_disk_low.load(Ordering::Relaxed)),
        (1, 0)
    );
}

#[test]
fn full_index_blocks_publishers_until_consumers_drain_it() {
    let (mut rig, mut peer) = setup(Limits { index_bytes_max: 100_000, ..Limits::default() });
    let mut published = 1;
    while rig.shared().gate.blocked_reason().is_none() {
        rig.put(&mut peer, message("q", "a"));
        published += 1;
        report_free_space(&mut rig, None);
        assert!(published < 10_000, "the index has no limit");
    }
    assert_eq!(
        (blocked_notices(&mut peer), rig.shared().gate.blocked_reason()),
        (vec![true], Some(BlockedReason::IndexMemory))
    );
    let index = rig.shared().metrics.index_bytes.load(Ordering::Relaxed);
    assert!((100_001..200_000).contains(&index), "{index} bytes for {published} messages");
    let mut worker = rig.connect();
    rig.send(&mut worker, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    let leased: Vec<Seq> = worker.deliveries().iter().map(seq).collect();
    assert_eq!(leased.len(), published, "consumers are not blocked");
    rig.call(&mut worker, Request::Settle(settlement(1, &leased, Outcome::Ack))).expect("settle failed");
    report_free_space(&mut rig, None);
    assert_eq!((blocked_notices(&mut peer), rig.shared().gate.blocked_reason()), (vec![false], None));
}

#[test]
fn backlog_of_a_group_counts_in_the_index_until_the_group_is_deleted() {
    let (mut rig, mut peer) =
        setup(Limits { index_bytes_max: 100_000, topic_bytes_max: 1, ..Limits::default() });
    groups::declare(&mut rig, &mut peer, groups::group("g"));
    let mut published = 0;
    while rig.shared().gate.blocked_reason().is_none() {
        rig.send(&mut peer, (0..100).map(|_| groups::event("a")).collect());
        published += 100;
        rig.wait(1000);
        rig.run_until_idle();
        report_free_space(&mut rig, None);
        assert!(published < 10_000, "the index has no limit");
    }
    assert_eq!(rig.shared().gate.blocked_reason(), Some(BlockedReason::IndexMemory));
    let mut operator = rig.connect();
    assert_eq!(groups::info(&mut rig, &mut operator, "g").lag, published);
    let delete = Define::DeleteGroup { topic: name("orders"), group: name("g") };
    rig.call(&mut operator, Request::Define(delete)).expect("delete failed");
    for _ in 0..10 {
        rig.wait(1000);
        rig.run_until_idle();
    }
    report_free_space(&mut rig, None);
    assert_eq!(rig.shared().gate.blocked_reason(), None);
}

#[test]
fn waiting_retries_of_a_group_count_in_the_index_until_they_are_settled() {
    let (mut rig, mut peer) = setup(Limits { index_bytes_max: 100_000, ..Limits::default() });
    groups::declare(&mut rig, &mut peer, groups::group("g"));
    let mut worker = rig.connect_with_window(1 << 30);
    groups::join(&mut rig, &mut worker, "g", groups::member(1, None));
    rig.send(&mut peer, (0..600).map(|_| groups::event("a")).collect());
    let offsets: Vec<u64> = (0..600).collect();
    for (outcome, expected) in
        [(Outcome::Requeue { delay_ms: 1000 }, Some(BlockedReason::IndexMemory)), (Outcome::Ack, None)]
    {
        rig.wait(1000);
        rig.run_until_idle();
        assert_eq!(groups::take(&mut rig, &mut worker, offsets.len()).len(), offsets.len());
        groups::settle(&mut rig, &mut worker, 1, &offsets, outcome);
        report_free_space(&mut rig, None);
        assert_eq!(rig.shared().gate.blocked_reason(), expected);
    }
}

#[test]
fn write_backlog_blocks_publishers_until_it_halves() {
    let (mut rig, mut peer) = setup(Limits { log_queue_bytes_max: 10_000, ..Limits::default() });
    let body = "x".repeat(4000);
    for _ in 0..3 {
        rig.send(&mut peer, vec![Request::Publish(message("q", &body))]);
        rig.pass();
    }
    assert_eq!(
        (blocked_notices(&mut peer), rig.shared().gate.blocked_reason()),
        (vec![true], Some(BlockedReason::LogQueue))
    );
    rig.store.release(1);
    rig.pass();
    rig.pass();
    assert!(blocked_notices(&mut peer).is_empty(), "more than half of the backlog remains");
    rig.run_until_idle();
    assert_eq!((blocked_notices(&mut peer), rig.shared().gate.blocked_reason()), (vec![false], None));
    assert_eq!(rig.shared().metrics.log_queue_bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn only_publishers_are_notified_and_only_once() {
    let (mut rig, mut peer) = setup(Limits { disk_free_min_bytes: 1000, ..Limits::default() });
    let mut second = rig.connect();
    let mut third = rig.connect();
    report_free_space(&mut rig, Some(0));
    for _ in 0..2 {
        rig.shard.handle(Command::PublisherBlocked(second.id), rig.now);
        rig.pass();
    }
    assert_eq!((blocked_notices(&mut second), blocked_notices(&mut third)), (vec![true], vec![]));
    report_free_space(&mut rig, Some(5000));
    assert_eq!(
        (blocked_notices(&mut peer), blocked_notices(&mut second), blocked_notices(&mut third)),
        (vec![true, false], vec![false], vec![])
    );
}

#[test]
fn draining_on_a_low_disk_triggers_a_snapshot() {
    let (mut rig, mut peer) = setup(Limits { disk_free_min_bytes: 1000, ..Limits::default() });
    report_free_space(&mut rig, Some(0));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    let leased: Vec<Seq> = peer.deliveries().iter().map(seq).collect();
    rig.call(&mut peer, Request::Settle(settlement(1, &leased, Outcome::Ack))).expect("settle failed");
    report_free_space(&mut rig, Some(0));
    rig.wait(5001);
    rig.run_until_idle();
    rig.wait_for_snapshot();
    assert_eq!(rig.shared().metrics.snapshots.load(Ordering::Relaxed), 1);
    rig.wait(1000);
    rig.run_until_idle();
    report_free_space(&mut rig, Some(0));
    rig.wait(5001);
    rig.run_until_idle();
    rig.wait_for_snapshot();
    assert_eq!(
        rig.shared().metrics.snapshots.load(Ordering::Relaxed),
        1,
        "no new snapshot without further draining"
    );
}

#[test]
fn purge_before_the_first_snapshot_frees_a_low_disk() {
    let mut rig =
        Rig::start(Store::files(), Rig::new().now, Limits { disk_free_min_bytes: 1000, ..Limits::default() });
    rig.run_until_idle();
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    for _ in 0..40 {
        rig.put(&mut peer, message("q", &"x".repeat(10_000)));
    }
    let full = rig.store.usage(ShardId(0)).disk_bytes;
    rig.call(&mut peer, Request::Define(Define::Purge(name("q")))).expect("purge failed");
    for _ in 0..2 {
        report_free_space(&mut rig, Some(0));
        rig.wait(5001);
        rig.run_until_idle();
        rig.wait_for_snapshot();
    }
    // The journal's maintenance thread deletes the segments.
    let deadline = Instant::now() + Duration::from_secs(60);
    while rig.store.usage(ShardId(0)).disk_bytes >= full / 2 {
        assert!(Instant::now() < deadline, "the purged messages still use the disk");
        std::thread::yield_now();
    }
}
