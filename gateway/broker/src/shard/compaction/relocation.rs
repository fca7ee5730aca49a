//! Copies live bodies to the end of the log. Their messages keep their sequence numbers and attributes.

use std::collections::VecDeque;

use framegate_frame::{Frame, Limits};
use framegate_storage::BodyRef;

use crate::metrics::Metrics;
use crate::record::{Body, Record};
use crate::shard::command::FetchedBody;
use crate::shard::ids::is_volatile;
use crate::shard::log::segment_usage::LiveBody;
use crate::shard::log::{ShardLog, open_block_reference};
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
    batch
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
        let body = last_copy.filter(|(original, _)| *original == live.body).map_or(inline, |(_, copy)| copy);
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
        Metrics::add(&metrics.survivors, 1);
        if let Some(copy @ Body::InBlock { len, .. }) = written {
            Metrics::add(&metrics.survivor_bytes, len.into());
            last_copy = Some((live.body, open_block_reference(copy)));
        }
    }
}

fn is_persistent(queue: QueueId, seq: Seq, log: &ShardLog) -> bool {
    let slot = log.queue(queue).and_then(|state| state.slots.get(seq.0));
    !is_volatile(queue) && slot.is_some_and(|slot| !slot.is_transient())
}
