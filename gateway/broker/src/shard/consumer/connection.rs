//! The consumers of one connection, and the limits on what they receive: prefetch counts, shared prefetch
//! pools and the connection's flow-control window.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use framegate_frame::Frame;

use super::delivery::DeliveryMode;
use super::lease::{LeaseEntry, LeaseSet, lease_deadline};
use crate::metrics::Metrics;
use crate::shard::context::Context;
use crate::shard::ids::{ConsumerKey, IdMap};
use crate::shard::log::QueueKind;
use crate::shared::Window;
use crate::types::connection::SafeSize;
use crate::types::ids::{ConsumerId, PoolId, QueueId, Token};
use crate::types::message::{Delivery, Envelope};
use crate::types::request::{Consume, Credit};

/// A prefetch limit that several consumers share.
#[derive(Debug, Default)]
struct Pool {
    limit: Option<u32>,
    used: usize,
    /// Counts deliveries, to order the members by how recently they were served.
    deliveries: u64,
}

/// A push consumer, or an inactive consumer that holds the leases of pulled messages.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) queue: QueueId,
    pub(super) priority: i32,
    pub(super) leases: LeaseSet,
    /// Whether this is a push consumer that has not been cancelled.
    pub(super) is_active: bool,
    /// Whether the reply that confirms the consumer has been sent, so that deliveries may follow.
    pub(super) is_confirmed: bool,
    /// Whether the consumer is in its queue's wait list.
    pub(super) is_waiting: bool,
    pub(super) pending_pulls: u32,
    pub(super) pool: Option<PoolId>,
    mode: DeliveryMode,
    prefetch: Option<u32>,
    /// The pool's delivery count when this consumer was last served.
    last_served: u64,
}

impl Consumer {
    /// Creates a consumer that only holds leases.
    pub(super) fn holder(queue: QueueId) -> Self {
        Self {
            queue,
            priority: 0,
            leases: LeaseSet::default(),
            is_active: false,
            is_confirmed: false,
            is_waiting: false,
            pending_pulls: 0,
            pool: None,
            mode: DeliveryMode::BY_TOKEN,
            prefetch: None,
            last_served: 0,
        }
    }

    /// Returns whether the consumer has no further purpose and can be removed.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_active && self.pending_pulls == 0 && self.leases.len() == 0
    }

    pub(super) fn is_auto_ack(&self) -> bool {
        self.mode.auto_ack
    }

    fn has_credit(&self, pools: &IdMap<PoolId, Pool>) -> bool {
        if self.mode.auto_ack {
            // Nothing is leased, so only a limit of zero has an effect.
            return self.prefetch != Some(0);
        }
        let pool = self.pool.and_then(|id| pools.get(&id));
        self.prefetch.is_none_or(|limit| self.leases.len() < limit as usize)
            && pool.is_none_or(|pool| pool.limit.is_none_or(|limit| pool.used < limit as usize))
    }
}

pub(super) struct ConnectionConsumers {
    /// Boxed, because the smallest table has four slots.
    pub(super) consumers: IdMap<ConsumerId, Box<Consumer>>,
    pub(super) window: Arc<Window>,
    /// Set if the connection's protocol may fail to encode a message. A message that is not known to be
    /// encodable is leased even in auto-ack mode, so that an encoding failure does not lose it.
    pub(super) safe_size: Option<SafeSize>,
    /// Whether every lease is [provisional](LeaseEntry::is_provisional).
    pub(super) acks_on_write: bool,
    /// Whether the connection is about to close, and therefore gets no further delivery.
    pub(super) is_stopped: bool,
    /// Whether the server is about to close the connection because it stops.
    pub(super) is_draining: bool,
    /// Whether the node that serves the client has failed.
    pub(super) is_node_lost: bool,
    /// Whether the connection has ever refused a message, for example one that it could not encode. Queues
    /// record refusals to avoid offering the message again, and a disconnect must clear those records.
    pub(super) has_refused: bool,
    pools: IdMap<PoolId, Pool>,
    /// Consumers that have credit but are waiting for space in the window.
    paused: BTreeSet<ConsumerId>,
}

impl ConnectionConsumers {
    pub(super) fn new(window: Arc<Window>) -> Self {
        Self {
            consumers: IdMap::default(),
            window,
            safe_size: None,
            acks_on_write: false,
            is_stopped: false,
            is_draining: false,
            is_node_lost: false,
            has_refused: false,
            pools: IdMap::default(),
            paused: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, queue: QueueId, request: &Consume) {
        let Consume { priority, pool, prefetch, auto_ack, lease_ms, tokens, .. } = *request;
        if let Some(pool) = pool {
            self.pools.entry(pool).or_default();
        }
        let mode = DeliveryMode { auto_ack, lease_ms, tokens };
        let consumer =
            Consumer { priority, pool, prefetch, mode, is_active: true, ..Consumer::holder(queue) };
        self.consumers.insert(request.consumer, Box::new(consumer));
    }

    pub(super) fn set_credit(&mut self, credit: &Credit) {
        match *credit {
            Credit::Consumer(id, prefetch) | Credit::Ahead(id, prefetch) => {
                if let Some(consumer) = self.consumers.get_mut(&id) {
                    consumer.prefetch = prefetch;
                }
            }
            Credit::Join(id, pool) => {
                if let Some(consumer) = self.consumers.get_mut(&id)
                    && consumer.pool.replace(pool).is_none()
                {
                    self.pools.entry(pool).or_default().used += consumer.leases.len();
                }
            }
            Credit::Pool(pool, limit) => self.pools.entry(pool).or_default().limit = limit,
        }
    }

    /// Returns a consumer's own prefetch limit, or else that of its pool.
    pub(super) fn prefetch(&self, consumer: &Consumer) -> Option<u32> {
        consumer.prefetch.or_else(|| self.pools.get(&consumer.pool?)?.limit)
    }

    pub(super) fn is_out_of_credit(&self, id: ConsumerId) -> bool {
        self.consumers.get(&id).is_some_and(|consumer| !consumer.has_credit(&self.pools))
    }

    /// Returns the consumer if it has credit but is not in its queue's wait list.
    pub(super) fn consumer_to_wake(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        self.consumers
            .get_mut(&id)
            .map(|consumer| &mut **consumer)
            .filter(|c| c.is_active && c.is_confirmed && !c.is_waiting && c.has_credit(&self.pools))
    }

    /// Returns whether a consumer has both credit and window space. If not, marks it as out of the wait list,
    /// and as paused if only the window is full.
    pub(super) fn can_receive(&mut self, id: ConsumerId, metrics: &Metrics) -> bool {
        let Some(consumer) = self.consumers.get_mut(&id).filter(|consumer| consumer.is_active) else {
            return false;
        };
        if !self.is_stopped && consumer.has_credit(&self.pools) {
            if self.window.has_space() {
                return true;
            }
            if self.paused.insert(id) {
                Metrics::add(&metrics.paused_busy, 1);
            }
        }
        consumer.is_waiting = false;
        false
    }

    pub(super) fn take_paused(&mut self) -> BTreeSet<ConsumerId> {
        mem::take(&mut self.paused)
    }

    /// Returns a pool's members, least recently served first, or nothing if all are already in a wait list.
    pub(super) fn pool_wake_order(&self, pool: PoolId) -> Vec<(ConsumerId, QueueId)> {
        let members = || self.consumers.iter().filter(|(_, c)| c.pool == Some(pool) && c.is_active);
        if members().all(|(_, consumer)| consumer.is_waiting) {
            return Vec::new();
        }
        let mut order: Vec<_> = members().map(|(id, c)| (c.last_served, *id, c.queue)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, id, queue)| (id, queue)).collect()
    }

    /// Returns the credit of `count` ended leases to a pool.
    pub(super) fn refund(&mut self, pool: Option<PoolId>, count: usize) {
        if let Some(pool) = pool.and_then(|id| self.pools.get_mut(&id)) {
            pool.used = pool.used.saturating_sub(count);
        }
    }

    pub(super) fn acks_on_delivery(&self, id: ConsumerId, envelope: &Envelope, frame: &Frame) -> bool {
        self.consumers.get(&id).is_some_and(|consumer| consumer.mode.auto_ack)
            && self.safe_size.is_none_or(|size| size.covers(envelope, frame))
    }

    /// Leases a message unless it is acknowledged on delivery. Returns the effective mode and the token.
    pub(super) fn lease(
        &mut self,
        key: ConsumerKey,
        mode: Option<DeliveryMode>,
        kind: QueueKind,
        message: &Delivery,
        ctx: &mut Context,
    ) -> Option<(DeliveryMode, Option<Token>)> {
        let consumer = self.consumers.get_mut(&key.1)?;
        let mut mode = mode.unwrap_or(consumer.mode);
        let is_auto_ack = mode.auto_ack;
        let is_provisional = is_auto_ack || self.acks_on_write;
        if is_auto_ack {
            if self.safe_size.is_none_or(|size| size.covers(&message.envelope, &message.frame)) {
                return Some((mode, None));
            }
            // The session acknowledges the message once it has encoded it.
            mode = DeliveryMode::BY_TOKEN;
        }
        let token = mode.tokens.then(|| match kind {
            // Job clients see their lock tokens as version 7 UUIDs.
            QueueKind::Job => Token(ctx.ids.uuid_v7(ctx.now.wall_ms).as_u128()),
            QueueKind::Plain | QueueKind::Session | QueueKind::Group => Token(ctx.ids.uuid_v4().as_u128()),
        });
        let token = token.map(|token| if is_auto_ack { token.for_auto_ack() } else { token });
        let deadline_ms = mode.lease_ms.map_or(0, |lease_ms| lease_deadline(lease_ms, ctx));
        let lease =
            LeaseEntry { since_ms: ctx.now.mono_ms, deadline_ms, token, is_provisional, is_uncounted: false };
        consumer.leases.insert(key, message.origin.seq, lease, ctx);
        if let Some(pool) = consumer.pool.and_then(|id| self.pools.get_mut(&id)) {
            pool.used += 1;
            pool.deliveries += 1;
            consumer.last_served = pool.deliveries;
        }
        Some((mode, token))
    }

    #[cfg(test)]
    pub(super) fn check_pools(&self) {
        for (id, pool) in &self.pools {
            let members = self.consumers.values().filter(|consumer| consumer.pool == Some(*id));
            assert_eq!(pool.used, members.map(|consumer| consumer.leases.len()).sum::<usize>(), "pool {id}");
        }
    }
}
