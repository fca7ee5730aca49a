//! Test helpers that locate and modify blocks in the bytes of a segment file.

use framegate_storage::Pos;

use crate::batch::{BATCH_BYTES, BatchHeader};
use crate::header::{HEADER_BYTES, SegmentHeader, seed};
use crate::names::unpack;

/// The location of a block in its segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockLocation {
    /// Byte offset in the segment file.
    pub offset: usize,
    /// Length of the header and the records.
    pub len: usize,
}

/// Locates the block at `pos`. Returns `None` if `file` does not contain it.
#[must_use]
pub fn locate(file: &[u8], pos: Pos) -> Option<BlockLocation> {
    let (number, offset) = unpack(pos);
    let header = segment_header(file)?;
    if header.number != u64::from(number) {
        return None;
    }
    let batch = BatchHeader::decode(file.get(offset as usize..)?, seed(header.salt), offset)?;
    Some(BlockLocation { offset: offset as usize, len: batch.stored_bytes() as usize })
}

/// Sets flag bits in a block's header and updates its checksum. Returns false if there is no such block.
pub fn set_flags(file: &mut [u8], location: BlockLocation, flags: u16) -> bool {
    let Some(header) = segment_header(file) else { return false };
    let seed = seed(header.salt);
    let offset = location.offset as u64;
    let Some(mut batch) = BatchHeader::decode(&file[location.offset..], seed, offset) else { return false };
    batch.flags |= flags;
    let mut bytes = Vec::new();
    batch.encode(seed, offset, &mut bytes);
    file[location.offset..location.offset + BATCH_BYTES as usize].copy_from_slice(&bytes);
    true
}

fn segment_header(file: &[u8]) -> Option<SegmentHeader> {
    let bytes = file.get(..HEADER_BYTES as usize)?.try_into().ok()?;
    SegmentHeader::decode(bytes).ok()
}
