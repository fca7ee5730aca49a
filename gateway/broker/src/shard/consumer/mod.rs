//! Consumers, pulls, credit and leases, for both queues and consumer groups.
//!
//! A consumer exists for as long as it is active, has a pending pull or holds a lease. A *lease* is a
//! delivered message that is not settled yet. Leases without a client connection belong to the
//! pseudo-connection `DETACHED`. A consumer *refuses* a message that its protocol cannot encode.

mod connection;
mod delivery;
mod draining;
mod lease;
mod orphans;
mod single_active;
mod status;
mod uncounted;
mod wait_list;

use std::collections::BTreeSet;
use std::sync::Arc;

use framegate_frame::Frame;

use self::connection::{ConnectionConsumers, Consumer};
use self::wait_list::WaitList;
use crate::limits::WORK_BATCH_MAX;
use crate::limits::{CONSUMER_BYTES, CONSUMERS_PER_CHECK};
use crate::metrics::add_in_pass;
use crate::shard::context::Context;
use crate::shard::ids::{AnswerTo, ConsumerKey, DETACHED, IdMap, PullId, QueueTable};
use crate::shard::log::{QueueKind, ShardLog};
use crate::shard::queue::Recipient;
use crate::shared::Window;
use crate::types::connection::ConnectionOptions;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, ConsumerId, PoolId, QueueId, Seq, Token};
use crate::types::message::{Delivery, Envelope};
use crate::types::request::{Consume, Credit, Fetch, Lease};

pub(crate) use delivery::{DeliveryMode, Pull, new_delivery};
pub(crate) use lease::{LeaseEntry, Leases};
pub(crate) use wait_list::{WaitEntry, Waiter};

/// The default lease for messages pulled without a connection, which no disconnect would requeue.
const DETACHED_LEASE_MS: u64 = 30_000;

/// The result of cancelling a push consumer.
pub(crate) struct Cancelled {
    pub(crate) queue: QueueId,
    pub(crate) has_pending_pulls: bool,
    /// The standby consumer that became active.
    pub(crate) successor: Option<ConsumerKey>,
}

/// The result of ending some of a consumer's leases.
pub(crate) struct Released {
    pub(crate) queue: QueueId,
    pub(crate) count: usize,
    /// The pool that regained credit.
    pub(crate) pool: Option<PoolId>,
}

/// The leases that were taken from one consumer.
pub(crate) struct Revoked {
    pub(crate) key: ConsumerKey,
    pub(crate) was_active: bool,
    pub(crate) pool: Option<PoolId>,
    pub(crate) leases: Leases,
}

/// All consumers, indexed by connection, by queue and by lease token.
#[derive(Default)]
pub(crate) struct Consumers {
    connections: IdMap<ConnectionId, Box<ConnectionConsumers>>,
    wait_lists: QueueTable<WaitList>,
    tokens: IdMap<Token, (ConsumerKey, Seq)>,
    orphans: IdMap<ConnectionId, orphans::Orphans>,
    pulls: IdMap<PullId, Pull>,
    last_pull: PullId,
    last_detached: u32,
}

impl Consumers {
    fn get(&self, (connection, id): ConsumerKey) -> Option<&Consumer> {
        self.connections.get(&connection)?.consumers.get(&id).map(|consumer| &**consumer)
    }

    fn get_mut(&mut self, (connection, id): ConsumerKey) -> Option<&mut Consumer> {
        self.connections.get_mut(&connection)?.consumers.get_mut(&id).map(|consumer| &mut **consumer)
    }

    pub(crate) fn add_connection(&mut self, id: ConnectionId, window: Arc<Window>) {
        self.connections.insert(id, Box::new(ConnectionConsumers::new(window)));
    }

    pub(crate) fn remove_connection(&mut self, id: ConnectionId) {
        for key in self.keys(id) {
            self.remove(key);
        }
        self.connections.remove(&id);
        self.forget_orphans(id, None);
    }

    pub(crate) fn add_queue(&mut self, queue: QueueId, log: &ShardLog) {
        self.wait_lists.reset(queue);
        if let Some(properties) = log.properties(queue).filter(|properties| properties.single_active) {
            *self.wait_lists.get_or_add(queue) = WaitList::with_single_active(properties.is_quorum());
        }
    }

    /// Frees the wait list of a queue without consumers.
    pub(crate) fn shrink(&mut self, queue: QueueId) {
        if self.wait_lists.get(queue).is_some_and(WaitList::is_unused) {
            self.wait_lists.reset(queue);
        }
    }

    pub(crate) fn remove_queue(&mut self, queue: QueueId) {
        self.wait_lists.remove(queue);
    }

    pub(crate) fn queue_of(&self, key: ConsumerKey) -> Option<QueueId> {
        self.get(key).map(|consumer| consumer.queue)
    }

    /// Returns a connection's consumers in ascending order.
    pub(crate) fn keys(&self, id: ConnectionId) -> Vec<ConsumerKey> {
        let consumers = self.connections.get(&id).into_iter().flat_map(|c| c.consumers.keys());
        let mut keys: Vec<_> = consumers.map(|consumer| (id, *consumer)).collect();
        keys.sort_unstable();
        keys
    }

    /// Returns whether a connection has a consumer, a pending pull or a lease.
    pub(crate) fn is_consuming(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| !connection.consumers.is_empty())
    }

    pub(crate) fn window(&self, id: ConnectionId) -> Option<&Window> {
        self.connections.get(&id).map(|connection| &*connection.window)
    }

    /// Returns the number of push consumers of a queue.
    pub(crate) fn active_count(&self, queue: QueueId) -> u32 {
        self.wait_lists.get(queue).map_or(0, WaitList::active_count)
    }

    /// Returns whether a queue has any push consumer, pending pull or lease.
    pub(crate) fn has_holders(&self, queue: QueueId) -> bool {
        self.wait_lists.get(queue).is_some_and(|list| !list.consumers.is_empty())
    }

    /// Returns whether a queue has a pending pull or a lease without a connection.
    pub(crate) fn has_detached_holders(&self, queue: QueueId) -> bool {
        self.wait_lists.get(queue).is_some_and(|list| list.consumers.iter().any(|key| key.0 == DETACHED))
    }

    pub(crate) fn is_active(&self, key: ConsumerKey) -> bool {
        self.get(key).is_some_and(|consumer| consumer.is_active)
    }

    /// Adds a push consumer. It receives nothing until it is confirmed and woken.
    pub(crate) fn add(
        &mut self,
        id: ConnectionId,
        queue: QueueId,
        request: &Consume,
        ctx: &Context,
    ) -> Result<(), BrokerError> {
        self.check_total(id, ctx)?;
        let Some(connection) = self.connections.get_mut(&id).filter(|_| id != DETACHED) else {
            return Err(BrokerError::NotSupported { what: "a consumer without a connection" });
        };
        if connection.consumers.get(&request.consumer).is_some_and(|consumer| !consumer.is_idle()) {
            return Err(BrokerError::ConsumerExists);
        }
        let max = ctx.shared.limits.consumers_per_connection_max;
        if connection.consumers.len() >= max {
            return Err(BrokerError::too_many_consumers(max));
        }
        self.wait_lists.get_or_add(queue).register((id, request.consumer), request)?;
        connection.add(queue, request);
        self.forget_orphans(id, Some(request.consumer));
        Ok(())
    }

    /// Bounds the consumers of all connections together. The first ones of a connection are always accepted.
    fn check_total(&self, id: ConnectionId, ctx: &Context) -> Result<(), BrokerError> {
        let own = self.connections.get(&id).map_or(0, |connection| connection.consumers.len());
        if own == 0 || !own.is_multiple_of(CONSUMERS_PER_CHECK) {
            return Ok(());
        }
        let max = ctx.shared.limits.definition_bytes_max() / CONSUMER_BYTES;
        match self.connections.values().map(|connection| connection.consumers.len() as u64).sum::<u64>() {
            total if total >= max => Err(BrokerError::Limit { what: "consumers per shard", max }),
            _ => Ok(()),
        }
    }

    /// Notes that the reply which confirms a consumer has been sent.
    pub(crate) fn confirm(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.get_mut(key) {
            consumer.is_confirmed = true;
        }
    }

    /// Stops pushing to a consumer, which keeps its leases. Returns `None` if it was not active.
    pub(crate) fn cancel(&mut self, key: ConsumerKey) -> Option<Cancelled> {
        let consumer = self.get_mut(key).filter(|consumer| consumer.is_active)?;
        consumer.is_active = false;
        let Consumer { queue, priority, pending_pulls, .. } = *consumer;
        self.remove_if_idle(key);
        let list = self.wait_lists.used_mut(queue)?;
        let successor = list.unregister(key, priority);
        if list.is_unused() {
            self.wait_lists.reset(queue);
        }
        Some(Cancelled { queue, has_pending_pulls: pending_pulls > 0, successor })
    }

    pub(crate) fn remove_if_idle(&mut self, key: ConsumerKey) {
        if self.get(key).is_some_and(Consumer::is_idle) {
            self.remove(key);
        }
    }

    pub(crate) fn remove(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.connections.get_mut(&key.0).and_then(|c| c.consumers.remove(&key.1))
            && let Some(list) = self.wait_lists.get_mut(consumer.queue)
        {
            list.consumers.remove(&key);
        }
    }

    pub(crate) fn set_credit(&mut self, id: ConnectionId, credit: &Credit) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.set_credit(credit);
        }
    }

    pub(crate) fn is_out_of_credit(&self, key: ConsumerKey) -> bool {
        self.connections.get(&key.0).is_some_and(|connection| connection.is_out_of_credit(key.1))
    }

    /// Adds a consumer to its queue's wait list if it can receive again, and then returns that queue.
    pub(crate) fn wake(&mut self, key: ConsumerKey) -> Option<QueueId> {
        let consumer = self.connections.get_mut(&key.0)?.consumer_to_wake(key.1)?;
        let list = self.wait_lists.get_mut(consumer.queue)?;
        if list.is_standby(key) {
            let queue = consumer.queue;
            return self.replace_preempted(queue).and_then(|successor| self.wake(successor));
        }
        consumer.is_waiting = true;
        list.push_back(WaitEntry::consumer(key, consumer.priority));
        Some(consumer.queue)
    }

    /// Returns a pool's members, least recently served first, or nothing if none of them is blocked.
    pub(crate) fn pool_wake_order(&self, id: ConnectionId, pool: PoolId) -> Vec<(ConsumerId, QueueId)> {
        self.connections.get(&id).map(|connection| connection.pool_wake_order(pool)).unwrap_or_default()
    }

    /// Takes the consumers that were waiting for space in a connection's window.
    pub(crate) fn take_paused(&mut self, id: ConnectionId) -> BTreeSet<ConsumerId> {
        self.connections.get_mut(&id).map(|connection| connection.take_paused()).unwrap_or_default()
    }

    /// Removes and returns the first entry of a queue's wait list.
    pub(crate) fn pop_waiter(&mut self, queue: QueueId) -> Option<WaitEntry> {
        self.wait_lists.used_mut(queue)?.pop()
    }

    /// Puts back a waiter that was served.
    pub(crate) fn push_back(&mut self, queue: QueueId, entry: WaitEntry) {
        if let Some(list) = self.wait_lists.get_mut(queue) {
            list.push_back(entry);
        }
    }

    /// Puts back a waiter that could not be served.
    pub(crate) fn push_front(&mut self, queue: QueueId, entry: WaitEntry) {
        if let Some(list) = self.wait_lists.get_mut(queue) {
            list.push_front(entry);
        }
    }

    pub(crate) fn key_of(&self, waiter: Waiter) -> Option<ConsumerKey> {
        match waiter {
            Waiter::Consumer(key) => Some(key),
            Waiter::Pull(id) => self.pull(id).map(|pull| pull.key),
        }
    }

    /// Checks the credit and window of the next consumer in a wait list. On `false`, the caller does not put
    /// it back.
    pub(crate) fn can_receive(&mut self, key: ConsumerKey, ctx: &Context) -> bool {
        self.connections.get_mut(&key.0).is_some_and(|c| c.can_receive(key.1, &ctx.shared.metrics))
    }

    /// Selects the next waiter, but only if it is a consumer that acknowledges this message on delivery.
    pub(crate) fn next_auto_ack(
        &mut self,
        queue: QueueId,
        envelope: &Envelope,
        frame: &Frame,
        ctx: &Context,
    ) -> Option<ConsumerKey> {
        let list = self.wait_lists.used_mut(queue)?;
        loop {
            let entry = list.pop()?;
            if let Waiter::Consumer(key) = entry.waiter
                && let Some(connection) = self.connections.get_mut(&key.0)
                && connection.acks_on_delivery(key.1, envelope, frame)
            {
                if connection.can_receive(key.1, &ctx.shared.metrics) {
                    list.push_back(entry);
                    return Some(key);
                }
            } else {
                list.push_front(entry);
                return None;
            }
        }
    }

    /// Leases a delivery, sets its token, and charges it to the consumer's credit and window.
    ///
    /// `mode` overrides the consumer's own mode. The returned mode is the one that took effect.
    pub(crate) fn lease(
        &mut self,
        key: ConsumerKey,
        mode: Option<DeliveryMode>,
        kind: QueueKind,
        delivery: &mut Delivery,
        ctx: &mut Context,
    ) -> Option<DeliveryMode> {
        let connection = self.connections.get_mut(&key.0)?;
        let (mode, token) = connection.lease(key, mode, kind, delivery, ctx)?;
        if let Some(token) = token {
            self.tokens.insert(token, (key, Seq(delivery.origin.seq)));
            delivery.token = Some(token);
        }
        connection.window.take(delivery.window_bytes());
        add_in_pass(&ctx.shared.metrics.delivered, 1);
        if mode.auto_ack {
            add_in_pass(&ctx.shared.metrics.acked, 1);
        }
        Some(mode)
    }

    pub(crate) fn configure(&mut self, id: ConnectionId, options: ConnectionOptions) {
        if let Some(connection) = self.connections.get_mut(&id).filter(|_| id != DETACHED) {
            connection.safe_size = options.safe_delivery_size.or(connection.safe_size);
            connection.acks_on_write |= options.acks_on_write;
        }
    }

    /// Returns the identity under which a consumer's refusals are recorded.
    pub(crate) fn recipient(&self, key: ConsumerKey) -> Recipient {
        (key.0, self.is_active(key).then_some(key.1))
    }

    /// Notes that a connection refused a message, so that its disconnect must clear the refusals.
    pub(crate) fn note_refusal(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.has_refused = true;
        }
    }

    pub(crate) fn has_refused(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.has_refused)
    }

    /// Returns the id that the next successful `add_pull` will assign.
    pub(crate) fn next_pull_id(&self) -> PullId {
        self.last_pull + 1
    }

    /// Adds a pull to a queue's wait list.
    ///
    /// `exempt` of the waiting pulls do not count against the limit.
    pub(crate) fn add_pull(
        &mut self,
        to: AnswerTo,
        connection: ConnectionId,
        queue: QueueId,
        fetch: &Fetch,
        exempt: usize,
        ctx: &Context,
    ) -> Result<PullId, BrokerError> {
        let mut key = (connection, fetch.consumer);
        let mut mode =
            DeliveryMode { auto_ack: fetch.auto_ack, lease_ms: fetch.lease_ms, tokens: fetch.tokens };
        if connection == DETACHED {
            key = self.next_detached_key();
            mode.lease_ms.get_or_insert(DETACHED_LEASE_MS);
            mode.tokens = true;
        }
        let pulls_max = ctx.shared.limits.waiters_max;
        if self.pulls.len().saturating_sub(exempt) >= pulls_max {
            return Err(BrokerError::Limit { what: "waiting pulls", max: pulls_max as u64 });
        }
        if let Some(existing) = self.get(key).filter(|consumer| consumer.queue != queue) {
            if !existing.is_idle() {
                return Err(BrokerError::ConsumerExists);
            }
            self.remove(key);
        }
        if let Some(holder) = self.holder(key, queue) {
            holder.pending_pulls += 1;
        }
        self.last_pull += 1;
        let max = (fetch.max as usize).clamp(1, WORK_BATCH_MAX);
        self.pulls.insert(self.last_pull, Pull { to, key, queue, max, mode });
        self.push_back(queue, WaitEntry::pull(self.last_pull));
        Ok(self.last_pull)
    }

    fn next_detached_key(&mut self) -> ConsumerKey {
        self.last_detached = self.last_detached.wrapping_add(1);
        (DETACHED, ConsumerId(self.last_detached))
    }

    /// Returns the consumer `key`, or creates an inactive one that only holds leases.
    fn holder(&mut self, key: ConsumerKey, queue: QueueId) -> Option<&mut Consumer> {
        let connection = self.connections.get_mut(&key.0)?;
        if let Some(list) = self.wait_lists.get_mut(queue) {
            list.consumers.insert(key);
        }
        Some(connection.consumers.entry(key.1).or_insert_with(|| Box::new(Consumer::holder(queue))))
    }

    pub(crate) fn pull(&self, id: PullId) -> Option<&Pull> {
        self.pulls.get(&id)
    }

    /// Returns the pending pulls that match `predicate`, oldest first.
    pub(crate) fn find_pulls(&self, predicate: impl Fn(&Pull) -> bool) -> Vec<PullId> {
        let mut ids: Vec<_> =
            self.pulls.iter().filter(|(_, pull)| predicate(pull)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    pub(crate) fn pulls_of(&self, queue: QueueId) -> impl Iterator<Item = PullId> {
        self.wait_lists.get(queue).into_iter().flat_map(WaitList::pulls)
    }

    /// Removes a pull that has already been popped from the wait list.
    pub(crate) fn take_pull(&mut self, id: PullId) -> Option<Pull> {
        self.pulls.remove(&id)
    }

    /// Removes a pull that may still be in the wait list.
    pub(crate) fn cancel_pull(&mut self, id: PullId) -> Option<Pull> {
        let pull = self.take_pull(id)?;
        if let Some(list) = self.wait_lists.get_mut(pull.queue) {
            list.remove(WaitEntry::pull(id));
        }
        Some(pull)
    }

    /// Notes that a pull was answered. Returns the consumer's queue if it expects no further messages.
    pub(crate) fn finish_pull(&mut self, key: ConsumerKey) -> Option<QueueId> {
        let consumer = self.get_mut(key)?;
        consumer.pending_pulls = consumer.pending_pulls.saturating_sub(1);
        let queue = (consumer.pending_pulls == 0 && !consumer.is_active).then_some(consumer.queue);
        if consumer.is_idle() {
            self.remove(key);
        }
        queue
    }

    pub(crate) fn lease_count(&self, key: ConsumerKey) -> usize {
        self.get(key).map_or(0, |consumer| consumer.leases.len())
    }

    pub(crate) fn leases(&self, key: ConsumerKey) -> impl Iterator<Item = (&u64, &LeaseEntry)> {
        self.get(key).into_iter().flat_map(|consumer| consumer.leases.entries())
    }

    pub(crate) fn leased_seqs(&self, key: ConsumerKey) -> Vec<Seq> {
        self.leases(key).map(|(seq, _)| Seq(*seq)).collect()
    }

    /// Returns the connection that holds a token's lease, and the queue.
    pub(crate) fn token_source(&self, token: Token) -> Option<(ConnectionId, QueueId)> {
        let (key, _) = self.tokens.get(&token)?;
        Some((key.0, self.get(*key)?.queue))
    }

    /// Returns the consumer and the distinct messages that `lease` refers to, if all of them are leased.
    pub(crate) fn resolve_lease(
        &self,
        connection: ConnectionId,
        lease: Lease,
    ) -> Result<(ConsumerKey, Vec<Seq>), BrokerError> {
        match lease {
            Lease::Positions(consumer, mut seqs) => {
                let key = (connection, consumer);
                let leases = self.get(key).ok_or(BrokerError::UnknownDelivery)?.leases.entries();
                seqs.sort_unstable();
                seqs.dedup();
                // Each run of consecutive messages takes one search.
                let is_leased =
                    |run: &[Seq]| leases.range(run[0].0..=run[run.len() - 1].0).count() == run.len();
                if !seqs.chunk_by(|a, b| a.0 + 1 == b.0).all(is_leased) {
                    return Err(BrokerError::UnknownDelivery);
                }
                Ok((key, seqs))
            }
            Lease::Token(token) => {
                let (key, seq) = self.tokens.get(&token).ok_or(BrokerError::UnknownDelivery)?;
                Ok((*key, vec![*seq]))
            }
        }
    }

    /// Ends leases, invalidates their tokens and returns their credit.
    pub(crate) fn release(&mut self, key: ConsumerKey, seqs: &[Seq]) -> Option<Released> {
        let connection = self.connections.get_mut(&key.0)?;
        let consumer = connection.consumers.get_mut(&key.1)?;
        let mut count = 0;
        consumer.leases.remove(seqs, |lease| {
            count += 1;
            if let Some(token) = lease.token {
                self.tokens.remove(&token);
            }
        });
        let Consumer { queue, pool, .. } = **consumer;
        connection.refund(pool, count);
        Some(Released { queue, count, pool })
    }

    pub(crate) fn extend_leases(&mut self, key: ConsumerKey, seqs: &[Seq], lease_ms: u64, ctx: &mut Context) {
        if let Some(consumer) = self.get_mut(key) {
            consumer.leases.extend(key, seqs, lease_ms, ctx);
        }
    }

    /// Handles a consumer's lease timer. The caller must release the returned messages.
    pub(crate) fn expired_leases(&mut self, key: ConsumerKey, ctx: &mut Context) -> Vec<Seq> {
        self.get_mut(key).map(|consumer| consumer.leases.expired(key, ctx)).unwrap_or_default()
    }

    /// Takes the leases of a disconnecting consumer, for `adopt_leases` or `revoke_tokens`.
    pub(crate) fn take_leases(&mut self, key: ConsumerKey) -> Option<(QueueId, Leases)> {
        self.get_mut(key).map(|consumer| (consumer.queue, consumer.leases.take_all()))
    }

    /// Moves leases to a new consumer of the [`DETACHED`] pseudo-connection, where they can be settled by
    /// token.
    pub(crate) fn adopt_leases(&mut self, queue: QueueId, leases: Leases, ctx: &mut Context) -> ConsumerId {
        let key = self.next_detached_key();
        self.tokens.extend(leases.iter().filter_map(|(seq, lease)| Some((lease.token?, (key, Seq(*seq))))));
        if let Some(holder) = self.holder(key, queue) {
            for (seq, lease) in leases {
                holder.leases.insert(key, seq, lease, ctx);
            }
        }
        key.1
    }

    pub(crate) fn revoke_tokens(&mut self, leases: &Leases) {
        for token in leases.values().filter_map(|lease| lease.token) {
            self.tokens.remove(&token);
        }
    }

    /// Ends every lease on a queue. Returns one entry for each of the queue's consumers.
    pub(crate) fn revoke_leases(&mut self, queue: QueueId) -> Vec<Revoked> {
        let mut revoked = Vec::new();
        for &key in self.wait_lists.get(queue).into_iter().flat_map(|list| list.consumers.iter()) {
            let Some(connection) = self.connections.get_mut(&key.0) else { continue };
            let Some(consumer) = connection.consumers.get_mut(&key.1) else { continue };
            let was_active = consumer.is_active;
            let pool = consumer.pool;
            let leases = consumer.leases.take_all();
            connection.refund(pool, leases.len());
            revoked.push(Revoked { key, was_active, pool, leases });
        }
        for entry in &revoked {
            self.revoke_tokens(&entry.leases);
        }
        revoked
    }

    /// Panics if the indexes disagree. Returns the leased messages of each queue.
    #[cfg(test)]
    pub(crate) fn check_invariants(&self) -> IdMap<QueueId, BTreeSet<u64>> {
        let mut leased = IdMap::<QueueId, BTreeSet<u64>>::default();
        let mut tokens = 0;
        for (id, connection) in &self.connections {
            connection.check_pools();
            for (consumer_id, consumer) in &connection.consumers {
                let list = self.wait_lists.get(consumer.queue).expect("a wait list");
                assert!(list.consumers.iter().any(|key| *key == (*id, *consumer_id)));
                for (seq, lease) in consumer.leases.entries() {
                    assert!(leased.entry(consumer.queue).or_default().insert(*seq), "leased twice");
                    tokens += usize::from(lease.token.is_some());
                }
            }
        }
        assert_eq!(self.tokens.len(), tokens, "tokens");
        for (queue, list) in self.wait_lists.iter() {
            assert!(list.consumers.iter().all(|key| self.get(*key).is_some_and(|c| c.queue == queue)));
            let active = list.consumers.iter().filter(|key| self.is_active(**key)).count();
            assert_eq!(list.active_count() as usize, active, "consumers of {queue}");
        }
        assert!(self.connections.contains_key(&DETACHED));
        leased
    }
}
