//! Reads bodies by reference, from a pending block or from disk.
//!
//! The first access reads the whole block to verify its checksum. Later accesses to a large block read only
//! the requested range. Adjacent references to the same block share one read.

use std::collections::HashSet;

use bytes::Bytes;
use framegate_storage::{BodyRef, Pos, StoreError};

use crate::batch::BATCH_BYTES;
use crate::bodies;
use crate::commit::COPY_BELOW;
use crate::files::read_full;
use crate::manifest::io_error;
use crate::metrics::JournalMetrics;
use crate::names::unpack;
use crate::read::header_at;
use crate::segments::{corrupt, lock};
use crate::shared::Shared;

/// Blocks up to this size are always read whole.
const FULL_READ_BYTES_MAX: u32 = 64 << 10;
/// Capacity of `VerifiedBlocks`.
const VERIFIED_MAX: usize = 64 << 10;

/// Blocks whose checksum has been verified since the journal was opened.
#[derive(Default)]
pub(crate) struct VerifiedBlocks(HashSet<Pos>);

impl VerifiedBlocks {
    fn insert(&mut self, pos: Pos) {
        if self.0.len() >= VERIFIED_MAX {
            self.0.clear();
        }
        self.0.insert(pos);
    }
}

/// Returns one result per reference.
pub(crate) fn fetch(shared: &Shared, refs: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
    refs.chunk_by(|a, b| a.block == b.block).flat_map(|run| fetch_run(shared, run)).collect()
}

/// Resolves references to the same block with a single read.
fn fetch_run(shared: &Shared, run: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
    let Some(first) = run.first() else { return Vec::new() };
    let missing = || StoreError::NotFound { pos: first.block };
    if bodies::is_body_file(first.block) {
        let body = bodies::read(shared, first.block);
        let part = |body_ref: &BodyRef| {
            let body = body.clone()?;
            let from = body_ref.offset as usize;
            let len = body_ref.len as usize;
            let end = from.checked_add(len).filter(|end| *end <= body.len());
            end.map(|end| body.slice(from..end)).ok_or_else(missing)
        };
        return run.iter().map(part).collect();
    }
    if let Some(pending) = lock(&shared.state).find(first.block) {
        let body = |body_ref: &BodyRef| {
            pending.body(body_ref.offset as usize, body_ref.len as usize).ok_or_else(missing)
        };
        return run.iter().map(body).collect();
    }
    match read_span(shared, run) {
        Ok((span, start)) => {
            let body = |body_ref: &BodyRef| {
                let from = (body_ref.offset as usize).checked_sub(start)?;
                extract_body(&span, from, body_ref.len as usize)
            };
            run.iter().map(|body_ref| body(body_ref).ok_or_else(missing)).collect()
        }
        Err(error) => run.iter().map(|_| Err(error.clone())).collect(),
    }
}

/// Reads a range of the block that covers every valid reference in `run`. Also returns the range's offset.
fn read_span(shared: &Shared, run: &[BodyRef]) -> Result<(Bytes, usize), StoreError> {
    let block = run[0].block;
    let (segment, file, header) = header_at(shared, block)?;
    let (_, offset) = unpack(block);
    let records_at = offset + BATCH_BYTES;
    let read = |from: u64, len: usize| {
        let mut bytes = vec![0; len];
        match read_full(&*file, from, &mut bytes) {
            Ok(read) if read == len => {
                JournalMetrics::add(&shared.metrics.bytes_read, len as u64);
                Ok(Bytes::from(bytes))
            }
            Ok(_) => Err(corrupt(&segment.path, from, "the file is shorter than its blocks")),
            Err(error) => Err(io_error("read", &segment.path, &error)),
        }
    };
    let end = |body_ref: &BodyRef| u64::from(body_ref.offset) + u64::from(body_ref.len);
    let in_bounds = || run.iter().filter(|body_ref| end(body_ref) <= u64::from(header.len));
    let start = in_bounds().map(|body_ref| body_ref.offset).min().unwrap_or(0);
    let span = (in_bounds().map(end).max().unwrap_or(0).saturating_sub(start.into())) as u32;
    let is_partial_read = header.len > FULL_READ_BYTES_MAX && span < header.len / 2;
    // The segment may be recycled during the read.
    let check_exists = || shared.segments.check_exists(&segment, block);
    if is_partial_read && lock(&shared.verified).0.contains(&block) {
        let part = read(records_at + u64::from(start), span as usize);
        return check_exists().and(part).map(|part| (part, start as usize));
    }
    let records = read(records_at, header.len as usize).and_then(|records| {
        let is_valid = crc32c::crc32c_append(segment.seed, &records) == header.body_crc;
        let mismatch = || corrupt(&segment.path, offset, "the records do not match their checksum");
        is_valid.then_some(records).ok_or_else(mismatch)
    });
    let records = records.or_else(|error| check_exists().and(Err(error)))?;
    lock(&shared.verified).insert(block);
    Ok((records, 0))
}

/// Copies or slices a body out of a block. Small bodies are copied, so that they do not keep the whole block
/// in memory.
fn extract_body(block: &Bytes, start: usize, len: usize) -> Option<Bytes> {
    let end = start.checked_add(len).filter(|end| *end <= block.len())?;
    Some(if len < COPY_BELOW || len < block.len() / 2 {
        Bytes::copy_from_slice(&block[start..end])
    } else {
        block.slice(start..end)
    })
}
