//! Encodes consecutive blocks of one segment as a single vectored write.
//!
//! Headers and small chunks are copied into a reusable buffer. Larger chunks are written in place.
//!
//! A run is such a sequence of blocks. Each block is stored as a batch: a header followed by its records.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use framegate_storage::{Epoch, Lsn};

use crate::batch::{BATCH_BYTES, BatchHeader, CLEAN, MARK};
use crate::files::{FileHandle, end_marker, write_all};
use crate::pending::Pending;

/// Chunks of at least this size are not copied.
pub(crate) const COPY_BELOW: usize = 4096;
/// Capacity that the gather buffer retains between commits.
const GATHER_CAPACITY: usize = 4 << 20;

/// One buffer of the vectored write.
enum Piece {
    /// A range of `Commit::gather`.
    Gathered(Range<usize>),
    /// A chunk that is written in place, by block index and chunk index.
    Chunk(usize, usize),
}

#[derive(Default)]
pub(crate) struct Commit {
    /// The copied headers and small chunks.
    gather: Vec<u8>,
    pieces: Vec<Piece>,
}

/// Byte counts of one write.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteStats {
    pub(crate) bytes: u64,
    pub(crate) copied: u64,
}

impl Commit {
    /// Encodes `run`. `synced` is the highest LSN on stable storage.
    pub(crate) fn encode(
        &mut self,
        seed: u32,
        epoch: Epoch,
        synced: Lsn,
        run: &[Arc<Pending>],
    ) -> WriteStats {
        self.gather.clear();
        self.gather.shrink_to(GATHER_CAPACITY);
        self.pieces.clear();
        let mut stats = WriteStats::default();
        for (index, pending) in run.iter().enumerate() {
            let block = &pending.block;
            let body_crc = block.records.iter().fold(seed, |crc, chunk| crc32c::crc32c_append(crc, chunk));
            let len = block.len() as u32;
            let mark = if pending.is_mark() { MARK } else { 0 };
            let clean = if block.flags.clean_shutdown { CLEAN } else { 0 };
            let header = BatchHeader {
                time_ms: block.time_ms,
                count: block.count,
                flags: mark | clean,
                ..BatchHeader::new(len, body_crc, block.first, epoch, synced)
            };
            let start = self.gather.len();
            header.encode(seed, pending.offset, &mut self.gather);
            self.push_gathered(start);
            for (position, chunk) in block.records.iter().enumerate() {
                if chunk.len() >= COPY_BELOW {
                    self.pieces.push(Piece::Chunk(index, position));
                } else {
                    let start = self.gather.len();
                    self.gather.extend_from_slice(chunk);
                    self.push_gathered(start);
                    stats.copied += chunk.len() as u64;
                }
            }
            stats.bytes += BATCH_BYTES + u64::from(len);
        }
        stats
    }

    /// Adds `gather[start..]` to the output, extending the previous piece if possible.
    fn push_gathered(&mut self, start: usize) {
        let end = self.gather.len();
        match self.pieces.last_mut() {
            Some(Piece::Gathered(range)) if range.end == start => range.end = end,
            _ => self.pieces.push(Piece::Gathered(start..end)),
        }
    }

    /// Writes the blocks that were last passed to `encode`. May be retried after an error.
    pub(crate) fn write(&self, file: &dyn FileHandle, run: &[Arc<Pending>]) -> io::Result<()> {
        let Some(first) = run.first() else { return Ok(()) };
        let slice = |piece: &Piece| match piece {
            Piece::Gathered(range) => IoSlice::new(&self.gather[range.clone()]),
            Piece::Chunk(index, position) => IoSlice::new(&run[*index].block.records[*position]),
        };
        let end = first.offset + run.iter().map(|pending| pending.next().0 - pending.pos.0).sum::<u64>();
        let terminator = IoSlice::new(end_marker(end, first.capacity));
        // Small records need no allocation.
        if let [piece] = &self.pieces[..] {
            return write_all(file, first.offset, &mut [slice(piece), terminator]);
        }
        let mut parts: Vec<IoSlice<'_>> = self.pieces.iter().map(slice).chain([terminator]).collect();
        write_all(file, first.offset, &mut parts)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use framegate_storage::{Block, BlockFlags};

    use super::*;
    use crate::files::{DiskFiles, Files};
    use crate::names::pack;
    use crate::scan::{Scan, Step};

    #[test]
    fn blocks_round_trip_without_copying_large_chunks() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = DiskFiles.create(&dir.path().join("file")).expect("a new file");
        let small = Bytes::from(vec![1; COPY_BELOW - 1]);
        let large = Bytes::from(vec![2; COPY_BELOW]);
        let records = vec![small.clone(), large, Bytes::new(), small];
        let mut run = Vec::new();
        let mut offset = 64;
        for first in 1..=3 {
            let flags = BlockFlags { clean_shutdown: first == 3 };
            let block = Block {
                first: Lsn(first),
                count: 1,
                time_ms: 9,
                records: records.clone(),
                sync: true,
                flags,
            };
            let stored = BATCH_BYTES + block.len() as u64;
            run.push(Arc::new(Pending { pos: pack(1, offset), segment: 1, offset, capacity: 0, block }));
            offset += stored;
        }
        let mut commit = Commit::default();
        let stats = commit.encode(7, Epoch(5), Lsn(0), &run);
        assert_eq!(stats.copied, 3 * 2 * (COPY_BELOW as u64 - 1));
        assert_eq!(stats.bytes, offset - 64);
        // header + small | large | small + header + small | ...
        assert_eq!(commit.pieces.len(), 7);
        commit.write(&*file, &run).expect("write");
        let mut scan = Scan::new(&*file, 7, 64, u64::MAX, 100);
        for (index, pending) in run.iter().enumerate() {
            let Step::Batch(header, position) = scan.step().expect("read") else { panic!("batch {index}") };
            assert_eq!(
                (position, header.base, header.epoch),
                (pending.offset, pending.block.first, Epoch(5))
            );
            assert_eq!(header.block_flags().clean_shutdown, index == 2);
            assert_eq!(scan.body(), pending.block.records.concat());
        }
        assert_eq!(scan.step().expect("read"), Step::End(offset));
    }
}
