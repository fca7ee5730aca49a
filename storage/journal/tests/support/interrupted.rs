//! A file system wrapper that runs a callback in the middle of a read.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use framegate_storage_journal::sim::SimFiles;
use framegate_storage_journal::{FileHandle, Files};

/// Runs `step` repeatedly until the range being read no longer contains `bytes`.
struct Interruption {
    reader: ThreadId,
    bytes: Vec<u8>,
    step: Box<dyn Fn() + Send>,
}

#[derive(Clone)]
pub(crate) struct Interrupted {
    files: SimFiles,
    next: Arc<Mutex<Option<Interruption>>>,
}

impl Interrupted {
    pub(crate) fn new(files: SimFiles) -> Self {
        Self { files, next: Arc::default() }
    }

    /// Interrupts this thread's next read that returns `bytes`.
    pub(crate) fn on_read_of(&self, bytes: Vec<u8>, step: impl Fn() + Send + 'static) {
        let reader = thread::current().id();
        *self.next.lock().expect("lock") = Some(Interruption { reader, bytes, step: Box::new(step) });
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next.lock().expect("lock").is_none()
    }

    fn wrap(&self, file: Arc<dyn FileHandle>) -> Arc<dyn FileHandle> {
        Arc::new(InterruptedFile { file, next: Arc::clone(&self.next) })
    }
}

impl Files for Interrupted {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        self.files.create(path).map(|file| self.wrap(file))
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn FileHandle>> {
        self.files.open(path, write).map(|file| self.wrap(file))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        self.files.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.files.free_bytes(dir)
    }

    fn random(&self) -> io::Result<u64> {
        self.files.random()
    }
}

struct InterruptedFile {
    file: Arc<dyn FileHandle>,
    next: Arc<Mutex<Option<Interruption>>>,
}

impl FileHandle for InterruptedFile {
    fn write_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.file.write_at(offset, parts)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(offset, buffer)?;
        let contains =
            |buffer: &[u8], bytes: &[u8]| buffer.windows(bytes.len()).any(|window| window == bytes);
        let is_triggered = |next: &mut Interruption| {
            next.reader == thread::current().id() && contains(&buffer[..read], &next.bytes)
        };
        let triggered = self.next.lock().expect("lock").take_if(is_triggered);
        let Some(Interruption { bytes, step, .. }) = triggered else { return Ok(read) };
        for _ in 0..1000 {
            let read = self.file.read_at(offset, buffer)?;
            if !contains(&buffer[..read], &bytes) {
                return Ok(read);
            }
            step();
        }
        panic!("the range was never overwritten");
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
