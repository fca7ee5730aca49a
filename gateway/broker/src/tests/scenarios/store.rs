//! Test stores whose durability reports are withheld until the test releases them.

#[path = "../../../../../tests/cluster/nats.rs"]
mod nats;

use std::collections::VecDeque;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use framegate_storage::{
    Block, Caps, Claim, Lsn, Pos, Report, ReportFn, ShardId, ShardStore, StoreError, StoreProxy,
};
use framegate_storage_jetstream::JetStreamStore;
use framegate_storage_journal::sim::{Crash, SimFiles};
use framegate_storage_journal::{Journal, Options};
use framegate_storage_memory::MemoryStore;

use self::nats::Nats;

/// A shared handle to a paused memory store, or to a journal on simulated files.
#[derive(Clone)]
pub(crate) enum Store {
    Memory(MemoryStore),
    Files(FileStore),
}

impl From<&MemoryStore> for Store {
    fn from(store: &MemoryStore) -> Self {
        Self::Memory(store.clone())
    }
}

impl From<&Self> for Store {
    fn from(store: &Self) -> Self {
        store.clone()
    }
}

impl Deref for Store {
    type Target = dyn ShardStore;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Memory(store) => store,
            Self::Files(store) => store,
        }
    }
}

impl Store {
    /// Returns a journal, or a stream on a real NATS server if `FRAMEGATE_TEST_STORE` selects that.
    pub(crate) fn files() -> Self {
        Self::Files(FileStore {
            nats: nats::is_selected().then(|| Arc::new(Nats::single())),
            ..FileStore::default()
        })
    }

    /// Returns a journal that claims to be shared, so that each start on it is a takeover.
    pub(crate) fn shared_files() -> Self {
        Self::Files(FileStore { is_shared: true, ..FileStore::default() })
    }

    /// Returns the store as the trait object that a shard takes.
    pub(crate) fn shared(&self) -> Arc<dyn ShardStore> {
        match self {
            Self::Memory(store) => Arc::new(store.clone()),
            Self::Files(store) => Arc::new(store.clone()),
        }
    }

    /// Returns the name and contents of every file.
    pub(crate) fn image(&self) -> Vec<(String, Vec<u8>)> {
        let Self::Files(store) = self else { return Vec::new() };
        let files = lock(&store.files);
        let read_file = |path: PathBuf| {
            let name = path.file_name().expect("path has no file name").to_string_lossy().into_owned();
            Some((name, files.bytes(&path)?))
        };
        files.paths().into_iter().filter_map(read_file).collect()
    }

    /// Reports up to `blocks` blocks as durable and returns how many were reported.
    pub(crate) fn release(&self, blocks: usize) -> usize {
        match self {
            Self::Memory(store) => store.release(blocks),
            Self::Files(store) => store.release_reports(blocks),
        }
    }

    /// Returns the number of unreported blocks.
    pub(crate) fn waiting(&self) -> usize {
        match self {
            Self::Memory(store) => store.waiting(),
            Self::Files(store) => lock(&store.pending).blocks.len(),
        }
    }

    /// Returns the number of syncs so far and the last LSN that survives a power failure.
    ///
    /// `reported` is the last LSN reported as durable, which may be written but not yet synced. The second
    /// argument is the previous result of this method.
    pub(crate) fn synced(&self, reported: u64, (sync_count, synced_lsn): (u64, u64)) -> (u64, u64) {
        match self {
            Self::Memory(store) => match store.usage(ShardId(0)).syncs {
                syncs if syncs == sync_count => (sync_count, synced_lsn),
                syncs => (syncs, reported),
            },
            Self::Files(store) => (0, synced_lsn.max(lock(&store.pending).synced)),
        }
    }

    /// Simulates a power failure, which can lose the blocks that were not synced.
    pub(crate) fn cut_unsynced(&self) {
        match self {
            Self::Memory(store) => store.cut_unsynced(),
            Self::Files(store) => store.crash(true),
        }
    }

    /// Simulates a process kill, which loses only the blocks that were not written.
    pub(crate) fn cut_unwritten(&self) {
        match self {
            Self::Memory(store) => store.cut_unwritten(),
            Self::Files(store) => store.crash(false),
        }
    }

    pub(crate) fn fail_next_sync(&self) {
        match self {
            Self::Memory(store) => store.fail_next_sync(),
            Self::Files(_) => unreachable!("only the memory store can fail a sync"),
        }
    }
}

struct UnreportedBlock {
    last_lsn: u64,
    /// Whether the block requested a sync.
    sync: bool,
}

/// Withheld durability reports.
#[derive(Default)]
struct PendingReports {
    blocks: VecDeque<UnreportedBlock>,
    /// The highest LSN that the journal has reported as durable, whether or not the report was released.
    durable_lsn: u64,
    /// The last LSN of the newest released block that requested a sync.
    synced: u64,
    /// The shard's callback, which receives the released reports.
    report: Option<ReportFn>,
    /// The number of crashes so far, which seeds the next simulated power failure.
    crashes: u64,
}

/// A journal on simulated files, or a JetStream store if `nats` is set.
#[derive(Clone, Default)]
pub(crate) struct FileStore {
    files: Arc<Mutex<SimFiles>>,
    journal: Arc<Mutex<Option<Arc<dyn ShardStore>>>>,
    nats: Option<Arc<Nats>>,
    is_shared: bool,
    /// A quota that is reported, but not enforced.
    pub(crate) capacity: Arc<Mutex<Option<u64>>>,
    pending: Arc<Mutex<PendingReports>>,
    durable_changed: Arc<Condvar>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns options with small segments, so that many are created and deleted.
fn options() -> Options {
    let mut options = Options::new(PathBuf::from("/sim"));
    options.segment_bytes = 32 << 10;
    options.first_segment_bytes = 16 << 10;
    options.block_bytes_max = 1 << 20;
    options.idle_mark = None;
    options
}

impl FileStore {
    fn open(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        let Some(nats) = &self.nats else {
            let files = lock(&self.files).clone();
            return Ok(Arc::new(Journal::open_with(Arc::new(files), options())?));
        };
        let mut options = nats.options();
        options.extent_bytes = 4 << 10;
        Ok(Arc::new(JetStreamStore::open(options)?))
    }

    fn current_journal(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        let crashed = || StoreError::Io { action: "use", path: "/sim".into(), detail: "crashed".to_owned() };
        lock(&self.journal).clone().ok_or_else(crashed)
    }

    /// Waits until the journal has written up to `blocks` pending blocks, then reports them as durable and
    /// returns their number.
    fn release_reports(&self, blocks: usize) -> usize {
        let mut pending = lock(&self.pending);
        let count = blocks.min(pending.blocks.len());
        let Some(last) = count.checked_sub(1).map(|index| pending.blocks[index].last_lsn) else { return 0 };
        while pending.durable_lsn < last {
            pending = self.durable_changed.wait(pending).unwrap_or_else(PoisonError::into_inner);
        }
        for UnreportedBlock { last_lsn, sync } in pending.blocks.drain(..count).collect::<Vec<_>>() {
            if sync {
                pending.synced = last_lsn;
            }
        }
        if let Some(report) = &mut pending.report {
            report(Report::Durable { upto: Lsn(last) });
        }
        count
    }

    /// Simulates a kill or a power failure. The journal's threads lose access to the files immediately.
    fn crash(&self, power_failure: bool) {
        let mut pending = lock(&self.pending);
        pending.report = None;
        pending.crashes += 1;
        let crash = if power_failure { Crash::Power(pending.crashes) } else { Crash::Process };
        drop(pending);
        let mut files = lock(&self.files);
        *files = files.crash(crash);
        drop(files);
        let journal = lock(&self.journal).take();
        drop(journal);
    }
}

impl StoreProxy for FileStore {
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError> {
        self.current_journal()
    }
    fn name(&self) -> &'static str {
        "files"
    }
    fn capacity_bytes(&self, _shard: ShardId) -> Option<u64> {
        *lock(&self.capacity)
    }
    fn caps(&self) -> Caps {
        Caps {
            block_bytes_max: 1 << 20,
            body_bytes_min: options().body_bytes_min,
            pipelining: 64,
            shared: self.is_shared,
            durable: true,
        }
    }
    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError> {
        if let Some(journal) = lock(&self.journal).take() {
            journal.shutdown()?;
            // Simulate a process exit, which cuts off any remaining readers.
            let mut files = lock(&self.files);
            *files = files.crash(Crash::Process);
        }
        let journal = self.open()?;
        let crashes = lock(&self.pending).crashes;
        *lock(&self.pending) = PendingReports { report: Some(report), crashes, ..PendingReports::default() };
        let pending = Arc::clone(&self.pending);
        let durable_changed = Arc::clone(&self.durable_changed);
        let claim = journal.claim(
            shard,
            Box::new(move |report| {
                if let Report::Durable { upto } = report {
                    let mut pending = lock(&pending);
                    pending.durable_lsn = pending.durable_lsn.max(upto.0);
                    durable_changed.notify_all();
                }
            }),
        )?;
        *lock(&self.journal) = Some(journal);
        Ok(claim)
    }
    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError> {
        let entry = UnreportedBlock { last_lsn: block.last().0, sync: block.sync };
        let pos = self.current_journal()?.append(claim, block)?;
        lock(&self.pending).blocks.push_back(entry);
        Ok(pos)
    }
}
