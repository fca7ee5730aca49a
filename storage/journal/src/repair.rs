//! Offline repair: copies the intact parts of a journal into a new directory, leaving the source unchanged.
//!
//! Each damaged range is replaced by filler with the same length and record count. This preserves positions
//! and LSNs, so references to intact data stay valid.
//!
//! A batch is the stored form of a block: a header followed by its records. A sync mark is a batch without
//! records.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use framegate_storage::{Epoch, Generation, Lsn, Pos, StoreError};

use crate::batch::{BATCH_BYTES, BatchHeader, MARK, may_be_header};
use crate::bodies;
use crate::discarded::Discarded;
use crate::files::{DiskFiles, FileHandle, Files, read_full, write_all};
use crate::header::{HEADER_BYTES, SegmentHeader, seed};
use crate::manifest::{Manifest, io_error};
use crate::names;
use crate::scan::{Scan, Step};
use crate::segments::corrupt;
use crate::snapshot_file::Parts;
use crate::torn_tail::search;

const READ_BYTES: usize = 1 << 20;

/// Builds placeholder records, given their count and total length. Returns `None` if no encoding fits
/// exactly.
pub type Filler<'f> = &'f dyn Fn(u32, usize) -> Option<Vec<u8>>;

/// A range of the log that could not be recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostRange {
    /// File in the damaged directory.
    pub file: PathBuf,
    /// Start offset, inclusive.
    pub from: u64,
    /// End offset, exclusive.
    pub to: u64,
    /// LSN of the first lost record.
    pub first: Lsn,
    /// Number of lost records. Zero if only sync marks or a body file were lost.
    pub records: u64,
    /// Whether this is a body file. Its message is removed when a consumer reaches it.
    pub is_body: bool,
}

/// The result of a repair.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Repaired {
    /// The lost ranges, in log order.
    pub lost: Vec<LostRange>,
    /// Number of segments in the new directory.
    pub segments: u64,
    /// Number of snapshots copied.
    pub snapshots: u64,
    /// Snapshots that were damaged.
    pub snapshots_lost: Vec<PathBuf>,
}

/// Copies the intact data in `from` to `to`, which must be empty or missing. Blocks the calling thread.
///
/// # Errors
/// `InUse` if `from` is locked, `Io` for system errors, and `Corrupt` if a damaged range cannot be replaced.
pub fn repair(from: &Path, to: &Path, filler: Filler<'_>) -> Result<Repaired, StoreError> {
    repair_with(&DiskFiles, from, to, filler)
}

/// Repairs a journal on a custom file system.
///
/// # Errors
/// See [`repair`].
pub fn repair_with(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    filler: Filler<'_>,
) -> Result<Repaired, StoreError> {
    let listed = files.list(from).map_err(|error| io_error("list", from, &error))?;
    if !listed.iter().any(|name| name == names::MANIFEST || names::parse_segment(name).is_some()) {
        let detail = "no journal found".to_owned();
        return Err(StoreError::Io { action: "repair", path: from.to_owned(), detail });
    }
    let lock_path = from.join(names::LOCK);
    let guard = files.lock(&lock_path).map_err(|error| io_error("lock", &lock_path, &error))?;
    let _guard = guard.ok_or(StoreError::InUse { path: from.to_owned() })?;
    files.create_dir(to).map_err(|error| io_error("create", to, &error))?;
    if !files.list(to).map_err(|error| io_error("list", to, &error))?.is_empty() {
        let detail = "the directory is not empty; specify an empty directory".to_owned();
        return Err(StoreError::Io { action: "repair into", path: to.to_owned(), detail });
    }
    let manifest = unless_corrupt(Manifest::load(files, from))?;
    if manifest.as_ref().is_some_and(|manifest| manifest.adopting.is_some()) {
        return Err(StoreError::Unfinished { path: from.to_owned() });
    }
    let mut repairer = Repairer {
        files,
        from,
        to,
        filler,
        manifest: manifest.as_ref(),
        replay_points: BTreeMap::new(),
        discarded: unless_corrupt(Discarded::load(files, from))?,
        report: Repaired::default(),
        newest_epoch: manifest.as_ref().map_or(Epoch(0), |manifest| manifest.epoch),
    };
    // Snapshots hold the generation too, in case the manifest is lost.
    let snapshot_generation = repairer.copy_snapshots(&listed)?;
    repairer.copy_segments(&listed)?;
    repairer.copy_bodies(&listed)?;
    repairer.discarded.store(files, to)?;
    let generation = match repairer.manifest.map(|manifest| manifest.generation).or(snapshot_generation) {
        Some(generation) => generation,
        None => Generation(files.random().map_err(|error| io_error("generate an id for", to, &error))?),
    };
    Manifest::new(generation, repairer.newest_epoch, false).store(files, to)?;
    repairer.report.lost.sort_by_key(|lost| (lost.is_body, lost.first));
    Ok(repairer.report)
}

/// Treats a damaged file as absent.
fn unless_corrupt<T: Default>(loaded: Result<T, StoreError>) -> Result<T, StoreError> {
    match loaded {
        Err(StoreError::Corrupt { .. }) => Ok(T::default()),
        other => other,
    }
}

struct Repairer<'j> {
    files: &'j dyn Files,
    from: &'j Path,
    to: &'j Path,
    filler: Filler<'j>,
    manifest: Option<&'j Manifest>,
    /// Where replay starts after each intact snapshot, and the LSN that it expects there.
    replay_points: BTreeMap<Pos, Lsn>,
    discarded: Discarded,
    report: Repaired,
    newest_epoch: Epoch,
}

/// A segment being written to the new directory.
struct Target {
    number: u32,
    path: PathBuf,
    file: Arc<dyn FileHandle>,
    seed: u32,
    epoch: Epoch,
}

impl Repairer<'_> {
    /// Copies the intact snapshots and returns their generation.
    fn copy_snapshots(&mut self, listed: &[String]) -> Result<Option<Generation>, StoreError> {
        let mut generation = None;
        for name in listed.iter().filter(|name| names::parse_snapshot(name).is_some()) {
            let path = self.from.join(name);
            let checked = Parts::open(self.files, &path).and_then(|mut parts| {
                parts.check()?;
                Ok(parts.header)
            });
            match checked {
                Ok(header) => {
                    generation = Some(header.generation);
                    self.newest_epoch = self.newest_epoch.max(header.epoch);
                    self.replay_points.insert(header.replay_from, header.upto);
                    self.copy(&path, &self.to.join(name), u64::MAX)?;
                    self.report.snapshots += 1;
                }
                Err(StoreError::Corrupt { .. }) => self.report.snapshots_lost.push(path),
                Err(error) => return Err(error),
            }
        }
        Ok(generation)
    }

    /// Copies up to `limit` bytes of a file.
    fn copy(&self, from: &Path, to: &Path, limit: u64) -> Result<Arc<dyn FileHandle>, StoreError> {
        let copied = || {
            let source = self.files.open(from, false)?;
            let target = self.files.create(to)?;
            let mut buffer = vec![0; READ_BYTES];
            let mut offset = 0;
            while offset < limit {
                let len = READ_BYTES.min((limit - offset) as usize);
                let read = read_full(&*source, offset, &mut buffer[..len])?;
                if read == 0 {
                    break;
                }
                write_all(&*target, offset, &mut [IoSlice::new(&buffer[..read])])?;
                offset += read as u64;
            }
            target.sync()?;
            Ok(target)
        };
        copied().map_err(|error: std::io::Error| io_error("copy", from, &error))
    }

    /// Copies the intact body files and marks all others as discarded.
    fn copy_bodies(&mut self, listed: &[String]) -> Result<(), StoreError> {
        let numbers: BTreeSet<u64> = listed.iter().filter_map(|name| names::parse_body(name)).collect();
        let mut gap_start = bodies::BODY_FILE_BIT;
        for number in numbers {
            let name = names::body(number);
            let path = self.from.join(&name);
            let bytes = self.files.open(&path, false).and_then(|file| bodies::read_file(&*file));
            let bytes = bytes.map_err(|error| io_error("read", &path, &error))?;
            if let Err((from, _)) = bodies::check(&bytes) {
                let to = bytes.len() as u64;
                let first = Lsn(0);
                self.report.lost.push(LostRange { file: path, from, to, first, records: 0, is_body: true });
            } else {
                self.copy(&path, &self.to.join(name), u64::MAX)?;
                self.discarded.insert(gap_start..bodies::BODY_FILE_BIT | number);
                gap_start = (bodies::BODY_FILE_BIT | number).saturating_add(1);
            }
        }
        // Bodies written after the repair have a later epoch in their number.
        self.discarded.insert(gap_start..bodies::BODY_FILE_BIT | (self.newest_epoch.0 + 1) << 32);
        self.files.sync_dir(self.to).map_err(|error| io_error("sync", self.to, &error))
    }

    fn copy_segments(&mut self, listed: &[String]) -> Result<(), StoreError> {
        let headers = self.headers(listed)?;
        let mut bases: BTreeMap<u32, Lsn> =
            headers.iter().map(|(number, header)| (*number, header.base)).collect();
        // Replay needs a segment to start in, even if its file is gone.
        if self.replay_points.is_empty() {
            bases.entry(1).or_insert(Lsn(1));
        }
        for (pos, upto) in &self.replay_points {
            let (number, offset) = names::unpack(*pos);
            if offset >= HEADER_BYTES {
                bases.entry(number).or_insert(Lsn(upto.0.saturating_sub(u64::from(offset > HEADER_BYTES))));
            }
        }
        let mut gap_start = 0;
        for (&number, &base) in &bases {
            let successor = bases.range(number..).nth(1).map(|(number, base)| (*number, *base));
            let (target, end, next) = match headers.get(&number) {
                Some(header) => self.copy_segment(header)?,
                None => (self.empty_segment(number, base)?, HEADER_BYTES, base),
            };
            self.finish_segment(&target, end, next, successor)?;
            self.report.segments += 1;
            // An empty last segment is removed at the next start, and its number is used again.
            let is_empty = target.file.size().is_ok_and(|size| size == HEADER_BYTES);
            if !is_empty {
                self.discarded.insert(gap_start..names::pack(number, 0).0);
                gap_start = names::pack(number, 0).0.saturating_add(1 << 32);
                self.discarded.insert(names::pack(number, end).0..gap_start);
            }
        }
        self.files.sync_dir(self.to).map_err(|error| io_error("sync", self.to, &error))
    }

    /// The intact segment headers by number. Reports segments that are missing or have a damaged header.
    fn headers(&mut self, listed: &[String]) -> Result<BTreeMap<u32, SegmentHeader>, StoreError> {
        let recorded = self.manifest.iter().flat_map(|manifest| manifest.segments.values());
        let mut sizes: BTreeMap<Lsn, u64> =
            recorded.map(|segment| (segment.base, segment.durable_bytes)).collect();
        let mut headers = BTreeMap::new();
        let mut intact = BTreeSet::new();
        for base in listed.iter().filter_map(|name| names::parse_segment(name)) {
            let path = self.from.join(names::segment(base));
            let size = self.files.open(&path, false).and_then(|file| file.size());
            sizes.insert(base, size.map_err(|error| io_error("open", &path, &error))?);
            if let Some(header) = self.header(&path, base)? {
                self.newest_epoch = self.newest_epoch.max(header.epoch);
                headers.insert(header.number as u32, header);
                intact.insert(base);
            }
        }
        for (&first, &to) in sizes.iter().filter(|(base, _)| !intact.contains(*base)) {
            let records = sizes.range(first..).nth(1).map_or(0, |(next, _)| next.0 - first.0);
            let file = self.from.join(names::segment(first));
            self.report.lost.push(LostRange { file, from: 0, to, first, records, is_body: false });
        }
        Ok(headers)
    }

    fn header(&self, path: &Path, base: Lsn) -> Result<Option<SegmentHeader>, StoreError> {
        let mut bytes = [0; HEADER_BYTES as usize];
        let read = self.files.open(path, false).and_then(|file| read_full(&*file, 0, &mut bytes));
        read.map_err(|error| io_error("read the header of", path, &error))?;
        Ok(SegmentHeader::decode(&bytes).ok().filter(|header| header.base == base))
    }

    /// Copies a segment and replaces damage inside it. Returns the offset and LSN after its last intact
    /// batch.
    fn copy_segment(&mut self, header: &SegmentHeader) -> Result<(Target, u64, Lsn), StoreError> {
        let path = &self.from.join(names::segment(header.base));
        let to_error = |error: std::io::Error| io_error("read", path, &error);
        let source = self.files.open(path, false).map_err(to_error)?;
        let limit = source.size().map_err(to_error)?;
        let file = self.copy(path, &self.to.join(names::segment(header.base)), limit)?;
        let target = Target {
            number: header.number as u32,
            path: path.clone(),
            file,
            seed: seed(header.salt),
            epoch: header.epoch,
        };
        let mut offset = HEADER_BYTES;
        let mut next = header.base;
        loop {
            // Skip over intact batches.
            let mut scan = Scan::new(&*source, target.seed, offset, limit, READ_BYTES);
            offset = loop {
                match scan.step().map_err(to_error)? {
                    Step::Batch(batch, start) if batch.base == next && batch.next().is_some() => {
                        // A format 1 repair wrote filler without recording it in DISCARDED.
                        let filler = || (self.filler)(batch.count, batch.len as usize);
                        if batch.time_ms == 0 && (batch.is_mark() || filler().as_deref() == Some(scan.body()))
                        {
                            let pos = names::pack(target.number, start).0;
                            self.discarded.insert(pos..pos + batch.stored_bytes());
                        }
                        next = batch.next().expect("checked");
                    }
                    Step::Batch(_, offset) | Step::End(offset) | Step::Invalid(offset, _) => break offset,
                }
            };
            match find_next_batch(&*source, target.seed, offset, limit, next).map_err(to_error)? {
                Some((to, batch)) => {
                    self.replace(&target, offset, to, next, batch.base)?;
                    offset = to;
                    next = batch.base;
                }
                None => return Ok((target, offset, next)),
            }
        }
    }

    /// Replaces the bytes `offset..to`, which held the records `first..next`.
    fn replace(
        &mut self,
        target: &Target,
        offset: u64,
        to: u64,
        first: Lsn,
        next: Lsn,
    ) -> Result<(), StoreError> {
        let records = next.0 - first.0;
        let file = target.path.clone();
        self.report.lost.push(LostRange { file, from: offset, to, first, records, is_body: false });
        self.discarded.insert(names::pack(target.number, offset).0..names::pack(target.number, to).0);
        self.fill(target, offset, Some(to), first, next)
    }

    /// Writes filler for the records `first..next` from `offset` up to `to`, or as compactly as possible. A
    /// batch boundary is kept wherever a snapshot resumes.
    fn fill(
        &self,
        target: &Target,
        mut offset: u64,
        to: Option<u64>,
        mut first: Lsn,
        next: Lsn,
    ) -> Result<(), StoreError> {
        let inside = offset + 1..to.unwrap_or(u64::MAX);
        let boundaries = self.replay_points.iter().filter_map(|(pos, lsn)| {
            let (number, boundary) = names::unpack(*pos);
            (number == target.number && inside.contains(&boundary)).then_some((Some(boundary), *lsn))
        });
        for (to, next) in boundaries.chain([(to, next)]) {
            let records = next.0.saturating_sub(first.0);
            let bytes = match to {
                Some(to) => self.filler_batches(target, offset, to - offset, first, records),
                None if records == 0 => break,
                // Try the shortest lengths first: three bytes per record, plus a little padding.
                None => (0..8).find_map(|padding| {
                    self.filler_batches(target, offset, BATCH_BYTES + 3 * records + padding, first, records)
                }),
            };
            let bytes = bytes.ok_or_else(|| {
                corrupt(&target.path, offset, format!("{records} lost records do not fit the damaged range"))
            })?;
            write_all(&*target.file, offset, &mut [IoSlice::new(&bytes)])
                .map_err(|error| io_error("repair", &target.path, &error))?;
            offset += bytes.len() as u64;
            first = next;
        }
        Ok(())
    }

    /// Builds filler batches of exactly `len` bytes that contain `records` records.
    fn filler_batches(
        &self,
        target: &Target,
        offset: u64,
        len: u64,
        first: Lsn,
        records: u64,
    ) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut remaining = len;
        while records > 0 && remaining >= BATCH_BYTES {
            let count = u32::try_from(records).ok()?;
            if let Some(content) = (self.filler)(count, (remaining - BATCH_BYTES) as usize) {
                let crc = crc32c::crc32c_append(target.seed, &content);
                let len = u32::try_from(content.len()).ok()?;
                let header = BatchHeader { count, ..BatchHeader::new(len, crc, first, target.epoch, Lsn(0)) };
                header.encode(target.seed, offset + out.len() as u64, &mut out);
                out.extend_from_slice(&content);
                return Some(out);
            }
            // No filler has this length, so pad with a sync mark and try a shorter one.
            self.push_mark(target, offset, first, &mut out);
            remaining -= BATCH_BYTES;
        }
        while records == 0 && remaining >= BATCH_BYTES {
            self.push_mark(target, offset, first, &mut out);
            remaining -= BATCH_BYTES;
        }
        (remaining == 0 && records == 0).then_some(out)
    }

    /// Appends a sync mark to `out`, which will be written at `offset`.
    fn push_mark(&self, target: &Target, offset: u64, first: Lsn, out: &mut Vec<u8>) {
        let empty = crc32c::crc32c_append(target.seed, &[]);
        let header = BatchHeader { flags: MARK, ..BatchHeader::new(0, empty, first, target.epoch, Lsn(0)) };
        header.encode(target.seed, offset + out.len() as u64, out);
    }

    /// Ends a segment at `offset` and fills the gap to its successor (number and first LSN), if replay
    /// crosses it.
    fn finish_segment(
        &mut self,
        target: &Target,
        offset: u64,
        next: Lsn,
        successor: Option<(u32, Lsn)>,
    ) -> Result<(), StoreError> {
        let to_error = |error: std::io::Error| io_error("repair", &target.path, &error);
        let size = target.file.size().map_err(to_error)?;
        let recorded = self.manifest.map_or(0, |manifest| manifest.durable_bytes(target.number));
        let damaged =
            search(&*target.file, target.seed, offset, size).map_err(to_error)?.has_data || offset < recorded;
        // Before the older snapshot, gaps are reclaimed segments.
        let replayed =
            self.replay_points.keys().next().is_none_or(|pos| names::unpack(*pos).0 <= target.number);
        let records =
            successor.filter(|_| replayed || damaged).map_or(0, |(_, base)| base.0.saturating_sub(next.0));
        let end_is_missing = successor.is_none()
            && self.manifest.is_some_and(|manifest| {
                let epoch = if offset > HEADER_BYTES { target.epoch } else { Epoch(0) };
                manifest.stopped_after(epoch)
                    || manifest.segments.keys().any(|number| *number > target.number)
            });
        let listed = self.manifest.and_then(|manifest| manifest.segments.get(&target.number));
        let is_reported = listed.is_some_and(|listed| {
            self.report.lost.iter().any(|lost| lost.from == 0 && lost.first == listed.base)
        });
        if (damaged || records > 0 || end_is_missing) && !is_reported {
            let (file, from, to) =
                if damaged || successor.is_some_and(|(number, _)| number - 1 == target.number) {
                    (target.path.clone(), offset, size.max(recorded))
                } else {
                    (self.from.join(names::segment(next)), 0, 0)
                };
            if !self.report.lost.iter().any(|lost| lost.file == file && lost.from == 0) {
                self.report.lost.push(LostRange { file, from, to, first: next, records, is_body: false });
            }
        }
        target.file.set_len(offset).map_err(to_error)?;
        if replayed {
            // The length of a lost tail is unknown; one filler record marks the gap for resuming subscribers.
            let marker = successor.is_none() && (end_is_missing || offset < recorded);
            self.fill(target, offset, None, next, Lsn(next.0 + records + u64::from(marker)))?;
        }
        target.file.sync().map_err(to_error)
    }

    /// Creates a placeholder for a segment that is lost.
    fn empty_segment(&self, number: u32, base: Lsn) -> Result<Target, StoreError> {
        let path = self.to.join(names::segment(base));
        let to_error = |error: std::io::Error| io_error("write", &path, &error);
        let salt = self.files.random().map_err(to_error)?;
        let epoch = self.newest_epoch;
        let header = SegmentHeader { shard: 0, number: number.into(), base, epoch, salt, created_ms: 0 };
        let file = self.files.create(&path).map_err(to_error)?;
        write_all(&*file, 0, &mut [IoSlice::new(&header.encode())]).map_err(to_error)?;
        Ok(Target { number, path: self.from.join(names::segment(base)), file, seed: seed(salt), epoch })
    }
}

/// Finds the first intact batch at or after `from` whose base LSN is at least `next`.
fn find_next_batch(
    file: &dyn FileHandle,
    seed: u32,
    from: u64,
    limit: u64,
    next: Lsn,
) -> std::io::Result<Option<(u64, BatchHeader)>> {
    let mut buffer = vec![0; READ_BYTES];
    let mut start = from;
    while start < limit {
        let len = READ_BYTES.min((limit - start) as usize);
        let read = read_full(file, start, &mut buffer[..len])?;
        for index in 0..read.saturating_sub(BATCH_BYTES as usize - 1) {
            let offset = start + index as u64;
            if !may_be_header(&buffer[index..read]) {
                continue;
            }
            let Some(header) = BatchHeader::decode(&buffer[index..read], seed, offset) else { continue };
            if header.base < next || offset + header.stored_bytes() > limit {
                continue;
            }
            let mut scan = Scan::new(file, seed, offset, limit, BATCH_BYTES as usize);
            if matches!(scan.step()?, Step::Batch(..)) {
                return Ok(Some((offset, header)));
            }
        }
        if read < len || start + read as u64 >= limit {
            break;
        }
        // Overlap the windows to find headers that span a boundary.
        start += read as u64 - (BATCH_BYTES - 1);
    }
    Ok(None)
}
