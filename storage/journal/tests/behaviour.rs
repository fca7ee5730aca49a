//! Tests of segments, reclamation, fencing and group commit, on real and simulated files.
//!
//! The upper 32 bits of a position are its segment number. A spare is a preallocated file that becomes the
//! next segment.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use framegate_storage::conformance::{Reports, Sample, wait_until};
use framegate_storage::{BodyRef, Lsn, Pos, Report, ShardId, ShardStore, StoreError};
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Faults, Journal, Options, SyncMode};

const SHARD: ShardId = ShardId(0);

fn options(dir: impl Into<PathBuf>) -> Options {
    let mut options = Options::new(dir);
    options.first_segment_bytes = 4 << 10;
    options.segment_bytes = 8 << 10;
    options.block_bytes_max = 256 << 10;
    options.full_retry = Duration::from_millis(1);
    options.idle_mark = None;
    options
}

fn names(dir: &Path, prefix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("the data directory");
    let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("utf-8"));
    let mut names: Vec<String> = names.filter(|name| name.starts_with(prefix)).collect();
    names.sort();
    names
}

fn failure(reports: &Reports) -> StoreError {
    reports.wait("failed", |all| matches!(all.last(), Some(Report::Failed(_)))).expect("wait for failure");
    match reports.all().pop() {
        Some(Report::Failed(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn oversized_block_gets_a_dedicated_segment() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Journal::open(options(dir.path())).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(1, claim.next);
    for len in [100, 200_000, 100, 9000, 100] {
        let records = vec![sample.rng.bytes(len)];
        let block = sample.block_of(records, true);
        sample.append(&store, &claim, block).expect("append");
    }
    reports.wait_durable(sample.last()).expect("wait for durability");
    let numbers: Vec<u64> = sample.blocks.iter().map(|(pos, _)| pos.0 >> 32).collect();
    assert_eq!(numbers, [1, 2, 3, 4, 5]);
    sample.check(&store, Pos(0), 0, 1 << 20).expect("log matches the model");
    let copied = store.metrics().bytes_copied.load(Relaxed);
    assert_eq!(copied, 300, "only chunks below 4 KiB are copied");
}

#[test]
fn a_trim_deletes_whole_segments_and_stops_at_the_older_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Journal::open(options(dir.path())).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(2, claim.next);
    sample.append_many(&store, &claim, 100, 1000, true).expect("append");
    reports.wait_durable(sample.last()).expect("wait for durability");
    for index in [50, 80] {
        let (pos, block) = &sample.blocks[index];
        store.put_snapshot(&claim, block.first, *pos, &mut std::iter::empty()).expect("store snapshot");
    }
    assert_eq!(names(dir.path(), "snap-").len(), 2);
    store.trim(&claim, sample.blocks[90].0).expect("trim log");
    let older = sample.blocks[50].0.0 >> 32;
    let last = sample.blocks[99].0.0 >> 32;
    wait_until("segments are deleted", || store.usage(SHARD).segments == last - older + 1)
        .expect("delete segments");
    drop(store);
    let store = Journal::open(options(dir.path())).expect("open");
    let claim = store.claim(SHARD, Box::new(|_| {})).expect("claim journal");
    assert_eq!(claim.next.0, sample.last().0 + 1);
    let snapshot = store.snapshot(SHARD).expect("read").expect("two snapshots");
    sample.check(&store, snapshot.replay_from, 80, 4096).expect("log matches the model");
}

#[test]
fn released_segment_is_deleted_between_live_segments() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Journal::open(options(dir.path())).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(3, claim.next);
    sample.append_many(&store, &claim, 100, 1000, true).expect("append");
    reports.wait_durable(sample.last()).expect("wait for durability");
    drop(store);
    // After a restart the number of blocks in old segments has to be counted.
    let store = Journal::open(options(dir.path())).expect("open");
    let claim = store.claim(SHARD, Box::new(|_| {})).expect("claim journal");
    for index in [90, 95] {
        let (pos, block) = &sample.blocks[index];
        store.put_snapshot(&claim, block.first, *pos, &mut std::iter::empty()).expect("store snapshot");
    }
    let before = store.usage(SHARD).segments;
    let in_segment = |number| sample.blocks.iter().filter(move |(pos, _)| pos.0 >> 32 == number);
    let dead: Vec<Pos> = in_segment(3).map(|(pos, _)| *pos).collect();
    store.release(&claim, &dead[1..]).expect("release blocks");
    store.release(&claim, &dead[1..]).expect("release is idempotent");
    store.release(&claim, &dead[..1]).expect("releases the rest");
    wait_until("a segment is deleted", || store.usage(SHARD).segments == before - 1)
        .expect("delete segments");
    let fetch = |pos: Pos| store.fetch(SHARD, &[BodyRef { block: pos, offset: 0, len: 0 }]).remove(0);
    assert!(matches!(fetch(dead[0]), Err(StoreError::NotFound { .. })));
    for number in [2, 4] {
        assert!(in_segment(number).all(|(pos, _)| fetch(*pos).is_ok()));
    }
}

#[test]
fn zero_fill_is_skipped_for_large_groups() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut options = options(dir.path());
    options.first_segment_bytes = 1 << 20;
    options.segment_bytes = 1 << 20;
    options.block_bytes_max = 1 << 20;
    let store = Journal::open(options).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(11, claim.next);
    let spare = || names(dir.path(), "spare-");
    let mut commit_group = |bytes| {
        let records = vec![sample.rng.bytes(bytes)];
        let block = sample.block_of(records, true);
        sample.append(&store, &claim, block).expect("append");
        reports.wait_durable(sample.last()).expect("wait for durability");
        sample.blocks.last().map(|(pos, block)| (*pos, block.first)).expect("a block")
    };
    let (dead, _) = commit_group(600_000);
    wait_until("there is a spare", || !spare().is_empty()).expect("prepare spare");
    let last = [commit_group(600_000), commit_group(600_000)];
    for (pos, first) in last {
        store.put_snapshot(&claim, first, pos, &mut std::iter::empty()).expect("store snapshot");
    }
    store.release(&claim, &[dead]).expect("release blocks");
    // Maintenance tasks run in order, so the reclaimed segment must become the next spare.
    wait_until("the first segment is reclaimed", || !spare().is_empty()).expect("reclaim segment");
    let bytes = std::fs::read(dir.path().join(&spare()[0])).expect("the only spare");
    assert!(bytes.starts_with(b"FGSEG01\0"), "a dead segment");
    while commit_group(100_000).0.0 >> 32 < 5 {}
    wait_until("there is a spare again", || !spare().is_empty()).expect("prepare spare");
}

#[test]
fn a_directory_has_one_owner_and_any_number_of_readers() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Journal::open(options(dir.path())).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(4, claim.next);
    sample.append_many(&store, &claim, 50, 1000, true).expect("append");
    reports.wait_durable(sample.last()).expect("wait for durability");
    assert!(matches!(Journal::open(options(dir.path())), Err(StoreError::InUse { .. })));
    let reader = Journal::open_read_only(dir.path()).expect("opens for reading");
    sample.check(&reader, Pos(0), 0, 5000).expect("log matches the model");
    assert!(reader.claim(SHARD, Box::new(|_| {})).is_err());
    drop(reader);
    drop(store);
    Journal::open(options(dir.path())).expect("the lock is free again");
    assert!(Journal::open_read_only(dir.path().join("nothing")).is_err());
}

#[test]
fn a_second_claim_fences_the_first() {
    let files = SimFiles::new();
    let store = Journal::open_with(Arc::new(files), options("/sim")).expect("open");
    let old_reports = Reports::new();
    let old = store.claim(SHARD, old_reports.sink()).expect("claim journal");
    let mut sample = Sample::new(5, old.next);
    sample.append_many(&store, &old, 20, 500, true).expect("append");
    old_reports.wait_durable(sample.last()).expect("wait for durability");
    let reports = Reports::new();
    let new = store.claim(SHARD, reports.sink()).expect("claim journal");
    assert!(matches!(failure(&old_reports), StoreError::Fenced { current } if current == new.epoch));
    let block = sample.block(10, true);
    assert!(matches!(store.append(&old, block), Err(StoreError::Fenced { current }) if current == new.epoch));
    assert_eq!(new.next, Lsn(sample.last().0 + 1));
    sample.append_many(&store, &new, 20, 500, true).expect("append");
    reports.wait_durable(sample.last()).expect("wait for durability");
    sample.check(&store, Pos(0), 0, 5000).expect("log matches the model");
}

#[test]
fn fatal_error_reports_the_action_and_file() {
    type InjectFault = fn(&SimFiles);
    let cases: [(&str, InjectFault); 4] = [
        ("write to", |files| files.faults(|faults| faults.fail_write = true)),
        ("sync", |files| files.faults(|faults| faults.fail_sync = true)),
        ("rename into place", |files| files.faults(|faults| faults.fail_rename = true)),
        ("sync the directory of", |files| files.faults(|faults| faults.fail_sync_dir = true)),
    ];
    for (expected, fail) in cases {
        let files = SimFiles::new();
        let store = Journal::open_with(Arc::new(files.clone()), options("/sim")).expect("open");
        let reports = Reports::new();
        let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
        let mut sample = Sample::new(6, claim.next);
        sample.append_many(&store, &claim, 1, 10, true).expect("append");
        reports.wait_durable(sample.last()).expect("wait for durability");
        let durable = reports.durable();
        if expected.contains("directory") || expected.contains("rename") {
            // Directory syncs and renames only happen when a new segment is created.
            fail(&files);
            while sample.append_many(&store, &claim, 1, 2000, true).is_ok() {}
        } else {
            fail(&files);
            sample.append_many(&store, &claim, 1, 10, true).expect("append");
        }
        match failure(&reports) {
            StoreError::Fatal { action, path, detail } => {
                assert_eq!(action, expected);
                assert!(path.to_string_lossy().contains("seg-"), "{path:?}");
                assert!(detail.contains("errno 5"), "{detail}");
            }
            other => panic!("{other}"),
        }
        assert!(store.shutdown().is_err());
        let files = files.crash(Crash::Power(1));
        drop(store);
        let store = Journal::open_with(Arc::new(files), options("/sim")).expect("open");
        assert!(store.claim(SHARD, Box::new(|_| {})).expect("claim journal").next > durable);
    }
}

#[test]
fn shutdown_fails_on_a_full_disk() {
    let files = SimFiles::new();
    let store = Journal::open_with(Arc::new(files.clone()), options("/sim")).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    files.faults(|faults| (faults.full, faults.full_log) = (true, true));
    let mut sample = Sample::new(7, claim.next);
    sample.append_many(&store, &claim, 1, 100, true).expect("append");
    reports.wait("full", |all| matches!(all.last(), Some(Report::Full(_)))).expect("full");
    assert!(matches!(store.shutdown(), Err(StoreError::Full { .. })));
    assert!(store.append(&claim, sample.block(10, true)).is_err());
}

#[test]
fn interval_mode_reports_after_the_write_and_syncs_later() {
    let files = SimFiles::new();
    let mut options = options("/sim");
    options.sync = SyncMode::Interval(Duration::from_millis(20));
    let store = Journal::open_with(Arc::new(files.clone()), options.clone()).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(8, claim.next);
    sample.append_many(&store, &claim, 10, 100, true).expect("append");
    reports.wait_durable(sample.last()).expect("write failed");
    let metrics = store.metrics();
    wait_until("the interval sync runs", || metrics.syncs.load(Relaxed) >= 1).expect("sync");
    let files = files.crash(Crash::Power(0));
    drop(store);
    let store = Journal::open_with(Arc::new(files), options).expect("open");
    assert_eq!(store.claim(SHARD, Box::new(|_| {})).expect("claim journal").next.0, sample.last().0 + 1);
}

#[test]
fn blocks_awaiting_a_sync_are_group_committed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let blocked = dir.path().join("blocked");
    let mut options = options(dir.path().join("data"));
    options.first_segment_bytes = 1 << 20;
    options.segment_bytes = 1 << 20;
    options.faults = Faults { block_sync_while: Some(blocked.clone()), ..Faults::default() };
    let store = Journal::open(options).expect("open");
    let reports = Reports::new();
    let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
    let mut sample = Sample::new(9, claim.next);
    sample.append_many(&store, &claim, 1, 100, true).expect("append");
    reports.wait_durable(sample.last()).expect("wait for durability");
    let metrics = store.metrics();
    let syncs = metrics.syncs.load(Relaxed);
    let writes = metrics.writes.load(Relaxed);
    std::fs::write(&blocked, b"").expect("write");
    sample.append_many(&store, &claim, 1, 100, true).expect("append");
    wait_until("the first block is written", || metrics.writes.load(Relaxed) == writes + 1).expect("write");
    for _ in 0..60 {
        sample.append_many(&store, &claim, 1, 100, true).expect("append");
    }
    assert_eq!(store.usage(SHARD).blocks_in_flight, 61);
    assert_eq!(reports.all().len(), 1, "nothing is reported while the sync waits");
    std::fs::remove_file(&blocked).expect("remove");
    reports.wait_durable(sample.last()).expect("wait for durability");
    assert_eq!((metrics.syncs.load(Relaxed), metrics.writes.load(Relaxed)), (syncs + 2, writes + 2));
    assert_eq!(metrics.groups[5].load(Relaxed), 1, "one group of 60");
}

#[test]
fn snapshot_syncs_the_records_it_covers() {
    let files = SimFiles::new();
    let store = Journal::open_with(Arc::new(files.clone()), options("/sim")).expect("open");
    let claim = store.claim(SHARD, Box::new(|_| {})).expect("claim journal");
    let mut sample = Sample::new(10, claim.next);
    sample.append_many(&store, &claim, 5, 100, false).expect("append");
    let end = store.next_pos(SHARD, sample.blocks[4].0).expect("the last block");
    let part = Bytes::from_static(b"everything");
    let upto = Lsn(sample.last().0 + 1);
    store.put_snapshot(&claim, upto, end, &mut std::iter::once(part)).expect("store snapshot");
    let files = files.crash(Crash::Power(2));
    drop(store);
    let store = Journal::open_with(Arc::new(files), options("/sim")).expect("open");
    let claim = store.claim(SHARD, Box::new(|_| {})).expect("claim journal");
    assert_eq!(claim.next, upto);
    let snapshot = store.snapshot(SHARD).expect("read").expect("a snapshot");
    assert!(store.read(SHARD, snapshot.replay_from, 100).expect("read").is_empty());
    sample.append_many(&store, &claim, 1, 100, true).expect("append");
    store.shutdown().expect("shut down");
    sample.check(&store, snapshot.replay_from, 5, 100).expect("read from the replay position");
}

#[test]
fn leftovers_of_a_crash_are_removed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for name in ["spare-7.log", "snap-00000000000000000009.fgs.tmp", "seg-00000000000000000001.log.tmp"] {
        std::fs::write(dir.path().join(name), b"half").expect("write");
    }
    let store = Journal::open(options(dir.path())).expect("open");
    assert_eq!(names(dir.path(), "s"), [""; 0]);
    store.claim(SHARD, Box::new(|_| {})).expect("claim journal");
    store.shutdown().expect("shut down");
    assert_eq!(names(dir.path(), ""), ["LOCK", "MANIFEST"]);
}

#[test]
fn invalid_option_is_reported_with_its_value() {
    let mut options = options("/nowhere");
    options.segment_bytes = 100;
    let error = Journal::open_with(Arc::new(SimFiles::new()), options).err().expect("refused");
    assert!(error.to_string().contains("invalid segment_bytes 100"), "{error}");
}

#[test]
fn readers_of_a_large_body_share_one_buffer_until_the_last_drops_it() {
    let store = Journal::open_with(Arc::new(SimFiles::new()), options("/sim")).expect("open");
    let claim = store.claim(SHARD, Box::new(drop)).expect("claim journal");
    let stored = store.put_body(&claim, &Bytes::from_static(b"body")).expect("store body");
    let fetch = || store.fetch(SHARD, &[stored.at]).remove(0).expect("fetch body");
    let first = fetch();
    let second = fetch();
    assert_eq!(first.as_ptr(), second.as_ptr());
    let bytes_read = store.usage(SHARD).bytes_read;
    drop((first, second));
    assert_eq!(fetch(), "body");
    assert_eq!(store.usage(SHARD).bytes_read, 2 * bytes_read);
}
