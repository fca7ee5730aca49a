//! Segment recycling: stale data after the tail, concurrent readers and the size of the pool.
//!
//! A batch is the on-disk form of one block. A recycled segment is overwritten in place, so stale batches
//! from its previous use follow the end of the log.

#[path = "support/interrupted.rs"]
mod interrupted;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use framegate_storage::conformance::{Reports, Sample, wait_until};
use framegate_storage::{BodyRef, Claim, Pos, Report, ShardId, ShardStore, StoreError};
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Files, Journal, Options, damage, repair_with};
use interrupted::Interrupted;

const SHARD: ShardId = ShardId(0);
const PAGE_BYTES: usize = 4096;
const BATCH_HEADER_BYTES: usize = 52;
/// A segment must be recycled within this many blocks.
const BLOCKS_MAX: usize = 10_000;

fn options(segment_bytes: u64) -> Options {
    let mut options = Options::new("/sim");
    options.first_segment_bytes = segment_bytes;
    options.segment_bytes = segment_bytes;
    options.idle_mark = None;
    options
}

fn claim(files: &SimFiles, options: Options) -> Result<(Journal, Claim), StoreError> {
    let store = Journal::open_with(Arc::new(files.clone()), options)?;
    let claim = store.claim(SHARD, Box::new(|_| {}))?;
    Ok((store, claim))
}

/// A running journal that keeps only the log after its second-newest snapshot, as a broker does.
struct Fixture {
    files: SimFiles,
    store: Arc<Journal>,
    claim: Claim,
    reports: Reports,
    sample: Sample,
    /// The replay position of the newest snapshot. The next snapshot trims the log up to it.
    last_snapshot: Option<Pos>,
}

impl Fixture {
    fn new(files: &SimFiles, store: Arc<Journal>) -> Self {
        let reports = Reports::new();
        let claim = store.claim(SHARD, reports.sink()).expect("claim journal");
        let sample = Sample::new(1, claim.next);
        Self { files: files.clone(), store, claim, reports, sample, last_snapshot: None }
    }

    fn with_segment_size(segment_bytes: u64) -> Self {
        let files = SimFiles::new();
        let store = Journal::open_with(Arc::new(files.clone()), options(segment_bytes)).expect("open");
        Self::new(&files, Arc::new(store))
    }

    /// Appends a block of `bytes` bytes and waits until it is durable.
    fn append(&mut self, bytes: usize) -> Pos {
        let records = vec![self.sample.rng.bytes(bytes)];
        let block = self.sample.block_of(records, true);
        let pos = self.sample.append(&*self.store, &self.claim, block).expect("append");
        self.reports.wait_durable(self.sample.last()).expect("wait for durability");
        pos
    }

    fn append_many(&mut self, count: usize, bytes: usize) {
        for _ in 0..count {
            self.append(bytes);
        }
    }

    /// Takes a snapshot before the newest block and trims up to the previous snapshot.
    fn snapshot(&mut self) {
        let (pos, block) = self.sample.blocks.last().expect("at least one block");
        self.store.put_snapshot(&self.claim, block.first, *pos, &mut std::iter::empty()).expect("a snapshot");
        if let Some(previous) = self.last_snapshot.replace(*pos) {
            self.store.trim(&self.claim, previous).expect("trim log");
        }
    }

    fn recycled(&self) -> u64 {
        self.store.metrics().segments_recycled.load(Relaxed)
    }

    /// Appends until a segment is recycled, and returns its path.
    fn recycle(&mut self) -> PathBuf {
        for round in 0..BLOCKS_MAX {
            let before = self.recycled();
            self.append(900);
            if self.recycled() > before {
                return self.paths("seg-").pop().expect("a segment");
            }
            if round % 120 == 119 {
                self.snapshot();
            }
        }
        panic!("no segment was recycled");
    }

    fn paths(&self, prefix: &str) -> Vec<PathBuf> {
        let matches = |path: &PathBuf| path.to_string_lossy().contains(prefix);
        self.files.paths().into_iter().filter(matches).collect()
    }

    fn bytes(&self, path: &Path) -> Vec<u8> {
        self.files.bytes(path).expect("a file")
    }

    /// Returns a crashed copy of the files in which `path` contains `bytes`.
    fn killed_with(&self, path: &Path, bytes: &[u8]) -> SimFiles {
        let files = self.files.copy();
        files.set_bytes(path, bytes.to_vec());
        files.crash(Crash::Process)
    }
}

#[test]
fn torn_tail_over_stale_batches_is_truncated() {
    let mut fixture = Fixture::with_segment_size(32 << 10);
    let path = fixture.recycle();
    let intact = fixture.append(900);
    let old = fixture.bytes(&path);
    let torn = fixture.append(6000);
    let new = fixture.bytes(&path);
    let location = damage::locate(&new, torn).expect("locate block");
    let start = location.offset;
    let end = location.offset + location.len;
    assert!(old[end - 100..end].iter().any(|byte| *byte != 0), "expected stale data");

    let check = |bytes: &[u8], case: &str| {
        let (store, claim) = claim(&fixture.killed_with(&path, bytes), options(32 << 10)).expect(case);
        let (_, last) = fixture.sample.blocks.last().expect("just appended");
        let is_complete = bytes[start..end] == new[start..end];
        let next = if is_complete { last.last().0 + 1 } else { last.first.0 };
        assert_eq!(claim.next.0, next, "{case}");
        let actual = store.read(SHARD, intact, 1 << 20).expect("read");
        assert_eq!(actual.len(), 1 + usize::from(is_complete), "{case}");
    };
    for at in (start..start + 60).chain((start + 60..end).step_by(37)).chain([end - 1, end]) {
        check(&[&new[..at], &old[at..]].concat(), &format!("torn at byte {at} of {start} to {end}"));
    }
    // Pages can reach the disk in any order.
    let pages: Vec<usize> = (start / PAGE_BYTES..=end / PAGE_BYTES).collect();
    for written in 0..1 << pages.len() {
        let mut bytes = old.clone();
        for (_, page) in pages.iter().enumerate().filter(|(index, _)| written >> index & 1 == 1) {
            let range = page * PAGE_BYTES..(page + 1) * PAGE_BYTES;
            bytes[range.clone()].copy_from_slice(&new[range]);
        }
        check(&bytes, &format!("pages {written:b} of {pages:?}"));
    }
}

#[test]
fn block_may_end_at_any_page_offset_before_stale_batches() {
    let mut fixture = Fixture::with_segment_size(32 << 10);
    fixture.recycle();
    for left in 0..8 {
        let path = fixture.recycle();
        let last = fixture.append(100);
        let location = damage::locate(&fixture.bytes(&path), last).expect("locate block");
        let from = location.offset + location.len;
        // End the next block `left` bytes before a page boundary.
        fixture.append(2 * PAGE_BYTES - from % PAGE_BYTES - BATCH_HEADER_BYTES - left);
        let bytes = fixture.bytes(&path);
        let check = |fixture: &Fixture| {
            let killed = || fixture.killed_with(&path, &bytes);
            let repaired = repair_with(&killed(), Path::new("/sim"), Path::new("/new"), &|_, _| None);
            assert_eq!(repaired.expect("copy").lost, [], "{left} bytes left");
            let (_, claim) = claim(&killed(), options(32 << 10)).expect("open");
            assert_eq!(claim.next.0, fixture.sample.last().0 + 1, "{left} bytes left");
        };
        check(&fixture);
        // Start the next segment, and crash before this one is sealed.
        fixture.append(30_000);
        assert_ne!(fixture.paths("seg-").pop().as_ref(), Some(&path));
        check(&fixture);
    }
}

#[test]
fn bit_flip_before_stale_batches_is_detected_and_repaired() {
    let mut fixture = Fixture::with_segment_size(32 << 10);
    let path = fixture.recycle();
    let damaged = fixture.append(900);
    let last = fixture.append(900);
    let flipped = |pos| {
        let mut bytes = fixture.bytes(&path);
        let location = damage::locate(&bytes, pos).expect("locate block");
        bytes[location.offset + location.len / 2] ^= 1;
        (fixture.killed_with(&path, &bytes), location)
    };
    let (files, location) = flipped(damaged);
    match claim(&files, options(32 << 10)) {
        Err(StoreError::Corrupt { file, offset, .. }) => {
            assert_eq!((file, offset), (path.clone(), location.offset as u64));
        }
        other => panic!("expected corruption, got {:?}", other.map(|(_, claim)| claim)),
    }
    let filler = |_, len| Some(vec![0; len]);
    let repaired = repair_with(&files.crash(Crash::Process), Path::new("/sim"), Path::new("/new"), &filler);
    let lost = repaired.expect("repair").lost;
    let ranges: Vec<(u64, u64)> = lost.iter().map(|lost| (lost.from, lost.to)).collect();
    assert_eq!(ranges, [(location.offset as u64, (location.offset + location.len) as u64)]);
    // No later batch proves that the last one was synced, so it counts as a torn tail.
    let (files, _) = flipped(last);
    let (_, claim) = claim(&files, options(32 << 10)).expect("open");
    assert_eq!(claim.next, fixture.sample.blocks.last().expect("not empty").1.first);
}

#[test]
fn repair_after_a_crash_does_not_report_reclaimed_segments() {
    let files = SimFiles::new();
    let crashes = Arc::new(Mutex::new(Vec::new()));
    let source = files.clone();
    let copies = Arc::clone(&crashes);
    let observed = files.observed(Arc::new(move || copies.lock().expect("lock").push(source.copy())));
    let store = Journal::open_with(Arc::new(observed), options(8 << 10)).expect("open");
    let mut fixture = Fixture::new(&files, Arc::new(store));
    fixture.append_many(30, 900);
    fixture.snapshot();
    fixture.append(900);
    let oldest = fixture.paths("seg-").remove(0);
    fixture.snapshot();
    let is_reclaimed = |files: &SimFiles| files.bytes(&oldest).is_none() && files.paths().len() > 4;
    wait_until("a segment is reclaimed", || crashes.lock().expect("lock").last().is_some_and(is_reclaimed))
        .expect("reclaimed");
    drop(fixture);
    let crashes = std::mem::take(&mut *crashes.lock().expect("lock"));
    for (point, files) in crashes.iter().enumerate().filter(|(_, files)| is_reclaimed(files)) {
        let killed = files.crash(Crash::Process);
        let repaired = repair_with(&killed, Path::new("/sim"), Path::new("/new"), &|_, _| None);
        assert_eq!(repaired.expect("copy").lost, [], "crash point {point}");
    }
}

#[test]
fn reader_of_a_recycled_segment_never_sees_new_data() {
    const LEN: u32 = 100_000;
    type Read = fn(&Journal, Pos) -> Result<Bytes, StoreError>;
    fn fetch(store: &Journal, block: Pos, len: u32) -> Result<Bytes, StoreError> {
        store.fetch(SHARD, &[BodyRef { block, offset: 0, len }]).remove(0)
    }
    let reads: [(&str, Read); 3] = [
        ("a whole block", |store, pos| fetch(store, pos, LEN)),
        ("part of a block whose checksum was already verified", |store, pos| fetch(store, pos, 100)),
        ("the log", |store, pos| Ok(store.read(SHARD, pos, 1)?.remove(0).records)),
    ];
    for same_process in [true, false] {
        for (case, read) in reads {
            let files = SimFiles::new();
            let interrupted = Arc::new(Interrupted::new(files.clone()));
            let open = || Journal::open_with(Arc::clone(&interrupted) as Arc<dyn Files>, options(256 << 10));
            let mut fixture = Fixture::new(&files, Arc::new(open().expect("open")));
            let pos = fixture.append(LEN as usize);
            let expected = fixture.sample.blocks[0].1.records.concat();
            let open_reader = || {
                Journal::open_read_only_with(Arc::clone(&interrupted) as Arc<dyn Files>, options(256 << 10))
            };
            let reader = if same_process {
                Arc::clone(&fixture.store)
            } else {
                Arc::new(open_reader().expect("open"))
            };
            assert_eq!(fetch(&reader, pos, LEN).expect("fetch block"), expected, "{case}");
            let fixture = Arc::new(Mutex::new(fixture));
            interrupted.on_read_of(expected[..100].to_vec(), move || {
                let mut fixture = fixture.lock().expect("lock");
                fixture.append_many(12, 90_000);
                fixture.snapshot();
            });
            let actual = read(&reader, pos);
            assert!(interrupted.is_done(), "{case}: the segment was recycled while it was read");
            assert!(
                matches!(actual, Err(StoreError::NotFound { pos: missing }) if missing == pos),
                "{case}: {actual:?}"
            );
        }
    }
}

#[test]
fn dead_segments_are_pooled_only_while_the_log_grows() {
    let mut fixture = Fixture::with_segment_size(8 << 10);
    for _ in 0..3 {
        fixture.append_many(60, 900);
        fixture.snapshot();
    }
    wait_until("dead segments are pooled", || fixture.paths("spare-").len() > 3).expect("pool fills");
    for _ in 0..2 {
        fixture.append(10);
        fixture.snapshot();
    }
    wait_until("the log is drained", || {
        fixture.paths("spare-").len() == 1 && fixture.store.usage(SHARD).disk_bytes < 3 * (8 << 10)
    })
    .expect("reclaimed");
}

#[test]
fn pooled_segments_are_deleted_on_a_full_disk() {
    let mut fixture = Fixture::with_segment_size(8 << 10);
    for _ in 0..3 {
        fixture.append_many(60, 900);
        fixture.snapshot();
    }
    wait_until("dead segments are pooled", || fixture.paths("spare-").len() > 3).expect("pool fills");
    fixture.files.faults(|faults| (faults.full, faults.full_log) = (true, true));
    fixture.sample.append_many(&*fixture.store, &fixture.claim, 1, 100, true).expect("append");
    fixture.reports.wait("full", |all| matches!(all.last(), Some(Report::Full(_)))).expect("full");
    wait_until("dead segments are reclaimed", || fixture.paths("spare-").len() <= 1).expect("reclaimed");
    fixture.files.faults(|faults| (faults.full, faults.full_log) = (false, false));
    fixture.reports.wait_durable(fixture.sample.last()).expect("wait for durability");
}

#[test]
fn spare_is_reused_after_a_full_disk() {
    let mut fixture = Fixture::with_segment_size(8 << 10);
    // Each block of this size needs a new segment.
    fixture.append(5000);
    wait_until("a spare is ready", || fixture.store.usage(SHARD).disk_bytes >= 2 * (8 << 10)).expect("ready");
    let unprepared = fixture.store.metrics().segments_unprepared.load(Relaxed);
    fixture.files.faults(|faults| (faults.full, faults.full_log) = (true, true));
    let block = fixture.sample.block_of(vec![Bytes::from(vec![1; 5000])], true);
    fixture.sample.append(&*fixture.store, &fixture.claim, block).expect("append");
    fixture.reports.wait("full", |all| matches!(all.last(), Some(Report::Full(_)))).expect("full");
    fixture.files.faults(|faults| (faults.full, faults.full_log) = (false, false));
    fixture.reports.wait_durable(fixture.sample.last()).expect("wait for durability");
    assert_eq!(
        fixture.store.metrics().segments_unprepared.load(Relaxed),
        unprepared,
        "the spare should be reused"
    );
}
