//! Models the length and byte limits of queues.

use framegate_frame::Frame;

use super::queue::dead_letter_envelope;
use super::{MessageStatus, Model, Queue};
use crate::types::definition::Overflow;
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;

impl Model {
    /// Returns whether a queue, or the one that takes its overflow, has a limit whose effect depends on the
    /// timing of consumers.
    pub(crate) fn has_limit_and_consumers(&self, name: &Name) -> bool {
        let queue = &self.state.queues[name];
        let is_limited = |q: &Queue| q.spec.properties.length_max.or(q.spec.properties.bytes_max).is_some();
        let next = queue.spec.properties.dead_letter_key.as_ref().and_then(|key| self.state.queues.get(key));
        is_limited(queue)
            && (self.has_consumers(queue) || next.is_some_and(|q| is_limited(q) && self.has_consumers(q)))
    }

    /// Returns whether requeueing `count` messages of a consumer may overfill a queue that is still being consumed.
    pub(crate) fn requeue_races_with_overflow(
        &self,
        id: ConnectionId,
        consumer: ConsumerId,
        count: u64,
    ) -> bool {
        let entry = self.connections.get(&id).and_then(|connection| connection.consumers.get(&consumer));
        entry.and_then(|entry| self.state.queues.get(&entry.queue)).is_some_and(|queue| {
            queue.spec.properties.overflow == Overflow::DropHead
                && self.has_consumers(queue)
                && (queue.spec.properties.bytes_max.is_some() || queue.would_exceed_limit(count, 0))
        })
    }

    /// Returns whether a queue would reject the message as overflow.
    pub(super) fn would_refuse(&self, name: &Name, frame: &Frame) -> bool {
        let Some(queue) = self.state.queues.get(name) else { return false };
        queue.spec.properties.overflow != Overflow::DropHead
            && queue.would_exceed_limit(1, frame.data().len() as u64)
    }

    /// Returns whether a group's dead letter has entered a queue that the model sees as full. Within a pass, the shard
    /// may have stored it before a timer filled the queue, or after a delivery made room.
    pub(super) fn has_found_room(&self, name: &Name, frame: &Frame) -> bool {
        let Some(queue) = self.state.queues.get(name) else { return false };
        self.would_refuse(name, frame)
            && (self.woken_queues.contains(name) || self.has_ready_consumer(queue))
            && self.observed_queue_lengths.get(name).is_some_and(|length| *length > queue.messages.len())
    }

    /// Enqueues a message, or returns `false` if the queue is full.
    pub(super) fn try_enqueue(&mut self, name: &Name, envelope: &Envelope, frame: &Frame) -> bool {
        let Some(queue) = self.state.queues.get(name) else { return true };
        let overflow = queue.spec.properties.overflow;
        if !self.would_refuse(name, frame) {
            self.enqueue(name, envelope.clone(), frame);
            return true;
        }
        let spec = queue.spec.clone();
        self.record_coverage("overflow rejected");
        self.record_policy_effect(name, "refused by a policy", |p| p.overflow);
        if overflow == Overflow::RejectPublishDeadLetter
            && let Some(dead_letter) =
                dead_letter_envelope(envelope, &spec, DeathReason::MaxLen, self.now.wall_ms)
        {
            self.overflow_dead_letters.push((dead_letter, frame.clone()));
        }
        false
    }

    /// Enforces length limits after a request. Queues with an available consumer are skipped, because the
    /// observed deliveries determine what remains.
    pub(super) fn enforce_limits(&mut self) {
        self.route_overflow_dead_letters();
        // A dead letter may overfill a queue that was already visited.
        while self.drop_overflow_of_idle_queues() {}
    }

    fn drop_overflow_of_idle_queues(&mut self) -> bool {
        let mut changed = false;
        for name in self.queue_names() {
            let must_drop = |q: &Queue| {
                q.spec.properties.overflow == Overflow::DropHead
                    && q.would_exceed_limit(0, 0)
                    && !self.has_ready_consumer(q)
            };
            if self.state.queues.get(&name).is_some_and(|q| must_drop(q)) {
                self.expire(&name);
                changed |= self.drop_overflow(&name);
            }
        }
        changed
    }

    /// Drops messages from the head until the queue is within its limits. Returns whether any were dropped.
    pub(super) fn drop_overflow(&mut self, name: &Name) -> bool {
        let mut changed = false;
        while let Some(queue) = self.state.queues.get(name)
            && queue.spec.properties.overflow == Overflow::DropHead
            && queue.would_exceed_limit(0, 0)
            && let Some(index) = queue.first(|m| m.status == MessageStatus::Ready)
        {
            let uid = queue.messages[index].uid;
            if queue.spec.properties.length_max.is_some_and(|max| queue.ready() > max) {
                self.record_policy_effect(name, "dropped by a policy's length limit", |p| p.length_max);
            } else {
                self.record_policy_effect(name, "dropped by a policy's byte limit", |p| p.bytes_max);
            }
            self.record_coverage("head dropped on overflow");
            self.dead_letter(name, &[uid], DeathReason::MaxLen);
            changed = true;
        }
        changed
    }

    /// Routes overflow-rejected messages to their dead-letter exchanges.
    pub(crate) fn route_overflow_dead_letters(&mut self) {
        while !self.overflow_dead_letters.is_empty() {
            let (envelope, frame) = self.overflow_dead_letters.remove(0);
            self.route_dead_letter(&envelope, &frame);
        }
    }
}
