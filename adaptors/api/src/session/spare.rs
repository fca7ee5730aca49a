//! A thread's spare list of output chunks. Lists are recycled through it, so that a connection neither
//! allocates one for each write nor keeps one while it is idle.

use std::cell::Cell;

use super::outbound::Chunk;

const CAPACITY_MAX: usize = 256;

thread_local! {
    static CHUNKS: Cell<Vec<Chunk>> = const { Cell::new(Vec::new()) };
}

/// Returns an empty list.
pub(super) fn take_chunks() -> Vec<Chunk> {
    CHUNKS.take()
}

pub(crate) fn recycle_chunks(mut chunks: Vec<Chunk>) {
    if chunks.capacity() <= CAPACITY_MAX {
        chunks.clear();
        CHUNKS.set(chunks);
    }
}
