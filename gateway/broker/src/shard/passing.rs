//! A message that meets a waiting consumer: it goes there at once, without a slot, a place in the order and one in the cache. Only
//! where nobody can tell it from one that came in, was delivered and acked within the pass: the log does not know it, it is settled
//! as delivered, and nothing stands before it.

use framegate_frame::Frame;

use super::Shard;
use super::live::Taker;
use crate::metrics::Metrics;
use crate::state::{Times, VOLATILE_BIT, Weight};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Seq};
use crate::types::message::{Delivery, Envelope, Origin, Position};
use crate::types::removal::RemovalReason;
use crate::types::request::Effect;

impl Shard {
    /// Gives a message to the consumer whose turn it is. Gives the envelope back when it has to go through the queue.
    pub(super) fn pass_by(&mut self, queue: QueueId, envelope: Envelope, frame: &Frame) -> Option<Envelope> {
        if !self.may_pass_by(queue, &envelope) {
            return Some(envelope);
        }
        while let Some((priority, taker)) = self.live.get_mut(&queue).and_then(|live| live.pop_taker()) {
            let able = match taker {
                Taker::Consumer(id, consumer) if self.settles_at_once(id, consumer, &envelope, frame) => {
                    self.can_take(id, consumer).then_some((id, consumer))
                }
                _ => {
                    if let Some(live) = self.live.get_mut(&queue) {
                        live.rejoin(priority, taker);
                    }
                    return Some(envelope);
                }
            };
            let Some((id, consumer)) = able else { continue };
            self.give(queue, id, consumer, envelope, frame);
            if let Some(live) = self.live.get_mut(&queue) {
                live.join(priority, taker);
            }
            return None;
        }
        Some(envelope)
    }

    /// The queue is a plain one with nothing in front, and so is the message.
    fn may_pass_by(&mut self, queue: QueueId, envelope: &Envelope) -> bool {
        let is_volatile = queue.0 & VOLATILE_BIT != 0;
        if (envelope.persistent && !is_volatile)
            || Times::of(envelope) != Times::default()
            || self.editor.wants(EventKind::MessageDelivered)
            || self.durable.jobs.has(queue)
            || self.is_park(queue)
        {
            return false;
        }
        let state = if is_volatile { &self.volatile } else { &self.durable };
        let (Some(state), Some(live)) = (state.queue(queue), self.live.get_mut(&queue)) else { return false };
        let is_open = live.visible == u64::MAX && self.opens_at.max(live.opens_at) <= self.durable_to;
        let is_plain = !state.has_weights() && !state.is_limited() && !live.expiring;
        is_open
            && is_plain
            && !state.spec.properties.is_quorum()
            && !live.ready.has_hidden()
            && state.spec.properties.message_ttl_ms.is_none()
            && live.ready.next(state, u64::MAX).is_none()
    }

    fn settles_at_once(
        &self,
        id: ConnectionId,
        consumer: ConsumerId,
        envelope: &Envelope,
        frame: &Frame,
    ) -> bool {
        self.connections.get(&id).is_some_and(|connection| {
            connection.consumers.get(&consumer).is_some_and(|live| live.terms.auto_ack)
                && connection.safe_size.is_none_or(|safe| safe.covers(envelope, frame))
        })
    }

    fn give(
        &mut self,
        queue: QueueId,
        id: ConnectionId,
        consumer: ConsumerId,
        envelope: Envelope,
        frame: &Frame,
    ) {
        let is_volatile = queue.0 & VOLATILE_BIT != 0;
        let state = if is_volatile { &mut self.volatile } else { &mut self.durable };
        let (Some(state), Some(live)) = (state.queue_mut(queue), self.live.get_mut(&queue)) else { return };
        let seq = state.slots.next();
        state.slots.skip_to(seq + 1);
        live.ready.take(seq, Weight::default());
        let origin = Origin { vhost: state.vhost.clone(), name: state.spec.name.clone(), id: queue.0, seq };
        if !is_volatile {
            self.delivered.insert(queue);
        }
        let delivery = Delivery {
            consumer,
            position: Position::Queue(Seq(seq)),
            token: None,
            attempt: envelope.attempts.saturating_add(1),
            redelivered: envelope.attempts > 0,
            envelope,
            frame: frame.clone(),
            origin,
        };
        if let Some(connection) = self.connections.get(&id) {
            connection.window.take(delivery.window_bytes());
        }
        Metrics::add(&self.shared.metrics.delivered, 1);
        Metrics::add(&self.shared.metrics.acked, 1);
        self.shared.messages.count_added(1);
        self.shared.messages.count_removed(RemovalReason::Acked, 1);
        self.push_effect(id, Effect::Delivery(delivery));
    }
}
