//! Delayed exchanges, which route a message when its delay ends, using the bindings at that time.
//!
//! Until then the message is in the vhost's hidden [`DELAYED_QUEUE`], so it is persisted and paged out like
//! any other. It leaves that queue in the same block that stores its routed copies.

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Lsn};

use super::{Shard, bodies, dead_letter, define, enqueue, lifecycle, problems, publish, quota};
use crate::invariant::Invariant as _;
use crate::limits::WORK_BATCH_MAX;
use crate::record::{Body, SeqSet};
use crate::shard::log::{frame_len, is_in_open_block};
use crate::shard::queue::{DELAYED_QUEUE, DeadLetter};
use crate::types::error::BrokerError;
use crate::types::ids::{QueueId, Seq};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// Stores a message until it is due. Returns its LSN and body location, or `None` if no queue id is left.
pub(super) fn store(
    shard: &mut Shard,
    vhost: &Name,
    exchange: &Name,
    envelope: &Envelope,
    frame: &Frame,
    body: Option<Body>,
) -> Option<(Lsn, Option<Body>)> {
    let mut envelope = Envelope { exchange: exchange.clone(), ..envelope.clone() };
    if envelope.expires_at_ms != 0 {
        // The TTL starts when the message is routed.
        let delay_ms = envelope.deliver_at_ms.saturating_sub(envelope.time_ms);
        envelope.expires_at_ms = envelope.expires_at_ms.saturating_add(delay_ms);
    }
    let queue = find_or_create_queue(shard, vhost)?;
    let (_, lsn, body) = enqueue::enqueue(shard, queue, &mut envelope, Some(frame), body, frame_len(frame));
    Some((lsn, body))
}

/// Routes a will that is only in the store, once its body has been read.
pub(super) fn route_stored(shard: &mut Shard, vhost: &Name, envelope: Envelope, body: BodyRef) {
    if let Some(queue) = find_or_create_queue(shard, vhost) {
        let mut envelope = due_now(shard, envelope);
        enqueue::enqueue(shard, queue, &mut envelope, None, Some(Body::At(body)), body.len);
    }
}

/// Keeps a will in memory until the store has room for it.
pub(super) fn route_later(shard: &mut Shard, vhost: &Name, envelope: Envelope, frame: &Frame) {
    if let Some(queue) = find_or_create_queue(shard, vhost) {
        let mut envelope = due_now(shard, envelope);
        enqueue::enqueue_as(shard, queue, &mut envelope, Some(frame), None, frame_len(frame), false);
    }
}

/// Keeps a dead letter that outlives its queue until it can be sent. Returns `false` if no queue id is left.
///
/// It is logged only if it was before, and if the store has room for it.
pub(super) fn keep_dead_letter(
    shard: &mut Shard,
    dead_letter: DeadLetter,
    was_logged: bool,
    is_queue_only: bool,
) -> bool {
    let DeadLetter { vhost, envelope, frame, body, len, route, .. } = dead_letter;
    let Some(queue) = find_or_create_queue(shard, &vhost) else { return false };
    // Only a logged message can refer to the open block.
    let is_logged = body.is_some_and(is_in_open_block)
        || (was_logged && shard.ctx.shared.space.try_grow(quota::copy_bytes(&envelope), 0));
    let mut envelope = due_now(shard, envelope);
    // The mark of a restricted user's queue ends with that queue, so a time after the due time takes its place.
    envelope.time_ms += u64::from(is_queue_only);
    let (seq, ..) = enqueue::enqueue_as(shard, queue, &mut envelope, frame.as_ref(), body, len, is_logged);
    if let Some((queue, route)) = shard.queues.get_mut(queue).zip(route) {
        queue.save_route(seq, route);
    }
    true
}

/// Makes a message due without a delay, which distinguishes it from those of delayed exchanges.
fn due_now(shard: &Shard, envelope: Envelope) -> Envelope {
    let now_ms = shard.ctx.now.wall_ms;
    Envelope { deliver_at_ms: now_ms, time_ms: now_ms, ..envelope }
}

fn find_or_create_queue(shard: &mut Shard, vhost: &Name) -> Option<QueueId> {
    let existing = shard.queues.delayed_exchange_queue(vhost, &shard.log);
    existing.or_else(|| define::create_hidden_queue(shard, vhost, DELAYED_QUEUE))
}

/// Routes at most one batch of due messages, in order of their deadlines.
pub(super) fn route_due(shard: &mut Shard, queue: QueueId) {
    for _ in 0..WORK_BATCH_MAX {
        let Some(seq) = shard.queues.peek_due(queue) else { return };
        let frame = shard.bodies.frame(queue, seq).cloned();
        if frame.is_none() && shard.log.contains(queue, seq) && bodies::load(shard, queue) {
            return;
        }
        // The next check of the disk space tries again.
        if frame.is_some_and(|frame| route_message(shard, queue, Seq(seq), &frame).is_err()) {
            return;
        }
        shard.queues.pop_due(queue);
    }
    shard.queues.mark_dirty(queue);
}

/// Fails, and keeps the message, if its copies do not fit into the store's quota.
fn route_message(shard: &mut Shard, queue: QueueId, seq: Seq, frame: &Frame) -> Result<(), BrokerError> {
    let Some(state) = shard.log.queue(queue).invariant("the delay queue exists") else { return Ok(()) };
    let Some(envelope) = state.envelope(seq) else { return Ok(()) };
    let vhost = state.vhost.clone();
    let body = shard.log.body_reference(queue, seq);
    let was_delayed = envelope.deliver_at_ms > envelope.time_ms;
    let is_queue_only = envelope.deliver_at_ms < envelope.time_ms;
    // The deduplication key was recorded when the message was stored.
    let envelope = Envelope { deliver_at_ms: 0, time_ms: shard.ctx.now.wall_ms, dedup: None, ..envelope };
    // A will needs no subscriber.
    let is_will = !was_delayed && envelope.exchange == crate::AMQ_TOPIC;
    let mut reason = if is_will { RemovalReason::Moved } else { RemovalReason::NoRoute };
    if !was_delayed && !envelope.deaths.is_empty() {
        let len = frame_len(frame);
        let frame = Some(frame.clone());
        let route = shard.queues.get(queue).and_then(|queue| queue.saved_route(seq));
        let dead_letter = DeadLetter { vhost, envelope, frame, body, len, source: queue, route };
        reason = dead_letter::send_kept(shard, dead_letter, is_queue_only)?;
    } else if let Some(targets) = publish::route(shard, &vhost, &envelope, frame) {
        quota::admit_copies(shard, &targets, &envelope, body.is_none().then(|| frame_len(frame)), 0)?;
        let key = envelope.keys.first().cloned().unwrap_or_default();
        let outer = shard.traces.enter((queue, seq));
        let outcome = publish::distribute(shard, &vhost, envelope, frame, body, &targets);
        shard.traces.leave(outer);
        if outcome.is_stored() || !targets.watches.is_empty() {
            reason = RemovalReason::Moved;
            let what = if is_will { "a will" } else { "a delayed message" };
            problems::on_own_message_refused(shard, &outcome.rejected_by, what, &key, Some(frame));
        } else if !outcome.rejected_by.is_empty() {
            reason = RemovalReason::TargetFull;
        }
    }
    lifecycle::remove(shard, queue, &SeqSet::one(seq), reason);
    Ok(())
}
