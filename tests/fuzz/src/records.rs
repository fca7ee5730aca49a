//! Decoding and replay of broker records, without the journal's checksums in the way.
//!
//! An input is `snapshot ` followed by snapshot pages, or `log ` followed by blocks. The first byte of a
//! block is its record count.

use bytes::Bytes;
use framegate_broker::{fingerprint, inspect};
use framegate_storage::{Block, BlockFlags, Pos, ShardId, ShardStore};
use framegate_storage_memory::MemoryStore;

use super::input::{SEPARATOR, split, split_once};

/// Stores the input and rebuilds the broker state from it.
pub fn run(input: &[u8]) -> bool {
    let store = MemoryStore::paused();
    let claim = store.claim(ShardId(0), Box::new(|_| {})).expect("claim store");
    let (kind, rest) = split_once(input, b" ");
    let mut parts = split(rest, SEPARATOR).map(Bytes::copy_from_slice);
    if kind == b"snapshot" {
        store.put_snapshot(&claim, claim.next, Pos(0), &mut parts).expect("store snapshot");
    } else {
        let mut first = claim.next;
        for part in parts.filter(|part| !part.is_empty()) {
            let count = u32::from(part[0].max(1));
            let records = vec![part.slice(1..)];
            let block = Block { first, count, time_ms: 1, records, sync: true, flags: BlockFlags::default() };
            store.append(&claim, block).expect("append block");
            first.0 += u64::from(count);
        }
        store.release(usize::MAX);
    }
    inspect(&store).is_ok() && fingerprint(&store).is_ok()
}
