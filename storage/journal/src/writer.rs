//! File I/O of the committer: creates, writes, syncs and seals segments.
//!
//! A write that fails because the disk is full is retried at the same offset. Any other write error, and
//! every sync error, is fatal.
//!
//! A batch is the stored form of a block, and its header records how far the log was synced. A sync mark is a
//! batch without records. A spare is a preallocated file that becomes the next segment.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use framegate_storage::{Epoch, Lsn, Report, ReportFn, Resource, ShardId, StoreError};

use crate::commit::Commit;
use crate::files::{FileHandle, end_marker, is_full, write_all};
use crate::header::{HEADER_BYTES, SegmentHeader};
use crate::metrics::JournalMetrics;
use crate::names;
use crate::pending::Pending;
use crate::segments::{Segment, lock};
use crate::shared::Shared;
use crate::state::Stop;

/// The reason why the committer exits early.
pub(crate) enum Halt {
    Fatal(StoreError),
    /// Shutdown was requested while the disk was full.
    Full,
    /// The journal was dropped or claimed again.
    Abandoned,
}

/// Average group size above which zero-filling is skipped: writing everything twice would cost more than it
/// saves on syncs.
const LARGE_GROUP_BYTES: u64 = 512 << 10;

/// A failed step of creating a segment.
enum CreateError {
    /// May be retried if the cause is a full disk.
    Retryable(&'static str, io::Error),
    Fatal(&'static str, io::Error),
}

/// The segment that is being written.
struct ActiveSegment {
    segment: Arc<Segment>,
    file: Arc<dyn FileHandle>,
    dirty: bool,
    syncs: u64,
}

impl ActiveSegment {
    fn has_large_groups(&self) -> bool {
        self.segment.readable() / self.syncs.max(1) >= LARGE_GROUP_BYTES
    }
}

pub(crate) struct Writer {
    pub(crate) shared: Arc<Shared>,
    /// The writer reports `Full` and `Room`; the committer reports everything else.
    pub(crate) report: ReportFn,
    shard: ShardId,
    pub(crate) epoch: Epoch,
    active: Option<ActiveSegment>,
    commit: Commit,
    /// The highest LSN written to a file.
    pub(crate) written: Lsn,
    /// The highest LSN on stable storage.
    pub(crate) synced: Lsn,
    /// The synced LSN recorded in the newest batch.
    recorded_synced: Lsn,
    /// Timestamp of the newest block.
    pub(crate) time_ms: u64,
    pub(crate) last_sync: Instant,
    /// Whether `Report::Full` was sent without a later `Report::Room`.
    full: bool,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        report: ReportFn,
        shard: ShardId,
        epoch: Epoch,
        next: Lsn,
    ) -> Self {
        let recovered = Lsn(next.0 - 1);
        Self {
            shared,
            report,
            shard,
            epoch,
            active: None,
            commit: Commit::default(),
            written: recovered,
            synced: recovered,
            recorded_synced: recovered,
            time_ms: 0,
            last_sync: Instant::now(),
            full: false,
        }
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.dirty)
    }

    /// Returns whether a sync mark is needed, because no batch header records the latest sync yet.
    pub(crate) fn needs_mark(&self) -> bool {
        self.active.is_some() && self.synced > self.recorded_synced
    }

    /// Reports that space is available, if the disk was full.
    pub(crate) fn report_space(&mut self) {
        if std::mem::take(&mut self.full) {
            (self.report)(Report::Room);
        }
    }

    /// Closes the active segment. The maintenance thread truncates it later.
    pub(crate) fn seal_segment(&mut self) {
        if let Some(old) = self.active.take() {
            self.shared.maintenance.seal(old.segment);
        }
    }

    /// Writes blocks to the active segment, waiting while the disk is full.
    pub(crate) fn write(&mut self, run: &[Arc<Pending>]) -> Result<(), Halt> {
        let Some(active) = self.active.as_mut() else { return Ok(()) };
        let stats = self.commit.encode(active.segment.seed, self.epoch, self.synced, run);
        active.dirty = true;
        let file = Arc::clone(&active.file);
        let segment = Arc::clone(&active.segment);
        while let Err(error) = self.commit.write(&*file, run) {
            self.wait_for_space("write to", &segment.path, &error)?;
        }
        let Some((active, last)) = self.active.as_ref().zip(run.last()) else { return Ok(()) };
        let blocks = run.iter().filter(|pending| !pending.is_mark()).count() as u32;
        let end = last.offset + (last.next().0 - last.pos.0);
        active.segment.set_written(end, active.segment.blocks().unwrap_or(0) + blocks);
        self.written = last.last();
        self.recorded_synced = self.synced;
        self.time_ms = last.block.time_ms;
        let metrics = &self.shared.metrics;
        JournalMetrics::add(&metrics.writes, 1);
        JournalMetrics::add(&metrics.blocks, u64::from(blocks));
        JournalMetrics::add(&metrics.marks, run.len() as u64 - u64::from(blocks));
        JournalMetrics::add(&metrics.bytes_written, stats.bytes);
        JournalMetrics::add(&metrics.bytes_copied, stats.copied);
        Ok(())
    }

    /// Syncs the open segment. Never retried.
    pub(crate) fn sync(&mut self) -> Result<(), Halt> {
        if let Some(active) = self.active.as_mut().filter(|active| active.dirty) {
            active.file.sync().map_err(|error| fatal("sync", &active.segment.path, &error))?;
            active.dirty = false;
            active.syncs += 1;
            JournalMetrics::add(&self.shared.metrics.syncs, 1);
        }
        self.last_sync = Instant::now();
        self.synced = self.written;
        let mut state = lock(&self.shared.state);
        state.synced = self.synced;
        // A notification is a system call, even if no thread waits.
        if std::mem::take(&mut state.is_sync_awaited) {
            self.shared.sync_done.notify_all();
        }
        Ok(())
    }

    /// Activates the segment of `first`, syncing and sealing the previous one.
    pub(crate) fn activate_segment(&mut self, first: &Pending) -> Result<(), Halt> {
        if self.active.as_ref().is_some_and(|active| active.segment.number == first.segment) {
            return Ok(());
        }
        if self.is_dirty() {
            self.sync()?;
        }
        let has_large_groups = self.active.as_ref().is_some_and(ActiveSegment::has_large_groups);
        self.seal_segment();
        let path = self.shared.options.dir.join(names::segment(first.block.first));
        let active = loop {
            match self.create_segment(first, &path) {
                Ok(active) => break active,
                Err(CreateError::Retryable(action, error)) => self.wait_for_space(action, &path, &error)?,
                Err(CreateError::Fatal(action, error)) => return Err(fatal(action, &path, &error)),
            }
        };
        self.shared.segments.insert(Arc::clone(&active.segment), Arc::clone(&active.file));
        self.active = Some(active);
        self.shared.maintenance.update_manifest();
        let log_bytes = self.shared.segments.all().iter().map(|segment| segment.readable()).sum();
        let capacity = self.shared.options.capacity(log_bytes);
        lock(&self.shared.state).next_capacity = capacity;
        self.shared.maintenance.prepare(capacity, !has_large_groups);
        JournalMetrics::add(&self.shared.metrics.segments, 1);
        Ok(())
    }

    /// Creates a segment from the spare or as a new file. On failure, the spare is returned for the retry.
    fn create_segment(&self, first: &Pending, path: &Path) -> Result<ActiveSegment, CreateError> {
        let shared = &*self.shared;
        let files = &shared.files;
        let salt = files.random().map_err(|error| CreateError::Fatal("choose a salt for", error))?;
        let header = SegmentHeader {
            shard: u32::from(self.shard.0),
            number: u64::from(first.segment),
            base: first.block.first,
            epoch: self.epoch,
            salt,
            created_ms: first.block.time_ms,
        };
        let spare = shared.maintenance.take_spare(first.capacity);
        let (file, temporary) = match &spare {
            Some(spare) => (Arc::clone(&spare.file), spare.path.clone()),
            None => {
                JournalMetrics::add(&shared.metrics.segments_unprepared, 1);
                let temporary = path.with_extension("log.tmp");
                let file =
                    files.create(&temporary).map_err(|error| CreateError::Retryable("create", error))?;
                file.set_len(first.capacity).map_err(|error| CreateError::Retryable("extend", error))?;
                (file, temporary)
            }
        };
        let installed = self.install(&*file, &header, first.capacity, &temporary, path);
        let recycled = spare.as_ref().is_some_and(|spare| spare.recycled);
        if let (Err(_), Some(spare)) = (&installed, spare) {
            shared.maintenance.put_back(spare);
        }
        installed?;
        JournalMetrics::add(&shared.metrics.segments_recycled, u64::from(recycled));
        let segment = Segment::new(&header, path.to_owned(), first.capacity);
        segment.set_written(HEADER_BYTES, 0);
        Ok(ActiveSegment { segment: Arc::new(segment), file, dirty: false, syncs: 0 })
    }

    /// Writes and syncs the header, then renames the file into place.
    fn install(
        &self,
        file: &dyn FileHandle,
        header: &SegmentHeader,
        capacity: u64,
        temporary: &Path,
        path: &Path,
    ) -> Result<(), CreateError> {
        let Shared { files, options, .. } = &*self.shared;
        let header = header.encode();
        let mut parts = [IoSlice::new(&header), IoSlice::new(end_marker(HEADER_BYTES, capacity))];
        write_all(file, 0, &mut parts)
            .map_err(|error| CreateError::Retryable("write the header of", error))?;
        file.sync().map_err(|error| CreateError::Fatal("sync", error))?;
        files.rename(temporary, path).map_err(|error| CreateError::Retryable("rename into place", error))?;
        files.sync_dir(&options.dir).map_err(|error| CreateError::Fatal("sync the directory of", error))
    }

    /// Waits for the retry interval if the disk is full. Any other error is fatal.
    fn wait_for_space(&mut self, action: &'static str, path: &Path, error: &io::Error) -> Result<(), Halt> {
        if !is_full(error) {
            return Err(fatal(action, path, error));
        }
        let shared = Arc::clone(&self.shared);
        // More segments may have become reclaimable since the previous attempt.
        shared.maintenance.free_space();
        if !std::mem::replace(&mut self.full, true) {
            tracing::warn!(file = %path.display(), %error, "disk is full; retrying the journal write");
            JournalMetrics::add(&shared.metrics.full, 1);
            (self.report)(Report::Full(StoreError::Full { what: Resource::Disk }));
        }
        let start = Instant::now();
        let mut state = lock(&shared.state);
        loop {
            match state.stop {
                Stop::Abandon => return Err(Halt::Abandoned),
                Stop::Drain => return Err(Halt::Full),
                Stop::Running => {}
            }
            let remaining = shared.options.full_retry.saturating_sub(start.elapsed());
            if remaining.is_zero() {
                return Ok(());
            }
            state = shared.wake.wait_timeout(state, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

fn fatal(action: &'static str, path: &Path, error: &io::Error) -> Halt {
    let errno = error.raw_os_error().map_or(String::new(), |errno| format!(" (errno {errno})"));
    Halt::Fatal(StoreError::Fatal { action, path: path.to_owned(), detail: format!("{error}{errno}") })
}
