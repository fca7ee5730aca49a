//! Fault injection on real files, for tests of the whole binary. Not compiled into release builds.
//!
//! I/O errors and blocked syncs affect only segment files, so a store can still be opened and claimed. The
//! space limits affect every file.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::files::{FileHandle, Files, write_all};
use crate::segments::lock;

/// The error number of an I/O error.
const EIO: i32 = 5;
/// Polling interval for trigger files.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The faults to inject. Each path names a trigger file: the fault is active while that file exists.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// Reports a group as durable before it is synced, to verify that tests detect the loss.
    pub confirm_before_sync: bool,
    /// Buffers writes in the process until they are synced, so that `kill -9` behaves like a power failure.
    pub hold_unsynced: bool,
    /// A sync waits while this file exists, and gives it a length of 1 to show that it does.
    pub block_sync_while: Option<PathBuf>,
    /// A sync fails with EIO when this file exists.
    pub fail_sync_when: Option<PathBuf>,
    /// Writes fail with ENOSPC while this file exists.
    pub full_when: Option<PathBuf>,
    /// A write to the log fails with EIO when this file exists.
    pub fail_write_when: Option<PathBuf>,
    /// Free space is reported as zero while this file exists, but writes succeed.
    pub low_when: Option<PathBuf>,
    /// Maximum total size of all files. A write that crosses it is short, and the next fails with ENOSPC. The
    /// remainder is reported as free space.
    pub quota: Option<u64>,
}

impl Faults {
    pub(crate) fn any(&self) -> bool {
        self.hold_unsynced
            || self.block_sync_while.is_some()
            || self.fail_sync_when.is_some()
            || self.full_when.is_some()
            || self.fail_write_when.is_some()
            || self.low_when.is_some()
            || self.quota.is_some()
    }
}

fn exists(trigger: Option<&PathBuf>) -> bool {
    trigger.is_some_and(|path| path.exists())
}

/// Unsynced writes as `(offset, bytes)`, oldest first.
type UnsyncedWrites = Arc<Mutex<Vec<(u64, Vec<u8>)>>>;

#[derive(Default)]
struct Quota {
    limit: Option<u64>,
    /// Allocated bytes by file number.
    allocated: Mutex<HashMap<u64, u64>>,
}

impl Quota {
    fn free(&self) -> Option<u64> {
        let allocated: u64 = lock(&self.allocated).values().sum();
        self.limit.map(|limit| limit.saturating_sub(allocated))
    }

    /// Allocates up to `end` as far as the quota allows, and returns the file's allocated size.
    fn grow(&self, file: u64, end: u64) -> u64 {
        let Some(limit) = self.limit else { return end };
        let mut allocated = lock(&self.allocated);
        let total: u64 = allocated.values().sum();
        let file_bytes = allocated.entry(file).or_default();
        let end = end.min(*file_bytes + limit.saturating_sub(total));
        *file_bytes = end.max(*file_bytes);
        *file_bytes
    }

    fn truncate(&self, file: u64, len: u64) {
        if let Some(file_bytes) = lock(&self.allocated).get_mut(&file) {
            *file_bytes = len.min(*file_bytes);
        }
    }

    fn free_file(&self, file: u64) {
        lock(&self.allocated).remove(&file);
    }
}

/// Per-file state that survives a rename.
#[derive(Clone, Default)]
struct FileState {
    /// Key into `Quota::allocated`.
    number: u64,
    unsynced: UnsyncedWrites,
}

pub(crate) struct FaultyFiles {
    inner: Arc<dyn Files>,
    faults: Arc<Faults>,
    state: Mutex<HashMap<PathBuf, FileState>>,
    next_number: AtomicU64,
    quota: Arc<Quota>,
}

impl FaultyFiles {
    pub(crate) fn new(inner: Arc<dyn Files>, faults: Faults) -> Self {
        let quota = Arc::new(Quota { limit: faults.quota, allocated: Mutex::default() });
        Self {
            inner,
            faults: Arc::new(faults),
            state: Mutex::default(),
            next_number: AtomicU64::new(0),
            quota,
        }
    }

    fn wrap(&self, path: &Path, inner: Arc<dyn FileHandle>) -> Arc<dyn FileHandle> {
        let state = lock(&self.state).entry(path.to_owned()).or_insert_with(|| self.new_state()).clone();
        if let Ok(size) = inner.size() {
            lock(&self.quota.allocated).entry(state.number).or_insert(size);
        }
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        // Spares (preallocated files) count as log files, because a spare keeps its handle when it is renamed
        // to a segment.
        let is_log = name.starts_with("seg-") || name.starts_with("spare-");
        let faults = Arc::clone(&self.faults);
        let quota = Arc::clone(&self.quota);
        Arc::new(FaultyFile { inner, faults, state, quota, is_log })
    }

    fn new_state(&self) -> FileState {
        FileState {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            unsynced: UnsyncedWrites::default(),
        }
    }

    fn forget(&self, path: &Path) {
        if let Some(state) = lock(&self.state).remove(path) {
            self.quota.free_file(state.number);
        }
    }
}

impl Files for FaultyFiles {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        self.forget(path);
        Ok(self.wrap(path, self.inner.create(path)?))
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn FileHandle>> {
        Ok(self.wrap(path, self.inner.open(path, write)?))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = self.inner.list(dir)?;
        if self.quota.limit.is_some() {
            for name in &names {
                // Opening an existing file charges it to the quota.
                drop(self.open(&dir.join(name), false));
            }
        }
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)?;
        let mut state = lock(&self.state);
        let moved = state.remove(from);
        let replaced = moved.and_then(|moved| state.insert(to.to_owned(), moved));
        if let Some(replaced) = replaced {
            self.quota.free_file(replaced.number);
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.forget(path);
        self.inner.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        self.inner.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let is_exhausted = exists(self.faults.full_when.as_ref()) || exists(self.faults.low_when.as_ref());
        if is_exhausted { Some(0) } else { self.quota.free().or_else(|| self.inner.free_bytes(dir)) }
    }

    fn random(&self) -> io::Result<u64> {
        self.inner.random()
    }
}

struct FaultyFile {
    inner: Arc<dyn FileHandle>,
    faults: Arc<Faults>,
    state: FileState,
    quota: Arc<Quota>,
    /// Whether this is a segment or a spare.
    is_log: bool,
}

impl FileHandle for FaultyFile {
    fn write_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if exists(self.faults.full_when.as_ref()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.is_log && exists(self.faults.fail_write_when.as_ref()) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        let requested: usize = parts.iter().map(|part| part.len()).sum();
        let available =
            self.quota.grow(self.state.number, offset + requested as u64).saturating_sub(offset) as usize;
        if available == 0 && requested > 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if !self.faults.hold_unsynced && available >= requested {
            return self.inner.write_at(offset, parts);
        }
        let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).take(available).collect();
        if !self.faults.hold_unsynced {
            return self.inner.write_at(offset, &[IoSlice::new(&bytes)]);
        }
        let len = bytes.len();
        lock(&self.state.unsynced).push((offset, bytes));
        Ok(len)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let unsynced = lock(&self.state.unsynced);
        let mut read = self.inner.read_at(offset, buffer)?;
        let end = unsynced.iter().map(|(start, bytes)| start + bytes.len() as u64).max().unwrap_or(0);
        if end > offset + read as u64 {
            let len = ((end - offset) as usize).min(buffer.len());
            buffer[read..len].fill(0);
            read = read.max(len);
        }
        for (start, bytes) in unsynced.iter() {
            let from = offset.max(*start);
            let to = (offset + read as u64).min(start + bytes.len() as u64);
            if from < to {
                buffer[(from - offset) as usize..(to - offset) as usize]
                    .copy_from_slice(&bytes[(from - start) as usize..(to - start) as usize]);
            }
        }
        Ok(read)
    }

    fn size(&self) -> io::Result<u64> {
        let unsynced = lock(&self.state.unsynced)
            .iter()
            .map(|(start, bytes)| start + bytes.len() as u64)
            .max()
            .unwrap_or(0);
        Ok(self.inner.size()?.max(unsynced))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.quota.truncate(self.state.number, len);
        let mut unsynced = lock(&self.state.unsynced);
        unsynced.retain(|(start, _)| *start < len);
        for (start, bytes) in unsynced.iter_mut() {
            bytes.truncate((len - *start) as usize);
        }
        self.inner.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        if self.is_log {
            let mutex = Mutex::new(());
            let timer = std::sync::Condvar::new();
            while let Some(trigger) = self.faults.block_sync_while.as_ref().filter(|path| path.exists()) {
                // Opening fails if the file has just been removed.
                let _ = std::fs::File::options().write(true).open(trigger).and_then(|file| file.set_len(1));
                drop(timer.wait_timeout(lock(&mutex), POLL_INTERVAL));
            }
            if exists(self.faults.fail_sync_when.as_ref()) {
                return Err(io::Error::from_raw_os_error(EIO));
            }
        }
        let mut unsynced = lock(&self.state.unsynced);
        for (start, bytes) in unsynced.drain(..) {
            write_all(&*self.inner, start, &mut [IoSlice::new(&bytes)])?;
        }
        drop(unsynced);
        self.inner.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::DiskFiles;
    use crate::names;

    #[test]
    fn unsynced_writes_are_readable_and_flushed_by_sync() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(names::spare(1));
        let renamed = dir.path().join("seg-00000000000000000001.log");
        let faults = Faults { hold_unsynced: true, ..Faults::default() };
        let files = FaultyFiles::new(Arc::new(DiskFiles), faults);
        let file = files.create(&path).expect("create");
        write_all(&*file, 10, &mut [IoSlice::new(b"abc"), IoSlice::new(b"def")]).expect("write");
        files.rename(&path, &renamed).expect("rename");
        let other = files.open(&renamed, false).expect("open");
        let mut buffer = [9; 8];
        assert_eq!(other.read_at(8, &mut buffer).expect("read"), 8);
        assert_eq!(&buffer, b"\0\0abcdef");
        assert_eq!(std::fs::read(&renamed).expect("read"), b"");
        file.sync().expect("sync");
        assert_eq!(std::fs::read(&renamed).expect("read"), b"\0\0\0\0\0\0\0\0\0\0abcdef");
    }

    #[test]
    fn quota_limits_writes_until_a_file_is_removed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let old = dir.path().join("old");
        std::fs::write(&old, [0; 40]).expect("write failed");
        let files = FaultyFiles::new(Arc::new(DiskFiles), Faults { quota: Some(100), ..Faults::default() });
        files.list(dir.path()).expect("file exists");
        assert_eq!(files.free_bytes(dir.path()), Some(60));
        let path = dir.path().join("new.tmp");
        let file = files.create(&path).expect("create");
        file.set_len(1000).expect("extend without allocating");
        assert_eq!(file.write_at(0, &[IoSlice::new(&[1; 50])]).expect("fits"), 50);
        assert_eq!(file.write_at(0, &[IoSlice::new(&[2; 50])]).expect("overwrite"), 50);
        assert_eq!(file.write_at(50, &[IoSlice::new(&[3; 6]), IoSlice::new(&[4; 44])]).expect("short"), 10);
        let full = file.write_at(60, &[IoSlice::new(&[4; 40])]).expect_err("full");
        assert!(crate::files::is_full(&full), "{full}");
        files.rename(&path, &dir.path().join("new")).expect("rename");
        files.remove(&old).expect("remove");
        assert_eq!(file.write_at(60, &[IoSlice::new(&[4; 40])]).expect("write into freed space"), 40);
        file.set_len(10).expect("truncate file");
        assert_eq!(files.free_bytes(dir.path()), Some(90));
    }
}
