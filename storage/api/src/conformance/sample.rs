//! Generates random blocks and records them as the model that a store is compared with.

use bytes::Bytes;

use super::case::{Stop, ensure};
use crate::{Block, BlockFlags, Claim, Lsn, Pos, ShardId, ShardStore, StoredBlock};

/// A small seeded generator (splitmix64).
#[derive(Debug, Clone)]
pub struct SampleRng(pub u64);

impl SampleRng {
    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.bits() % bound
    }

    /// Returns `len` random bytes.
    pub fn bytes(&mut self, len: usize) -> Bytes {
        let mut out = Vec::with_capacity(len + 8);
        while out.len() < len {
            out.extend_from_slice(&self.bits().to_le_bytes());
        }
        out.truncate(len);
        Bytes::from(out)
    }
}

/// Appends blocks to a store and records them.
pub struct Sample {
    /// Source of sizes and bytes.
    pub rng: SampleRng,
    /// The appended blocks with their positions, in order.
    pub blocks: Vec<(Pos, Block)>,
    next: Lsn,
    time_ms: u64,
}

impl Sample {
    /// Creates an empty model whose first block starts at `next`.
    #[must_use]
    pub fn new(seed: u64, next: Lsn) -> Self {
        Self { rng: SampleRng(seed), blocks: Vec::new(), next, time_ms: 1_700_000_000_000 }
    }

    /// Generates a block of up to `bytes_max` bytes in up to four chunks.
    pub fn block(&mut self, bytes_max: usize, sync: bool) -> Block {
        let len = self.rng.below(bytes_max as u64 + 1) as usize;
        let mut chunks = Vec::new();
        let mut remaining = len;
        while remaining > 0 {
            let chunk =
                if chunks.len() == 3 { remaining } else { 1 + self.rng.below(remaining as u64) as usize };
            chunks.push(self.rng.bytes(chunk));
            remaining -= chunk;
        }
        self.block_of(chunks, sync)
    }

    /// Builds a block at the next LSN. Only `append` advances the LSN.
    pub fn block_of(&mut self, records: Vec<Bytes>, sync: bool) -> Block {
        let count = 1 + self.rng.below(4) as u32;
        self.time_ms += self.rng.below(3);
        Block { first: self.next, count, time_ms: self.time_ms, records, sync, flags: BlockFlags::default() }
    }

    /// Appends and records `block`.
    pub fn append(&mut self, store: &dyn ShardStore, claim: &Claim, block: Block) -> Result<Pos, Stop> {
        let pos = store.append(claim, block.clone())?;
        if let Some((last, _)) = self.blocks.last() {
            ensure!(pos > *last, "position {pos} after {last}");
        }
        self.next = Lsn(block.last().0 + 1);
        self.blocks.push((pos, block));
        Ok(pos)
    }

    /// Appends `count` blocks of up to `bytes_max` bytes.
    pub fn append_many(
        &mut self,
        store: &dyn ShardStore,
        claim: &Claim,
        count: usize,
        bytes_max: usize,
        sync: bool,
    ) -> Result<(), Stop> {
        for _ in 0..count {
            let block = self.block(bytes_max, sync);
            self.append(store, claim, block)?;
        }
        Ok(())
    }

    /// Last LSN appended.
    #[must_use]
    pub fn last(&self) -> Lsn {
        Lsn(self.next.0 - 1)
    }

    /// Truncates the model to `count` blocks.
    pub fn forget_after(&mut self, count: usize) {
        if let Some((_, lost)) = self.blocks.get(count) {
            self.next = lost.first;
        }
        self.blocks.truncate(count);
    }

    /// Checks that the log starting at `from` equals `self.blocks[skip..]`, reading `bytes_max` at a time.
    pub fn check(
        &self,
        store: &dyn ShardStore,
        from: Pos,
        skip: usize,
        bytes_max: usize,
    ) -> Result<(), Stop> {
        let actual = read_all(store, from, bytes_max)?;
        let expected = &self.blocks[skip..];
        for (index, (stored, (pos, block))) in actual.iter().zip(expected).enumerate() {
            compare_block(stored, *pos, block)
                .map_err(|reason| Stop::Failed(format!("block {index}: {reason}")))?;
        }
        ensure!(actual.len() == expected.len(), "{} blocks read, expected {}", actual.len(), expected.len());
        Ok(())
    }
}

/// Reads from `from` to the end of the log.
pub(crate) fn read_all(
    store: &dyn ShardStore,
    mut from: Pos,
    bytes_max: usize,
) -> Result<Vec<StoredBlock>, Stop> {
    let mut blocks: Vec<StoredBlock> = Vec::new();
    loop {
        let page = store.read(ShardId(0), from, bytes_max)?;
        let Some(last) = page.last() else { return Ok(blocks) };
        let next = store.next_pos(ShardId(0), last.pos)?;
        ensure!(next > last.pos, "next_pos of {} is {next}", last.pos);
        from = next;
        blocks.extend(page);
    }
}

fn compare_block(stored: &StoredBlock, pos: Pos, block: &Block) -> Result<(), String> {
    if stored.pos != pos {
        return Err(format!("is at {}, expected {pos}", stored.pos));
    }
    if (stored.first, stored.count, stored.time_ms, stored.flags)
        != (block.first, block.count, block.time_ms, block.flags)
    {
        return Err(format!("header is {stored:?}, expected LSN {}", block.first));
    }
    let expected: Vec<u8> = block.records.iter().flat_map(|chunk| chunk.iter().copied()).collect();
    if stored.records != expected {
        return Err(format!("{} bytes differ from the {} appended", stored.records.len(), expected.len()));
    }
    Ok(())
}
