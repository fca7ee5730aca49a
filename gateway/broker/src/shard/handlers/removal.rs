//! Removes messages from queues. Every removal has a reason and is counted.

use super::{Shard, restrictions, trace};
use crate::invariant::Invariant as _;
use crate::record::{Record, SeqSet};
use crate::shard::ids::is_volatile;
use crate::shard::work::Purge;
use crate::types::arguments::RETAINS_EXHAUSTED;
use crate::types::ids::{QueueId, Seq};
use crate::types::removal::RemovalReason;

/// Removes messages that are no longer in the delivery order.
pub(super) fn remove(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: RemovalReason) {
    trace::on_removed(shard, queue, seqs, reason);
    clear_message_state(shard, queue, seqs);
    shard.log.remove_messages(queue, seqs, reason);
    // These usually mean a mistake in the topology rather than a limit that the user chose.
    if matches!(reason, RemovalReason::NoRoute | RemovalReason::TargetFull | RemovalReason::DeadLetterCycle)
        && shard.ctx.should_warn(reason.as_str())
        && let Some((vhost, queue)) = shard.log.source_name(queue)
    {
        let reason = reason.as_str();
        let count = seqs.len();
        tracing::warn!(?vhost, ?queue, reason, count, "discarding messages that no target accepted");
    }
}

fn clear_message_state(shard: &mut Shard, id: QueueId, seqs: &SeqSet) {
    let Some(queue) = shard.queues.get_mut(id) else { return };
    for seq in seqs.iter() {
        shard.bodies.remove(id, seq);
        queue.forget_message(seq.0);
    }
}

/// Removes all ready messages, and the parked ones of a queue that retains exhausted messages. Returns their
/// number. Other queues keep the dead letters that await an at-least-once target, as in RabbitMQ.
///
/// The purge is logged and visible to clients immediately, but the messages are deleted from the queue state
/// in batches.
pub(super) fn purge(shard: &mut Shard, id: QueueId) -> u64 {
    let ready = shard.queues.ready_count(id, &shard.log);
    let purges_parked = restrictions::applies(shard, id, RETAINS_EXHAUSTED);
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
    remove(shard, id, &parked, RemovalReason::Purged);
    count
}

pub(super) fn continue_purge(shard: &mut Shard, mut purge: Purge) {
    let id = purge.queue();
    let Some(state) = shard.log.queue(id) else { return };
    let batch = purge.next_batch(state);
    trace::on_removed(shard, id, &batch, RemovalReason::Purged);
    clear_message_state(shard, id, &batch);
    if let Some(queue) = shard.queues.get_mut(id) {
        queue.on_purged(batch.len());
    }
    shard.log.apply_purge(id, batch);
    if !purge.is_done() {
        shard.work.push_purge(purge);
    }
}
