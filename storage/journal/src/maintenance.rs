//! Everything about segments that can wait: preparing spares, sealing, and what becomes of dead ones, which are kept to be
//! written over or else deleted. One background thread.
//!
//! Two bounds hold for that: never the newest segment, and never one that the older snapshot would be
//! replayed over. The log does not depend on this thread: what it fails to do is logged and left.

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
use crate::spare::{Old, Spare, Spares, Wanted};

/// Bytes read at once when blocks are counted.
const STEP_BYTES: usize = 1 << 20;

enum Task {
    Prepare,
    UpdateManifest,
    Seal(Arc<Segment>),
    Release(Vec<Pos>),
    Turn,
    Reclaim,
}

/// What the thread and its clients share.
pub(crate) struct Upkeep {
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

/// Sends work to the thread; stops and joins it when dropped.
pub(crate) struct Maintenance {
    pub(crate) upkeep: Arc<Upkeep>,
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
        let upkeep = Arc::new(Upkeep {
            files,
            dir,
            segments,
            manifest,
            metrics,
            spares: Spares::default(),
            stop: AtomicBool::new(false),
            floor: AtomicU64::new(u64::MAX),
        });
        let (tasks, inbox) = mpsc::channel();
        let for_thread = Arc::clone(&upkeep);
        let thread = std::thread::Builder::new()
            .name("journal-upkeep".to_owned())
            .spawn(move || for_thread.run(&inbox))?;
        Ok(Self { upkeep, tasks: Mutex::new(Some(tasks)), thread: Mutex::new(Some(thread)) })
    }

    /// Prepares a spare of this size, replacing one of another size; without `zeros` only if there is a file to make it of.
    pub(crate) fn prepare(&self, capacity: u64, zeros: bool) {
        if lock(&self.tasks).is_some() {
            self.upkeep.spares.begin(Wanted { capacity, zeros });
            self.send(Task::Prepare);
        }
    }

    /// Records a new segment in the manifest, off the commit path.
    pub(crate) fn update_manifest(&self) {
        self.send(Task::UpdateManifest);
    }

    /// Gives the unused space of a finished segment back.
    pub(crate) fn seal(&self, segment: Arc<Segment>) {
        self.send(Task::Seal(segment));
    }

    pub(crate) fn release(&self, dead: &[Pos]) {
        self.send(Task::Release(dead.to_vec()));
    }

    /// A snapshot was written: what it made dead may go.
    pub(crate) fn turn(&self) {
        // counted now: the thread may be segments behind
        self.upkeep.spares.turn();
        self.send(Task::Turn);
    }

    /// There is no room: gives back at once what only saves time.
    pub(crate) fn give_back(&self) {
        self.upkeep.spares.give_back(&*self.upkeep.files);
    }

    /// Takes what may go now from the log.
    pub(crate) fn reclaim(&self) {
        self.send(Task::Reclaim);
    }

    /// The spare, if it has this size and is ready.
    pub(crate) fn take_spare(&self, capacity: u64) -> Option<Spare> {
        self.upkeep.spares.take(capacity)
    }

    /// Takes back a spare that could not be used.
    pub(crate) fn put_back(&self, spare: Spare) {
        self.upkeep.spares.put_back(spare);
    }

    /// Waits until no spare is being prepared.
    pub(crate) fn wait_ready(&self) {
        self.upkeep.spares.wait();
    }

    /// Bytes of the spare and of dead segments that are kept.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.upkeep.spares.bytes()
    }

    fn send(&self, task: Task) {
        if let Some(tasks) = lock(&self.tasks).as_ref() {
            // The thread lives until the sender is gone.
            let _ = tasks.send(task);
        }
    }

    /// Ends the thread. With `finish` all tasks are done first and the spare is removed.
    pub(crate) fn stop(&self, finish: bool) {
        self.upkeep.stop.store(!finish, Ordering::Relaxed);
        drop(lock(&self.tasks).take());
        if let Some(thread) = lock(&self.thread).take() {
            let _ = thread.join();
        }
        if finish {
            self.upkeep.spares.clear(&*self.upkeep.files);
        }
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.stop(false);
    }
}

impl Upkeep {
    fn run(&self, inbox: &Receiver<Task>) {
        for task in inbox {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let outcome = match task {
                Task::Prepare => {
                    let prepared = self.prepare();
                    self.spares.finish();
                    prepared
                }
                Task::UpdateManifest => self.update_manifest(),
                Task::Seal(segment) => self.seal(&segment),
                Task::Release(dead) => self.release(&dead),
                Task::Turn => {
                    self.spares.trim(&*self.files);
                    self.reclaim()
                }
                Task::Reclaim => self.reclaim(),
            };
            if let Err(error) = outcome {
                tracing::warn!(dir = %self.dir.display(), %error, "journal maintenance failed");
            }
        }
        self.spares.finish();
    }

    fn update_manifest(&self) -> io::Result<()> {
        let mut stored = lock(&self.manifest);
        let mut manifest = stored.clone();
        manifest.list(&self.segments);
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
        // It may have been trimmed meanwhile.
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
        let (mut gone, mut kept) = (0, Vec::new());
        for segment in all.iter().take(all.len().saturating_sub(1)).filter(|segment| segment.number < floor) {
            if segment.number < trimmed || (has_snapshot && self.is_dead(segment)?) {
                self.segments.remove(segment.number);
                if let Some(path) = self.spares.place(&self.dir, kept.len()) {
                    self.files.rename(&segment.path, &path)?;
                    kept.push(Old { path, bytes: segment.size.load(Ordering::Acquire), used: true });
                } else {
                    self.files.remove(&segment.path)?;
                }
                gone += 1;
            }
        }
        if gone == 0 {
            return Ok(());
        }
        JournalMetrics::add(&self.metrics.segments_deleted, gone);
        self.files.sync_dir(&self.dir)?;
        if !kept.is_empty() {
            self.spares.keep(kept);
            self.prepare()?;
        }
        self.update_manifest()
    }

    /// Whether every block of the segment was released.
    fn is_dead(&self, segment: &Segment) -> io::Result<bool> {
        if segment.empty.load(Ordering::Acquire) {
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
        let mut scan = Scan::new(&*file, segment.seed, HEADER_BYTES, limit, STEP_BYTES);
        let mut blocks = 0u32;
        loop {
            match scan.step()? {
                Step::Batch(header, _) => blocks += u32::from(!header.is_mark()),
                Step::End(end) => {
                    segment.set_written(end, blocks);
                    return Ok(dead >= u64::from(blocks));
                }
                // Keep what cannot be counted.
                Step::Bad(..) => return Ok(false),
            }
        }
    }
}
