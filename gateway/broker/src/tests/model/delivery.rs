//! What consumers get: each delivery is judged here, and held by whoever got it.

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
    /// Something is pushed to a consumer.
    pub(crate) fn accept_delivery(&mut self, id: ConnectionId, delivery: &Delivery) -> Result<(), String> {
        let consumer = self.connections.get(&id).and_then(|c| c.consumers.get(&delivery.consumer));
        let consumer = consumer.filter(|c| c.active).ok_or("nothing may be pushed to that consumer")?;
        if !consumer.announced {
            return Err("its start is not answered".to_owned());
        }
        let queue = self.world.queues.get(&consumer.queue).filter(|q| q.incarnation == consumer.incarnation);
        if !queue.is_none_or(|q| is_active(q, id, delivery.consumer)) {
            return Err("another consumer is the single active one".to_owned());
        }
        if !self.has_credit(id, delivery.consumer, consumer) {
            return Err("it may hold no more".to_owned());
        }
        let (name, terms, priority) = (consumer.queue.clone(), consumer.terms, consumer.priority);
        if let Some(key) = self.group_of(consumer.incarnation) {
            self.give_event(&key, (id, delivery.consumer), terms, delivery)?;
            return Ok(());
        }
        if !self.is_tight {
            for (other, connection) in &self.connections {
                let before = |(c, known): (&ConsumerId, &Consumer)| {
                    known.priority > priority
                        && known.queue == name
                        && self.can_take(*other, *c, known)
                        && queue.is_none_or(|q| {
                            !self.next_for(&self.seen_by(q, *other, *c), &JobChoice::default()).is_empty()
                        })
                };
                if connection.consumers.iter().any(before) {
                    return Err("a consumer of higher priority can take it".to_owned());
                }
            }
        }
        self.give(&name, id, terms, delivery)?;
        self.met("delivered");
        Ok(())
    }

    /// The message that is next for somebody who chooses like this: is it the one with this frame?
    pub(super) fn next_like(
        &self,
        queue: &Queue,
        choice: &JobChoice,
        frame: &Frame,
    ) -> Result<usize, String> {
        let next = self.next_for(queue, choice);
        let frame_at = |at: &usize| &queue.messages[*at].frame;
        let first = next.first().map(frame_at).ok_or("nothing is ready")?;
        let found = next.iter().find(|at| frame_at(at).as_bytes() == frame.as_bytes());
        found.copied().ok_or_else(|| format!("'{}' is given, '{}' is first", text(frame), text(first)))
    }

    /// The world as it is, and how many jobs were completed and how much of jobs is news.
    pub(super) fn before(&self) -> (World, usize, usize) {
        (self.world.clone(), self.completed.len(), self.news.len())
    }

    /// Forgets what has become of all that since then.
    pub(super) fn undo(&mut self, (world, completed, news): (World, usize, usize)) {
        self.world = world;
        self.completed.truncate(completed);
        self.news.truncate(news);
    }

    /// The first message of a queue goes to somebody: is it this one, and as it must be?
    fn give(
        &mut self,
        name: &Name,
        id: ConnectionId,
        terms: Terms,
        delivery: &Delivery,
    ) -> Result<(), String> {
        let queue = self.world.queues.get(name).ok_or("its queue is gone")?;
        if !self.may_hand_out(queue) {
            return Err("none may be handed out now".to_owned());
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
        let wanted = match message.seen {
            _ if message.attempts > 0 => Some(true),
            Seen::Yes => Some(true),
            Seen::No => Some(false),
            Seen::Maybe => None,
        };
        if wanted.is_some_and(|wanted| wanted != delivery.redelivered) {
            return Err(format!("redelivered {}", delivery.redelivered));
        }
        if delivery.token.is_some() != (terms.tokens && !terms.auto_ack) {
            return Err(format!("token {:?}", delivery.token));
        }
        let Position::Queue(seq) = delivery.position else { return Err("a position in a topic".to_owned()) };
        if delivery.origin.name != *name || delivery.origin.seq != seq.0 {
            return Err(format!("origin {:?}", delivery.origin));
        }
        if queue.id.is_some_and(|queue_id| queue_id != delivery.origin.id) {
            return Err(format!("queue {} was {:?}", delivery.origin.id, queue.id));
        }
        let named = self.numbers.get(&(delivery.origin.id, seq.0));
        if named.is_some_and(|uid| *uid != message.uid) {
            return Err(format!("{}-{seq} named another message before", delivery.origin.id));
        }
        let (uid, wall_ms, mono_ms) = (message.uid, self.now.wall_ms, self.now.mono_ms);
        let redelivered = delivery.redelivered;
        let mut changed = (**queue).clone();
        changed.learn(at, seq)?;
        changed.id = Some(delivery.origin.id);
        changed.turns = self.turns_after(&self.seen_by(queue, id, delivery.consumer), at, &choice)?;
        let job = self.job_of(uid);
        let lease = Lease {
            connection: id,
            consumer: delivery.consumer,
            deadline_ms: terms.lease_ms.map(|lease| mono_ms + lease),
            token: delivery.token,
        };
        if terms.auto_ack && job.is_none() {
            changed.messages.remove(at);
        } else {
            let message = &mut changed.messages[at];
            message.given_ms.get_or_insert(wall_ms);
            message.place = Place::Leased(lease.clone());
        }
        changed.used_ms = mono_ms;
        self.numbers.insert((delivery.origin.id, seq.0), uid);
        self.world.queues.insert(name.clone(), Rc::new(changed));
        self.handed_out(name);
        if !is_event(&delivery.envelope) {
            let fields =
                [field("queue", name.as_str()), field("tag", seq.0), field("consumer", delivery.consumer.0)];
            self.tell(EventKind::MessageDelivered, "", &fields);
        }
        self.job_taken(uid, &lease, terms.lease_ms);
        if let Some(job) = job.filter(|_| terms.auto_ack) {
            self.complete_job(&job, None, None);
        }
        if redelivered {
            self.met("redelivered");
        }
        self.expire(name);
        Ok(())
    }

    /// A pull is decided: these are its messages. `is_cold`: not all of its queue is in memory, so that it may get fewer. Its answer may still wait for its turn.
    pub(crate) fn accept_fetched(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        messages: &[Delivery],
        remaining: u64,
        is_cold: bool,
    ) -> Result<(), String> {
        let found = self.waiters.iter().position(|w| w.connection == id && w.id == request);
        let waiter = self.waiters[found.ok_or("a pull that does not wait")?].clone();
        let fetch = &waiter.fetch;
        if waiter.orphan {
            if !messages.is_empty() {
                return Err("messages of a queue that is gone".to_owned());
            }
            self.met("a pull whose queue went");
        } else {
            if messages.len() > fetch.max as usize {
                return Err(format!("{} messages, at most {}", messages.len(), fetch.max));
            }
            if messages.is_empty() && waiter.deadline_ms > self.now.mono_ms {
                return Err("an empty answer before its time".to_owned());
            }
            if let Some(key) = self.group_of(waiter.incarnation) {
                self.accept_events(&key, id, &waiter, messages, remaining, is_cold)?;
            } else {
                let (before, newest) = (self.before(), self.next_uid);
                let known = before.0.queues.get(&fetch.queue);
                let (ready, given) = known.map_or((0, 0), |q| (q.ready(), q.given_in(self.pass())));
                let terms =
                    Terms { auto_ack: fetch.auto_ack, lease_ms: fetch.lease_ms, tokens: fetch.tokens };
                for delivery in messages {
                    let given = match delivery.consumer == fetch.consumer {
                        true => self.give(&fetch.queue, id, terms, delivery),
                        false => Err(format!("pulled by {}, given to {}", fetch.consumer, delivery.consumer)),
                    };
                    if let Err(why) = given {
                        self.undo(before);
                        return Err(why);
                    }
                }
                let queue = self.world.queues.get(&fetch.queue).ok_or("its queue is gone")?;
                // its time was over before the time of what is ready now
                let was_over = messages.is_empty() && waiter.deadline_ms < self.now.mono_ms;
                if messages.len() < fetch.max as usize
                    && !was_over
                    && self.seen_by(queue, id, fetch.consumer).ready_before(self.pass()) > 0
                    && self.must_give(&self.seen_by(queue, id, fetch.consumer), &JobChoice::default())
                    && (messages.is_empty() || !is_cold)
                {
                    self.undo(before);
                    return Err("it was given fewer than there are".to_owned());
                }
                // those that have expired may count until they are looked at
                let least = if was_over { 0 } else { queue.ready_before(self.pass()) };
                // whoever was judged before may have taken its messages after it; a job that is done may have freed others
                let freed = queue.messages.iter().filter(|m| m.uid > newest && m.place == Place::Ready);
                let most = (ready + given + freed.count() as u64).saturating_sub(messages.len() as u64);
                let left = least..=most;
                if !left.contains(&remaining) {
                    self.undo(before);
                    return Err(format!("{remaining} remaining, not {left:?}"));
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

    /// The answer of a decided pull, in its turn.
    pub(crate) fn accept_answer(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        messages: &[Delivery],
    ) -> Result<(), String> {
        let connection = self.connections.get_mut(&id).ok_or("a connection that is gone")?;
        let (pass, positions) = connection.decided.get(&request).ok_or("a pull that is not decided")?;
        if let Some(front) = connection.expected.front().filter(|e| e.pass < *pass) {
            return Err(format!("it came before {front:?}"));
        }
        if !messages.iter().map(|m| &m.position).eq(positions) {
            return Err(format!("it was decided to give {positions:?}"));
        }
        connection.decided.remove(&request);
        self.forget_holders();
        Ok(())
    }

    pub(crate) fn is_decided(&self, id: ConnectionId, request: RequestId) -> bool {
        let known = self.connections.get(&id);
        known.is_some_and(|c| c.decided.contains_key(&request) || c.pulled.contains_key(&request))
    }
}
