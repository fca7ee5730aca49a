//! Adds a message to one queue.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::{Shard, dispatch, job, overflow, trace};
use crate::invariant::Invariant as _;
use crate::record::Body;
use crate::shard::consumer::new_delivery;
use crate::shard::ids::{ConsumerKey, is_volatile};
use crate::shard::log::{QueueKind, frame_len, is_in_open_block, open_block_reference};
use crate::shard::queue::death_history::hide_moves;
use crate::state::{DeliveryAttrs, Times};
use crate::types::event::EventKind;
use crate::types::ids::{QueueId, Seq};
use crate::types::message::Envelope;
use crate::types::removal::RemovalReason;

/// Delivers a message directly if possible, and enqueues it otherwise.
///
/// Returns the LSN and body location as [`enqueue`] does. The envelope is used up.
pub(super) fn deliver_or_enqueue(
    shard: &mut Shard,
    queue: QueueId,
    envelope: &mut Envelope,
    frame: &Frame,
    body: Option<Body>,
) -> (Lsn, Option<Body>) {
    if let Some(key) = direct_consumer(shard, queue, envelope, frame) {
        hide_moves(envelope);
        deliver_directly(shard, queue, key, envelope, frame);
        return (Lsn(0), body);
    }
    if shard.log.properties(queue).is_some_and(|properties| properties.is_job_queue) {
        job::apply_headers(shard, envelope, frame);
    }
    let (_, lsn, body) = enqueue(shard, queue, envelope, Some(frame), body, frame_len(frame));
    (lsn, body)
}

/// Stores a message of `len` bytes in a queue. `body` is set if its frame is already stored.
///
/// Returns the sequence number, the LSN (zero if the message is not logged), and the body location that
/// further copies of the message can share.
pub(super) fn enqueue(
    shard: &mut Shard,
    queue: QueueId,
    envelope: &mut Envelope,
    frame: Option<&Frame>,
    body: Option<Body>,
    len: u32,
) -> (Seq, Lsn, Option<Body>) {
    // A replay stores its position, so it would not queue a retained message again after a restart.
    let must_survive = envelope.persistent || envelope.retained_for().is_some();
    enqueue_as(shard, queue, envelope, frame, body, len, must_survive)
}

/// Like [`enqueue`], but the caller decides whether a durable classic queue logs the message.
pub(super) fn enqueue_as(
    shard: &mut Shard,
    queue: QueueId,
    envelope: &mut Envelope,
    frame: Option<&Frame>,
    body: Option<Body>,
    len: u32,
    must_survive: bool,
) -> (Seq, Lsn, Option<Body>) {
    trace::on_enqueue(shard, queue, envelope);
    let Some(state) = shard.log.queue(queue).invariant("the target queue exists") else {
        return (Seq(0), Lsn(0), body);
    };
    let seq = Seq(state.slots.next());
    let properties = state.properties();
    if let Some(ttl_ms) = properties.message_ttl_ms {
        let deadline_ms = shard.ctx.now.wall_ms.max(envelope.deliver_at_ms).saturating_add(ttl_ms).max(1);
        if envelope.expires_at_ms == 0 || deadline_ms < envelope.expires_at_ms {
            envelope.expires_at_ms = deadline_ms;
        }
    }
    envelope.data_bytes =
        if properties.bytes_max.is_some() { frame.map_or(len, overflow::data_bytes) } else { 0 };
    let times = Times::of(envelope);
    // The payload of a job can be replaced.
    let payload_bytes = frame.filter(|_| !properties.is_job_queue).map(overflow::data_bytes);

    shard.ctx.shared.messages.count_added(1);
    let (lsn, written) = if (must_survive || properties.is_quorum()) && !is_volatile(queue) {
        let body = body.unwrap_or(Body::Memory { len });
        shard.log.enqueue((queue, seq), envelope, body, frame, payload_bytes)
    } else {
        // A transient message refers to a stored body only if its frame is not in memory, or cannot be spilled.
        let can_spill = || frame.is_some_and(|frame| shard.ctx.shared.check_body(frame).is_ok());
        let stored = body.filter(|body| !is_in_open_block(*body) && !can_spill());
        let body = stored.unwrap_or(Body::Memory { len });
        shard.log.enqueue_unlogged((queue, seq), envelope, body, payload_bytes);
        (Lsn(0), None)
    };
    if let Some(frame) = frame {
        shard.bodies.insert(queue, seq, frame.clone());
    }
    if let Some(state) = shard.log.queue(queue) {
        shard.queues.on_enqueued(state, seq, times, &shard.log, &mut shard.ctx);
    }
    (seq, lsn, written.map(open_block_reference).or(body))
}

/// Selects the consumer for a message that can bypass the queue and the cache.
///
/// This fast path applies only when clients cannot observe it: the message is not logged, no other message
/// is ahead of it, and the next consumer acknowledges on delivery.
fn direct_consumer(
    shard: &mut Shard,
    queue: QueueId,
    envelope: &Envelope,
    frame: &Frame,
) -> Option<ConsumerKey> {
    if (envelope.persistent && !is_volatile(queue))
        || Times::of(envelope) != Times::default()
        // A dispatch checks whether the consumer may read a reply copy, and may see the gateway as the publisher.
        || envelope.reply_topic().is_some()
        || envelope.is_from_gateway()
        || shard.topology.has_event_binding(EventKind::MessageDelivered)
        || shard.traces.is_active()
        || !matches!(shard.log.kind(queue), QueueKind::Plain | QueueKind::Session)
        || !shard.queues.get_mut(queue)?.allows_direct_delivery(shard.log.queue(queue)?, &shard.log)
    {
        return None;
    }
    shard.consumers.next_auto_ack(queue, envelope, frame, &shard.ctx)
}

fn deliver_directly(
    shard: &mut Shard,
    id: QueueId,
    key: ConsumerKey,
    envelope: &mut Envelope,
    frame: &Frame,
) {
    let Some((state, queue)) =
        shard.log.queue(id).zip(shard.queues.get_mut(id)).invariant("the target queue exists")
    else {
        return;
    };
    let seq = state.slots.next();
    let frame = frame.clone();
    let origin = dispatch::origin(state, seq);
    let mut delivery = new_delivery(key.1, std::mem::take(envelope), frame, origin, false);
    queue.take(seq, DeliveryAttrs::default());
    shard.log.skip_to(id, seq + 1);
    queue.activity.count_published(&shard.ctx);
    queue.activity.count_acked(1, &shard.ctx);
    shard.ctx.shared.messages.count_added(1);
    shard.ctx.shared.messages.count_removed(RemovalReason::Acked, 1);
    if shard.consumers.lease(key, None, QueueKind::Plain, &mut delivery, &mut shard.ctx).is_some() {
        queue.activity.count_delivery(&delivery, false, &shard.ctx);
        shard.outboxes.push_delivery(key.0, delivery);
    }
    shard.queues.note_delivery(id);
}
