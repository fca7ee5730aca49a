//! Matches the ready messages of a queue with its waiting consumers and pulls.
//!
//! A *waiter* is a consumer or pull that can take a message. A queue is *dirty* if it needs a dispatch. A
//! *skipped* message is hidden from the consumers whose protocol cannot carry it.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::{
    Shard, bodies, dead_letter, delayed_exchange, expiry, lifecycle, memory, pull, reply_copy, undeliverable,
};
use crate::invariant::Invariant as _;
use crate::limits::WORK_BATCH_MAX;
use crate::record::SeqSet;
use crate::shard::consumer::{DeliveryMode, WaitEntry, Waiter, new_delivery};
use crate::shard::ids::ConsumerKey;
use crate::shard::log::QueueKind;
use crate::shard::queue::Queue;
use crate::shard::queue::death_history::{hide_moves, unmark_reply_copy};
use crate::state::QueueState;
use crate::types::ids::{QueueId, Seq};
use crate::types::internal::{QueueRole, is_private};
use crate::types::job_group::JobSelector;
use crate::types::message::{Delivery, Origin};

/// Dispatches every queue that has changed, or that was waiting for read budget.
pub(super) fn run_pending(shard: &mut Shard) {
    let dirty = shard.queues.take_dirty();
    for &queue in &dirty {
        shard.queues.clear_dirty(queue);
        run(shard, queue);
    }
    shard.queues.recycle_dirty(dirty);
    while let Some(queue) = shard.bodies.next_unblocked() {
        run(shard, queue);
    }
}

/// Delivers at most one batch of messages. A queue with more to deliver continues in the next pass.
pub(super) fn run(shard: &mut Shard, queue: QueueId) {
    if !shard.queues.can_deliver(queue, &shard.log) {
        return;
    }
    if shard.queues.is_delayed_exchange(queue) {
        return delayed_exchange::route_due(shard, queue);
    }
    lifecycle::dispatch(shard, queue);
}

pub(super) fn run_queue(shard: &mut Shard, id: QueueId, kind: QueueKind) {
    expiry::expire_skipped_messages(shard, id);
    dead_letter::retry_deferred(shard, id);
    if !shard.log.logged().jobs.is_paused(id) {
        if shard.queues.get(id).is_some_and(Queue::is_selective) {
            deliver_selectively(shard, id, kind);
        } else {
            deliver_in_order(shard, id, kind);
        }
    }
    lifecycle::end_dispatch(shard, id, kind);
    let Some(queue) = shard.queues.get_mut(id) else { return };
    queue.end_dispatch();
    let may_expire = queue.may_expire();
    if queue.pending_dead_letters() > 0 {
        bodies::load(shard, id);
    }
    if may_expire {
        expiry::schedule_head_expiry(shard, id);
    }
}

fn deliver_in_order(shard: &mut Shard, queue: QueueId, kind: QueueKind) {
    for _ in 0..WORK_BATCH_MAX {
        let Some(seq) = expiry::next_unexpired(shard, queue) else { return };
        if !lifecycle::may_deliver(shard, queue, kind) {
            return;
        }
        let Some(entry) = shard.consumers.pop_waiter(queue) else { return };
        if !can_receive(shard, entry.waiter) {
            continue;
        }
        if lifecycle::withhold(shard, queue, kind, Seq(seq), entry.waiter) {
            shard.consumers.push_front(queue, entry);
            return deliver_selectively(shard, queue, kind);
        }
        if reply_copy::skip_for(shard, entry.waiter, queue, Seq(seq)) {
            // The queue now has a skipped message, so the next dispatch is selective.
            shard.consumers.push_front(queue, entry);
            break;
        }
        if !memory::admit_delivery(shard, queue, seq) {
            return shard.consumers.push_front(queue, entry);
        }
        let Some(frame) = shard.bodies.frame(queue, seq).cloned() else {
            shard.consumers.push_front(queue, entry);
            bodies::load(shard, queue);
            return;
        };
        serve(shard, queue, kind, Seq(seq), frame, entry);
    }
    shard.queues.mark_dirty(queue);
}

/// Dispatches a queue with job groups, or skipped or passed-over messages, where the next message depends on the
/// receiver. Waiters that receive nothing keep their positions.
fn deliver_selectively(shard: &mut Shard, id: QueueId, kind: QueueKind) {
    if shard.queues.ready_count(id, &shard.log) == 0 {
        return;
    }
    let mut unserved = Vec::new();
    let mut served = 0;
    let mut passed = 0;
    while served < WORK_BATCH_MAX
        && let Some(entry) = shard.consumers.pop_waiter(id)
    {
        if !can_receive(shard, entry.waiter) {
            continue;
        }
        undeliverable::reveal_for(shard, id, entry.waiter);
        let selector = match entry.waiter {
            Waiter::Pull(pull) => shard.jobs.pulls.selector(pull),
            Waiter::Consumer(_) => JobSelector::default(),
        };
        let head = lifecycle::select(shard, id, kind, &selector);
        let Some(seq) = head.and_then(|head| lifecycle::select_for(shard, id, kind, entry.waiter, head))
        else {
            unserved.push(entry);
            continue;
        };
        if (head != Some(seq) && expiry::expire_if_due(shard, id, Seq(seq)))
            || lifecycle::withhold(shard, id, kind, Seq(seq), entry.waiter)
        {
            // A long search continues in the next pass, and the other waiters are served meanwhile.
            passed += 1;
            if passed < WORK_BATCH_MAX {
                shard.consumers.push_front(id, entry);
            } else {
                unserved.push(entry);
            }
            continue;
        }
        if reply_copy::skip_for(shard, entry.waiter, id, Seq(seq)) {
            shard.consumers.push_front(id, entry);
            served += 1;
            continue;
        }
        if !lifecycle::may_deliver(shard, id, kind) || !memory::admit_delivery(shard, id, seq) {
            unserved.push(entry);
            break;
        }
        let Some(frame) = shard.bodies.frame(id, seq).cloned() else {
            if let Some(queue) = shard.queues.get_mut(id) {
                queue.prioritize_read(seq, shard.log.delivery_attrs(id, Seq(seq)));
            }
            bodies::load(shard, id);
            unserved.push(entry);
            break;
        };
        serve(shard, id, kind, Seq(seq), frame, entry);
        served += 1;
    }
    for entry in unserved.into_iter().rev() {
        shard.consumers.push_front(id, entry);
    }
    if served == WORK_BATCH_MAX || passed >= WORK_BATCH_MAX {
        shard.queues.mark_dirty(id);
    }
}

fn can_receive(shard: &mut Shard, waiter: Waiter) -> bool {
    match waiter {
        Waiter::Consumer(key) => shard.consumers.can_receive(key, &shard.ctx),
        Waiter::Pull(id) => pull::is_waiting(shard, id),
    }
}

/// Delivers the message `seq` to a consumer, or answers a pull with a batch that starts with it.
fn serve(shard: &mut Shard, queue: QueueId, kind: QueueKind, seq: Seq, frame: Frame, entry: WaitEntry) {
    match entry.waiter {
        Waiter::Consumer(key) => {
            // A session recognizes a repeated delivery by its position, which a crash must therefore not change.
            let queued = shard.sessions.get(queue).map(|session| session.last_queued);
            let queued = queued.filter(|lsn| *lsn > shard.log.durable_lsn());
            let gate = queued.unwrap_or(Lsn(0)).max(shard.log.delivery_gate(queue, seq));
            shard.outboxes.delay_deliveries(key.0, gate);
            let frame = lifecycle::frame_for(shard, queue, kind, seq, frame, entry.waiter);
            if let Some(delivery) = deliver(shard, queue, kind, seq, frame, key, None) {
                shard.outboxes.push_delivery(key.0, delivery);
            }
            shard.consumers.push_back(queue, entry);
        }
        Waiter::Pull(id) => pull::serve(shard, id, kind),
    }
}

/// Leases the next message to a consumer, or acknowledges it. A pull passes its own `mode`.
///
/// Returns `None`, and leaves the message ready, if the consumer is gone.
#[inline(always)]
pub(super) fn deliver(
    shard: &mut Shard,
    id: QueueId,
    kind: QueueKind,
    seq: Seq,
    frame: Frame,
    key: ConsumerKey,
    mode: Option<DeliveryMode>,
) -> Option<Delivery> {
    let (state, queue) = shard.log.queue(id).zip(shard.queues.get(id)).invariant("the queue exists")?;
    let frame = memory::charge_delivery(&shard.ctx.shared, &shard.log, id, seq.0, frame);
    let origin = origin(state, seq.0);
    let seen_before = queue.was_delivered(seq.0) || state.was_released(seq);
    let envelope = state.envelope(seq).invariant("a ready message is stored")?;
    let mut delivery = new_delivery(key.1, envelope, frame, origin, seen_before);
    lease(shard, id, kind, key, mode, &mut delivery)?;
    Some(delivery)
}

/// The part of [`deliver`] that does not move the delivery, which is large.
fn lease(
    shard: &mut Shard,
    id: QueueId,
    kind: QueueKind,
    key: ConsumerKey,
    mode: Option<DeliveryMode>,
    delivery: &mut Delivery,
) -> Option<()> {
    let (state, queue) = shard.log.queue(id).zip(shard.queues.get_mut(id))?;
    let seq = Seq(delivery.origin.seq);
    let envelope = &mut delivery.envelope;
    // Routes and the readers of private queues pass the message on, so they need its moves. Only a route
    // can keep the reply marker: an engine or a relay would send it as a death.
    if (!envelope.deaths.is_empty() || envelope.is_from_gateway()) && !shard.route_pulls.contains(key.0) {
        if is_private(&state.spec.name) && state.role != QueueRole::LocalRelay {
            unmark_reply_copy(envelope);
        } else {
            // The gateway's checks hold only for the queue that it chose, to which the message may still return.
            if envelope.is_from_gateway() && !envelope.was_sent_to(&state.spec.name) {
                envelope.publisher = None;
            }
            hide_moves(envelope);
        }
    }
    let is_pull = mode.is_some();
    let mode = shard.consumers.lease(key, mode, kind, delivery, &mut shard.ctx)?;
    queue.activity.count_delivery(delivery, is_pull, &shard.ctx);
    queue.take(seq.0, state.delivery_attrs(seq));
    if !mode.auto_ack {
        queue.add_lease();
        shard.bodies.mark_delivered(id, seq.0);
    }
    shard.queues.note_delivery(id);
    lifecycle::deliver(shard, id, kind, key.0, delivery, mode.lease_ms);
    if mode.auto_ack {
        lifecycle::acknowledge(shard, id, kind, SeqSet::one(seq));
    }
    Some(())
}

pub(super) fn origin(state: &QueueState, seq: u64) -> Origin {
    Origin { vhost: state.vhost.clone(), name: state.spec.name.clone(), id: state.id.0, seq }
}
