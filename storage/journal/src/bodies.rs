//! Body files. Each large body is stored in its own file, so that writing it does not delay the log.
//!
//! ```text
//! body-<number>.log = segment header, one batch whose records are the body
//! ```
//! A body's position is its number with the top bit set. The number combines the writer's epoch with a
//! counter, so it is never reused. A file is renamed into place once it is durable. The broker decides when
//! a body is no longer referenced.
//!
//! A batch is the stored form of a block: a checksummed header followed by the records.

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

/// Marks the position of a body file.
pub(crate) const BODY_FILE_BIT: u64 = 1 << 63;
/// Bytes written per sync. Bounds the body data that a concurrent log sync has to wait for.
const SYNC_BYTES: usize = 1 << 20;
/// Length of the headers before the body.
const HEAD_BYTES: u64 = HEADER_BYTES + BATCH_BYTES;

pub(crate) fn is_body_file(pos: Pos) -> bool {
    pos.0 & BODY_FILE_BIT != 0
}

#[derive(Default)]
struct Body {
    /// File size.
    bytes: u64,
    /// Shared with every `StoredBody` for this file.
    pin: Arc<()>,
    /// Set by the first call to `release`. The second call deletes the file.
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

/// The body files, by position.
#[derive(Default)]
pub(crate) struct Bodies {
    table: Mutex<BTreeMap<u64, Body>>,
    next_number: AtomicU32,
}

impl Bodies {
    pub(crate) fn load(files: &dyn Files, dir: &Path) -> Result<Self, StoreError> {
        let listed = files.list(dir).map_err(|error| io_error("list", dir, &error))?;
        let mut table = BTreeMap::new();
        for number in listed.iter().filter_map(|name| names::parse_body(name)) {
            let path = dir.join(names::body(number));
            let size = files.open(&path, false).and_then(|file| file.size());
            let bytes = size.map_err(|error| io_error("open", &path, &error))?;
            table.insert(number | BODY_FILE_BIT, Body { bytes, ..Body::default() });
        }
        Ok(Self { table: Mutex::new(table), next_number: AtomicU32::new(0) })
    }

    /// Total size on disk.
    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.table).values().map(|body| body.bytes).sum()
    }

    pub(crate) fn contains(&self, pos: Pos) -> bool {
        lock(&self.table).contains_key(&pos.0)
    }

    pub(crate) fn files(&self) -> Vec<StoredFile> {
        let file = |(pos, body): (&u64, &Body)| StoredFile {
            name: names::body(pos & !BODY_FILE_BIT),
            first: Pos(*pos),
            bytes: body.bytes,
        };
        lock(&self.table).iter().map(file).collect()
    }

    /// Returns the bodies that no `StoredBody` refers to.
    pub(crate) fn unpinned(&self) -> Vec<Extent> {
        let table = lock(&self.table);
        let free = table.iter().filter(|(_, body)| Arc::strong_count(&body.pin) == 1);
        free.map(|(pos, body)| Extent { first: Pos(*pos), end: Pos(pos + 1), bytes: body.bytes }).collect()
    }

    /// Notes that the newest snapshot does not refer to the body. The second call deletes the file, because
    /// by then the older snapshot does not refer to it either.
    pub(crate) fn release(&self, shared: &Shared, pos: Pos) -> Result<(), StoreError> {
        let was_dead = |body: &Body| body.dead.swap(true, Ordering::AcqRel);
        if lock(&self.table).get(&pos.0).is_none_or(|body| !was_dead(body)) {
            return Ok(());
        }
        let path = shared.options.dir.join(names::body(pos.0 & !BODY_FILE_BIT));
        shared.files.remove(&path).map_err(|error| io_error("remove", &path, &error))?;
        lock(&self.table).remove(&pos.0);
        Ok(())
    }
}

/// Writes a body file durably. On failure, the temporary file is removed.
pub(crate) fn put(shared: &Shared, claim: &Claim, body: &Bytes) -> Result<StoredBody, StoreError> {
    let count = shared.bodies.next_number.fetch_add(1, Ordering::Relaxed);
    let number = (claim.epoch.0 << 32 | u64::from(count)) & !BODY_FILE_BIT;
    let path = shared.options.dir.join(names::body(number));
    let temporary = shared.options.dir.join(names::temporary(&names::body(number)));
    let written = write(&*shared.files, &temporary, claim, number, body)
        .and_then(|()| shared.files.rename(&temporary, &path))
        .and_then(|()| shared.files.sync_dir(&shared.options.dir));
    if let Err(error) = written {
        let _ = shared.files.remove(&temporary);
        if is_full(&error) {
            shared.maintenance.free_space();
            return Err(StoreError::Full { what: Resource::Disk });
        }
        let errno = error.raw_os_error().map_or(String::new(), |errno| format!(" (errno {errno})"));
        return Err(StoreError::Fatal { action: "write", path, detail: format!("{error}{errno}") });
    }
    JournalMetrics::add(&shared.metrics.body_bytes_written, body.len() as u64);
    let pin = Arc::new(());
    let bytes = HEAD_BYTES + body.len() as u64;
    let entry = Body { bytes, pin: Arc::clone(&pin), ..Body::default() };
    lock(&shared.bodies.table).insert(number | BODY_FILE_BIT, entry);
    let at = BodyRef { block: Pos(number | BODY_FILE_BIT), offset: 0, len: body.len() as u32 };
    Ok(StoredBody { at, pin })
}

fn write(files: &dyn Files, path: &Path, claim: &Claim, number: u64, body: &Bytes) -> io::Result<()> {
    let salt = files.random()?;
    let shard = u32::from(claim.shard.0);
    let epoch = claim.epoch;
    let header = SegmentHeader { shard, number, base: Lsn(0), epoch, salt, created_ms: 0 };
    let crc = crc32c::crc32c_append(seed(salt), body);
    let batch = BatchHeader { count: 1, ..BatchHeader::new(body.len() as u32, crc, Lsn(0), epoch, Lsn(0)) };
    let mut head = header.encode().to_vec();
    batch.encode(seed(salt), HEADER_BYTES, &mut head);
    let file = files.create(path)?;
    let mut offset = 0;
    for chunk in body.chunks(SYNC_BYTES) {
        write_all(&*file, offset, &mut [IoSlice::new(&head), IoSlice::new(chunk)])?;
        file.sync()?;
        offset += (head.len() + chunk.len()) as u64;
        head.clear();
    }
    Ok(())
}

/// Checks that a body's file exists and holds `len` body bytes.
pub(crate) fn check_length(shared: &Shared, pos: Pos, len: u64) -> Result<(), StoreError> {
    let path = shared.options.dir.join(names::body(pos.0 & !BODY_FILE_BIT));
    match shared.files.open(&path, false).and_then(|file| file.size()) {
        Ok(size) => check_size(&path, size, HEAD_BYTES + len),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing_file(&path)),
        Err(error) => Err(io_error("open", &path, &error)),
    }
}

/// Reads a body, or returns `NotFound` if it was deleted. Readers share one buffer, so a message that was
/// routed to many queues is loaded once.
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
    let path = shared.options.dir.join(names::body(pos.0 & !BODY_FILE_BIT));
    let file = match shared.files.open(&path, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(StoreError::NotFound { pos }),
        Err(error) => return Err(io_error("open", &path, &error)),
    };
    let content = read_file(&*file).map_err(|error| io_error("read", &path, &error))?;
    JournalMetrics::add(&shared.metrics.bytes_read, content.len() as u64);
    check(&content).map_err(|(offset, detail)| corrupt(&path, offset, detail))?;
    Ok(content.slice(HEAD_BYTES as usize..))
}

/// Reads a whole file.
pub(crate) fn read_file(file: &dyn FileHandle) -> io::Result<Bytes> {
    let mut bytes = vec![0; file.size()? as usize];
    let read = read_full(file, 0, &mut bytes)?;
    bytes.truncate(read);
    Ok(Bytes::from(bytes))
}

/// Validates the content of a body file. The error is the offset and description of the damage.
pub(crate) fn check(content: &[u8]) -> Result<(), (u64, &'static str)> {
    let head = content.first_chunk::<{ HEADER_BYTES as usize }>().ok_or((0, "the file is truncated"))?;
    let header = SegmentHeader::decode(head).map_err(|_| (0, "the header is damaged"))?;
    let seed = seed(header.salt);
    let batch = BatchHeader::decode(&content[HEADER_BYTES as usize..], seed, HEADER_BYTES);
    let batch = batch.ok_or((HEADER_BYTES, "the batch header does not match its checksum"))?;
    let body = &content[HEAD_BYTES as usize..];
    if body.len() != batch.len as usize || crc32c::crc32c_append(seed, body) != batch.body_crc {
        return Err((HEAD_BYTES, "the body does not match its checksum"));
    }
    Ok(())
}
