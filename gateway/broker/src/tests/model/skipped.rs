//! Models messages that a consumer's protocol cannot encode.
//!
//! The consumer *refuses* such a message by settling it as undeliverable. Unless it can be dead-lettered, it
//! is then *skipped* for that consumer and remains available to the others.

use std::borrow::Cow;

use super::queue::{can_dead_letter_to, dead_letter_envelope};
use super::{Message, MessageStatus, Model, Queue, Waiter};
use crate::shard::queue::Recipient;
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::message::DeathReason;
use crate::types::name::Name;

impl Model {
    /// Returns the identity under which refusals are recorded: the push consumer, or the connection for a
    /// pull.
    pub(super) fn recipient(&self, id: ConnectionId, consumer: ConsumerId) -> Recipient {
        let entry = self.connections.get(&id).and_then(|c| c.consumers.get(&consumer));
        (id, entry.is_some_and(|entry| entry.active).then_some(consumer))
    }

    /// Returns a view of the queue in which the messages that the consumer refused are never ready. A route
    /// sees no ready message while it waits for another route.
    pub(super) fn consumer_view<'q>(
        &self,
        queue: &'q Queue,
        id: ConnectionId,
        consumer: ConsumerId,
    ) -> Cow<'q, Queue> {
        let recipient = self.recipient(id, consumer);
        let must_wait = self.waits_for_route(queue, id);
        let mut view = Cow::Borrowed(queue);
        for (index, message) in queue.messages.iter().enumerate() {
            if message.status == MessageStatus::Ready
                && (must_wait || (message.skipped && message.refused_by.contains(&recipient)))
            {
                view.to_mut().messages[index].status = MessageStatus::Delayed(u64::MAX);
            }
        }
        view
    }

    /// Returns a waiting pull's view of the queue. A job pull accepts any message.
    pub(super) fn pull_view<'q>(&self, queue: &'q Queue, pull: &Waiter) -> Cow<'q, Queue> {
        match pull.jobs {
            Some(_) => Cow::Borrowed(queue),
            None => self.consumer_view(queue, pull.connection, pull.fetch.consumer),
        }
    }

    /// Dead-letters a leased message if a target accepts it, and otherwise skips it for its consumer.
    pub(super) fn refuse_delivery(&mut self, name: &Name, uid: u64) {
        let queue = &self.state.queues[name];
        let index = queue.messages.iter().position(|m| m.uid == uid).expect("message should be in the queue");
        if self.has_dead_letter_target(queue, &queue.messages[index]) {
            return self.dead_letter(name, &[uid], DeathReason::Undeliverable);
        }
        self.skip(name, uid);
        self.record_coverage("skipped for one consumer");
    }

    /// Makes a leased message ready for everyone but its holder.
    pub(super) fn skip(&mut self, name: &Name, uid: u64) {
        let messages = &self.state.queues[name].messages;
        let index = messages.iter().position(|m| m.uid == uid).expect("message should be in the queue");
        let lease = messages[index].lease().expect("message is not leased");
        let recipient = self.recipient(lease.connection, lease.consumer);
        let message = &mut self.queue_mut(name).expect("queue not found").messages[index];
        message.refused_by.push(recipient);
        message.status = MessageStatus::Ready;
        message.skipped = true;
    }

    fn has_dead_letter_target(&self, queue: &Queue, message: &Message) -> bool {
        let frame = &message.frame;
        dead_letter_envelope(&message.envelope, &queue.spec, DeathReason::Undeliverable, self.now.wall_ms)
            .is_some_and(|envelope| {
                let accepts = |target: &Name| {
                    can_dead_letter_to(&envelope, target) && !self.would_refuse(target, frame)
                };
                self.queues_of(&envelope, frame).iter().any(accepts)
                    || !self.topics_of(&envelope, frame).is_empty()
                    || self.has_live_subscriber(&envelope, frame)
            })
    }

    /// Clears the refusals of a consumer or connection that has ended.
    pub(super) fn forget_recipient(&mut self, recipient: Recipient) {
        self.forget_group_refusals(recipient);
        let has_refused = |queue: &Queue| queue.messages.iter().any(|m| m.refused_by.contains(&recipient));
        for queue in self.state.queues.values_mut().filter(|queue| has_refused(queue)) {
            for message in &mut std::rc::Rc::make_mut(queue).messages {
                message.refused_by.retain(|other| *other != recipient);
                message.skipped &= !message.refused_by.is_empty();
            }
        }
    }
}
