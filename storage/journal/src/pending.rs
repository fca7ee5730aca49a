//! A block that was appended but is not yet committed.

use bytes::{Bytes, BytesMut};
use framegate_storage::{Block, Lsn, Pos};

use crate::batch::BATCH_BYTES;

pub(crate) struct Pending {
    pub(crate) pos: Pos,
    /// Segment number.
    pub(crate) segment: u32,
    /// Byte offset in the segment.
    pub(crate) offset: u64,
    /// Segment size, used to create the file if this is its first block.
    pub(crate) capacity: u64,
    /// The block. One without records is a sync mark, which only records how far the log has been synced.
    pub(crate) block: Block,
}

impl Pending {
    pub(crate) fn is_mark(&self) -> bool {
        self.block.count == 0
    }

    /// LSN of the last record, or of the preceding record for a sync mark.
    pub(crate) fn last(&self) -> Lsn {
        Lsn(self.block.first.0 + u64::from(self.block.count) - 1)
    }

    /// The position after this block.
    pub(crate) fn next(&self) -> Pos {
        Pos(self.pos.0 + BATCH_BYTES + self.block.len() as u64)
    }

    /// Returns a range of the records, or `None` if it is out of bounds. Copies only if the range spans
    /// chunks.
    pub(crate) fn body(&self, offset: usize, len: usize) -> Option<Bytes> {
        let total = self.block.len();
        let end = offset.checked_add(len).filter(|end| *end <= total)?;
        let mut start = 0;
        let mut out = BytesMut::new();
        for chunk in &self.block.records {
            let from = offset.max(start);
            let to = end.min(start + chunk.len());
            if from < to {
                let part = from - start..to - start;
                if to - from == len {
                    return Some(chunk.slice(part));
                }
                out.extend_from_slice(&chunk[part]);
            }
            start += chunk.len();
        }
        Some(out.freeze())
    }
}
