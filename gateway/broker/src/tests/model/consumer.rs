//! Connections, who takes messages, and what they may hold: deliveries are judged here, and settled.

use std::collections::{BTreeMap, VecDeque};

use super::expect::Expected;
use super::told::field;
use super::{Answered, Gate, Lease, Message, Model, Place, Queue, What};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, PoolId, RequestId, Seq};
use crate::types::job::JobId;
use crate::types::job_group::JobChoice;
use crate::types::message::{DeathReason, Position};
use crate::types::name::Name;
use crate::types::request::{Consume, Credit, Fetch, JobPull};

/// One connection.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    pub(super) pools: BTreeMap<PoolId, Option<u32>>,
    pub(super) expected: VecDeque<Expected>,
    /// Pulls that are decided and whose answer waits for its turn: pass, and numbers.
    pub(super) decided: BTreeMap<RequestId, (usize, Vec<Position>)>,
    /// The same of jobs.
    pub(super) pulled: BTreeMap<RequestId, (usize, Vec<JobId>)>,
}

impl Connection {
    /// Answers of pulls are on their way: what is in them fills its window.
    pub(super) fn awaits_pulls(&self) -> bool {
        !(self.decided.is_empty() && self.pulled.is_empty())
    }
}

/// A consumer, or somebody who holds pulled messages.
#[derive(Debug, Clone)]
pub(crate) struct Consumer {
    pub(crate) queue: Name,
    pub(super) incarnation: u64,
    pub(super) prefetch: Option<u32>,
    pub(super) pool: Option<PoolId>,
    pub(super) terms: Terms,
    pub(super) priority: i32,
    pub(crate) active: bool,
    /// The answer to its start was heard.
    pub(super) announced: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    pub(super) auto_ack: bool,
    pub(super) lease_ms: Option<u64>,
    pub(super) tokens: bool,
}

pub(super) fn terms_of(fetch: &Fetch) -> Terms {
    Terms { auto_ack: fetch.auto_ack, lease_ms: fetch.lease_ms, tokens: fetch.tokens }
}

/// A pull that waits.
#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    pub(super) connection: ConnectionId,
    pub(super) id: RequestId,
    pub(super) fetch: Fetch,
    /// It pulls jobs.
    pub(super) jobs: Option<JobPull>,
    pub(super) deadline_ms: u64,
    pub(super) incarnation: u64,
    /// Its queue is gone: the answer is empty.
    pub(super) orphan: bool,
    /// When its time was first found to be over.
    pub(super) over_ms: Option<u64>,
}

impl Waiter {
    pub(super) fn due_ms(&self) -> u64 {
        self.deadline_ms
    }

    /// How it chooses among jobs.
    pub(super) fn choice(&self) -> JobChoice {
        self.jobs.as_ref().map(|pull| pull.choice).unwrap_or_default()
    }

    pub(super) fn is_for(&self, queue: &Queue) -> bool {
        self.incarnation == queue.incarnation
    }
}

impl Model {
    pub(crate) fn connect(&mut self, id: ConnectionId) {
        self.connections.insert(id, Connection::default());
        self.tell(EventKind::ConnectionOpen, &id.to_string(), &[field("connection", id.0)]);
    }

    /// A connection is gone: what it holds returns, what is its own goes.
    pub(crate) fn disconnect(&mut self, id: ConnectionId) {
        let consumers: Vec<ConsumerId> =
            self.connections.get(&id).map(|c| c.consumers.keys().copied().collect()).unwrap_or_default();
        self.waiters.retain(|w| w.connection != id);
        self.part_with_jobs(id);
        self.workers.retain(|_, (of, _)| *of != id);
        // a queue that goes with its consumers goes with what they held
        for consumer in consumers {
            self.end_consumer(id, consumer);
        }
        for name in self.names() {
            let Some(queue) = self.queue_mut(&name) else { continue };
            let held = |m: &&Message| m.lease().is_some_and(|l| l.connection == id);
            let failed: Vec<u64> = queue.messages.iter().filter(held).map(|m| m.uid).collect();
            if !failed.is_empty() {
                self.met("leases of a lost connection");
                self.fail(&name, &failed, 0);
            }
        }
        self.return_group_leases(id, None);
        for name in self.names() {
            if self.world.queues.get(&name).is_some_and(|q| q.owner == Some(id)) {
                self.drop_queue(&name);
                self.met("an exclusive queue went");
            }
        }
        self.tell(EventKind::ConnectionClose, &id.to_string(), &[field("connection", id.0)]);
        self.forget_recipient((id, None));
        self.connections.remove(&id);
        self.forget_members();
    }

    /// Deliveries of these failed: they are ready again, after a delay, or died of it.
    pub(super) fn fail(&mut self, name: &Name, uids: &[u64], delay_ms: u64) {
        let due = self.now.mono_ms + delay_ms;
        for id in uids.iter().filter_map(|uid| self.job_of(*uid)).collect::<Vec<_>>() {
            self.forget_attempt(&id);
        }
        let Some(queue) = self.queue_mut(name).filter(|_| !uids.is_empty()) else { return };
        let limit = queue.spec.properties.delivery_limit.unwrap_or(u32::MAX);
        let mut dead = Vec::new();
        for message in queue.messages.iter_mut().filter(|m| uids.contains(&m.uid)) {
            message.attempts += 1;
            message.skipped = false;
            message.place = if delay_ms == 0 { Place::Ready } else { Place::Delayed(due) };
            if message.attempts > limit {
                dead.push(message.uid);
            }
        }
        if !dead.is_empty() {
            self.met("delivered too often");
            self.dead_letter(name, &dead, DeathReason::DeliveryLimit);
        }
    }

    pub(super) fn names(&self) -> Vec<Name> {
        self.world.queues.keys().cloned().collect()
    }

    /// A queue that a connection may use.
    pub(super) fn usable(&self, id: ConnectionId, name: &Name) -> Result<&Queue, &'static str> {
        let queue = self.world.queues.get(name).ok_or("not found")?;
        if queue.owner.is_some_and(|owner| owner != id) { Err("locked") } else { Ok(queue) }
    }

    pub(super) fn holds(&self, id: ConnectionId, consumer: ConsumerId) -> usize {
        let held = |l: &Lease| l.connection == id && l.consumer == consumer;
        let queues = self.world.queues.values();
        let groups = self.world.groups.values().flat_map(|g| g.leases.values());
        queues.flat_map(|q| &q.messages).filter_map(|m| m.lease()).chain(groups).filter(|l| held(l)).count()
    }

    pub(crate) fn held_by(
        &self,
        id: ConnectionId,
    ) -> Vec<(ConsumerId, Seq, Option<crate::types::ids::Token>)> {
        let mut held = Vec::new();
        for queue in self.world.queues.values() {
            for message in &queue.messages {
                if let (Some(lease), Some(number)) = (message.lease(), queue.number(message))
                    && lease.connection == id
                {
                    held.push((lease.consumer, Seq(number), lease.token));
                }
            }
        }
        held
    }

    /// Consumers of a queue.
    pub(crate) fn consumers(&self, queue: &Queue) -> u32 {
        let of = |c: &&Consumer| c.active && c.incarnation == queue.incarnation;
        self.connections.values().map(|c| c.consumers.values().filter(of).count() as u32).sum()
    }

    /// Holders that hold nothing, to whom nothing is pushed and who wait for nothing are no longer known.
    pub(super) fn forget_holders(&mut self) {
        let mut gone = Vec::new();
        for (id, connection) in &self.connections {
            for (consumer, known) in &connection.consumers {
                let waits = self.waiters.iter().any(|w| w.connection == *id && w.fetch.consumer == *consumer);
                if !known.active && !waits && self.holds(*id, *consumer) == 0 {
                    gone.push((*id, *consumer));
                }
            }
        }
        for (id, consumer) in gone {
            self.connections.get_mut(&id).map(|c| c.consumers.remove(&consumer));
        }
        self.forget_members();
    }

    pub(super) fn consume(&mut self, id: ConnectionId, consume: &Consume) -> Answered {
        let queue = match self.usable(id, &consume.queue) {
            Ok(queue) => queue,
            Err(why) => return Answered::Because(why),
        };
        let (incarnation, count, taken) =
            (queue.incarnation, self.consumers(queue), queue.exclusive_consumer.is_some());
        let single = queue.spec.properties.single_active;
        if self.connections.get(&id).is_some_and(|c| c.consumers.contains_key(&consume.consumer)) {
            return Answered::Because("consumer exists");
        }
        if taken || (consume.exclusive && (count > 0 || single)) {
            return Answered::Because("locked");
        }
        let answer = self.start_consumer(id, consume, incarnation);
        if answer == Answered::Done {
            self.tell_consumer(EventKind::ConsumerCreated, id, consume.consumer, &consume.queue);
        }
        if let Some(queue) = self.queue_mut(&consume.queue) {
            queue.join(consume.priority, (id, consume.consumer));
            if consume.exclusive {
                queue.exclusive_consumer = Some((id, consume.consumer));
            }
        }
        answer
    }

    /// A consumer of a queue or group, by its incarnation.
    pub(super) fn start_consumer(
        &mut self,
        id: ConnectionId,
        consume: &Consume,
        incarnation: u64,
    ) -> Answered {
        let Some(connection) = self.connections.get_mut(&id) else { return Answered::Refused };
        if connection.consumers.contains_key(&consume.consumer) {
            return Answered::Because("consumer exists");
        }
        if let Some(pool) = consume.pool {
            connection.pools.entry(pool).or_default();
        }
        let (auto_ack, lease_ms, tokens) = (consume.auto_ack, consume.lease_ms, consume.tokens);
        connection.consumers.insert(
            consume.consumer,
            Consumer {
                queue: consume.queue.clone(),
                incarnation,
                prefetch: consume.prefetch,
                pool: consume.pool,
                terms: Terms { auto_ack, lease_ms, tokens },
                priority: consume.priority,
                active: true,
                announced: false,
            },
        );
        Answered::Done
    }

    pub(super) fn credit(&mut self, id: ConnectionId, credit: Credit) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match credit {
            Credit::Consumer(consumer, limit) => {
                if let Some(known) = connection.consumers.get_mut(&consumer) {
                    known.prefetch = limit;
                }
            }
            Credit::Pool(pool, limit) => drop(connection.pools.insert(pool, limit)),
            Credit::Join(consumer, pool) => {
                if let Some(known) = connection.consumers.get_mut(&consumer) {
                    known.pool = Some(pool);
                }
            }
        }
    }

    pub(super) fn cancel(&mut self, id: ConnectionId, consumer: ConsumerId) -> Answered {
        let known = self.connections.get(&id).and_then(|c| c.consumers.get(&consumer));
        if !known.is_some_and(|c| c.active) {
            return Answered::Because("not found");
        }
        self.end_consumer(id, consumer);
        self.forget_holders();
        Answered::Done
    }

    fn end_consumer(&mut self, id: ConnectionId, consumer: ConsumerId) {
        let known = self.connections.get_mut(&id).and_then(|c| c.consumers.get_mut(&consumer));
        let Some(known) = known.filter(|c| c.active) else { return };
        known.active = false;
        let (name, incarnation) = (known.queue.clone(), known.incarnation);
        self.forget_recipient((id, Some(consumer)));
        let Some(queue) = self.queue_mut(&name).filter(|q| q.incarnation == incarnation) else { return };
        if queue.exclusive_consumer == Some((id, consumer)) {
            queue.exclusive_consumer = None;
        }
        queue.leave((id, consumer));
        self.tell_consumer(EventKind::ConsumerCancelled, id, consumer, &name);
        self.touch(&name);
        let Some(queue) = self.queue_mut(&name) else { return };
        if queue.spec.auto_delete && self.world.queues.get(&name).is_some_and(|q| self.consumers(q) == 0) {
            self.drop_queue(&name);
            self.met("an auto-delete queue went");
        }
    }

    /// Everybody who takes from a queue that goes is told.
    pub(super) fn end_takers(&mut self, name: &Name) {
        let Some(incarnation) = self.world.queues.get(name).map(|q| q.incarnation) else { return };
        let group = self.uid();
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            let of = |c: &Consumer| c.incarnation == incarnation && c.active;
            let known = self.connections[&id].consumers.iter().filter(|(_, c)| of(c));
            for consumer in known.map(|(consumer, _)| *consumer).collect::<Vec<_>>() {
                self.tell_consumer(EventKind::ConsumerCancelled, id, consumer, name);
            }
        }
        self.end_takers_of(incarnation, group);
    }

    fn tell_consumer(&mut self, kind: EventKind, id: ConnectionId, consumer: ConsumerId, queue: &Name) {
        let fields = [field("connection", id.0), field("consumer", consumer.0)];
        self.tell(kind, queue, &fields);
    }

    /// The same, of a queue or group; those of one `group` hear of it in any order.
    pub(super) fn end_takers_of(&mut self, incarnation: u64, group: u64) {
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let of = |c: &Consumer| c.incarnation == incarnation;
            let ended: Vec<ConsumerId> =
                connection.consumers.iter().filter(|(_, c)| of(c) && c.active).map(|c| *c.0).collect();
            connection.consumers.retain(|_, c| !of(c));
            for consumer in ended {
                self.expect_in(id, Gate::Free, group, What::Cancelled(consumer));
            }
        }
        for waiter in self.waiters.iter_mut().filter(|w| w.incarnation == incarnation) {
            waiter.orphan = true;
        }
    }

    pub(super) fn fetch(&mut self, id: ConnectionId, request: RequestId, fetch: &Fetch) {
        let incarnation = match self.usable(id, &fetch.queue) {
            Ok(queue) => queue.incarnation,
            Err(why) => {
                return self.expect(id, Gate::Free, What::Reply(request, Answered::Because(why), None));
            }
        };
        // one that is refused is a use too: somebody wants what is there
        self.touch(&fetch.queue);
        if self.start_pull(id, request, fetch, incarnation) {
            self.expire(&fetch.queue);
        }
    }

    /// A pull of a queue or group; false when it is refused.
    pub(super) fn start_pull(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        fetch: &Fetch,
        incarnation: u64,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let known = connection.consumers.get(&fetch.consumer);
        if known.is_some_and(|c| c.incarnation != incarnation) {
            let why = Answered::Because("consumer exists");
            self.expect(id, Gate::Free, What::Reply(request, why, None));
            return false;
        }
        connection.consumers.entry(fetch.consumer).or_insert(Consumer {
            queue: fetch.queue.clone(),
            incarnation,
            prefetch: None,
            pool: None,
            terms: Terms { auto_ack: fetch.auto_ack, lease_ms: fetch.lease_ms, tokens: fetch.tokens },
            priority: 0,
            active: false,
            announced: false,
        });
        self.waiters.push(Waiter {
            connection: id,
            id: request,
            fetch: fetch.clone(),
            jobs: None,
            deadline_ms: self.now.mono_ms + fetch.wait_ms,
            incarnation,
            orphan: false,
            over_ms: None,
        });
        true
    }
}
