//! Segment preallocation and recycling.
//!
//! The next segment is prepared as a *spare*: a file whose blocks are already written, so that log syncs do
//! not update file system metadata. It is either a recycled dead segment or a new zero-filled file. If no
//! spare is ready, the writer creates a sparse file.
//!
//! Segments become obsolete in bursts, after a snapshot. The pool keeps as many as were created between the
//! last two snapshots, so an idle log keeps none.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::files::{FileHandle, Files, PAGE_BYTES, write_all};
use crate::names;
use crate::segments::lock;

/// Write size and sync interval for zero-filling.
const ZERO_BYTES: usize = 1 << 20;
const SYNC_EVERY_BYTES: u64 = 8 << 20;

/// A preallocated file that is ready to become a segment.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn FileHandle>,
    pub(crate) capacity: u64,
    /// Whether the file was a segment before.
    pub(crate) recycled: bool,
}

/// A file that can be turned into a spare.
pub(crate) struct RecyclableFile {
    pub(crate) path: PathBuf,
    /// File size. All of it is allocated.
    pub(crate) bytes: u64,
    pub(crate) recycled: bool,
}

impl From<Spare> for RecyclableFile {
    fn from(spare: Spare) -> Self {
        Self { path: spare.path, bytes: spare.capacity, recycled: spare.recycled }
    }
}

/// Parameters of the next spare.
#[derive(Clone, Copy, Default)]
pub(crate) struct SpareRequest {
    pub(crate) capacity: u64,
    /// Whether to allocate unwritten space by writing zeros.
    pub(crate) zero_fill: bool,
}

#[derive(Default)]
struct Pool {
    spare: Option<Spare>,
    /// The files of dead segments that wait to be recycled, oldest first.
    dead: VecDeque<RecyclableFile>,
    request: SpareRequest,
    /// Segments created in the current and the previous snapshot interval.
    created: usize,
    created_previously: usize,
    preparing: bool,
    /// The number in the name of the newest spare file.
    last_number: u64,
}

impl Pool {
    /// The number of dead segments to keep: the expected demand until the next snapshot, plus the spare.
    fn dead_max(&self) -> usize {
        self.created_previously + usize::from(self.spare.is_none())
    }

    /// Installs the spare. A previous one is kept for recycling.
    fn put(&mut self, spare: Spare) {
        let other = self.spare.replace(spare);
        self.dead.extend(other.map(RecyclableFile::from));
    }

    fn next_path(&mut self, dir: &Path) -> PathBuf {
        self.last_number += 1;
        dir.join(names::spare(self.last_number))
    }
}

#[derive(Default)]
pub(crate) struct Spares {
    pool: Mutex<Pool>,
    ready: Condvar,
}

impl Spares {
    /// Records a request. `wait` blocks until `finish` is called.
    pub(crate) fn request(&self, request: SpareRequest) {
        let mut pool = lock(&self.pool);
        pool.preparing = true;
        pool.request = request;
    }

    /// Marks the request as handled.
    pub(crate) fn finish(&self) {
        lock(&self.pool).preparing = false;
        self.ready.notify_all();
    }

    /// Blocks while a request is outstanding.
    pub(crate) fn wait(&self) {
        let pool = lock(&self.pool);
        drop(self.ready.wait_while(pool, |pool| pool.preparing).unwrap_or_else(PoisonError::into_inner));
    }

    /// Counts a new segment and takes the spare if it has this size.
    pub(crate) fn take(&self, capacity: u64) -> Option<Spare> {
        let mut pool = lock(&self.pool);
        pool.created += 1;
        pool.spare.take_if(|spare| spare.capacity == capacity)
    }

    /// Returns a spare that could not be used.
    pub(crate) fn put_back(&self, spare: Spare) {
        lock(&self.pool).put(spare);
    }

    pub(crate) fn bytes(&self) -> u64 {
        let pool = lock(&self.pool);
        let dead: u64 = pool.dead.iter().map(|dead| dead.bytes).sum();
        dead + pool.spare.as_ref().map_or(0, |spare| spare.capacity)
    }

    /// Returns a new path for a dead segment, or `None` if the pool is full once `pending` others are added.
    pub(crate) fn recycle_path(&self, dir: &Path, pending: usize) -> Option<PathBuf> {
        let mut pool = lock(&self.pool);
        (pool.dead.len() + pending < pool.dead_max()).then(|| pool.next_path(dir))
    }

    /// Adds dead segments to the pool. Their renames must be durable, or a crash could restore an old name to
    /// a file that holds another segment's data.
    pub(crate) fn add_recyclable(&self, dead: Vec<RecyclableFile>) {
        lock(&self.pool).dead.extend(dead);
    }

    /// Starts a new snapshot interval.
    pub(crate) fn on_snapshot(&self) {
        let mut pool = lock(&self.pool);
        pool.created_previously = std::mem::take(&mut pool.created);
    }

    /// Deletes the dead segments that exceed the expected demand.
    pub(crate) fn trim(&self, files: &dyn Files) {
        let surplus = {
            let mut pool = lock(&self.pool);
            let retained = pool.dead_max().min(pool.dead.len());
            pool.dead.split_off(retained)
        };
        remove(files, surplus);
    }

    /// Deletes all dead segments to free disk space.
    pub(crate) fn free_space(&self, files: &dyn Files) {
        let dead = {
            let mut pool = lock(&self.pool);
            pool.created = 0;
            pool.created_previously = 0;
            std::mem::take(&mut pool.dead)
        };
        remove(files, dead);
    }

    /// Deletes all files, ignoring errors.
    pub(crate) fn clear(&self, files: &dyn Files) {
        self.free_space(files);
        if let Some(spare) = lock(&self.pool).spare.take() {
            let _ = files.remove(&spare.path);
        }
    }

    /// Prepares the requested spare, reusing an existing file if possible. Returns early if `stop` is set.
    pub(crate) fn prepare(&self, files: &dyn Files, dir: &Path, stop: &AtomicBool) -> io::Result<()> {
        let (candidate, request) = {
            let mut pool = lock(&self.pool);
            let request = pool.request;
            if pool.spare.as_ref().is_some_and(|spare| spare.capacity == request.capacity) {
                return Ok(());
            }
            let other = pool.spare.take().map(RecyclableFile::from);
            let candidate = other.or_else(|| pool.dead.pop_front());
            let new = || {
                request.zero_fill.then(|| RecyclableFile {
                    path: pool.next_path(dir),
                    bytes: 0,
                    recycled: false,
                })
            };
            (candidate.or_else(new), request)
        };
        let Some(candidate) = candidate else { return Ok(()) };
        match fill(files, &candidate, request, stop) {
            Ok(Some(file)) => {
                let path = candidate.path;
                let capacity = request.capacity;
                let recycled = candidate.recycled;
                lock(&self.pool).put(Spare { path, file, capacity, recycled });
            }
            Ok(None) => {}
            Err(error) => {
                let _ = files.remove(&candidate.path);
                return Err(error);
            }
        }
        Ok(())
    }
}

fn remove(files: &dyn Files, candidates: VecDeque<RecyclableFile>) {
    for candidate in candidates {
        // Leftover files are removed at the next start.
        let _ = files.remove(&candidate.path);
    }
}

/// Resizes a file and zero-fills it if requested. Returns `None` if interrupted by `stop`.
fn fill(
    files: &dyn Files,
    candidate: &RecyclableFile,
    request: SpareRequest,
    stop: &AtomicBool,
) -> io::Result<Option<Arc<dyn FileHandle>>> {
    let SpareRequest { capacity, zero_fill } = request;
    // The log is later written through this buffered handle. Only the zero fill bypasses the page cache.
    let file = if candidate.bytes == 0 {
        files.create(&candidate.path)?
    } else {
        files.open(&candidate.path, true)?
    };
    let is_aligned = capacity.is_multiple_of(PAGE_BYTES as u64);
    let mut offset =
        if is_aligned { candidate.bytes.next_multiple_of(PAGE_BYTES as u64) } else { candidate.bytes };
    // A file that ends in its last page needs no zeros, but recovery relies on its full size.
    if !zero_fill || offset >= capacity {
        file.set_len(capacity)?;
        return Ok(Some(file));
    }
    let direct = if is_aligned { files.open_unread(&candidate.path)? } else { Arc::clone(&file) };
    let buffer = vec![0; ZERO_BYTES + PAGE_BYTES];
    let aligned = &buffer[buffer.as_ptr().align_offset(PAGE_BYTES)..][..ZERO_BYTES];
    while offset < capacity {
        if stop.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let len = (capacity - offset).min(aligned.len() as u64);
        write_all(&*direct, offset, &mut [IoSlice::new(&aligned[..len as usize])])?;
        offset += len;
        if offset % SYNC_EVERY_BYTES == 0 || offset == capacity {
            direct.sync()?;
        }
    }
    Ok(Some(file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::DiskFiles;

    #[test]
    fn recycled_file_is_resized_to_the_requested_capacity() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(names::spare(1));
        for (bytes, capacity) in
            [(5000, 5000), (5000, 16_384), (5000, 4096), (4096, 16_384), (5000, 16_000), (5000, 8192)]
        {
            for zero_fill in [true, false] {
                let spares = Spares::default();
                std::fs::write(&path, vec![7; bytes]).expect("write");
                spares.add_recyclable(vec![RecyclableFile {
                    path: path.clone(),
                    bytes: bytes as u64,
                    recycled: true,
                }]);
                spares.request(SpareRequest { capacity, zero_fill });
                spares.prepare(&DiskFiles, dir.path(), &AtomicBool::new(false)).expect("prepare spare");
                let spare = spares.take(capacity).expect("a spare");
                assert!(spare.recycled && spare.path == path);
                let mut expected = vec![7; bytes];
                expected.resize(capacity as usize, 0);
                assert_eq!(std::fs::read(&path).expect("read"), expected, "{bytes} to {capacity}");
            }
        }
    }
}
