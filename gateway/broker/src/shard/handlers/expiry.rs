//! Expires messages at the head of a queue, and queues that are no longer used.

use super::{Shard, define, lifecycle};
use crate::limits::WORK_BATCH_MAX;
use crate::types::definition::QueueProperties;
use crate::types::ids::{QueueId, Seq};
use crate::types::removal::RemovalReason;

/// Returns the next message to deliver, after dead-lettering the expired ones before it.
pub(super) fn next_unexpired(shard: &mut Shard, queue: QueueId) -> Option<u64> {
    expire_head(shard, queue, WORK_BATCH_MAX)
}

/// Dead-letters the expired messages that the next dispatches would, before a purge or deletion takes them.
pub(super) fn catch_up(shard: &mut Shard, queue: QueueId) {
    if shard.log.properties(queue).is_some_and(|properties| properties.dead_letter_exchange.is_some()) {
        expire_skipped_messages(shard, queue);
        expire_head(shard, queue, usize::MAX);
    }
}

fn expire_head(shard: &mut Shard, queue: QueueId, max: usize) -> Option<u64> {
    let mut expired = Vec::new();
    let next = shard.queues.next_unexpired(shard.log.queue(queue)?, shard.ctx.now.wall_ms, &mut expired, max);
    if !expired.is_empty() {
        lifecycle::expire(shard, queue, expired);
    }
    next
}

/// Expires a consumer's next message, which is not the head, if that is due. Returns whether it did.
pub(super) fn expire_if_due(shard: &mut Shard, id: QueueId, seq: Seq) -> bool {
    let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get_mut(id)) else { return false };
    let has_expired = queue.take_if_expired(state, seq, shard.ctx.now.wall_ms);
    if has_expired {
        lifecycle::expire(shard, id, vec![seq]);
    }
    has_expired
}

/// Expires the messages that were skipped because a consumer's protocol cannot carry them. They never reach
/// the head of the queue.
pub(super) fn expire_skipped_messages(shard: &mut Shard, id: QueueId) {
    let Some(queue) = shard.queues.get_mut(id) else { return };
    let expired = queue.take_expired_skipped(&mut shard.ctx);
    if !expired.is_empty() {
        lifecycle::expire(shard, id, expired);
    }
}

/// Schedules a dispatch for when the head expires. Later messages expire once they reach the head.
pub(super) fn schedule_head_expiry(shard: &mut Shard, id: QueueId) {
    if let Some(seq) = next_unexpired(shard, id)
        && let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id))
        && !queue.is_sent_by_session(state, seq)
    {
        queue.arm_expiry_timer(state.times(Seq(seq)).expires_at_ms, &mut shard.ctx);
    }
}

/// Restarts the expiry period of a queue that was in use until these leases ended.
pub(super) fn on_leases_ended(shard: &mut Shard, id: QueueId, is_detached: bool) {
    if is_detached || shard.log.properties(id).is_some_and(QueueProperties::is_quorum) {
        shard.queues.touch(id, &mut shard.ctx);
    }
}

/// Deletes a queue that has had no consumer, pull or declaration for its expiry period. A restart resets
/// that period.
pub(super) fn on_unused_timer(shard: &mut Shard, id: QueueId) {
    if shard.route_pulls.with_deferred(id, &shard.consumers).next().is_some() {
        shard.queues.touch(id, &mut shard.ctx);
    }
    // A queue with consumers needs no timer: cancelling one counts as a use and sets a new timer.
    if shard.queues.get_mut(id).is_some_and(|queue| queue.poll_unused(&mut shard.ctx))
        && shard.consumers.active_count(id) == 0
    {
        // As in RabbitMQ, an unsettled delivery keeps a quorum queue in use, but not a classic one. An HTTP
        // poller has no consumer, so its lease counts for both.
        let is_quorum = shard.log.properties(id).is_some_and(QueueProperties::is_quorum);
        if (is_quorum && shard.consumers.has_holders(id)) || shard.consumers.has_detached_holders(id) {
            shard.queues.touch(id, &mut shard.ctx);
        } else {
            define::remove_queue(shard, id, RemovalReason::QueueAutoDeleted);
        }
    }
}
