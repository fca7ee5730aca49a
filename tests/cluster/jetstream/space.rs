//! Snapshots, purging, and a full JetStream.

use bytes::Bytes;
use framegate_storage::{Ownership, Report, ShardStore, StoreError};
use serde_json::json;

use super::{Log, SHARD, open, owner, without_heartbeats};
use crate::nats::Nats;

#[test]
fn released_extents_are_purged_only_below_the_older_snapshot() {
    let nats = Nats::single();
    let mut options = without_heartbeats(&nats);
    options.extent_bytes = 1000;
    let mut log = Log::open(options.clone());
    let positions = [(); 6].map(|()| log.write(1000));
    let stored = |filter: &str| {
        let info = nats.stream_api("INFO", &json!({ "subjects_filter": format!("fg.framegate.0.{filter}") }));
        info["state"]["subjects"]
            .as_object()
            .expect("subjects")
            .values()
            .filter_map(|count| count.as_u64())
            .sum::<u64>()
    };
    for extent in &log.store.extents(SHARD)[1..] {
        log.store.release_extent(&log.claim, extent).expect("release failed");
    }
    assert_eq!(stored("log.*"), 6);
    for (index, expected) in [(2, 5), (4, 5), (5, 3)] {
        log.snapshot(index, &["state".into()]);
        assert_eq!(stored("log.*"), expected, "after the snapshot at block {index}");
    }
    assert_eq!((stored("part.*"), stored("snapshot")), (2, 2));
    log.fetch(0).expect("the unreleased extent is kept");
    assert!(matches!(log.fetch(1), Err(StoreError::NotFound { .. })));

    let next = Log::open(options);
    assert!(matches!(next.store.read(SHARD, positions[3], 1), Err(StoreError::NotFound { .. })));
    let extents: Vec<_> = next.store.extents(SHARD).iter().map(|extent| extent.first).collect();
    assert_eq!(extents, [positions[0], positions[4]]);
}

#[test]
fn older_snapshot_is_freed_only_if_the_newer_one_is_whole() {
    for is_damaged in [false, true] {
        let nats = Nats::single();
        let mut options = without_heartbeats(&nats);
        options.extent_bytes = 1000;
        let mut log = Log::open(options.clone());
        for _ in 0..4 {
            log.write(1000);
        }
        log.snapshot(1, &["old".into()]);
        log.snapshot(3, &["new".into()]);
        for extent in &log.store.extents(SHARD)[1..] {
            log.store.release_extent(&log.claim, extent).expect("release failed");
        }
        if is_damaged {
            let upto = log.store.snapshot(SHARD).expect("read").expect("a snapshot").upto.0;
            nats.stream_api("PURGE", &json!({ "filter": format!("fg.framegate.0.part.{upto}") }));
        }
        assert_eq!(log.store.release_fallback(&log.claim).is_err(), is_damaged);
        assert_eq!(log.fetch(2).is_ok(), is_damaged);
        log.fetch(0).expect("the unreleased extent is kept");
        let snapshot = open(options).snapshot(SHARD).expect("read").expect("a snapshot");
        let parts: Vec<Bytes> = snapshot.parts.collect::<Result<_, _>>().expect("parts");
        assert_eq!(parts, [if is_damaged { "old" } else { "new" }]);
    }
}

#[test]
fn snapshot_parts_keep_their_boundaries() {
    let nats = Nats::single();
    let mut log = Log::open(nats.options());
    log.write(1);
    let parts = [0, 524_205, 1, 3 << 20, 0].map(|len| log.sample.rng.bytes(len));
    log.snapshot(0, &["replaced".into()]);
    log.snapshot(0, &parts);
    let snapshot = open(nats.options()).snapshot(SHARD).expect("read").expect("a snapshot");
    assert!(snapshot.parts.collect::<Result<Vec<Bytes>, _>>().expect("parts") == parts);
}

#[test]
fn an_owner_that_waits_for_space_is_not_replaced() {
    let nats = Nats::with_config(
        "accounts { A { jetstream { max_file: 100K }, users: [{ user: a }] } }\nno_auth_user: a",
    );
    let mut log = Log::open(without_heartbeats(&nats));
    let pos = log.append(200 << 10);
    log.reports.wait("full", |all| matches!(all, [Report::Full(_)])).expect("full");
    assert!(log.store.holds_lease(SHARD));
    log.fetch(0).expect("a queued body can be fetched");
    let snapshot = log.store.put_snapshot(&log.claim, log.claim.next, pos, &mut std::iter::empty());
    assert!(matches!(snapshot, Err(StoreError::Full { .. })));

    let seen = owner(&log.store);
    let standby = open(nats.options());
    assert!(matches!(standby.claim_if(SHARD, &seen, Box::new(drop)), Err(StoreError::Full { .. })));
    assert!(matches!(log.store.shutdown(), Err(StoreError::Full { .. })));
    harness::wait_until("the takeover", || standby.claim_if(SHARD, &seen, Box::new(drop)).ok().flatten());
}
