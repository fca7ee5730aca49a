//! Messages that a consumer's protocol cannot carry.
//!
//! They are dead-lettered if the queue or group has a target, and otherwise stay for other consumers.
//!
//! A message that stays is *skipped*: it is hidden from each *recipient* (a consumer, or the pulls of a
//! connection) that refused it.
//!
//! Dead-lettering follows three attempts, with the reason `undeliverable`. The attempts count against a queue's
//! delivery limit only if it has a dead-letter exchange, and end early instead of exceeding that limit. In a group, a
//! skipped event counts as lag, and later events are delivered until 65,536 skipped ones have accumulated.

use super::{Shard, lifecycle, poison, problems, reply_copy, trace};
use crate::access::Action;
use crate::record::SeqSet;
use crate::shard::consumer::Waiter;
use crate::shard::ids::ConsumerKey;
use crate::shard::queue::Queue;
use crate::state::is_group;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::internal::SESSION_QUEUE;
use crate::types::message::DeathReason;
use crate::types::name::Name;

/// Handles messages that a consumer settled as undeliverable.
pub(super) fn handle(shard: &mut Shard, key: ConsumerKey, id: QueueId, seqs: &SeqSet) {
    trace::on_failed(shard, id, seqs, "undeliverable");
    let Some(name) = shard.log.source_name(id).map(|(_, name)| name.clone()) else { return };
    // The protocol of a session counts what it skips, and knows the reason.
    if name != SESSION_QUEUE {
        report(shard, key.0, &name, seqs.len());
    }
    if lifecycle::pass_to_members(shard, id, key, seqs) {
        return;
    }
    // A retry must not exceed the delivery limit, because that discards a message which no target accepts.
    let state = shard.log.queue(id).filter(|_| !is_group(id));
    let limit = state.and_then(|state| {
        state.properties().delivery_limit.or_else(|| poison::default_limit(shard, state, seqs))
    });
    let Some(queue) = shard.queues.get_mut(id) else { return };
    // Before a message is dead-lettered, retries give other consumers a chance.
    let dead_letters =
        is_group(id) || shard.log.properties(id).is_some_and(|p| p.dead_letter_exchange.is_some());
    let mut retried = SeqSet::default();
    let mut refused = SeqSet::default();
    for seq in seqs.iter() {
        let mut is_last_attempt = false;
        if let Some(state) = state
            && let (Some(limit), Some(slot)) = (limit, state.slots.get(seq.0))
        {
            is_last_attempt = u32::from(slot.attempts) >= limit;
        }
        if dead_letters && queue.retry_undeliverable(seq.0, is_last_attempt) {
            retried.push(seq);
        } else {
            refused.push(seq);
        }
    }
    if !refused.is_empty() {
        if let Some(state) = shard.log.queue(id) {
            queue.refuse(state, &refused, shard.consumers.recipient(key));
            shard.consumers.note_refusal(key.0);
        }
        lifecycle::dead_letter(shard, id, &refused, DeathReason::Undeliverable);
    }
    if !retried.is_empty() {
        lifecycle::abandon(shard, id, &retried);
    }
}

/// Counts and logs failed deliveries from the queue or topic `source`.
pub(super) fn report(shard: &mut Shard, id: ConnectionId, source: &Name, count: u64) {
    shard.ctx.shared.messages.count_undeliverable(count);
    problems::on_undeliverable(shard, id, source, count);
    if shard.ctx.should_warn("undeliverable") {
        let connection = shard.outboxes.peer(id).map(|peer| peer.label.as_str());
        tracing::warn!(?source, connection, count, "the consumer's protocol cannot carry a message");
    }
}

/// Requeues messages for the consumers that have not refused them. This does not count against the
/// delivery limit, because no client saw them.
pub(super) fn requeue_for_others(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    lifecycle::unlock(shard, queue, seqs);
    shard.queues.requeue_skipped(queue, seqs, &shard.log);
}

/// Puts the skipped messages that `waiter` may receive next into the delivery order.
pub(super) fn reveal_for(shard: &mut Shard, id: QueueId, waiter: Waiter) {
    let has_skipped = shard.queues.get(id).is_some_and(Queue::has_skipped);
    let Some(state) = shard.log.queue(id).filter(|_| has_skipped) else { return };
    let (recipient, count) = match waiter {
        Waiter::Consumer(key) => (Some(shard.consumers.recipient(key)), 1),
        Waiter::Pull(pull_id) => {
            let Some(pull) = shard.consumers.pull(pull_id) else { return };
            // A job pull can carry any message.
            ((!shard.jobs.pulls.contains(pull_id)).then(|| shard.consumers.recipient(pull.key)), pull.max)
        }
    };
    let reader = reply_copy::reader_of(shard, waiter);
    let is_barred = |topic: &Name| {
        reader.as_ref().is_some_and(|reader| !reader.may(Action::ReadTopicThroughQueue(topic), &state.vhost))
    };
    if let Some(queue) = shard.queues.get_mut(id) {
        queue.reveal_skipped(recipient, &is_barred, count);
    }
}
