//! Large bodies, each in a file of its own, so that no block of the log waits for one to be written.
//!
//! ```text
//! body-<number>.log = segment header, one batch whose records are the body
//! ```
//! The position of such a body has its top bit set; the rest is its number: the epoch of the owner that wrote it and a count, so
//! that none is used twice. A file has its name when it is durable as a whole. Owns these files, not the question whether
//! a record refers to them.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use framegate_storage::{BodyRef, Claim, Extent, Lsn, Pos, Resource, StoreError, StoredBody};

use crate::batch::{BATCH_BYTES, BatchHeader};
use crate::files::{FileHandle, Files, is_full, read_full, write_all};
use crate::header::{HEADER_BYTES, SegmentHeader, seed};
use crate::integrity::{check_size, missing_file};
use crate::journal::StoredFile;
use crate::manifest::io_error;
use crate::metrics::JournalMetrics;
use crate::names;
use crate::segments::{corrupt, lock};
use crate::shared::Shared;

/// Set in the position of a body that has its own file.
pub(crate) const APART: u64 = 1 << 63;
/// Written and synced at once: a sync of the log has no more than this beside it on its way to the disk.
const PIECE_BYTES: usize = 1 << 20;
/// Bytes of a file before the body.
const HEAD_BYTES: u64 = HEADER_BYTES + BATCH_BYTES;

/// Whether what stands there has a file of its own.
pub(crate) fn stands_apart(pos: Pos) -> bool {
    pos.0 & APART != 0
}

#[derive(Default)]
struct Body {
    /// Bytes of its file.
    bytes: u64,
    /// Shared with whoever keeps the body.
    pin: Arc<()>,
    /// Nothing referred to it once.
    dead: AtomicBool,
    /// The content, for as long as any reader holds it. The lock is held while the file is read.
    loaded: Arc<Mutex<Weak<Bytes>>>,
}

/// Owner of a returned buffer; keeps `Body::loaded` alive.
struct SharedContent(Arc<Bytes>);

impl AsRef<[u8]> for SharedContent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The bodies that exist, by position.
#[derive(Default)]
pub(crate) struct Bodies {
    table: Mutex<BTreeMap<u64, Body>>,
    given: AtomicU32,
}

impl Bodies {
    /// Looks at what is in the directory.
    pub(crate) fn load(files: &dyn Files, dir: &Path) -> Result<Self, StoreError> {
        let listed = files.list(dir).map_err(|error| io_error("list", dir, &error))?;
        let mut table = BTreeMap::new();
        for number in listed.iter().filter_map(|name| names::parse_body(name)) {
            let path = dir.join(names::body(number));
            let size = files.open(&path, false).and_then(|file| file.size());
            let bytes = size.map_err(|error| io_error("open", &path, &error))?;
            table.insert(number | APART, Body { bytes, ..Body::default() });
        }
        Ok(Self { table: Mutex::new(table), given: AtomicU32::new(0) })
    }

    /// Bytes that they take.
    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.table).values().map(|body| body.bytes).sum()
    }

    pub(crate) fn contains(&self, pos: Pos) -> bool {
        lock(&self.table).contains_key(&pos.0)
    }

    /// Their files.
    pub(crate) fn files(&self) -> Vec<StoredFile> {
        let file = |(pos, body): (&u64, &Body)| StoredFile {
            name: names::body(pos & !APART),
            first: Pos(*pos),
            bytes: body.bytes,
        };
        lock(&self.table).iter().map(file).collect()
    }

    /// Those that nobody keeps.
    pub(crate) fn unpinned(&self) -> Vec<Extent> {
        let table = lock(&self.table);
        let free = table.iter().filter(|(_, body)| Arc::strong_count(&body.pin) == 1);
        free.map(|(pos, body)| Extent { first: Pos(*pos), end: Pos(pos + 1), bytes: body.bytes }).collect()
    }

    /// Nothing refers to the body as of the newest snapshot. It goes when that is said again: then the older one does not
    /// know it either.
    pub(crate) fn release(&self, shared: &Shared, pos: Pos) -> Result<(), StoreError> {
        let was_dead = |body: &Body| body.dead.swap(true, Ordering::AcqRel);
        if lock(&self.table).get(&pos.0).is_none_or(|body| !was_dead(body)) {
            return Ok(());
        }
        let path = shared.options.dir.join(names::body(pos.0 & !APART));
        shared.files.remove(&path).map_err(|error| io_error("remove", &path, &error))?;
        lock(&self.table).remove(&pos.0);
        Ok(())
    }
}

/// Writes a body. The files of one that does not fit are gone again.
pub(crate) fn put(shared: &Shared, claim: &Claim, body: &Bytes) -> Result<StoredBody, StoreError> {
    let count = shared.bodies.given.fetch_add(1, Ordering::Relaxed);
    let number = (claim.epoch.0 << 32 | u64::from(count)) & !APART;
    let path = shared.options.dir.join(names::body(number));
    let temporary = shared.options.dir.join(names::temporary(&names::body(number)));
    let written = write(&*shared.files, &temporary, claim, number, body)
        .and_then(|()| shared.files.rename(&temporary, &path))
        .and_then(|()| shared.files.sync_dir(&shared.options.dir));
    if let Err(error) = written {
        let _ = shared.files.remove(&temporary);
        if is_full(&error) {
            shared.maintenance.give_back();
            return Err(StoreError::Full { what: Resource::Disk });
        }
        let errno = error.raw_os_error().map_or(String::new(), |errno| format!(" (errno {errno})"));
        return Err(StoreError::Fatal { action: "write", path, detail: format!("{error}{errno}") });
    }
    JournalMetrics::add(&shared.metrics.body_bytes_written, body.len() as u64);
    let (pin, bytes) = (Arc::new(()), HEAD_BYTES + body.len() as u64);
    let entry = Body { bytes, pin: Arc::clone(&pin), ..Body::default() };
    lock(&shared.bodies.table).insert(number | APART, entry);
    let at = BodyRef { block: Pos(number | APART), offset: 0, len: body.len() as u32 };
    Ok(StoredBody { at, pin })
}

fn write(files: &dyn Files, path: &Path, claim: &Claim, number: u64, body: &Bytes) -> io::Result<()> {
    let salt = files.random()?;
    let (shard, epoch) = (u32::from(claim.shard.0), claim.epoch);
    let header = SegmentHeader { shard, number, base: Lsn(0), epoch, salt, created_ms: 0 };
    let crc = crc32c::crc32c_append(seed(salt), body);
    let batch = BatchHeader { count: 1, ..BatchHeader::new(body.len() as u32, crc, Lsn(0), epoch, Lsn(0)) };
    let mut head = header.encode().to_vec();
    batch.encode(seed(salt), HEADER_BYTES, &mut head);
    let file = files.create(path)?;
    let mut offset = 0;
    for piece in body.chunks(PIECE_BYTES) {
        write_all(&*file, offset, &mut [IoSlice::new(&head), IoSlice::new(piece)])?;
        file.sync()?;
        offset += (head.len() + piece.len()) as u64;
        head.clear();
    }
    Ok(())
}

/// Checks that a body's file exists and holds `len` body bytes.
pub(crate) fn check_length(shared: &Shared, pos: Pos, len: u64) -> Result<(), StoreError> {
    let path = shared.options.dir.join(names::body(pos.0 & !APART));
    match shared.files.open(&path, false).and_then(|file| file.size()) {
        Ok(size) => check_size(&path, size, HEAD_BYTES + len),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing_file(&path)),
        Err(error) => Err(io_error("open", &path, &error)),
    }
}

/// Reads a body; `NotFound` when it was given back.
pub(crate) fn read(shared: &Shared, pos: Pos) -> Result<Bytes, StoreError> {
    let slot =
        lock(&shared.bodies.table).get(&pos.0).map(|body| Arc::clone(&body.loaded)).unwrap_or_default();
    let mut loaded = lock(&slot);
    let content = match loaded.upgrade() {
        Some(content) => content,
        None => Arc::new(read_from_disk(shared, pos)?),
    };
    *loaded = Arc::downgrade(&content);
    Ok(Bytes::from_owner(SharedContent(content)))
}

fn read_from_disk(shared: &Shared, pos: Pos) -> Result<Bytes, StoreError> {
    let path = shared.options.dir.join(names::body(pos.0 & !APART));
    let file = match shared.files.open(&path, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(StoreError::NotFound { pos }),
        Err(error) => return Err(io_error("open", &path, &error)),
    };
    let all = read_file(&*file).map_err(|error| io_error("read", &path, &error))?;
    JournalMetrics::add(&shared.metrics.bytes_read, all.len() as u64);
    check(&all).map_err(|(offset, detail)| corrupt(&path, offset, detail))?;
    Ok(all.slice(HEAD_BYTES as usize..))
}

/// All of a file, in one buffer.
pub(crate) fn read_file(file: &dyn FileHandle) -> io::Result<Bytes> {
    let mut bytes = vec![0; file.size()? as usize];
    let read = read_full(file, 0, &mut bytes)?;
    bytes.truncate(read);
    Ok(Bytes::from(bytes))
}

/// Whether these bytes are the file of a body; else where they are not, and why.
pub(crate) fn check(all: &[u8]) -> Result<(), (u64, &'static str)> {
    let head = all.first_chunk::<{ HEADER_BYTES as usize }>().ok_or((0, "the file is cut off"))?;
    let header = SegmentHeader::decode(head).map_err(|_| (0, "the header is damaged"))?;
    let seed = seed(header.salt);
    let batch = BatchHeader::decode(&all[HEADER_BYTES as usize..], seed, HEADER_BYTES);
    let batch = batch.ok_or((HEADER_BYTES, "the batch header does not match its checksum"))?;
    let body = &all[HEAD_BYTES as usize..];
    if body.len() != batch.len as usize || crc32c::crc32c_append(seed, body) != batch.body_crc {
        return Err((HEAD_BYTES, "the body does not match its checksum"));
    }
    Ok(())
}
