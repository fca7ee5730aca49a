//! Copies live bodies to the end of the log. Their messages keep their sequence numbers and attributes.
//!
//! The persistent references to a body move together, because the removal of an event finds its copies by that body.

use std::collections::VecDeque;

use framegate_frame::{Frame, Limits};
use framegate_storage::{BodyRef, ShardId, ShardStore};

use crate::metrics::Metrics;
use crate::record::{Body, Record};
use crate::shard::command::FetchedBody;
use crate::shard::ids::is_volatile;
use crate::shard::log::segment_usage::LiveBody;
use crate::shard::log::{ShardLog, open_block_reference};
use crate::shard::worker::fetch_bodies;
use crate::state::{BodyOwner, OPEN_BLOCK};
use crate::types::ids::{QueueId, Seq};

const BATCH_BYTES: usize = 256 * 1024;
const BATCH_BODIES_MAX: usize = 1024;

/// Takes the next batch from `pending`, skipping bodies that are no longer needed.
pub(super) fn next_batch(pending: &mut VecDeque<LiveBody>, log: &ShardLog) -> Vec<LiveBody> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES && batch.len() < BATCH_BODIES_MAX {
        let Some(live) = pending.pop_front() else { break };
        if current_location(live.owner, log) == Some(live.body) {
            bytes += live.body.len as usize;
            batch.push(live);
        }
    }
    let last = batch.last().map(|live| live.body);
    let mut postponed = Vec::new();
    while let Some(live) = pending.pop_front_if(|live| Some(live.body) == last) {
        match live.owner {
            // Each transient message needs a copy of its own, which would exceed the size of a batch.
            BodyOwner::Queue(queue, seq) if !is_persistent(queue, seq, log) => postponed.push(live),
            _ => batch.push(live),
        }
    }
    for live in postponed.into_iter().rev() {
        pending.push_front(live);
    }
    batch
}

/// Reads each distinct body of a batch once. Blocks.
pub(super) fn read(
    batch: &[LiveBody],
    store: &dyn ShardStore,
    shard: ShardId,
) -> Vec<(LiveBody, FetchedBody)> {
    let shared = || batch.chunk_by(|a, b| a.body == b.body);
    let locations: Vec<_> = shared().map(|owners| owners[0].body).collect();
    let fetched = shared().zip(fetch_bodies(store, shard, &locations));
    fetched.flat_map(|(owners, bytes)| owners.iter().map(move |live| (*live, bytes.clone()))).collect()
}

/// Returns where a body is stored now, or `None` if it was removed or its block is not appended yet.
fn current_location(owner: BodyOwner, log: &ShardLog) -> Option<BodyRef> {
    match owner {
        BodyOwner::Queue(queue, seq) => log.body_location(queue, seq.0),
        BodyOwner::Value(id) => Some(log.logged().kv.get(id)?.body).filter(|body| body.block.0 != OPEN_BLOCK),
        BodyOwner::Topic(topic, offset) => {
            let entry = log.logged().topic(topic)?.entries.get(offset.0)?;
            (entry.block != OPEN_BLOCK).then(|| entry.body())
        }
    }
}

/// Writes a batch into the open block. Persistent messages that shared a body also share its copy.
pub(super) fn rewrite(batch: Vec<(LiveBody, FetchedBody)>, log: &mut ShardLog, metrics: &Metrics) {
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    let mut last_copy: Option<(BodyRef, Body)> = None;
    for (live, bytes) in batch {
        if current_location(live.owner, log) != Some(live.body) {
            continue;
        }
        // An unreadable body stays in place, and is reported when its delivery is attempted.
        let Some(frame) = bytes.ok().and_then(|bytes| Frame::parse(bytes, &limits).ok()) else { continue };
        let inline = Body::Memory { len: live.body.len };
        last_copy.take_if(|(original, _)| *original != live.body);
        let body = last_copy.map_or(inline, |(_, copy)| copy);
        let record = match live.owner {
            BodyOwner::Queue(queue, seq) if is_persistent(queue, seq, log) => {
                Record::Move { queue, seq, body }
            }
            BodyOwner::Queue(queue, seq) => Record::Spill { queue, seq, body: inline },
            BodyOwner::Topic(topic, offset) => Record::MoveEvent { topic, offset, body },
            BodyOwner::Value(id) => {
                let Some(value) = log.logged().kv.get(id) else { continue };
                Record::Put { key: value.key.clone(), body }
            }
        };
        let (_, written) = log.write(record, Some(&frame), false);
        Metrics::add(&metrics.relocated_bodies, 1);
        if let Some(copy @ Body::InBlock { len, .. }) = written {
            Metrics::add(&metrics.relocated_bytes, len.into());
            last_copy.get_or_insert((live.body, open_block_reference(copy)));
        }
    }
}

fn is_persistent(queue: QueueId, seq: Seq, log: &ShardLog) -> bool {
    let slot = log.queue(queue).and_then(|state| state.slots.get(seq.0));
    !is_volatile(queue) && slot.is_some_and(|slot| !slot.is_transient())
}
