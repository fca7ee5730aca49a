//! Delayed exchanges, which route a message when its delay ends, using the bindings at that time.
//!
//! Until then the message is in the vhost's hidden [`DELAYED_QUEUE`], so it is persisted and paged out like
//! any other. It leaves that queue in the same block that stores its routed copies.

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Lsn};

use super::{Shard, bodies, define, enqueue, publish, removal};
use crate::invariant::Invariant as _;
use crate::limits::WORK_BATCH_MAX;
use crate::record::{Body, SeqSet};
use crate::shard::log::frame_len;
use crate::shard::queue::DELAYED_QUEUE;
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

/// Routes a message that is only in the store, once its body has been read.
pub(super) fn route_stored(shard: &mut Shard, vhost: &Name, envelope: Envelope, body: BodyRef) {
    if let Some(queue) = find_or_create_queue(shard, vhost) {
        let mut envelope = Envelope { deliver_at_ms: shard.ctx.now.wall_ms, ..envelope };
        enqueue::enqueue(shard, queue, &mut envelope, None, Some(Body::At(body)), body.len);
    }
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
        shard.queues.pop_due(queue);
        if let Some(frame) = frame {
            route_message(shard, queue, Seq(seq), &frame);
        }
    }
    shard.queues.mark_dirty(queue);
}

fn route_message(shard: &mut Shard, queue: QueueId, seq: Seq, frame: &Frame) {
    let Some(state) = shard.log.queue(queue).invariant("the delay queue exists") else { return };
    let Some(envelope) = state.envelope(seq) else { return };
    let (vhost, body) = (state.vhost.clone(), shard.log.body_reference(queue, seq));
    // Only `route_stored` adds a message without a delay, and a will needs no subscriber.
    let is_will = envelope.deliver_at_ms <= envelope.time_ms && envelope.exchange == crate::AMQ_TOPIC;
    // The deduplication key was recorded when the message was stored.
    let envelope = Envelope { deliver_at_ms: 0, time_ms: shard.ctx.now.wall_ms, dedup: None, ..envelope };
    let mut reason = if is_will { RemovalReason::Moved } else { RemovalReason::NoRoute };
    if let Some(targets) = publish::route(shard, &vhost, &envelope, frame) {
        let outcome = publish::distribute(shard, &vhost, envelope, frame, body, &targets);
        if outcome.is_stored() || !targets.watches.is_empty() {
            reason = RemovalReason::Moved;
        } else if !outcome.rejected_by.is_empty() {
            reason = RemovalReason::TargetFull;
        }
    }
    removal::remove(shard, queue, &SeqSet::one(seq), reason);
}
