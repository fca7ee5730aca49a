//! Distinguishes a torn tail from corruption by searching for batches after an invalid one.
//!
//! A batch is the stored form of a block, and its header records how far the log was synced. A torn tail is
//! unsynced data that a crash left incomplete. Damage to data that a later header shows as synced is
//! corruption.
//!
//! A recycled segment may contain stale batches after its data. The search ignores them because their
//! checksums were seeded with a different salt.
//!
//! After a crash, two faults look like a torn tail: a newest segment that was truncated exactly between two writes, and
//! a missing newest segment that was too new to be listed in `MANIFEST`.

use std::io;

use framegate_storage::Lsn;

use crate::batch::{BATCH_BYTES, BatchHeader, may_be_header};
use crate::files::{FileHandle, end_marker, read_full};

const WINDOW_BYTES: usize = 1 << 20;

/// The result of searching a segment's tail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tail {
    /// The highest synced LSN recorded in any batch header of the tail.
    pub(crate) synced: Lsn,
    /// Whether the tail contains a batch, or non-zero bytes where the end marker should be.
    pub(crate) has_data: bool,
}

/// Searches every offset in `from..limit`. A valid header is trusted even if its records are damaged, because
/// only a writer of this segment can have produced it.
pub(crate) fn search(file: &dyn FileHandle, seed: u32, from: u64, limit: u64) -> io::Result<Tail> {
    let mut buffer = vec![0; WINDOW_BYTES];
    let marker_len = read_full(file, from, &mut buffer[..end_marker(from, limit).len()])?;
    let mut tail = Tail { has_data: buffer[..marker_len].iter().any(|byte| *byte != 0), ..Tail::default() };
    let mut start = from;
    while start < limit {
        let len = WINDOW_BYTES.min((limit - start) as usize);
        let read = read_full(file, start, &mut buffer[..len])?;
        let window = &buffer[..read];
        if window.iter().any(|byte| *byte != 0) {
            for offset in 0..read.saturating_sub(BATCH_BYTES as usize - 1) {
                let candidate = &window[offset..];
                if may_be_header(candidate)
                    && let Some(header) = BatchHeader::decode(candidate, seed, start + offset as u64)
                {
                    tail.has_data = true;
                    tail.synced = tail.synced.max(header.synced);
                }
            }
        }
        if read < len || start + read as u64 >= limit {
            break;
        }
        // Overlap the windows to find headers that span a boundary.
        start += read as u64 - (BATCH_BYTES - 1);
    }
    Ok(tail)
}
