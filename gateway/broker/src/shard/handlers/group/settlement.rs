//! Settles a group's events, or schedules their redelivery.

use super::dead_letters::dead_letter;
use super::ordering::release_keys;
use crate::invariant::Invariant as _;
use crate::metrics::Metrics;
use crate::record::{Record, SeqSet, Settled};
use crate::shard::group::RetryDelay;
use crate::shard::handlers::{Shard, problems, trace};
use crate::shard::queue::Recipient;
use crate::types::ids::{QueueId, Seq};
use crate::types::message::DeathReason;

/// Settles events permanently, with one record. Events that are already settled are ignored.
pub(crate) fn settle(shard: &mut Shard, id: QueueId, seqs: &SeqSet, outcome: Settled) {
    if seqs.is_empty() {
        return;
    }
    let (Some(stored), Some(queue)) = (shard.log.logged().group(id), shard.queues.get_mut(id)) else {
        return;
    };
    let Some(group) = shard.groups.get_mut(id).invariant("a stored group is active") else { return };
    let mut offsets = SeqSet::default();
    for seq in seqs.iter() {
        shard.bodies.remove(id, seq);
        queue.forget_message(seq.0);
        group.forget_refusals(seq.0);
        if stored.is_unsettled(seq.0) {
            offsets.push(seq);
        }
    }
    if offsets.is_empty() {
        return;
    }
    if matches!(outcome, Settled::Dropped | Settled::DroppedNested) {
        Metrics::add(&shard.ctx.shared.metrics.dead_letters_dropped, offsets.len());
    }
    trace::on_group_settled(shard, id, &offsets, outcome);
    problems::on_group_settled(shard, id, &offsets, outcome);
    shard.log.append(Record::SettleGroup { id, outcome, offsets });
    release_keys(shard, id, seqs);
    // Settling the oldest event may resume a group that was paused at `GROUP_GAP_MAX`.
    shard.queues.mark_dirty(id);
}

/// Counts a failed delivery of each event, and retries it or, after its last attempt, dead-letters it.
pub(crate) fn retry(shard: &mut Shard, id: QueueId, seqs: &SeqSet, delay: RetryDelay) {
    let Some(stored) = shard.log.logged().group(id) else { return };
    let settings = shard.groups.retry_settings(id).clone();
    let Some((group, queue)) =
        shard.groups.get_mut(id).zip(shard.queues.get_mut(id)).invariant("a stored group is active")
    else {
        return;
    };
    let mut failed = Vec::new();
    let mut exhausted = SeqSet::default();
    for Seq(offset) in seqs.iter().filter(|seq| stored.is_unsettled(seq.0)) {
        let Some(due_ms) = delay.next_attempt_ms(stored, &settings, offset, shard.ctx.now) else {
            exhausted.push(Seq(offset));
            continue;
        };
        if due_ms == 0 {
            group.requeue(offset);
        } else {
            queue.withhold(group.retry_at(offset, due_ms, &mut shard.ctx).into());
        }
        group.block_key(offset);
        failed.push((offset, due_ms));
    }
    if !failed.is_empty() {
        Metrics::add(&shard.ctx.shared.metrics.requeued, failed.len() as u64);
        shard.log.append(Record::FailGroup { id, failed });
    }
    if !exhausted.is_empty() {
        dead_letter(shard, id, &exhausted, DeathReason::DeliveryLimit);
    }
    shard.queues.mark_dirty(id);
}

/// Makes events that never reached a client ready again, without counting an attempt.
pub(crate) fn undo_delivery(shard: &mut Shard, id: QueueId, seqs: &SeqSet) {
    let (Some(stored), Some(group)) = (shard.log.logged().group(id), shard.groups.get_mut(id)) else {
        return;
    };
    for seq in seqs.iter().filter(|seq| stored.is_unsettled(seq.0)) {
        group.requeue(seq.0);
    }
    shard.queues.mark_dirty(id);
}

/// Offers events that `recipient` refused to the other members, without counting an attempt.
pub(crate) fn refuse(shard: &mut Shard, id: QueueId, seqs: &SeqSet, recipient: Recipient) {
    let (Some(stored), Some(group)) = (shard.log.logged().group(id), shard.groups.get_mut(id)) else {
        return;
    };
    for seq in seqs.iter().filter(|seq| stored.is_unsettled(seq.0)) {
        group.refuse(seq.0, recipient);
    }
    shard.queues.mark_dirty(id);
}

/// Makes the events ready whose retry delay has passed.
pub(crate) fn on_retry_timer(shard: &mut Shard, id: QueueId) {
    let (Some(group), Some(queue)) = (shard.groups.get_mut(id), shard.queues.get_mut(id)) else { return };
    if let Some(released) = group.release_due_retries(&mut shard.ctx) {
        queue.end_withholding(released);
        shard.queues.mark_dirty(id);
    }
}
