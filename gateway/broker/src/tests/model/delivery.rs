//! Validates deliveries and pull replies, and records the resulting leases.
//!
//! A *uid* is the model's own unique id for a message. Each `accept_` method checks an effect of the shard
//! and, if it is valid, applies it to the model.

use std::rc::Rc;

use framegate_frame::{Frame, Limits, names};

use super::broker_events::{field, is_event};
use super::consumer::{Consumer, DeliveryOptions};
use super::driver::text;
use super::eligibility::is_active;
use super::route::without_moves;
use super::{Lease, MessageStatus, Model, ModelState, PriorDelivery, Queue};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::job_group::JobSelector;
use crate::types::job_message::TOPIC_ATTRIBUTE;
use crate::types::message::{Delivery, Position};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// The state that `Model::roll_back` restores.
pub(super) struct Savepoint {
    state: ModelState,
    completed_len: usize,
    job_events_len: usize,
}

impl Model {
    /// Validates a push delivery.
    pub(crate) fn accept_delivery(&mut self, id: ConnectionId, delivery: &Delivery) -> Result<(), String> {
        let consumer = self.connections.get(&id).and_then(|c| c.consumers.get(&delivery.consumer));
        let consumer = consumer.filter(|c| c.active).ok_or("delivery to an inactive consumer")?;
        if !consumer.consume_confirmed {
            return Err("delivery before the consume reply".to_owned());
        }
        let queue = self.state.queues.get(&consumer.queue).filter(|q| q.instance_id == consumer.instance_id);
        if !queue.is_none_or(|q| is_active(q, id, delivery.consumer)) {
            return Err("another consumer is the single active one".to_owned());
        }
        if !self.has_credit(id, delivery.consumer, consumer) {
            return Err("delivery without credit".to_owned());
        }
        let name = consumer.queue.clone();
        let options = consumer.options;
        let priority = consumer.priority;
        if let Some(key) = self.group_of(consumer.instance_id) {
            self.accept_group_delivery(&key, (id, delivery.consumer), options, delivery)?;
            return Ok(());
        }
        // Check consumer priorities, unless a small cache or window may have held back another consumer.
        if !self.is_constrained {
            for (other, connection) in &self.connections {
                let has_precedence = |(c, entry): (&ConsumerId, &Consumer)| {
                    entry.priority > priority
                        && entry.queue == name
                        && self.can_receive(*other, *c, entry)
                        && queue.is_none_or(|q| {
                            !self
                                .next_for(&self.consumer_view(q, *other, *c), &JobSelector::default())
                                .is_empty()
                        })
                };
                if connection.consumers.iter().any(has_precedence) {
                    return Err("a consumer with higher priority has credit".to_owned());
                }
            }
        }
        self.deliver(&name, id, options, delivery)?;
        self.record_coverage("delivered");
        Ok(())
    }

    /// Returns the index of the message with this frame, if the pull may receive it next.
    pub(super) fn find_next(
        &self,
        queue: &Queue,
        selector: &JobSelector,
        frame: &Frame,
    ) -> Result<usize, String> {
        let next = self.next_for(queue, selector);
        let frame_at = |index: &usize| &queue.messages[*index].frame;
        let first = next.first().map(frame_at).ok_or("nothing is ready")?;
        let job_id = frame.attr(names::JOBID);
        // The broker adds these attributes at delivery, so the published frame lacks them.
        let is_added = |name: &str| {
            name == TOPIC_ATTRIBUTE
                || job_id.is_some() && matches!(name, names::JOBID | names::REPLYTO | names::EMCORRELATIONID)
        };
        let published =
            frame.retain(&Limits::GATEWAY, |name| !is_added(name)).map_err(|error| error.to_string())?;
        let has_id =
            |index: usize| job_id.is_none() || self.job_of(queue.messages[index].uid).as_deref() == job_id;
        let position =
            next.iter().find(|index| frame_at(index).as_bytes() == published.as_bytes() && has_id(**index));
        position
            .copied()
            .ok_or_else(|| format!("delivered '{}', but the head is '{}'", text(frame), text(first)))
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            state: self.state.clone(),
            completed_len: self.completed.len(),
            job_events_len: self.job_events.len(),
        }
    }

    pub(super) fn roll_back(&mut self, savepoint: Savepoint) {
        self.state = savepoint.state;
        self.completed.truncate(savepoint.completed_len);
        self.job_events.truncate(savepoint.job_events_len);
    }

    /// Checks that a delivery matches the head of the queue, then leases or removes that message.
    fn deliver(
        &mut self,
        name: &Name,
        id: ConnectionId,
        options: DeliveryOptions,
        delivery: &Delivery,
    ) -> Result<(), String> {
        let queue = self.state.queues.get(name).ok_or("the queue was deleted")?;
        if !self.limits_allow_delivery(queue) {
            return Err("the queue is paused or at a limit".to_owned());
        }
        let selector = JobSelector::default();
        let index =
            self.find_next(&self.consumer_view(queue, id, delivery.consumer), &selector, &delivery.frame)?;
        let message = &queue.messages[index];
        let mut envelope = queue.comparable(&delivery.envelope);
        if self.connections.get(&id).is_some_and(|connection| connection.is_route) {
            envelope = without_moves(&envelope);
        }
        if envelope != message.delivered_envelope() {
            return Err(format!(
                "envelope {:?}, expected {:?}",
                delivery.envelope,
                message.delivered_envelope()
            ));
        }
        let retried = self.job_of(message.uid).filter(|_| delivery.envelope.deliver_at_ms != 0);
        let attempt = message.attempts + 1 + retried.map_or(0, |id| self.failed_attempts(&id));
        if delivery.attempt != attempt {
            return Err(format!("attempt {}, expected {attempt}", delivery.attempt));
        }
        let expected = match message.prior_delivery {
            _ if message.attempts > 0 => Some(true),
            PriorDelivery::Yes => Some(true),
            PriorDelivery::No => Some(false),
            PriorDelivery::Maybe => None,
        };
        if expected.is_some_and(|expected| expected != delivery.redelivered) {
            return Err(format!("unexpected redelivered flag {}", delivery.redelivered));
        }
        if delivery.token.is_some() != (options.tokens && !options.auto_ack) {
            return Err(format!("unexpected token {:?}", delivery.token));
        }
        let Position::Queue(seq) = delivery.position else {
            return Err("expected a queue position".to_owned());
        };
        if delivery.origin.name != *name || delivery.origin.seq != seq.0 {
            return Err(format!("unexpected origin {:?}", delivery.origin));
        }
        if queue.id.is_some_and(|queue_id| queue_id != delivery.origin.id) {
            return Err(format!("queue id is {}, expected {:?}", delivery.origin.id, queue.id));
        }
        let previous = self.uids_by_seq.get(&(delivery.origin.id, seq.0));
        if previous.is_some_and(|uid| *uid != message.uid) {
            return Err(format!("message id {}-{seq} was reused", delivery.origin.id));
        }
        let uid = message.uid;
        let wall_ms = self.now.wall_ms;
        let mono_ms = self.now.mono_ms;
        let redelivered = delivery.redelivered;
        let mut updated = (**queue).clone();
        updated.record_seq(index, seq)?;
        updated.id = Some(delivery.origin.id);
        updated.group_usage =
            self.usage_after(&self.consumer_view(queue, id, delivery.consumer), index, &selector)?;
        let job = self.job_of(uid);
        let lease = Lease {
            connection: id,
            consumer: delivery.consumer,
            deadline_ms: options.lease_ms.map(|lease| mono_ms + lease),
            token: delivery.token,
        };
        if options.auto_ack && job.is_none() {
            updated.messages.remove(index);
            self.count_removed(RemovalReason::Acked, 1);
        } else {
            let message = &mut updated.messages[index];
            message.delivered_ms.get_or_insert(wall_ms);
            message.status = MessageStatus::Leased(lease.clone());
        }
        updated.used_ms = mono_ms;
        self.uids_by_seq.insert((delivery.origin.id, seq.0), uid);
        self.state.queues.insert(name.clone(), Rc::new(updated));
        self.count_delivery(name);
        if !is_event(&delivery.envelope) {
            let fields =
                [field("queue", name.as_str()), field("tag", seq.0), field("consumer", delivery.consumer.0)];
            self.expect_event(EventKind::MessageDelivered, "", &fields);
        }
        self.start_attempt(uid, &lease, options.lease_ms);
        if let Some(job) = job.filter(|_| options.auto_ack) {
            self.complete_job(&job, None, None);
        } else if options.auto_ack {
            self.count_acked_message(name);
        }
        if redelivered {
            self.record_coverage("redelivered");
        }
        self.expire(name);
        Ok(())
    }

    /// Validates the messages assigned to a pull, whose reply may still be queued. If `is_uncached` is set,
    /// some bodies are not cached and the pull may be short.
    pub(crate) fn accept_fetched(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        messages: &[Delivery],
        remaining: u64,
        is_uncached: bool,
    ) -> Result<(), String> {
        let position = self.waiters.iter().position(|w| w.connection == id && w.id == request);
        let waiter = self.waiters[position.ok_or("reply to an unknown pull")?].clone();
        let fetch = &waiter.fetch;
        if waiter.source_deleted {
            if !messages.is_empty() {
                return Err("delivery from a deleted queue".to_owned());
            }
            self.record_coverage("pull on a deleted queue");
        } else {
            if messages.len() > fetch.max as usize {
                return Err(format!("{} messages, expected at most {}", messages.len(), fetch.max));
            }
            if messages.is_empty() && waiter.deadline_ms > self.now.mono_ms {
                return Err("empty reply before the timeout".to_owned());
            }
            if let Some(key) = self.group_of(waiter.instance_id) {
                self.accept_events(&key, id, &waiter, messages, remaining, is_uncached)?;
            } else {
                let savepoint = self.savepoint();
                let last_uid = self.next_uid;
                let entry = savepoint.state.queues.get(&fetch.queue);
                let (ready, delivered) = entry.map_or((0, 0), |q| (q.ready(), q.delivered_in(self.pass())));
                let options = DeliveryOptions {
                    auto_ack: fetch.auto_ack,
                    lease_ms: fetch.lease_ms,
                    tokens: fetch.tokens,
                };
                for delivery in messages {
                    let result = match delivery.consumer == fetch.consumer {
                        true => self.deliver(&fetch.queue, id, options, delivery),
                        false => {
                            Err(format!("pulled by {}, delivered to {}", fetch.consumer, delivery.consumer))
                        }
                    };
                    if let Err(error) = result {
                        self.roll_back(savepoint);
                        return Err(error);
                    }
                }
                let queue = self.state.queues.get(&fetch.queue).ok_or("the queue was deleted")?;
                // The pull timed out before the current messages became ready.
                let timed_out = messages.is_empty() && waiter.deadline_ms < self.now.mono_ms;
                if messages.len() < fetch.max as usize
                    && !timed_out
                    && self.consumer_view(queue, id, fetch.consumer).ready_before(self.pass()) > 0
                    && self.must_deliver_for(
                        &self.consumer_view(queue, id, fetch.consumer),
                        &JobSelector::default(),
                    )
                    && (messages.is_empty() || !is_uncached)
                {
                    self.roll_back(savepoint);
                    return Err("the pull received fewer messages than are ready".to_owned());
                }
                // Expired messages may be counted until they are examined.
                let min = if timed_out { 0 } else { queue.ready_before(self.pass()) };
                // Consumers validated earlier may have been served later, and a completed job may have
                // released others.
                let released =
                    queue.messages.iter().filter(|m| m.uid > last_uid && m.status == MessageStatus::Ready);
                let max = (ready + delivered + released.count() as u64).saturating_sub(messages.len() as u64);
                let allowed = min..=max;
                if !allowed.contains(&remaining) {
                    self.roll_back(savepoint);
                    return Err(format!("{remaining} remaining, expected {allowed:?}"));
                }
                self.record_coverage(if messages.is_empty() { "empty pull" } else { "pulled" });
            }
        }
        self.waiters.retain(|w| w.connection != id || w.id != request);
        if !waiter.source_deleted && self.group_of(waiter.instance_id).is_none() {
            self.touch(&waiter.fetch.queue);
        }
        let pass = self.pass();
        let positions = messages.iter().map(|m| m.position).collect();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.served.insert(request, (pass, positions));
        }
        self.remove_idle_consumers();
        Ok(())
    }

    /// Validates the reply to a pull that has already been served.
    pub(crate) fn accept_fetch_reply(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        messages: &[Delivery],
    ) -> Result<(), String> {
        let connection = self.connections.get_mut(&id).ok_or("unknown connection")?;
        let (pass, positions) =
            connection.served.get(&request).ok_or("reply to a pull that was not served")?;
        if let Some(front) = connection.expected.front().filter(|e| e.pass < *pass) {
            return Err(format!("the reply overtook {front:?}"));
        }
        if !messages.iter().map(|m| &m.position).eq(positions) {
            return Err(format!("expected positions {positions:?}"));
        }
        connection.served.remove(&request);
        self.remove_idle_consumers();
        Ok(())
    }

    pub(crate) fn is_served(&self, id: ConnectionId, request: RequestId) -> bool {
        let entry = self.connections.get(&id);
        entry.is_some_and(|c| c.served.contains_key(&request) || c.pulled.contains_key(&request))
    }
}
