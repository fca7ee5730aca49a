//! Validates deliveries and pull replies, and records the resulting leases.

use std::rc::Rc;

use framegate_frame::Frame;

use super::consumer::{Consumer, Terms};
use super::driver::text;
use super::takers::is_active;
use super::told::{field, is_event};
use super::{Lease, Model, Place, Queue, Seen, World};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::job_group::JobChoice;
use crate::types::message::{Delivery, Position};
use crate::types::name::Name;

impl Model {
    /// Validates a push delivery.
    pub(crate) fn accept_delivery(&mut self, id: ConnectionId, delivery: &Delivery) -> Result<(), String> {
        let consumer = self.connections.get(&id).and_then(|c| c.consumers.get(&delivery.consumer));
        let consumer = consumer.filter(|c| c.active).ok_or("delivery to an inactive consumer")?;
        if !consumer.announced {
            return Err("delivery before the consume reply".to_owned());
        }
        let queue = self.world.queues.get(&consumer.queue).filter(|q| q.incarnation == consumer.incarnation);
        if !queue.is_none_or(|q| is_active(q, id, delivery.consumer)) {
            return Err("another consumer is the single active one".to_owned());
        }
        if !self.has_credit(id, delivery.consumer, consumer) {
            return Err("delivery without credit".to_owned());
        }
        let (name, terms, priority) = (consumer.queue.clone(), consumer.terms, consumer.priority);
        if let Some(key) = self.group_of(consumer.incarnation) {
            self.accept_group_delivery(&key, (id, delivery.consumer), terms, delivery)?;
            return Ok(());
        }
        if !self.is_tight {
            for (other, connection) in &self.connections {
                let before = |(c, entry): (&ConsumerId, &Consumer)| {
                    entry.priority > priority
                        && entry.queue == name
                        && self.can_take(*other, *c, entry)
                        && queue.is_none_or(|q| {
                            !self.next_for(&self.seen_by(q, *other, *c), &JobChoice::default()).is_empty()
                        })
                };
                if connection.consumers.iter().any(before) {
                    return Err("a consumer with higher priority has credit".to_owned());
                }
            }
        }
        self.deliver(&name, id, terms, delivery)?;
        self.met("delivered");
        Ok(())
    }

    /// Returns the index of the message with this frame, if the pull may receive it next.
    pub(super) fn next_like(
        &self,
        queue: &Queue,
        choice: &JobChoice,
        frame: &Frame,
    ) -> Result<usize, String> {
        let next = self.next_for(queue, choice);
        let frame_at = |at: &usize| &queue.messages[*at].frame;
        let first = next.first().map(frame_at).ok_or("nothing is ready")?;
        let position = next.iter().find(|at| frame_at(at).as_bytes() == frame.as_bytes());
        position
            .copied()
            .ok_or_else(|| format!("delivered '{}', but the head is '{}'", text(frame), text(first)))
    }

    /// Returns a checkpoint for `undo`: the state and the lengths of the pending completion and job event
    /// lists.
    pub(super) fn before(&self) -> (World, usize, usize) {
        (self.world.clone(), self.completed.len(), self.news.len())
    }

    /// Rolls back to a checkpoint.
    pub(super) fn undo(&mut self, (world, completed, news): (World, usize, usize)) {
        self.world = world;
        self.completed.truncate(completed);
        self.news.truncate(news);
    }

    /// Checks that a delivery matches the head of the queue, then leases or removes that message.
    fn deliver(
        &mut self,
        name: &Name,
        id: ConnectionId,
        terms: Terms,
        delivery: &Delivery,
    ) -> Result<(), String> {
        let queue = self.world.queues.get(name).ok_or("the queue was deleted")?;
        if !self.limits_allow_delivery(queue) {
            return Err("the queue is paused or at a limit".to_owned());
        }
        let choice = JobChoice::default();
        let at = self.next_like(&self.seen_by(queue, id, delivery.consumer), &choice, &delivery.frame)?;
        let message = &queue.messages[at];
        if delivery.envelope != message.shown() {
            return Err(format!("envelope {:?}, not {:?}", delivery.envelope, message.shown()));
        }
        if delivery.attempt != message.attempts + 1 {
            return Err(format!("attempt {}, not {}", delivery.attempt, message.attempts + 1));
        }
        let expected = match message.seen {
            _ if message.attempts > 0 => Some(true),
            Seen::Yes => Some(true),
            Seen::No => Some(false),
            Seen::Maybe => None,
        };
        if expected.is_some_and(|expected| expected != delivery.redelivered) {
            return Err(format!("redelivered {}", delivery.redelivered));
        }
        if delivery.token.is_some() != (terms.tokens && !terms.auto_ack) {
            return Err(format!("token {:?}", delivery.token));
        }
        let Position::Queue(seq) = delivery.position else {
            return Err("expected a queue position".to_owned());
        };
        if delivery.origin.name != *name || delivery.origin.seq != seq.0 {
            return Err(format!("origin {:?}", delivery.origin));
        }
        if queue.id.is_some_and(|queue_id| queue_id != delivery.origin.id) {
            return Err(format!("queue {} was {:?}", delivery.origin.id, queue.id));
        }
        let previous = self.numbers.get(&(delivery.origin.id, seq.0));
        if previous.is_some_and(|uid| *uid != message.uid) {
            return Err(format!("message id {}-{seq} was reused", delivery.origin.id));
        }
        let (uid, wall_ms, mono_ms) = (message.uid, self.now.wall_ms, self.now.mono_ms);
        let redelivered = delivery.redelivered;
        let mut updated = (**queue).clone();
        updated.learn(at, seq)?;
        updated.id = Some(delivery.origin.id);
        updated.turns = self.usage_after(&self.seen_by(queue, id, delivery.consumer), at, &choice)?;
        let job = self.job_of(uid);
        let lease = Lease {
            connection: id,
            consumer: delivery.consumer,
            deadline_ms: terms.lease_ms.map(|lease| mono_ms + lease),
            token: delivery.token,
        };
        if terms.auto_ack && job.is_none() {
            updated.messages.remove(at);
        } else {
            let message = &mut updated.messages[at];
            message.given_ms.get_or_insert(wall_ms);
            message.place = Place::Leased(lease.clone());
        }
        updated.used_ms = mono_ms;
        self.numbers.insert((delivery.origin.id, seq.0), uid);
        self.world.queues.insert(name.clone(), Rc::new(updated));
        self.count_delivery(name);
        if !is_event(&delivery.envelope) {
            let fields =
                [field("queue", name.as_str()), field("tag", seq.0), field("consumer", delivery.consumer.0)];
            self.tell(EventKind::MessageDelivered, "", &fields);
        }
        self.start_attempt(uid, &lease, terms.lease_ms);
        if let Some(job) = job.filter(|_| terms.auto_ack) {
            self.complete_job(&job, None, None);
        }
        if redelivered {
            self.met("redelivered");
        }
        self.expire(name);
        Ok(())
    }

    /// Validates the messages assigned to a pull, whose reply may still be queued. If `is_cold` is set, some
    /// bodies are not cached and the pull may be short.
    pub(crate) fn accept_fetched(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        messages: &[Delivery],
        remaining: u64,
        is_cold: bool,
    ) -> Result<(), String> {
        let position = self.waiters.iter().position(|w| w.connection == id && w.id == request);
        let waiter = self.waiters[position.ok_or("reply to an unknown pull")?].clone();
        let fetch = &waiter.fetch;
        if waiter.orphan {
            if !messages.is_empty() {
                return Err("delivery from a deleted queue".to_owned());
            }
            self.met("a pull whose queue went");
        } else {
            if messages.len() > fetch.max as usize {
                return Err(format!("{} messages, at most {}", messages.len(), fetch.max));
            }
            if messages.is_empty() && waiter.deadline_ms > self.now.mono_ms {
                return Err("empty reply before the timeout".to_owned());
            }
            if let Some(key) = self.group_of(waiter.incarnation) {
                self.accept_events(&key, id, &waiter, messages, remaining, is_cold)?;
            } else {
                let (before, newest) = (self.before(), self.next_uid);
                let entry = before.0.queues.get(&fetch.queue);
                let (ready, delivered) = entry.map_or((0, 0), |q| (q.ready(), q.given_in(self.pass())));
                let terms =
                    Terms { auto_ack: fetch.auto_ack, lease_ms: fetch.lease_ms, tokens: fetch.tokens };
                for delivery in messages {
                    let result = match delivery.consumer == fetch.consumer {
                        true => self.deliver(&fetch.queue, id, terms, delivery),
                        false => Err(format!("pulled by {}, given to {}", fetch.consumer, delivery.consumer)),
                    };
                    if let Err(error) = result {
                        self.undo(before);
                        return Err(error);
                    }
                }
                let queue = self.world.queues.get(&fetch.queue).ok_or("the queue was deleted")?;
                // The pull timed out before the current messages became ready.
                let timed_out = messages.is_empty() && waiter.deadline_ms < self.now.mono_ms;
                if messages.len() < fetch.max as usize
                    && !timed_out
                    && self.seen_by(queue, id, fetch.consumer).ready_before(self.pass()) > 0
                    && self.must_deliver_for(&self.seen_by(queue, id, fetch.consumer), &JobChoice::default())
                    && (messages.is_empty() || !is_cold)
                {
                    self.undo(before);
                    return Err("the pull received fewer messages than are ready".to_owned());
                }
                // Expired messages may be counted until they are examined.
                let min = if timed_out { 0 } else { queue.ready_before(self.pass()) };
                // Consumers validated earlier may have been served later, and a completed job may have
                // released others.
                let freed = queue.messages.iter().filter(|m| m.uid > newest && m.place == Place::Ready);
                let max = (ready + delivered + freed.count() as u64).saturating_sub(messages.len() as u64);
                let allowed = min..=max;
                if !allowed.contains(&remaining) {
                    self.undo(before);
                    return Err(format!("{remaining} remaining, not {allowed:?}"));
                }
                self.met(if messages.is_empty() { "an empty pull" } else { "pulled" });
            }
        }
        self.waiters.retain(|w| w.connection != id || w.id != request);
        if !waiter.orphan && self.group_of(waiter.incarnation).is_none() {
            self.touch(&waiter.fetch.queue);
        }
        let pass = self.pass();
        let positions = messages.iter().map(|m| m.position).collect();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.decided.insert(request, (pass, positions));
        }
        self.forget_holders();
        Ok(())
    }

    /// Validates the reply to a pull that has already been served.
    pub(crate) fn accept_answer(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        messages: &[Delivery],
    ) -> Result<(), String> {
        let connection = self.connections.get_mut(&id).ok_or("unknown connection")?;
        let (pass, positions) =
            connection.decided.get(&request).ok_or("reply to a pull that was not served")?;
        if let Some(front) = connection.expected.front().filter(|e| e.pass < *pass) {
            return Err(format!("the reply overtook {front:?}"));
        }
        if !messages.iter().map(|m| &m.position).eq(positions) {
            return Err(format!("expected positions {positions:?}"));
        }
        connection.decided.remove(&request);
        self.forget_holders();
        Ok(())
    }

    pub(crate) fn is_decided(&self, id: ConnectionId, request: RequestId) -> bool {
        let entry = self.connections.get(&id);
        entry.is_some_and(|c| c.decided.contains_key(&request) || c.pulled.contains_key(&request))
    }
}
