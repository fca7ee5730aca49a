//! Models connections, consumers, credit and waiting pulls.
//!
//! A *pool* is a prefetch limit that several consumers of one connection share. A *uid* is the model's own
//! unique id for a message.

use std::collections::{BTreeMap, VecDeque};

use super::broker_events::field;
use super::expect::Expected;
use super::{ExpectedEffect, ExpectedReply, Gate, Lease, Message, MessageStatus, Model, Queue};
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, ConsumerId, PoolId, RequestId, Seq, Token};
use crate::types::job::JobId;
use crate::types::job_group::JobSelector;
use crate::types::message::{DeathReason, Position};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{Consume, Credit, Fetch, JobPull};

#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    /// The prefetch limit of each pool, if it has one.
    pub(super) pools: BTreeMap<PoolId, Option<u32>>,
    /// The replies and other ordered effects that the connection has yet to receive.
    pub(super) expected: VecDeque<Expected>,
    /// Pulls whose reply is still queued, with the pass that served them and the positions delivered.
    pub(super) served: BTreeMap<RequestId, (usize, Vec<Position>)>,
    /// Like `served`, for job pulls and the ids of their jobs.
    pub(super) pulled: BTreeMap<RequestId, (usize, Vec<JobId>)>,
    /// Whether the connection belongs to a route or a move.
    pub(super) is_route: bool,
}

impl Connection {
    /// Returns whether queued pull replies occupy the connection's window.
    pub(super) fn awaits_pulls(&self) -> bool {
        !(self.served.is_empty() && self.pulled.is_empty())
    }
}

/// A push consumer, or an inactive consumer that holds the leases of pulled messages.
#[derive(Debug, Clone)]
pub(crate) struct Consumer {
    pub(crate) queue: Name,
    /// Identifies the queue or group, whose name may be reused.
    pub(super) instance_id: u64,
    pub(super) prefetch: Option<u32>,
    pub(super) pool: Option<PoolId>,
    pub(super) options: DeliveryOptions,
    pub(super) priority: i32,
    pub(crate) active: bool,
    /// Whether the client has received the reply to its consume request.
    pub(super) consume_confirmed: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct DeliveryOptions {
    pub(super) auto_ack: bool,
    pub(super) lease_ms: Option<u64>,
    pub(super) tokens: bool,
}

/// A delivery that a connection has not settled yet.
pub(crate) struct LeasedDelivery {
    pub(crate) consumer: ConsumerId,
    pub(crate) seq: Seq,
    pub(crate) token: Option<Token>,
}

pub(super) fn options_of(fetch: &Fetch) -> DeliveryOptions {
    DeliveryOptions { auto_ack: fetch.auto_ack, lease_ms: fetch.lease_ms, tokens: fetch.tokens }
}

/// A waiting pull.
#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    pub(super) connection: ConnectionId,
    pub(super) id: RequestId,
    pub(super) fetch: Fetch,
    /// Set for a job pull.
    pub(super) jobs: Option<JobPull>,
    pub(super) deadline_ms: u64,
    pub(super) instance_id: u64,
    /// Whether the queue was deleted, in which case the reply must be empty.
    pub(super) source_deleted: bool,
    /// When the deadline was first observed to have passed.
    pub(super) overdue_since_ms: Option<u64>,
}

impl Waiter {
    pub(super) fn due_ms(&self) -> u64 {
        self.deadline_ms
    }

    pub(super) fn selector(&self) -> JobSelector {
        self.jobs.as_ref().map(|pull| pull.selector).unwrap_or_default()
    }

    pub(super) fn is_for(&self, queue: &Queue) -> bool {
        self.instance_id == queue.instance_id
    }
}

impl Model {
    pub(crate) fn connect(&mut self, id: ConnectionId) {
        self.connections.insert(id, Connection::default());
        self.expect_event(EventKind::ConnectionOpen, &id.to_string(), &[field("connection", id.0)]);
    }

    /// Returns whether any request of a connection is unanswered.
    pub(crate) fn awaits_reply(&self, id: ConnectionId) -> bool {
        let connection = &self.connections[&id];
        !connection.expected.is_empty()
            || connection.awaits_pulls()
            || self.waiters.iter().any(|waiter| waiter.connection == id)
    }

    /// Closes a connection, requeueing its leases and deleting its exclusive queues.
    pub(crate) fn disconnect(&mut self, id: ConnectionId) {
        let consumers: Vec<ConsumerId> =
            self.connections.get(&id).map(|c| c.consumers.keys().copied().collect()).unwrap_or_default();
        self.waiters.retain(|w| w.connection != id);
        self.disconnect_worker(id);
        self.workers.retain(|_, (owner, _)| *owner != id);
        // End consumers first, so that an auto-delete queue is deleted together with its leased messages.
        for consumer in consumers {
            self.end_consumer(id, consumer);
        }
        for name in self.queue_names() {
            let Some(queue) = self.queue_mut(&name) else { continue };
            let is_held = |m: &&Message| m.lease().is_some_and(|l| l.connection == id);
            let failed: Vec<u64> = queue.messages.iter().filter(is_held).map(|m| m.uid).collect();
            if !failed.is_empty() {
                self.record_coverage("leases requeued on disconnect");
                self.fail_deliveries(&name, &failed, 0);
            }
        }
        self.requeue_group_leases(id, None);
        for name in self.queue_names() {
            if self.state.queues.get(&name).is_some_and(|q| q.owner == Some(id)) {
                self.drop_queue(&name, RemovalReason::QueueAutoDeleted);
                self.record_coverage("exclusive queue deleted");
            }
        }
        self.expect_event(EventKind::ConnectionClose, &id.to_string(), &[field("connection", id.0)]);
        self.forget_recipient((id, None));
        self.connections.remove(&id);
        self.remove_idle_members();
    }

    /// Requeues failed deliveries, or dead-letters them if they exceed the delivery limit.
    pub(super) fn fail_deliveries(&mut self, name: &Name, uids: &[u64], delay_ms: u64) {
        let due = self.now.mono_ms + delay_ms;
        for id in uids.iter().filter_map(|uid| self.job_of(*uid)).collect::<Vec<_>>() {
            self.forget_attempt(&id);
        }
        let Some(queue) = self.queue_mut(name).filter(|_| !uids.is_empty()) else { return };
        let limit = queue.spec.properties.delivery_limit.unwrap_or(u32::MAX);
        let mut over_limit = Vec::new();
        for message in queue.messages.iter_mut().filter(|m| uids.contains(&m.uid)) {
            message.attempts += 1;
            message.skipped = false;
            message.status = if delay_ms == 0 { MessageStatus::Ready } else { MessageStatus::Delayed(due) };
            if message.attempts > limit {
                over_limit.push(message.uid);
            }
        }
        if queue.declared.is_quorum() && limit == u32::MAX && delay_ms == 0 && queue.messages.len() > 1 {
            let is_poison = |m: &mut Message| uids.contains(&m.uid) && m.attempts >= 20;
            let poison: Vec<_> = queue.messages.extract_if(.., is_poison).collect();
            let moved = poison.len();
            for message in poison {
                queue.push_again(message);
            }
            self.count_removed(RemovalReason::Moved, moved);
        }
        if !over_limit.is_empty() {
            self.record_coverage("delivery limit exceeded");
            self.record_policy_effect(name, "policy's delivery limit exceeded", |p| p.delivery_limit);
            self.dead_letter(name, &over_limit, DeathReason::DeliveryLimit);
        }
    }

    pub(super) fn queue_names(&self) -> Vec<Name> {
        self.state.queues.keys().cloned().collect()
    }

    /// Looks up a queue, checking that it is not exclusive to another connection.
    pub(super) fn accessible_queue(&self, id: ConnectionId, name: &Name) -> Result<&Queue, &'static str> {
        let queue = self.state.queues.get(name).ok_or("not found")?;
        if queue.owner.is_some_and(|owner| owner != id) { Err("locked") } else { Ok(queue) }
    }

    pub(super) fn lease_count(&self, id: ConnectionId, consumer: ConsumerId) -> usize {
        let is_held = |l: &Lease| l.connection == id && l.consumer == consumer;
        let queues = self.state.queues.values();
        let groups = self.state.groups.values().flat_map(|g| g.leases.values());
        queues
            .flat_map(|q| &q.messages)
            .filter_map(|m| m.lease())
            .chain(groups)
            .filter(|l| is_held(l))
            .count()
    }

    pub(crate) fn leases_of(&self, id: ConnectionId) -> Vec<LeasedDelivery> {
        let mut held = Vec::new();
        for queue in self.state.queues.values() {
            for message in &queue.messages {
                if let (Some(lease), Some(seq)) = (message.lease(), queue.seq_of(message))
                    && lease.connection == id
                {
                    held.push(LeasedDelivery { consumer: lease.consumer, seq: Seq(seq), token: lease.token });
                }
            }
        }
        held
    }

    /// Counts a queue's active consumers.
    pub(crate) fn consumer_count(&self, queue: &Queue) -> u32 {
        let is_on_queue = |c: &&Consumer| c.active && c.instance_id == queue.instance_id;
        self.connections.values().map(|c| c.consumers.values().filter(is_on_queue).count() as u32).sum()
    }

    /// Removes inactive consumers that have no leases and no waiting pulls.
    pub(super) fn remove_idle_consumers(&mut self) {
        let mut idle = Vec::new();
        for (id, connection) in &self.connections {
            for (consumer, entry) in &connection.consumers {
                let has_waiter =
                    self.waiters.iter().any(|w| w.connection == *id && w.fetch.consumer == *consumer);
                if !entry.active && !has_waiter && self.lease_count(*id, *consumer) == 0 {
                    idle.push((*id, *consumer));
                }
            }
        }
        for (id, consumer) in idle {
            self.connections.get_mut(&id).map(|c| c.consumers.remove(&consumer));
        }
        self.remove_idle_members();
    }

    pub(super) fn consume(&mut self, id: ConnectionId, consume: &Consume) -> ExpectedReply {
        let queue = match self.accessible_queue(id, &consume.queue) {
            Ok(queue) => queue,
            Err(error) => return ExpectedReply::Error(error),
        };
        let instance_id = queue.instance_id;
        let count = self.consumer_count(queue);
        let has_exclusive = queue.exclusive_consumer.is_some();
        let single_active = queue.spec.properties.single_active;
        if self.connections.get(&id).is_some_and(|c| c.consumers.contains_key(&consume.consumer)) {
            return ExpectedReply::Error("consumer exists");
        }
        if has_exclusive || (consume.exclusive && (count > 0 || single_active)) {
            return ExpectedReply::Error("locked");
        }
        let reply = self.start_consumer(id, consume, instance_id);
        if reply == ExpectedReply::Done {
            self.expect_consumer_event(EventKind::ConsumerCreated, id, consume.consumer, &consume.queue);
        }
        if let Some(queue) = self.queue_mut(&consume.queue) {
            queue.join(consume.priority, (id, consume.consumer));
            if consume.exclusive {
                queue.exclusive_consumer = Some((id, consume.consumer));
            }
        }
        reply
    }

    /// Starts a consumer on the queue or group identified by `instance_id`.
    pub(super) fn start_consumer(
        &mut self,
        id: ConnectionId,
        consume: &Consume,
        instance_id: u64,
    ) -> ExpectedReply {
        let Some(connection) = self.connections.get_mut(&id) else { return ExpectedReply::Refused };
        if connection.consumers.contains_key(&consume.consumer) {
            return ExpectedReply::Error("consumer exists");
        }
        if let Some(pool) = consume.pool {
            connection.pools.entry(pool).or_default();
        }
        let auto_ack = consume.auto_ack;
        let lease_ms = consume.lease_ms;
        let tokens = consume.tokens;
        connection.consumers.insert(
            consume.consumer,
            Consumer {
                queue: consume.queue.clone(),
                instance_id,
                prefetch: consume.prefetch,
                pool: consume.pool,
                options: DeliveryOptions { auto_ack, lease_ms, tokens },
                priority: consume.priority,
                active: true,
                consume_confirmed: false,
            },
        );
        ExpectedReply::Done
    }

    pub(super) fn credit(&mut self, id: ConnectionId, credit: Credit) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match credit {
            Credit::Consumer(consumer, limit) | Credit::Ahead(consumer, limit) => {
                if let Some(entry) = connection.consumers.get_mut(&consumer) {
                    entry.prefetch = limit;
                }
            }
            Credit::Pool(pool, limit) => drop(connection.pools.insert(pool, limit)),
            Credit::Join(consumer, pool) => {
                if let Some(entry) = connection.consumers.get_mut(&consumer) {
                    entry.pool = Some(pool);
                }
            }
        }
    }

    pub(super) fn cancel(&mut self, id: ConnectionId, consumer: ConsumerId) -> ExpectedReply {
        let entry = self.connections.get(&id).and_then(|c| c.consumers.get(&consumer));
        if !entry.is_some_and(|c| c.active) {
            return ExpectedReply::Error("not found");
        }
        self.end_consumer(id, consumer);
        self.remove_idle_consumers();
        ExpectedReply::Done
    }

    fn end_consumer(&mut self, id: ConnectionId, consumer: ConsumerId) {
        let entry = self.connections.get_mut(&id).and_then(|c| c.consumers.get_mut(&consumer));
        let Some(entry) = entry.filter(|c| c.active) else { return };
        entry.active = false;
        let name = entry.queue.clone();
        let instance_id = entry.instance_id;
        self.forget_recipient((id, Some(consumer)));
        let Some(queue) = self.queue_mut(&name).filter(|q| q.instance_id == instance_id) else { return };
        if queue.exclusive_consumer == Some((id, consumer)) {
            queue.exclusive_consumer = None;
        }
        queue.leave((id, consumer));
        self.expect_consumer_event(EventKind::ConsumerCancelled, id, consumer, &name);
        self.touch(&name);
        let Some(queue) = self.queue_mut(&name) else { return };
        if queue.spec.auto_delete && self.state.queues.get(&name).is_some_and(|q| self.consumer_count(q) == 0)
        {
            self.drop_queue(&name, RemovalReason::QueueAutoDeleted);
            self.record_coverage("auto-delete queue deleted");
        }
    }

    /// Cancels the consumers and pulls of a queue that is being deleted.
    pub(super) fn cancel_consumers(&mut self, name: &Name) {
        let Some(instance_id) = self.state.queues.get(name).map(|q| q.instance_id) else { return };
        let order_group = self.allocate_uid();
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            let is_on_queue = |c: &Consumer| c.instance_id == instance_id && c.active;
            let entry = self.connections[&id].consumers.iter().filter(|(_, c)| is_on_queue(c));
            for consumer in entry.map(|(consumer, _)| *consumer).collect::<Vec<_>>() {
                self.expect_consumer_event(EventKind::ConsumerCancelled, id, consumer, name);
            }
        }
        self.cancel_consumers_of(instance_id, order_group);
    }

    fn expect_consumer_event(
        &mut self,
        kind: EventKind,
        id: ConnectionId,
        consumer: ConsumerId,
        queue: &Name,
    ) {
        let fields = [field("connection", id.0), field("consumer", consumer.0)];
        self.expect_event(kind, queue, &fields);
    }

    /// Cancels the consumers and pulls of a queue or group. Notices with the same `order_group` may arrive in
    /// any order.
    pub(super) fn cancel_consumers_of(&mut self, instance_id: u64, order_group: u64) {
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let is_on_queue = |c: &Consumer| c.instance_id == instance_id;
            let cancelled: Vec<ConsumerId> = connection
                .consumers
                .iter()
                .filter(|(_, c)| is_on_queue(c) && c.active)
                .map(|(consumer, _)| *consumer)
                .collect();
            connection.consumers.retain(|_, c| !is_on_queue(c));
            for consumer in cancelled {
                self.expect_in(id, Gate::Immediate, order_group, ExpectedEffect::Cancelled(consumer));
            }
        }
        for waiter in self.waiters.iter_mut().filter(|w| w.instance_id == instance_id) {
            waiter.source_deleted = true;
        }
    }

    pub(super) fn fetch(&mut self, id: ConnectionId, request: RequestId, fetch: &Fetch) {
        let instance_id = match self.accessible_queue(id, &fetch.queue) {
            Ok(queue) => queue.instance_id,
            Err(error) => {
                return self.expect(
                    id,
                    Gate::Immediate,
                    ExpectedEffect::Reply(request, ExpectedReply::Error(error), None),
                );
            }
        };
        // A refused pull also counts as use of the queue.
        self.touch(&fetch.queue);
        if self.start_pull(id, request, fetch, instance_id) {
            self.expire(&fetch.queue);
        }
    }

    /// Starts a pull from a queue or group. Returns `false` if it is refused.
    pub(super) fn start_pull(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        fetch: &Fetch,
        instance_id: u64,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let entry = connection.consumers.get(&fetch.consumer);
        if entry.is_some_and(|c| c.instance_id != instance_id) {
            let error = ExpectedReply::Error("consumer exists");
            self.expect(id, Gate::Immediate, ExpectedEffect::Reply(request, error, None));
            return false;
        }
        connection.consumers.entry(fetch.consumer).or_insert(Consumer {
            queue: fetch.queue.clone(),
            instance_id,
            prefetch: None,
            pool: None,
            options: DeliveryOptions {
                auto_ack: fetch.auto_ack,
                lease_ms: fetch.lease_ms,
                tokens: fetch.tokens,
            },
            priority: 0,
            active: false,
            consume_confirmed: false,
        });
        self.waiters.push(Waiter {
            connection: id,
            id: request,
            fetch: fetch.clone(),
            jobs: None,
            deadline_ms: self.now.mono_ms + fetch.wait_ms,
            instance_id,
            source_deleted: false,
            overdue_since_ms: None,
        });
        true
    }
}
