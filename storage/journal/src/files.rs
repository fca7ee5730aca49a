//! The journal's file system abstraction and its implementation on real files.
//!
//! System errors are returned unchanged. Only interrupted calls are retried.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, IoSlice, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// A file system. All methods block.
pub trait Files: Send + Sync + 'static {
    /// Creates `dir` and its missing parents, durably.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Creates or truncates a file and opens it for reading and writing.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>>;
    /// Opens an existing file for reading, and also for writing if `write` is set.
    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn FileHandle>>;
    /// Opens an existing file for writes that may bypass the page cache. Buffers, offsets and lengths must be
    /// page-aligned.
    fn open_unread(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        self.open(path, true)
    }
    /// Lists the file names in `dir`, in unspecified order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Renames a file, replacing `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Takes an exclusive lock until the guard is dropped. Returns `None` if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>>;
    /// Returns the free space of the file system that contains `dir`.
    fn free_bytes(&self, dir: &Path) -> Option<u64>;
    /// Returns 64 unpredictable bits.
    fn random(&self) -> io::Result<u64>;
}

/// An open file. I/O is positional, so threads can share a handle.
pub trait FileHandle: Send + Sync {
    /// Writes `parts` at `offset` and returns the number of bytes written. The write may be short.
    fn write_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Reads from `offset` and returns the number of bytes read, which is 0 at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Returns the file size.
    fn size(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with zeros without allocating space.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Waits until data and length are on stable storage. Never call it again after an error.
    fn sync(&self) -> io::Result<()>;
}

/// Assumed page size of the file system cache.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Size of the zero length field that terminates a segment's data.
const END_BYTES: u64 = 4;
static ZEROS: [u8; PAGE_BYTES + END_BYTES as usize] = [0; PAGE_BYTES + END_BYTES as usize];

/// Returns the zeros that terminate data ending at `end`. Stale data of a recycled segment may follow them.
///
/// The zeros extend to a page boundary or the end of the file, so the kernel need not read the page first.
pub(crate) fn end_marker(end: u64, file_bytes: u64) -> &'static [u8] {
    let mark_end = (end + END_BYTES).next_multiple_of(PAGE_BYTES as u64).min(file_bytes);
    &ZEROS[..mark_end.saturating_sub(end) as usize]
}

/// Writes all of `parts` at `offset`.
pub(crate) fn write_all(file: &dyn FileHandle, mut offset: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
    let mut parts = parts;
    IoSlice::advance_slices(&mut parts, 0);
    while !parts.is_empty() {
        let written = file.write_at(offset, parts)?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        offset += written as u64;
        IoSlice::advance_slices(&mut parts, written);
    }
    Ok(())
}

/// Reads until `buffer` is full or the file ends, and returns the number of bytes read.
pub(crate) fn read_full(file: &dyn FileHandle, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(offset + filled as u64, &mut buffer[filled..])? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}

/// Returns true if the disk is full or a quota is exceeded.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Owner-only access: the journal holds message bodies and webhook secrets.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The operating system's file system.
#[derive(Debug, Default, Clone, Copy)]
pub struct DiskFiles;

impl Files for DiskFiles {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        create_dir_durably(dir, |parent| self.sync_dir(parent))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .mode(FILE_MODE)
            .truncate(true)
            .open(path)?;
        Ok(Arc::new(DiskFile(file)))
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn FileHandle>> {
        Ok(Arc::new(DiskFile(OpenOptions::new().read(true).write(write).open(path)?)))
    }

    // macOS has no O_DIRECT and uses the trait's buffered default.
    #[cfg(target_os = "linux")]
    fn open_unread(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        use std::os::unix::fs::OpenOptionsExt as _;

        let direct = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).unwrap_or(0);
        let file = OpenOptions::new().read(true).write(true).custom_flags(direct).open(path);
        // Not every file system supports O_DIRECT.
        file.map_or_else(|_| self.open(path, true), |file| Ok(Arc::new(DiskFile(file)) as Arc<_>))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // Journal file names are always UTF-8.
        let names =
            std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .mode(FILE_MODE)
            .truncate(false)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let stat = rustix::fs::statvfs(dir).ok()?;
        Some(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn random(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

/// Maximum number of buffers per system call (IOV_MAX).
const PARTS_MAX: usize = 1024;

struct DiskFile(File);

impl FileHandle for DiskFile {
    fn write_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let parts = &parts[..parts.len().min(PARTS_MAX)];
        Ok(rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.0, parts, offset))?)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read_at(buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                outcome => return outcome,
            }
        }
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        // The standard library calls fdatasync on Linux and fcntl(F_FULLFSYNC) on macOS, where a plain
        // fsync leaves the data in the drive's cache.
        self.0.sync_data()
    }
}

/// Creates `dir` and its missing ancestors. A new directory is durable only after its parent is synced.
fn create_dir_durably(dir: &Path, sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|path| !path.exists()).count();
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(&dir)?;
    dir.ancestors().skip(1).take(missing).try_for_each(sync)
}

#[cfg(test)]
mod tests {
    #[test]
    fn parent_of_each_new_directory_is_synced() {
        let root = tempfile::tempdir().expect("directory");
        let mut synced = Vec::new();
        super::create_dir_durably(&root.path().join("a/b"), |parent| {
            synced.push(parent.to_owned());
            Ok(())
        })
        .expect("create");
        assert_eq!(synced, [&root.path().join("a"), root.path()]);
    }
}
