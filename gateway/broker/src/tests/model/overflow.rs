//! Models the length and byte limits of queues.

use framegate_frame::Frame;

use super::queue::dead_letter_envelope;
use super::{Message, MessageStatus, Model, Queue};
use crate::types::definition::Overflow;
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;

/// A timer that makes messages of a queue ready. The order of the timers in one pass is the shard's choice.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum QueueTimer {
    Lease(ConnectionId, ConsumerId),
    Delay(Name),
}

/// A message whose lease or delay has ended.
#[derive(Clone)]
pub(super) struct Woken {
    queue: Name,
    uid: u64,
    timer: QueueTimer,
    /// Its status before the timer.
    status: MessageStatus,
}

impl Woken {
    pub(super) fn new(queue: &Name, message: &Message) -> Self {
        let timer = message.lease().map_or_else(
            || QueueTimer::Delay(queue.clone()),
            |lease| QueueTimer::Lease(lease.connection, lease.consumer),
        );
        Self { queue: queue.clone(), uid: message.uid, timer, status: message.status.clone() }
    }
}

/// The copy of a group's dead letter for a queue that is bound to the dead-letter topic.
pub(super) struct GroupDeadLetter {
    queue: Name,
    envelope: Envelope,
    frame: Frame,
    /// The queue's messages that became ready later in the same pass.
    later: Vec<Woken>,
}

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

    /// Returns whether a queue is over its limits, and drops the messages that it cannot deliver.
    pub(crate) fn has_overfull_queue(&self) -> bool {
        let mut queues = self.state.queues.values();
        queues.any(|q| q.spec.properties.overflow == Overflow::DropHead && q.would_exceed_limit(0, 0))
    }

    /// Returns whether a queue would reject the message as overflow.
    pub(super) fn would_refuse(&self, name: &Name, frame: &Frame) -> bool {
        let Some(queue) = self.state.queues.get(name) else { return false };
        queue.spec.properties.overflow != Overflow::DropHead
            && queue.would_exceed_limit(1, frame.data().len() as u64)
    }

    /// Offers a group's dead letter to a queue. `earlier` has the timers of this pass that fired before it.
    pub(super) fn offer_dead_letter(
        &mut self,
        queue: Name,
        envelope: &Envelope,
        frame: &Frame,
        earlier: &[QueueTimer],
    ) {
        let is_later = |woken: &&Woken| woken.queue == queue && !earlier.contains(&woken.timer);
        let later = self.woken.iter().filter(is_later).cloned().collect();
        let letter = GroupDeadLetter { queue, envelope: envelope.clone(), frame: frame.clone(), later };
        let must_wait = self.waiting_dead_letters.iter().any(|waiting| waiting.queue == letter.queue)
            || self.at_arrival(&letter, |model| {
                model.would_refuse(&letter.queue, frame)
                    && model.has_ready_consumer(&model.state.queues[&letter.queue])
            });
        if must_wait {
            self.record_coverage("group's dead letter waited for a delivery");
            self.waiting_dead_letters.push_back(letter);
        } else {
            self.enqueue_dead_letter(&letter);
        }
    }

    /// Enqueues or refuses the next dead letter that has waited for deliveries. Returns `false` if there is none.
    pub(super) fn enqueue_waiting_dead_letter(&mut self) -> bool {
        let Some(letter) = self.waiting_dead_letters.pop_front() else { return false };
        self.enqueue_dead_letter(&letter);
        true
    }

    fn enqueue_dead_letter(&mut self, letter: &GroupDeadLetter) {
        let GroupDeadLetter { queue, envelope, frame, .. } = letter;
        if self.at_arrival(letter, |model| model.would_refuse(queue, frame)) {
            self.refuse(queue, envelope, frame);
            self.refused_dead_letters += 1;
            self.record_coverage("group's dead letter refused");
        } else if self.state.queues.contains_key(queue) {
            if self.would_refuse(queue, frame) {
                self.record_coverage("group's dead letter preceded a timer");
            }
            self.enqueue(queue, envelope.clone(), frame);
        }
    }

    /// Evaluates `condition` with the target as the dead letter found it, before the later timers of its pass.
    fn at_arrival(&mut self, letter: &GroupDeadLetter, condition: impl FnOnce(&Self) -> bool) -> bool {
        let Some(current) = self.state.queues.get(&letter.queue).cloned() else { return false };
        let messages = self.queue_mut(&letter.queue).into_iter().flat_map(|queue| &mut queue.messages);
        for message in messages {
            if let Some(woken) = letter.later.iter().find(|woken| woken.uid == message.uid) {
                message.status = woken.status.clone();
            }
        }
        let holds = condition(self);
        self.state.queues.insert(letter.queue.clone(), current);
        holds
    }

    /// Enqueues a message, or returns `false` if the queue is full.
    pub(super) fn try_enqueue(&mut self, name: &Name, envelope: &Envelope, frame: &Frame) -> bool {
        if self.would_refuse(name, frame) {
            self.refuse(name, envelope, frame);
            return false;
        }
        if self.state.queues.contains_key(name) {
            self.enqueue(name, envelope.clone(), frame);
        }
        true
    }

    /// Accounts for a message that a full queue has refused.
    fn refuse(&mut self, name: &Name, envelope: &Envelope, frame: &Frame) {
        let queue = &self.state.queues[name];
        let spec = queue.spec.clone();
        self.record_coverage("overflow rejected");
        self.record_policy_effect(name, "refused by a policy", |p| p.overflow);
        if spec.properties.overflow == Overflow::RejectPublishDeadLetter
            && let Some(dead_letter) =
                dead_letter_envelope(envelope, &spec, DeathReason::MaxLen, self.now.wall_ms)
        {
            self.overflow_dead_letters.push((dead_letter, frame.clone()));
        }
    }

    /// Enforces length limits after a request. Queues with an available consumer are skipped, because the
    /// observed deliveries determine what remains.
    pub(super) fn enforce_limits(&mut self) {
        self.route_overflow_dead_letters();
        // A dead letter may overfill a queue that was already visited.
        while self.drop_overflow_of_idle_queues() {}
    }

    /// Enforces the length limits of all queues, once their deliveries are known. Returns whether anything changed.
    pub(crate) fn trim_queues(&mut self) -> bool {
        let mut changed = !self.overflow_dead_letters.is_empty();
        self.route_overflow_dead_letters();
        for name in self.queue_names() {
            changed |= self.drop_overflow(&name);
            // The new head may have expired.
            self.expire(&name);
        }
        changed
    }

    /// Like [`Self::trim_queues`], after a requeue. Its dispatch first expires the heads, which may end the overflow.
    pub(crate) fn trim_requeued(&mut self) -> bool {
        let mut has_expired = false;
        for name in self.queue_names() {
            let Some(queue) = self.state.queues.get(&name).filter(|q| q.would_exceed_limit(0, 0)) else {
                continue;
            };
            let before = queue.messages.len();
            self.expire(&name);
            has_expired |= self.state.queues.get(&name).is_none_or(|q| q.messages.len() < before);
        }
        has_expired || self.trim_queues()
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
