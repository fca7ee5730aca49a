//! Hashes a state together with the bytes of its bodies, independently of where they are stored.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use framegate_storage::{BodyRef, Pos, ShardStore};

use super::{MigrationError, SHARD};
use crate::shard::log::segment_usage::LiveBody;
use crate::state::State;

const BATCH_BYTES: u64 = 4 * 1024 * 1024;
/// A fetched body may keep its whole block in memory, so a batch of sparse bodies must also be limited.
const BATCH_BLOCKS_MAX: usize = 64;

pub(crate) fn storage_order(body: BodyRef) -> (Pos, u32) {
    (body.block, body.offset)
}

/// Lists every reference to a body in storage order, so that references to the same body are adjacent.
pub(crate) fn live_bodies(state: &State) -> Vec<LiveBody> {
    let mut live = Vec::new();
    state.freeze().bodies(&mut |owner, body| live.push(LiveBody { owner, body }));
    live.sort_by_key(|live| storage_order(live.body));
    live
}

/// Returns a function that reads bodies from a store, for `read_and_hash`.
pub(super) fn fetch_from(
    store: &dyn ShardStore,
) -> impl FnMut(&[BodyRef]) -> Result<Vec<Bytes>, MigrationError> {
    |locations| store.fetch(SHARD, locations).into_iter().map(|body| Ok(body?)).collect()
}

/// Reads each distinct body of `live` once, passes it to `visit`, and returns the hash of the content.
pub(super) fn read_and_hash<E: From<MigrationError>>(
    state: &State,
    live: &[LiveBody],
    mut fetch: impl FnMut(&[BodyRef]) -> Result<Vec<Bytes>, E>,
    mut visit: impl FnMut(LiveBody, Bytes) -> Result<(), MigrationError>,
) -> Result<u64, E> {
    let mut digests = Vec::with_capacity(live.len());
    let mut distinct = live.chunk_by(|a, b| a.body == b.body);
    while let Some(batch) = next_batch(&mut distinct, |owners| owners[0].body) {
        let locations: Vec<_> = batch.iter().map(|owners| owners[0].body).collect();
        for (owners, body) in batch.into_iter().zip(fetch(&locations)?) {
            let mut hasher = DefaultHasher::new();
            hasher.write(&body);
            digests.extend(std::iter::repeat_n(hasher.finish(), owners.len()));
            visit(owners[0], body)?;
        }
    }
    let mut hasher = DefaultHasher::new();
    state.hash_content(&mut hasher, &mut |body, mut hasher| {
        let index = live.binary_search_by_key(&storage_order(body), |live| storage_order(live.body));
        index.ok().and_then(|index| digests.get(index)).hash(&mut hasher);
    });
    for run in &state.feeds.restarts {
        (run.id, run.first).hash(&mut hasher);
    }
    Ok(hasher.finish())
}

/// Takes as many items as can be fetched at once. `location` returns an item's body.
pub(crate) fn next_batch<T>(
    items: &mut impl Iterator<Item = T>,
    location: impl Fn(&T) -> BodyRef,
) -> Option<Vec<T>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut blocks = 0;
    let mut last_block = None;
    while bytes < BATCH_BYTES && blocks < BATCH_BLOCKS_MAX {
        let Some(item) = items.next() else { break };
        let body = location(&item);
        bytes += u64::from(body.len);
        blocks += usize::from(last_block.replace(body.block) != Some(body.block));
        batch.push(item);
    }
    (!batch.is_empty()).then_some(batch)
}
