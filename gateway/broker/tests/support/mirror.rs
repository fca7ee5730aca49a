//! Crash injection for a journal on simulated files, checked against an in-memory copy of the log.

#![allow(dead_code, unreachable_pub, missing_docs)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use framegate_broker::{Fingerprints, fingerprint, unreadable};
use framegate_storage::{
    Block, Caps, Claim, Lsn, Pos, Report, ReportFn, ShardId, ShardStore, Snapshot, StoreError, StoreProxy,
    StoredBlock,
};
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Journal, Options, damage};

/// Returns options with small segments, so that many are created and deleted.
pub fn options() -> Options {
    let mut options = Options::new(PathBuf::from("/sim"));
    options.segment_bytes = 32 << 10;
    options.first_segment_bytes = 32 << 10;
    options.block_bytes_max = 1 << 20;
    // Only the script's longest bodies become blobs.
    options.body_bytes_min = 248;
    options.idle_mark = None;
    options
}

/// Bodies are verified once per this many crashes.
const BODY_CHECK_INTERVAL: u64 = 16;

type Blocks = Arc<Mutex<Vec<StoredBlock>>>;

/// The appended blocks and how far they were reported durable.
#[derive(Default)]
pub struct History {
    blocks: Blocks,
    /// The last LSN of each block that requested a sync.
    sync_requests: Mutex<Vec<u64>>,
    /// The highest LSN reported as durable.
    durable: AtomicU64,
    replayed: Mutex<Replayed>,
}

/// The state hash at each block boundary replayed so far.
#[derive(Default)]
struct Replayed {
    fingerprints: Fingerprints,
    blocks: usize,
    hashes: BTreeMap<Lsn, u64>,
}

impl History {
    /// Returns the last LSN that must survive. A kill preserves everything reported as durable; a power
    /// failure preserves only what was synced.
    fn guaranteed_lsn(&self, power_failure: bool) -> u64 {
        let durable = self.durable.load(Ordering::Acquire);
        let sync_requests = self.sync_requests.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = sync_requests.iter().rev().find(|last| **last <= durable).copied();
        if power_failure { newest.unwrap_or(0) } else { durable }
    }

    /// Returns the state hash after replaying the records below `next`.
    fn expected_hash(&self, next: Lsn) -> u64 {
        let mut replayed = self.replayed.lock().unwrap_or_else(PoisonError::into_inner);
        let new: Vec<StoredBlock> = {
            let blocks = self.blocks.lock().unwrap_or_else(PoisonError::into_inner);
            blocks[replayed.blocks..].iter().take_while(|block| block.first < next).cloned().collect()
        };
        let Replayed { fingerprints, blocks, hashes } = &mut *replayed;
        if hashes.is_empty() {
            hashes.insert(Lsn(1), fingerprints.hash());
        }
        for block in new {
            let pos = block.pos;
            let end = Lsn(block.first.0 + u64::from(block.count));
            fingerprints.advance(&BlockList(vec![block]), pos).expect("replay failed");
            hashes.insert(end, fingerprints.hash());
            *blocks += 1;
        }
        hashes.get(&next).copied().expect("log should end at a block boundary")
    }
}

/// Crashes a copy of the files after each change and verifies recovery.
pub struct CrashInjector {
    files: SimFiles,
    /// A crash is injected once per this many file changes.
    stride: u64,
    changes: AtomicU64,
    crashes: AtomicU64,
    /// The number of block boundaries already tested.
    boundaries_tested: Mutex<usize>,
    mid_write_crashes: AtomicU64,
    history: OnceLock<Arc<History>>,
}

impl CrashInjector {
    pub fn new(files: SimFiles, stride: u64) -> Self {
        let changes = AtomicU64::new(0);
        let crashes = AtomicU64::new(0);
        let mid_write_crashes = AtomicU64::new(0);
        Self {
            files,
            stride,
            changes,
            crashes,
            boundaries_tested: Mutex::new(0),
            mid_write_crashes,
            history: OnceLock::new(),
        }
    }

    /// Returns the number of crashes injected inside multi-block writes.
    pub fn mid_write_crashes(&self) -> u64 {
        self.mid_write_crashes.load(Ordering::Relaxed)
    }

    /// Returns the number of file changes and the number of crashes.
    pub fn counts(&self) -> (u64, u64) {
        (self.changes.load(Ordering::Relaxed), self.crashes.load(Ordering::Relaxed))
    }

    /// Counts a file change. On every `stride`-th change, crashes a copy of the files and verifies recovery.
    /// Three of four crashes are power failures, and the fourth kills the process.
    pub fn on_change(&self) {
        let change = self.changes.fetch_add(1, Ordering::Relaxed);
        let Some(history) = self.history.get().filter(|_| change.is_multiple_of(self.stride)) else { return };
        let power_failure = !(change / self.stride).is_multiple_of(4);
        self.crash_mid_write(history);
        let guaranteed_lsn = history.guaranteed_lsn(power_failure);
        let image = self.files.copy();
        let crash = if power_failure { Crash::Power(change) } else { Crash::Process };
        let crashed = image.crash(crash);
        let journal = Journal::open_with(Arc::new(crashed), options()).expect("open failed after a crash");
        let claim = journal.claim(ShardId(0), Box::new(|_| {})).expect("recovery failed after a crash");
        assert!(
            claim.next.0 > guaranteed_lsn,
            "LSN {guaranteed_lsn} was reported durable, but the next LSN is {}",
            claim.next
        );
        let recovered = fingerprint(&journal).expect("replay failed after a crash");
        assert_eq!(
            recovered,
            history.expected_hash(claim.next),
            "change {change}, {crash:?}, next {}",
            claim.next
        );
        if self.crashes.fetch_add(1, Ordering::Relaxed).is_multiple_of(BODY_CHECK_INTERVAL) {
            assert_eq!(
                unreadable(&journal).expect("replay failed"),
                0,
                "change {change}: message body is missing"
            );
        }
    }

    /// Crashes after each block of a write except the last, which the regular crash covers. The writing
    /// thread is blocked in this call, so none of the blocks is synced yet.
    fn crash_mid_write(&self, history: &History) {
        let mut boundaries_tested = self.boundaries_tested.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = self.files.paths().into_iter().filter(|p| p.to_string_lossy().contains("seg-")).max();
        let Some((path, bytes)) = newest.and_then(|path| self.files.bytes(&path).map(|bytes| (path, bytes)))
        else {
            return;
        };
        let new: Vec<(Pos, u64)> = {
            let blocks = history.blocks.lock().unwrap_or_else(PoisonError::into_inner);
            blocks[*boundaries_tested..].iter().map(|b| (b.pos, b.first.0 + u64::from(b.count))).collect()
        };
        let offset_of = |pos: Pos| damage::locate(&bytes, pos).map(|location| location.offset);
        let segment = |pos: Pos| pos.0 >> 32;
        for pair in new.windows(2) {
            let (current, next_lsn) = pair[0];
            let (following, _) = pair[1];
            let (Some(_), Some(end_offset)) = (offset_of(current), offset_of(following)) else {
                // The last block of a segment ends with its file.
                if segment(following) == segment(current) && offset_of(current).is_some() {
                    return;
                }
                *boundaries_tested += 1;
                continue;
            };
            *boundaries_tested += 1;
            let image = self.files.copy();
            let mut torn = bytes.clone();
            torn[end_offset..].fill(0);
            image.set_bytes(&path, torn);
            let journal =
                Journal::open_with(Arc::new(image.crash(Crash::Process)), options()).expect("open failed");
            let claim =
                journal.claim(ShardId(0), Box::new(|_| {})).expect("recovery failed after a partial write");
            assert_eq!(claim.next, Lsn(next_lsn), "the log should end after this block");
            assert_eq!(
                fingerprint(&journal).expect("replay failed"),
                history.expected_hash(claim.next),
                "state mismatch at LSN {}",
                claim.next
            );
            self.mid_write_crashes.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A store that forwards to the journal and keeps a copy of every block.
pub struct Mirror {
    journal: Arc<Journal>,
    history: Arc<History>,
}

impl Mirror {
    pub fn new(journal: Journal, injector: Arc<CrashInjector>) -> Self {
        let history = Arc::new(History::default());
        let _ = injector.history.set(Arc::clone(&history));
        Self { journal: Arc::new(journal), history }
    }

    /// Returns the number of records appended.
    pub fn records(&self) -> u64 {
        let blocks = self.history.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        blocks.last().map_or(0, |block| block.first.0 + u64::from(block.count) - 1)
    }

    /// Returns the position of the newest block.
    pub fn last_block(&self) -> Pos {
        let blocks = self.history.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        blocks.last().expect("at least one block").pos
    }

    /// Returns the state hash after replaying the records below `next`.
    pub fn expected_hash(&self, next: Lsn) -> u64 {
        self.history.expected_hash(next)
    }
}

impl StoreProxy for Mirror {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::clone(&self.journal) as Arc<dyn ShardStore>)
    }
    fn name(&self) -> &'static str {
        "mirror"
    }
    fn caps(&self) -> Caps {
        self.journal.caps()
    }
    fn claim(&self, shard: ShardId, mut report: ReportFn) -> Result<Claim, StoreError> {
        let history = Arc::clone(&self.history);
        let record_durable = move |event: Report| {
            if let Report::Durable { upto } = &event {
                history.durable.store(upto.0, Ordering::Release);
            }
            report(event);
        };
        self.journal.claim(shard, Box::new(record_durable))
    }
    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError> {
        // Hold the lock across the append, so that any block visible in a file is also in the list.
        let mut blocks = self.history.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        let mut stored = StoredBlock {
            pos: Pos(0),
            epoch: claim.epoch,
            first: block.first,
            count: block.count,
            time_ms: block.time_ms,
            flags: block.flags,
            records: Bytes::from(block.records.concat()),
        };
        let sync = block.sync;
        let last = block.last();
        stored.pos = self.journal.append(claim, block)?;
        if sync {
            self.history.sync_requests.lock().unwrap_or_else(PoisonError::into_inner).push(last.0);
        }
        let pos = stored.pos;
        blocks.push(stored);
        Ok(pos)
    }
}

/// A read-only store of in-memory blocks, without snapshots.
struct BlockList(Vec<StoredBlock>);

impl StoreProxy for BlockList {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Err(StoreError::Io { action: "change", path: "list".into(), detail: "read-only store".to_owned() })
    }
    fn name(&self) -> &'static str {
        "list"
    }
    fn caps(&self) -> Caps {
        Caps { block_bytes_max: 0, body_bytes_min: usize::MAX, pipelining: 1, shared: false, durable: false }
    }
    fn read(&self, _shard: ShardId, from: Pos, _bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError> {
        Ok(self.0.iter().filter(|block| block.pos >= from).cloned().collect())
    }
    fn next_pos(&self, _shard: ShardId, pos: Pos) -> Result<Pos, StoreError> {
        Ok(Pos(pos.0 + 1))
    }
    fn snapshot(&self, _shard: ShardId) -> Result<Option<Snapshot>, StoreError> {
        Ok(None)
    }
    fn shutdown(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
