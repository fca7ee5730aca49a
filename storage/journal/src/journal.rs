//! `Journal`, the durable implementation of `ShardStore`.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use framegate_storage::{
    Block, BodyRef, BodyStatus, Caps, Claim, Epoch, Extent, Generation, LogStatus, Lsn, Pos, ReportFn,
    ShardId, ShardStore, Snapshot, StoreError, StoredBlock, StoredBody, Usage,
};

use crate::bodies::{self, Bodies};
use crate::claim::Owner;
use crate::discarded::Discarded;
use crate::fetch::fetch;
use crate::files::{DiskFiles, Files};
use crate::integrity;
use crate::maintenance::Maintenance;
use crate::manifest::{Manifest, io_error};
use crate::metrics::JournalMetrics;
use crate::migration;
use crate::names;
use crate::options::Options;
use crate::read::{next_pos, read};
use crate::recovery::scan;
use crate::segments::{Segment, Segments, lock};
use crate::shared::Shared;
use crate::snapshots::Snapshots;
use crate::state::{State, Stop};

const SHARD: ShardId = ShardId(0);

/// A durable log for one shard, stored in one directory.
///
/// The directory is locked until the journal is closed or dropped. Dropping it without `shutdown` discards unwritten
/// blocks, but never a block that was reported as durable.
///
/// # Examples
///
/// ```
/// use framegate_storage::{Lsn, ShardId, ShardStore};
/// use framegate_storage_journal::{Journal, Options};
///
/// let dir = tempfile::tempdir()?;
/// let journal = Journal::open(Options::new(dir.path()))?;
/// let claim = journal.claim(ShardId(0), Box::new(|report| println!("{report:?}")))?;
/// assert_eq!(claim.next, Lsn(1));
/// journal.shutdown()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Journal {
    shared: Arc<Shared>,
    owner: Mutex<Owner>,
    /// The directory lock. Declared last, so that it is dropped last.
    directory_lock: Mutex<Option<Box<dyn Send + Sync>>>,
}

/// A segment or body file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// File name within the data directory.
    pub name: String,
    /// The first position in the file.
    pub first: Pos,
    /// File size.
    pub bytes: u64,
}

impl Journal {
    /// Opens or creates the journal in `options.dir`. Blocks the calling thread.
    ///
    /// # Errors
    /// - `InUse` if another process has locked the directory.
    /// - `Version` if the directory has a newer format.
    /// - `Corrupt` if the manifest or a segment header is damaged.
    /// - `Io` for system errors and invalid options.
    pub fn open(options: Options) -> Result<Self, StoreError> {
        #[cfg(feature = "faults")]
        if options.faults.any() {
            let files = crate::faults::FaultyFiles::new(Arc::new(DiskFiles), options.faults.clone());
            return Self::open_with(Arc::new(files), options);
        }
        Self::open_with(Arc::new(DiskFiles), options)
    }

    /// Opens the journal on a custom file system.
    ///
    /// # Errors
    /// See [`Journal::open`].
    pub fn open_with(files: Arc<dyn Files>, options: Options) -> Result<Self, StoreError> {
        options.check()?;
        let dir = options.dir.clone();
        files.create_dir(&dir).map_err(|error| io_error("create", &dir, &error))?;
        let guard = lock_dir(&*files, &dir)?;
        let listed = files.list(&dir).map_err(|error| io_error("list", &dir, &error))?;
        let existing = Manifest::load(&*files, &dir)?;
        for name in listed.iter().filter(|name| names::is_leftover(name)) {
            let path = dir.join(name);
            files.remove(&path).map_err(|error| io_error("remove", &path, &error))?;
        }
        let manifest = match existing {
            Some(manifest) => manifest,
            None => {
                integrity::check_unused(&dir, &listed)?;
                let generation =
                    files.random().map_err(|error| io_error("generate an id for", &dir, &error))?;
                let manifest = Manifest::new(Generation(generation), Epoch(0), true);
                manifest.store(&*files, &dir)?;
                manifest
            }
        };
        Self::assemble(files, options, manifest, false, Some(guard))
    }

    /// Opens an existing journal for `read`, `fetch` and `snapshot`, without locking or modifying it. Later
    /// writes by the owner may not be visible.
    ///
    /// # Errors
    /// See [`Journal::open`]. Returns `Io` if the directory contains no journal.
    pub fn open_read_only(dir: impl Into<PathBuf>) -> Result<Self, StoreError> {
        Self::open_read_only_with(Arc::new(DiskFiles), Options::new(dir))
    }

    /// Opens an existing journal read-only and locks the directory, so that no broker can change it.
    ///
    /// # Errors
    /// See [`Journal::open_read_only`]. Returns `InUse` if another process has locked the directory.
    pub fn open_locked_read_only(dir: impl Into<PathBuf>) -> Result<Self, StoreError> {
        let dir = dir.into();
        let Some(_) = Manifest::load(&DiskFiles, &dir)? else {
            // There is no journal here. Let `open_read_only` report that, so that no lock file is created.
            return Self::open_read_only(dir);
        };
        let guard = lock_dir(&DiskFiles, &dir)?;
        let mut journal = Self::open_read_only(dir)?;
        journal.directory_lock = Mutex::new(Some(guard));
        Ok(journal)
    }

    /// Opens the journal read-only on a custom file system.
    ///
    /// # Errors
    /// See [`Journal::open_read_only`].
    pub fn open_read_only_with(files: Arc<dyn Files>, options: Options) -> Result<Self, StoreError> {
        let Some(manifest) = Manifest::load(&*files, &options.dir)? else {
            integrity::check_unused(&options.dir, &files.list(&options.dir).unwrap_or_default())?;
            let detail = "no journal found".to_owned();
            return Err(StoreError::Io { action: "open", path: options.dir, detail });
        };
        Self::assemble(files, options, manifest, true, None)
    }

    /// Returns the generation of the journal in `dir`, or `None` if there is none. Reads only the manifest.
    ///
    /// # Errors
    /// See [`Journal::open`].
    pub fn generation(dir: &Path) -> Result<Option<Generation>, StoreError> {
        if !dir.is_dir() {
            return Ok(None);
        }
        let manifest = Manifest::load(&DiskFiles, dir)?;
        if manifest.is_none() {
            integrity::check_unused(dir, &DiskFiles.list(dir).unwrap_or_default())?;
        }
        Ok(manifest.map(|manifest| manifest.generation))
    }

    /// Deletes the journal in `dir`, if there is one, and leaves other files alone. If it is interrupted, the
    /// journal counts as the target of an unfinished migration.
    ///
    /// # Errors
    /// See [`Journal::open`].
    pub fn erase(dir: impl Into<PathBuf>) -> Result<(), StoreError> {
        let files = &DiskFiles;
        let dir = dir.into();
        let Some(manifest) = Manifest::load(files, &dir)? else { return Ok(()) };
        let _guard = lock_dir(files, &dir)?;
        Manifest { adopting: Some(Lsn(1)), ..manifest }.store(files, &dir)?;
        let remove = || {
            for name in files.list(&dir)? {
                if names::holds_data(&name) || names::is_leftover(&name) || name == names::DISCARDED {
                    files.remove(&dir.join(name))?;
                }
            }
            files.sync_dir(&dir)?;
            files.remove(&dir.join(names::MANIFEST))?;
            files.sync_dir(&dir)
        };
        remove().map_err(|error| io_error("erase", &dir, &error))
    }

    /// Loads the segments, body files and snapshots, and starts the maintenance thread.
    fn assemble(
        files: Arc<dyn Files>,
        options: Options,
        manifest: Manifest,
        read_only: bool,
        guard: Option<Box<dyn Send + Sync>>,
    ) -> Result<Self, StoreError> {
        let segments = Arc::new(Segments::new(Arc::clone(&files)));
        segments.load(&options.dir, SHARD)?;
        let bodies = Bodies::load(&*files, &options.dir)?;
        let discarded = match manifest.format {
            1 => migration::infer_discarded(&segments, &bodies, manifest.epoch)?,
            _ => Discarded::load(&*files, &options.dir)?,
        };
        let generation = manifest.generation;
        let manifest = Arc::new(Mutex::new(manifest));
        let metrics = Arc::new(JournalMetrics::default());

        let maintenance = Maintenance::start(
            Arc::clone(&files),
            options.dir.clone(),
            Arc::clone(&segments),
            Arc::clone(&manifest),
            Arc::clone(&metrics),
        )
        .map_err(|error| io_error("start a thread for", &options.dir, &error))?;
        let shared = Arc::new(Shared {
            files,
            options,
            generation: generation.0.into(),
            read_only,
            segments,
            bodies,
            snapshots: Snapshots::default(),
            maintenance,
            metrics,
            manifest,
            discarded,
            verified: Mutex::default(),
            state: Mutex::new(State::new()),
            wake: Condvar::new(),
            sync_done: Condvar::new(),
        });
        shared.snapshots.load(&shared)?;
        Ok(Self { shared, owner: Mutex::default(), directory_lock: Mutex::new(guard) })
    }

    /// Checks that the journal's first and last segments exist.
    ///
    /// The check is valid only for a journal that a broker wrote: a broker appends at least one block after
    /// each call to `claim`, and deletes only segments that a snapshot covers.
    ///
    /// On a read-only journal, this also runs the recovery scan that `claim` would run. The scan reads the
    /// log from the older of the two retained snapshots.
    ///
    /// # Errors
    /// `Corrupt`, naming the file that is missing, truncated or damaged. `Unfinished` for the target of an
    /// interrupted migration.
    pub fn verify(&self) -> Result<(), StoreError> {
        let manifest = lock(&self.shared.manifest);
        if manifest.adopting.is_some() {
            return Err(StoreError::Unfinished { path: self.shared.options.dir.clone() });
        }
        integrity::check_ends(&self.shared, &manifest)?;
        if self.shared.read_only {
            scan(&self.shared, &manifest)?;
        }
        Ok(())
    }

    /// Lists the segments, oldest first.
    #[must_use]
    pub fn segment_files(&self) -> Vec<StoredFile> {
        let file = |segment: &Arc<Segment>| StoredFile {
            name: names::segment(segment.base),
            first: names::pack(segment.number, 0),
            bytes: segment.size.load(Ordering::Acquire),
        };
        self.shared.segments.all().iter().map(file).collect()
    }

    /// Lists the body files in position order.
    #[must_use]
    pub fn body_files(&self) -> Vec<StoredFile> {
        self.shared.bodies.files()
    }

    /// Returns the journal's counters.
    #[must_use]
    pub fn metrics(&self) -> Arc<JournalMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// Discards unwritten blocks, unless `shutdown` has already stopped the threads.
    fn stop_threads(&self) {
        let _ = lock(&self.owner).stop(&self.shared, Stop::Abandon);
        self.shared.maintenance.stop(false);
    }

    /// Refuses to write without the directory lock.
    fn check_not_closed(&self) -> Result<(), StoreError> {
        if !self.shared.read_only && lock(&self.directory_lock).is_none() {
            return Err(StoreError::Unsupported { operation: "writing to a closed journal" });
        }
        Ok(())
    }
}

fn lock_dir(files: &dyn Files, dir: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
    let path = dir.join(names::LOCK);
    let guard = files.lock(&path).map_err(|error| io_error("lock", &path, &error))?;
    guard.ok_or_else(|| StoreError::InUse { path: dir.to_owned() })
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.stop_threads();
    }
}

impl ShardStore for Journal {
    fn name(&self) -> &'static str {
        "journal"
    }

    fn caps(&self) -> Caps {
        Caps {
            block_bytes_max: self.shared.options.block_bytes_max,
            body_bytes_min: self.shared.options.body_bytes_min,
            pipelining: self.shared.options.pipelining,
            shared: false,
            durable: true,
        }
    }

    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError> {
        self.check_not_closed()?;
        lock(&self.owner).claim(&self.shared, shard, report)
    }

    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError> {
        let (pos, idle) = {
            let mut state = lock(&self.shared.state);
            (state.append(&self.shared.options, claim, block)?, std::mem::take(&mut state.idle))
        };
        if idle {
            self.shared.wake.notify_all();
        }
        Ok(pos)
    }

    fn read(&self, _shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError> {
        read(&self.shared, from, bytes_max)
    }

    fn next_pos(&self, _shard: ShardId, pos: Pos) -> Result<Pos, StoreError> {
        next_pos(&self.shared, pos)
    }

    fn fetch(&self, _shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        fetch(&self.shared, at)
    }

    fn body_status(&self, _shard: ShardId, at: BodyRef) -> BodyStatus {
        integrity::body_status(&self.shared, at)
    }

    fn put_body(&self, claim: &Claim, body: &Bytes) -> Result<StoredBody, StoreError> {
        lock(&self.shared.state).check(claim, &self.shared.options)?;
        bodies::put(&self.shared, claim, body)
    }

    fn bodies(&self, _shard: ShardId) -> Vec<Extent> {
        self.shared.bodies.unpinned()
    }

    fn release(&self, claim: &Claim, dead: &[Pos]) -> Result<(), StoreError> {
        lock(&self.shared.state).check(claim, &self.shared.options)?;
        self.shared.maintenance.release(dead);
        Ok(())
    }

    fn extents(&self, _shard: ShardId) -> Vec<Extent> {
        let all = self.shared.segments.all();
        let closed = all.iter().take(all.len().saturating_sub(1));
        let extent = |segment: &Arc<Segment>| Extent {
            first: names::pack(segment.number, 0),
            end: names::pack(segment.number + 1, 0),
            bytes: segment.size.load(Ordering::Acquire),
        };
        closed.map(extent).collect()
    }

    fn release_extent(&self, claim: &Claim, extent: &Extent) -> Result<(), StoreError> {
        lock(&self.shared.state).check(claim, &self.shared.options)?;
        if bodies::is_body_file(extent.first) {
            return self.shared.bodies.release(&self.shared, extent.first);
        }
        if let Some(segment) = self.shared.segments.get(names::unpack(extent.first).0) {
            segment.is_released.store(true, Ordering::Release);
            self.shared.maintenance.reclaim();
        }
        Ok(())
    }

    fn can_erase(&self) -> bool {
        true
    }

    fn scrub(&self, claim: &Claim) -> Result<(), StoreError> {
        // The open segment may be a recycled file too. Sealing it cuts off its old content.
        self.shared.maintenance.discard_spares();
        let mut state = lock(&self.shared.state);
        state.check(claim, &self.shared.options)?;
        state.end_segment();
        Ok(())
    }

    fn trim(&self, claim: &Claim, before: Pos) -> Result<(), StoreError> {
        lock(&self.shared.state).check(claim, &self.shared.options)?;
        self.shared.segments.trim(before);
        self.shared.maintenance.reclaim();
        Ok(())
    }

    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), StoreError> {
        lock(&self.shared.state).check(claim, &self.shared.options)?;
        self.shared.snapshots.put(&self.shared, claim, upto, replay_from, parts)
    }

    fn snapshot(&self, _shard: ShardId) -> Result<Option<Snapshot>, StoreError> {
        self.shared.snapshots.newest(&self.shared)
    }

    fn usage(&self, _shard: ShardId) -> Usage {
        let shared = &self.shared;
        let all = shared.segments.all();
        let files: u64 = all.iter().map(|segment| segment.size.load(Ordering::Acquire)).sum();
        let spare = shared.maintenance.spare_bytes();
        Usage {
            disk_bytes: files + spare + shared.snapshots.bytes() + shared.bodies.bytes(),
            log_bytes: all.iter().map(|segment| segment.readable()).sum(),
            segments: all.len() as u64,
            free_bytes: shared.files.free_bytes(&shared.options.dir),
            blocks_in_flight: lock(&shared.state).pending.len() as u64,
            syncs: shared.metrics.syncs.load(Ordering::Relaxed),
            writes: shared.metrics.writes.load(Ordering::Relaxed),
            bytes_written: shared.metrics.bytes_written.load(Ordering::Relaxed)
                + shared.metrics.body_bytes_written.load(Ordering::Relaxed),
            bytes_read: shared.metrics.bytes_read.load(Ordering::Relaxed),
        }
    }

    fn status(&self, _shard: ShardId) -> Result<LogStatus, StoreError> {
        Ok(self.shared.status())
    }

    fn adopt(&self, _shard: ShardId, generation: Generation, next: Lsn) -> Result<(), StoreError> {
        self.check_not_closed()?;
        lock(&self.owner).adopt(&self.shared, generation, next)
    }

    fn finish_adoption(&self, claim: &Claim) -> Result<(), StoreError> {
        let Shared { state, options, files, manifest, .. } = &*self.shared;
        lock(state).check(claim, options)?;
        let mut stored = lock(manifest);
        let finished = Manifest { adopting: None, ..stored.clone() };
        finished.store(&**files, &options.dir)?;
        *stored = finished;
        Ok(())
    }

    fn shutdown(&self) -> Result<(), StoreError> {
        let outcome = lock(&self.owner).shut_down(&self.shared);
        self.shared.maintenance.stop(outcome.is_ok());
        outcome
    }

    fn close(&self) {
        self.stop_threads();
        lock(&self.directory_lock).take();
    }
}
