//! Models the length and byte limits of queues.

use framegate_frame::Frame;

use super::queue::dead_letter_envelope;
use super::{MessageStatus, Model, Queue};
use crate::types::definition::Overflow;
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;

impl Model {
    /// Returns whether a queue has a limit whose effect depends on the timing of its consumers.
    pub(crate) fn has_limit_and_consumers(&self, name: &Name) -> bool {
        let queue = &self.state.queues[name];
        let properties = &queue.spec.properties;
        (properties.length_max.is_some() || properties.bytes_max.is_some()) && self.has_consumers(queue)
    }

    /// Returns whether a queue would reject the message as overflow.
    pub(super) fn would_refuse(&self, name: &Name, frame: &Frame) -> bool {
        let Some(queue) = self.state.queues.get(name) else { return false };
        queue.spec.properties.overflow != Overflow::DropHead
            && queue.would_exceed_limit(1, frame.data().len() as u64)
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
        for name in self.queue_names() {
            let must_drop = |q: &Queue| {
                q.spec.properties.overflow == Overflow::DropHead
                    && q.would_exceed_limit(0, 0)
                    && !self.has_ready_consumer(q)
            };
            if self.state.queues.get(&name).is_some_and(|q| must_drop(q)) {
                self.expire(&name);
                self.drop_overflow(&name);
            }
        }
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
