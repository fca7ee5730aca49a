//! The maintenance thread: preallocates, seals, recycles and deletes segments off the commit path.
//!
//! It never reclaims the newest segment, or one that is needed to replay from the older snapshot. Appends do
//! not depend on this thread, so its failures are only logged.
//!
//! A spare is a preallocated file that becomes the next segment. Sealing truncates a finished segment to its
//! data. Recycling reuses the file of a dead segment as a spare.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use framegate_storage::Pos;

use crate::files::Files;
use crate::header::HEADER_BYTES;
use crate::manifest::Manifest;
use crate::metrics::JournalMetrics;
use crate::names;
use crate::scan::{Scan, Step};
use crate::segments::{Segment, Segments, lock};
use crate::spare::{RecyclableFile, Spare, SpareRequest, Spares};

/// Read size when counting a segment's blocks.
const READ_BYTES: usize = 1 << 20;

/// A request to the maintenance thread. The `Maintenance` method that sends each one describes it.
enum Task {
    Prepare,
    UpdateManifest,
    Seal(Arc<Segment>),
    Release(Vec<Pos>),
    SnapshotWritten,
    Reclaim,
    /// Dropping the sender reports that the task has ended.
    DiscardSpares(Sender<()>),
}

/// State shared between the maintenance thread and its handle.
pub(crate) struct Worker {
    files: Arc<dyn Files>,
    dir: PathBuf,
    segments: Arc<Segments>,
    manifest: Arc<Mutex<Manifest>>,
    metrics: Arc<JournalMetrics>,
    spares: Spares,
    stop: AtomicBool,
    /// Position from which the older snapshot is replayed; `u64::MAX` without a snapshot.
    pub(crate) floor: AtomicU64,
}

/// Handle to the maintenance thread. Dropping it stops and joins the thread.
pub(crate) struct Maintenance {
    pub(crate) worker: Arc<Worker>,
    tasks: Mutex<Option<Sender<Task>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Maintenance {
    pub(crate) fn start(
        files: Arc<dyn Files>,
        dir: PathBuf,
        segments: Arc<Segments>,
        manifest: Arc<Mutex<Manifest>>,
        metrics: Arc<JournalMetrics>,
    ) -> io::Result<Self> {
        let worker = Arc::new(Worker {
            files,
            dir,
            segments,
            manifest,
            metrics,
            spares: Spares::default(),
            stop: AtomicBool::new(false),
            floor: AtomicU64::new(u64::MAX),
        });
        let (tasks, receiver) = mpsc::channel();
        let thread_worker = Arc::clone(&worker);
        let thread = std::thread::Builder::new()
            .name("journal-maint".to_owned())
            .spawn(move || thread_worker.run(&receiver))?;
        Ok(Self { worker, tasks: Mutex::new(Some(tasks)), thread: Mutex::new(Some(thread)) })
    }

    /// Requests a spare of `capacity` bytes. Without `zero_fill`, only an existing file is reused.
    pub(crate) fn prepare(&self, capacity: u64, zero_fill: bool) {
        if lock(&self.tasks).is_some() {
            self.worker.spares.request(SpareRequest { capacity, zero_fill });
            self.send(Task::Prepare);
        }
    }

    /// Records a new segment in the manifest, off the commit path.
    pub(crate) fn update_manifest(&self) {
        self.send(Task::UpdateManifest);
    }

    /// Truncates a finished segment to the length of its data.
    pub(crate) fn seal(&self, segment: Arc<Segment>) {
        self.send(Task::Seal(segment));
    }

    /// Marks blocks as dead, and schedules removal of the segments that have no live block left.
    pub(crate) fn release(&self, dead: &[Pos]) {
        self.send(Task::Release(dead.to_vec()));
    }

    /// Schedules reclamation of the segments that a new snapshot made obsolete.
    pub(crate) fn on_snapshot(&self) {
        // Start the new snapshot interval here, because the maintenance thread may lag behind.
        self.worker.spares.on_snapshot();
        self.send(Task::SnapshotWritten);
    }

    /// Immediately deletes the files kept for recycling. Called when the disk is full.
    pub(crate) fn free_space(&self) {
        self.worker.spares.free_space(&*self.worker.files);
    }

    /// Deletes the spare and the files kept for recycling, including those of earlier tasks. Blocks until then.
    pub(crate) fn discard_spares(&self) {
        let (sender, ended) = mpsc::channel();
        self.send(Task::DiscardSpares(sender));
        let _ = ended.recv();
    }

    /// Schedules removal of dead segments.
    pub(crate) fn reclaim(&self) {
        self.send(Task::Reclaim);
    }

    /// Takes the spare if it is ready and has this size.
    pub(crate) fn take_spare(&self, capacity: u64) -> Option<Spare> {
        self.worker.spares.take(capacity)
    }

    /// Returns a spare that could not be used.
    pub(crate) fn put_back(&self, spare: Spare) {
        self.worker.spares.put_back(spare);
    }

    /// Waits until no spare is being prepared.
    pub(crate) fn wait_ready(&self) {
        self.worker.spares.wait();
    }

    /// Total size of the spare and the files kept for recycling.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.worker.spares.bytes()
    }

    fn send(&self, task: Task) {
        if let Some(tasks) = lock(&self.tasks).as_ref() {
            // The thread runs until the sender is dropped.
            let _ = tasks.send(task);
        }
    }

    /// Stops the thread. With `finish`, queued tasks run first and spare files are deleted.
    pub(crate) fn stop(&self, finish: bool) {
        self.worker.stop.store(!finish, Ordering::Relaxed);
        drop(lock(&self.tasks).take());
        if let Some(thread) = lock(&self.thread).take() {
            let _ = thread.join();
        }
        if finish {
            self.worker.spares.clear(&*self.worker.files);
        }
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.stop(false);
    }
}

impl Worker {
    fn run(&self, receiver: &Receiver<Task>) {
        for task in receiver {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let outcome = match task {
                Task::Prepare => {
                    let prepared = self.prepare();
                    self.spares.finish();
                    prepared
                }
                Task::UpdateManifest => self.update_manifest(&[]),
                Task::Seal(segment) => self.seal(&segment),
                Task::Release(dead) => self.release(&dead),
                Task::SnapshotWritten => {
                    self.spares.trim(&*self.files);
                    self.reclaim()
                }
                Task::Reclaim => self.reclaim(),
                Task::DiscardSpares(_ended) => {
                    self.spares.clear(&*self.files);
                    self.files.sync_dir(&self.dir)
                }
            };
            if let Err(error) = outcome {
                tracing::warn!(dir = %self.dir.display(), %error, "journal maintenance failed");
            }
        }
        self.spares.finish();
    }

    /// Lists the segments in the manifest, except for the `dead` ones.
    fn update_manifest(&self, dead: &[&Segment]) -> io::Result<()> {
        let mut stored = lock(&self.manifest);
        let mut manifest = stored.clone();
        manifest.list(&self.segments);
        for segment in dead {
            manifest.segments.remove(&segment.number);
        }
        if manifest != *stored {
            manifest.store(&*self.files, &self.dir).map_err(io::Error::other)?;
            *stored = manifest;
        }
        Ok(())
    }

    fn prepare(&self) -> io::Result<()> {
        self.spares.prepare(&*self.files, &self.dir, &self.stop)
    }

    fn seal(&self, segment: &Segment) -> io::Result<()> {
        let Some(end) = segment.end() else { return Ok(()) };
        // The segment may have been deleted since this task was queued.
        if self.segments.get(segment.number).is_some() {
            self.files.open(&segment.path, true)?.set_len(end)?;
            segment.size.store(end, Ordering::Release);
        }
        self.reclaim()
    }

    fn release(&self, dead: &[Pos]) -> io::Result<()> {
        for pos in dead {
            let (number, offset) = names::unpack(*pos);
            if let Some(segment) = self.segments.get(number) {
                lock(&segment.dead).insert(offset as u32);
            }
        }
        self.reclaim()
    }

    fn reclaim(&self) -> io::Result<()> {
        let all = self.segments.all();
        let (floor, _) = names::unpack(Pos(self.floor.load(Ordering::Acquire)));
        let (trimmed, _) = names::unpack(self.segments.trimmed());
        let has_snapshot = self.floor.load(Ordering::Acquire) != u64::MAX;
        let mut dead: Vec<&Segment> = Vec::new();
        for segment in all.iter().take(all.len().saturating_sub(1)).filter(|segment| segment.number < floor) {
            if segment.number < trimmed || (has_snapshot && self.is_dead(segment)?) {
                dead.push(segment);
            }
        }
        if dead.is_empty() {
            return Ok(());
        }
        // A repair reports a listed segment without a file as lost. On a full disk, the list has to wait.
        let _ = self.update_manifest(&dead);
        let mut recyclable = Vec::new();
        for segment in &dead {
            self.segments.remove(segment.number);
            if let Some(path) = self.spares.recycle_path(&self.dir, recyclable.len()) {
                self.files.rename(&segment.path, &path)?;
                let bytes = segment.size.load(Ordering::Acquire);
                recyclable.push(RecyclableFile { path, bytes, recycled: true });
            } else {
                self.files.remove(&segment.path)?;
            }
        }
        JournalMetrics::add(&self.metrics.segments_deleted, dead.len() as u64);
        self.files.sync_dir(&self.dir)?;
        if !recyclable.is_empty() {
            self.spares.add_recyclable(recyclable);
            self.prepare()?;
        }
        self.update_manifest(&[])
    }

    /// Whether every block of the segment was released.
    fn is_dead(&self, segment: &Segment) -> io::Result<bool> {
        if segment.is_released.load(Ordering::Acquire) {
            return Ok(true);
        }
        let dead = lock(&segment.dead).len() as u64;
        if dead == 0 {
            return Ok(false);
        }
        if let Some(blocks) = segment.blocks() {
            return Ok(dead >= u64::from(blocks));
        }
        let file = self.segments.file(segment).map_err(|error| io::Error::other(error.to_string()))?;
        let limit = file.size()?;
        let mut scan = Scan::new(&*file, segment.seed, HEADER_BYTES, limit, READ_BYTES);
        let mut blocks = 0u32;
        loop {
            match scan.step()? {
                Step::Batch(header, _) => blocks += u32::from(!header.is_mark()),
                Step::End(end) => {
                    segment.set_written(end, blocks);
                    return Ok(dead >= u64::from(blocks));
                }
                // A damaged segment cannot be counted, so it is never considered dead.
                Step::Invalid(..) => return Ok(false),
            }
        }
    }
}
