//! Purges a queue.

use super::{Shard, lifecycle, restrictions};
use crate::invariant::Invariant as _;
use crate::record::{Record, SeqSet};
use crate::shard::ids::is_volatile;
use crate::shard::work::Purge;
use crate::types::ids::{QueueId, Seq};
use crate::types::marks::Mark;
use crate::types::removal::RemovalReason;

/// Removes all ready messages, and the parked ones of a queue that retains exhausted messages. Returns their
/// number. Other queues keep the dead letters that await an at-least-once target, as in RabbitMQ.
///
/// The purge is logged and visible to clients immediately, but the messages are deleted from the queue state
/// in batches.
pub(super) fn purge(shard: &mut Shard, id: QueueId) -> u64 {
    let ready = shard.queues.ready_count(id, &shard.log);
    let purges_parked = restrictions::applies(shard, id, Mark::RetainsExhausted);
    let Some((state, queue)) =
        shard.log.queue(id).zip(shard.queues.get_mut(id)).invariant("a purged queue exists")
    else {
        return 0;
    };
    let parked =
        if purges_parked { SeqSet::from_unsorted(queue.parked(Seq(0)).collect()) } else { SeqSet::default() };
    let mut count = parked.len();
    if let Some(seqs) = queue.begin_purge(state) {
        count += ready;
        if !is_volatile(id) {
            shard.log.append_unapplied(&Record::Ack { queue: id, seqs: seqs.clone() });
        }
        continue_purge(shard, Purge::new(id, seqs));
    }
    lifecycle::remove(shard, id, &parked, RemovalReason::Purged);
    count
}

pub(super) fn continue_purge(shard: &mut Shard, mut purge: Purge) {
    let id = purge.queue();
    let Some(state) = shard.log.queue(id) else { return };
    let batch = purge.next_batch(state);
    lifecycle::forget(shard, id, &batch, RemovalReason::Purged);
    if let Some(queue) = shard.queues.get_mut(id) {
        queue.on_purged(batch.len());
    }
    shard.log.apply_purge(id, batch);
    if !purge.is_done() {
        shard.work.push_purge(purge);
    }
}
