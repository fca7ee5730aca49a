//! The life cycle of a queued message: one function for each transition, with one arm for each kind of queue.
//!
//! A ready message is *selected* for a waiting consumer or pull, and *delivered* under a lease. The lease ends when
//! the message is *acknowledged*, *rejected* or *returned*. A ready message can also *expire*. In the end, every
//! message is *removed* with a reason, from which its counters, its problem and its span follow.
//!
//! The general handlers reach jobs, consumer groups and stored sessions only through this file, which `tests/tidy`
//! checks. No `match` here has a wildcard arm, so the compiler finds every transition that a new kind must define.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::{Shard, dead_letter, dispatch, expiry, group, job, problems, session, settle, trace};
use crate::metrics::Metrics;
use crate::record::{SeqSet, Settled};
use crate::shard::consumer::Waiter;
use crate::shard::group::RetryDelay;
use crate::shard::ids::{AnswerTo, ConsumerKey, PullId};
use crate::shard::log::QueueKind::{self, Group, Job, Plain, Session};
use crate::shard::queue::Recipient;
use crate::types::error::BrokerError;
use crate::types::group::Member;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::job_group::JobSelector;
use crate::types::job_report::JobReport;
use crate::types::message::{DeathReason, Delivery};
use crate::types::removal::RemovalReason;
use crate::types::request::Reply;

// Selecting. A job queue is `Plain` until it holds a job, but its messages already obey its groups and limits.

/// Delivers one batch of ready messages to the waiting consumers and pulls.
pub(super) fn dispatch(shard: &mut Shard, queue: QueueId) {
    match shard.log.kind(queue) {
        kind @ (Plain | Job | Session) => dispatch::run_queue(shard, queue, kind),
        Group => group::dispatch(shard, queue),
    }
}

/// Returns whether the queue's limits allow another delivery now.
#[inline]
pub(super) fn may_deliver(shard: &mut Shard, queue: QueueId, kind: QueueKind) -> bool {
    match kind {
        Plain | Job => job::may_deliver(shard, queue),
        Session | Group => true,
    }
}

/// Returns whether a consumer may hold messages that it has not started, without using up their attempts.
pub(super) fn may_deliver_ahead(shard: &Shard, queue: QueueId) -> bool {
    match shard.log.kind(queue) {
        Plain | Session => {
            shard.log.queue(queue).is_some_and(|state| state.properties().delivery_limit.is_none())
        }
        Job => false,
        Group => shard.log.logged().group(queue).is_some_and(|stored| {
            stored.spec.retry.with_settings(shard.groups.retry_settings(queue), 1).attempts_max == 0
        }),
    }
}

/// Returns the first unexpired message that `selector` accepts.
#[inline]
pub(super) fn select(
    shard: &mut Shard,
    queue: QueueId,
    kind: QueueKind,
    selector: &JobSelector,
) -> Option<u64> {
    match kind {
        Plain | Job => job::next_message(shard, queue, selector),
        Session | Group => expiry::next_unexpired(shard, queue),
    }
}

/// Returns the first message from `head` onwards that is not hidden from `waiter`.
pub(super) fn select_for(
    shard: &mut Shard,
    queue: QueueId,
    kind: QueueKind,
    waiter: Waiter,
    head: u64,
) -> Option<u64> {
    match kind {
        Plain | Job | Group => Some(head),
        Session => session::audience::next_for(shard, queue, waiter, head),
    }
}

/// Keeps a selected message from a waiter that may not read it. Returns whether it did.
#[inline]
pub(super) fn withhold(shard: &mut Shard, queue: QueueId, kind: QueueKind, seq: Seq, waiter: Waiter) -> bool {
    match kind {
        Plain | Job | Group => false,
        Session => session::audience::hide_if_forbidden(shard, queue, seq, waiter),
    }
}

/// Follows each dispatch of a queue.
#[inline]
pub(super) fn end_dispatch(shard: &mut Shard, queue: QueueId, kind: QueueKind) {
    match kind {
        Plain | Job | Group => {}
        Session => session::replay::on_dispatched(shard, queue),
    }
}

// Delivering.

/// Returns the frame that `waiter` receives for a stored one.
#[inline]
pub(super) fn frame_for(
    shard: &Shard,
    queue: QueueId,
    kind: QueueKind,
    seq: Seq,
    frame: Frame,
    waiter: Waiter,
) -> Frame {
    let is_worker = matches!(waiter, Waiter::Pull(id) if shard.jobs.pulls.contains(id));
    match kind {
        Plain | Job if is_worker => job::frame_for_worker(shard, queue, seq, frame),
        Job => job::frame_for_consumer(shard, queue, seq, frame),
        Plain | Session | Group => frame,
    }
}

/// Follows the lease of a message to `connection`.
#[inline]
pub(super) fn deliver(
    shard: &mut Shard,
    queue: QueueId,
    kind: QueueKind,
    connection: ConnectionId,
    delivery: &mut Delivery,
    lease_ms: Option<u64>,
) {
    let seq = Seq(delivery.origin.seq);
    shard.emit().message_delivered(connection, delivery);
    trace::on_delivered(shard, queue, seq, connection);
    match kind {
        Plain | Session | Group => {}
        Job => job::on_delivered(shard, queue, seq, connection, delivery, lease_ms),
    }
}

/// Starts a pull, which for a consumer group has a `member`.
pub(super) fn begin_pull(shard: &mut Shard, queue: QueueId, key: ConsumerKey, member: Option<Member>) {
    match (shard.log.kind(queue), member) {
        (Group, Some(member)) => group::join(shard, queue, key, member),
        (Plain | Job | Session, _) | (Group, None) => {}
    }
}

/// Answers a pull with its messages, once the log is durable up to `gate`.
pub(super) fn answer_pull(
    shard: &mut Shard,
    id: PullId,
    (to, connection): (AnswerTo, ConnectionId),
    queue: QueueId,
    messages: Vec<Delivery>,
    gate: Lsn,
) {
    match shard.jobs.pulls.remove(id) {
        Some(pull) => job::reply_to_pull(shard, to, connection, queue, &pull, messages, gate),
        None => {
            let remaining = shard.queues.ready_count(queue, &shard.log);
            super::reply::send(shard, to, gate, Ok(Reply::Fetched { messages, remaining }));
        }
    }
}

/// Charges a pulled message to the limits that its pull asked for.
#[inline]
pub(super) fn count_pulled(
    shard: &mut Shard,
    queue: QueueId,
    kind: QueueKind,
    delivery: &Delivery,
    selector: &JobSelector,
) {
    match kind {
        Plain | Job => job::count_group_delivery(shard, queue, delivery, selector),
        Session | Group => {}
    }
}

/// Follows the last pull of a consumer.
pub(super) fn end_pull(shard: &mut Shard, queue: QueueId, key: ConsumerKey) {
    match shard.log.kind(queue) {
        Plain | Job | Session => {}
        Group => group::end_pull(shard, queue, key),
    }
}

// Settling. Each of these transitions follows `end_leases`.

/// Follows the end of leases, whatever then becomes of their messages.
#[inline]
pub(super) fn end_leases(shard: &mut Shard, queue: QueueId, key: ConsumerKey, seqs: &[Seq]) {
    match shard.log.kind(queue) {
        Plain | Job | Session => job::on_leases_released(shard, queue, seqs),
        Group => shard.groups.mark_unblocked(queue, key),
    }
}

/// Checks a worker's report before its lease is resolved, so that a refusal leaves the lease in place.
pub(super) fn admit_report(shard: &mut Shard, report: &JobReport) -> Result<(), BrokerError> {
    job::admit_report(shard, report)
}

/// Applies a consumer's result or error. Returns the messages that are still to be settled.
pub(super) fn report(shard: &mut Shard, queue: QueueId, seqs: SeqSet, report: &JobReport) -> SeqSet {
    match shard.log.kind(queue) {
        Plain | Job => job::apply_report(shard, queue, seqs, report),
        Group | Session => seqs,
    }
}

/// Removes messages that a consumer has processed.
#[inline]
pub(super) fn acknowledge(shard: &mut Shard, queue: QueueId, kind: QueueKind, seqs: SeqSet) {
    match kind {
        Plain | Job => job::count_acked_messages(shard, queue, &seqs),
        Session | Group => {}
    }
    hand_on(shard, queue, kind, seqs);
}

/// Removes messages that no consumer has processed, but that are done with, such as those that a route has forwarded.
#[inline]
pub(super) fn hand_on(shard: &mut Shard, queue: QueueId, kind: QueueKind, seqs: SeqSet) {
    shard.queues.count_acked(queue, seqs.len(), &shard.ctx);
    match kind {
        Plain | Session => remove(shard, queue, &seqs, RemovalReason::Acked),
        Job => {
            let plain_messages = job::on_acked(shard, queue, seqs);
            remove(shard, queue, &plain_messages, RemovalReason::Acked);
        }
        Group => group::settle(shard, queue, &seqs, Settled::Acked),
    }
}

/// Fails messages that a consumer will not process. Only a group records the consumer's own `reason`.
pub(super) fn reject(shard: &mut Shard, queue: QueueId, seqs: SeqSet, reason: DeathReason) {
    Metrics::add(&shard.ctx.shared.metrics.rejected, seqs.len());
    trace::on_failed(shard, queue, &seqs, "rejected");
    let seqs = match shard.log.kind(queue) {
        Plain | Job => job::on_rejected(shard, queue, seqs),
        Session => seqs,
        Group => return group::dead_letter(shard, queue, &seqs, reason),
    };
    dead_letter(shard, queue, &seqs, DeathReason::Rejected);
}

/// Returns messages that a consumer wants to receive again, after `delay_ms`. This counts as a failed delivery.
pub(super) fn requeue(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, delay_ms: u64) {
    trace::on_failed(shard, queue, seqs, "requeued");
    match (shard.log.kind(queue), delay_ms) {
        (Plain | Job | Session, 0) => settle::retry(shard, queue, seqs),
        (Plain | Job | Session, _) => settle::retry_after(shard, queue, seqs, delay_ms),
        (Group, 0) => group::retry(shard, queue, seqs, RetryDelay::Backoff),
        (Group, _) => group::retry(shard, queue, seqs, RetryDelay::Fixed(delay_ms)),
    }
}

/// Returns messages that a consumer has received but not tried to process, without counting a failed delivery.
pub(super) fn release(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    Metrics::add(&shard.ctx.shared.metrics.requeued, seqs.len());
    shard.log.mark_released(queue, seqs);
    take_back(shard, queue, seqs);
}

/// Returns messages that their consumer never settled. This counts as a failed delivery.
pub(super) fn abandon(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    trace::on_failed(shard, queue, seqs, "abandoned");
    match shard.log.kind(queue) {
        Plain | Job | Session => settle::retry(shard, queue, seqs),
        Group => group::retry(shard, queue, seqs, RetryDelay::None),
    }
}

/// Returns messages whose leases have timed out. A job among them stalls.
pub(super) fn time_out(shard: &mut Shard, queue: QueueId, seqs: SeqSet) {
    trace::on_failed(shard, queue, &seqs, "timeout");
    let seqs = match shard.log.kind(queue) {
        Plain | Job => job::on_leases_expired(shard, queue, seqs),
        Session | Group => seqs,
    };
    abandon(shard, queue, &seqs);
}

/// Returns messages that never reached a client, without counting a failed delivery.
pub(super) fn undo_delivery(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    trace::on_failed(shard, queue, seqs, "abandoned");
    unlock(shard, queue, seqs);
    match shard.log.kind(queue) {
        Plain | Job | Session => shard.queues.requeue(queue, seqs, &shard.log),
        Group => group::undo_delivery(shard, queue, seqs),
    }
}

/// Like [`undo_delivery`], for messages that may have reached a client, whose late report is then ignored.
pub(super) fn take_back(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    match shard.log.kind(queue) {
        Plain | Job => job::retire_tokens(shard, queue, seqs.clone()),
        Session | Group => {}
    }
    undo_delivery(shard, queue, seqs);
}

/// Removes what is stored about the deliveries of messages that stay in their queue.
pub(super) fn unlock(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    match shard.log.kind(queue) {
        Plain | Session | Group => {}
        Job => job::clear_locks(shard, queue, seqs),
    }
}

/// Offers events that a member's protocol cannot carry to the other members, if its group has nowhere else to put
/// them. Returns whether it did. The caller deals with all other undeliverable messages.
pub(super) fn pass_to_members(shard: &mut Shard, queue: QueueId, key: ConsumerKey, seqs: &SeqSet) -> bool {
    let stays = match shard.log.kind(queue) {
        Plain | Job | Session => false,
        Group => shard
            .log
            .logged()
            .group(queue)
            .is_some_and(|stored| !group::dead_letters_undeliverable(shard, stored)),
    };
    if stays {
        shard.consumers.note_refusal(key.0);
        group::refuse(shard, queue, seqs, shard.consumers.recipient(key));
    }
    stays
}

/// Drops the refusals of a cancelled consumer, or of the pulls of a closed connection.
pub(super) fn forget_recipient(shard: &mut Shard, queue: QueueId, recipient: Recipient) {
    shard.queues.forget_recipient(queue, recipient);
    match shard.log.kind(queue) {
        Plain | Job | Session => {}
        Group => group::forget_recipient(shard, queue, recipient),
    }
}

// Leaving the queue.

/// Reports and dead-letters expired messages that have been taken out of the delivery order.
pub(super) fn expire(shard: &mut Shard, queue: QueueId, seqs: Vec<Seq>) {
    match shard.log.kind(queue) {
        Plain | Session | Group => {}
        Job => job::on_expired(shard, queue, &seqs),
    }
    shard.emit().messages_expired(queue, &seqs);
    dead_letter(shard, queue, &SeqSet::from_unsorted(seqs), DeathReason::Expired);
}

/// Dead-letters messages that are no longer in the delivery order, or discards them if there is no target.
pub(super) fn dead_letter(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
    match shard.log.kind(queue) {
        Plain | Job | Session => dead_letter::handle(shard, queue, seqs, reason),
        Group => group::dead_letter(shard, queue, seqs, reason),
    }
}

/// Precedes the removal of messages that have died, so that the jobs which wait for them can fail.
pub(super) fn note_deaths(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
    match shard.log.kind(queue) {
        Plain | Session | Group => {}
        Job => job::note_dropped(shard, queue, seqs, reason),
    }
}

/// Removes messages that are no longer in the delivery order. A group's events stay in their topic, and are settled.
pub(super) fn remove(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: RemovalReason) {
    forget(shard, queue, seqs, reason);
    shard.log.remove_messages(queue, seqs, reason);
}

/// The part of [`remove`] that writes no record. A purge has written one for all of its batches.
#[inline]
pub(super) fn forget(shard: &mut Shard, id: QueueId, seqs: &SeqSet, reason: RemovalReason) {
    trace::on_removed(shard, id, seqs, reason);
    if let Some(reason) = reason.as_discard() {
        problems::on_discarded(shard, id, seqs, reason);
    }
    let Some(queue) = shard.queues.get_mut(id) else { return };
    for seq in seqs.iter() {
        shard.bodies.remove(id, seq);
        queue.forget_message(seq.0);
    }
}
