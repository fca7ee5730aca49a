//! Adds a consumer's annotations to the messages that it holds.

use std::sync::atomic::Ordering;

use super::Shard;
use crate::record::SeqSet;
use crate::types::annotations::Annotations;
use crate::types::error::BrokerError;
use crate::types::ids::ConnectionId;
use crate::types::request::Lease;

/// Annotations are refused once this fraction of `Limits::index_bytes_max` is in use, so that they never block
/// publishers.
const INDEX_DIVISOR: u64 = 2;

pub(super) fn add(
    shard: &mut Shard,
    connection: ConnectionId,
    lease: Lease,
    added: &Annotations,
) -> Result<(), BrokerError> {
    let (key, seqs) = shard.consumers.resolve_lease(connection, lease)?;
    let queue = shard.consumers.queue_of(key).ok_or(BrokerError::UnknownDelivery)?;
    let shared = &shard.ctx.shared;
    let max = shared.limits.index_bytes_max as u64 / INDEX_DIVISOR;
    let bytes = added.memory_bytes() * seqs.len() as u64;
    if shared.metrics.index_bytes.load(Ordering::Relaxed) + bytes > max {
        return Err(BrokerError::Limit { what: "bytes of the index that annotations may use", max });
    }
    // The index is measured only from time to time.
    shared.metrics.index_bytes.fetch_add(bytes, Ordering::Relaxed);
    let mut without_any = SeqSet::default();
    for seq in seqs {
        match shard.log.queue(queue).and_then(|state| state.annotations(seq)).cloned() {
            Some(mut merged) => {
                for (name, value) in added.iter() {
                    merged.insert(name, value);
                }
                shard.log.annotate(queue, &SeqSet::one(seq), &merged);
            }
            None => _ = without_any.push(seq),
        }
    }
    shard.log.annotate(queue, &without_any, added);
    Ok(())
}
