//! Configuration of the memory store.

/// Options for a [`MemoryStore`](crate::MemoryStore).
#[derive(Debug, Clone)]
pub struct MemoryOptions {
    /// Maximum size of a block's records (default 160 MiB, like the journal).
    pub block_bytes_max: usize,
    /// Number of in-flight blocks at which the caller should batch instead of appending (default 64).
    pub pipelining: usize,
    /// If set, blocks become durable only through `MemoryStore::release` (default false).
    pub paused: bool,
}

impl Default for MemoryOptions {
    fn default() -> Self {
        Self { block_bytes_max: 160 << 20, pipelining: 64, paused: false }
    }
}
