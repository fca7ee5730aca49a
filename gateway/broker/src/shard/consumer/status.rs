//! Describes consumers for operators.

use super::Consumers;
use crate::shard::command::Peer;
use crate::shard::context::Context;
use crate::shard::ids::ConsumerKey;
use crate::shard::log::ShardLog;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::statistics::ConsumerInfo;

impl Consumers {
    /// Returns the connection of each consumer, pull and lease holder of a queue.
    pub(crate) fn connections_of(&self, queue: QueueId) -> impl Iterator<Item = ConnectionId> {
        self.wait_lists.get(queue).into_iter().flat_map(|list| list.consumers.iter()).map(|key| key.0)
    }

    /// Returns the sequence numbers of a queue's leased messages, in arbitrary order.
    pub(crate) fn leased_in(&self, queue: QueueId) -> impl Iterator<Item = u64> {
        let keys = self.wait_lists.get(queue).into_iter().flat_map(|list| list.consumers.iter());
        keys.flat_map(move |key| self.leases(*key)).map(|(seq, _)| *seq)
    }

    /// Describes the consumers of the selected queues and groups, in arbitrary order.
    pub(crate) fn describe<'a>(
        &self,
        is_selected: impl Fn(QueueId) -> bool,
        peer: impl Fn(ConnectionId) -> Option<&'a Peer>,
        log: &ShardLog,
        ctx: &Context,
    ) -> Vec<ConsumerInfo> {
        let lists =
            self.wait_lists.iter().filter(|(id, list)| !list.consumers.is_empty() && is_selected(*id));
        let keys = lists.flat_map(|(_, list)| list.consumers.iter());
        keys.filter_map(|key| self.describe_one(*key, peer(key.0)?, log, ctx)).collect()
    }

    fn describe_one(
        &self,
        key: ConsumerKey,
        peer: &Peer,
        log: &ShardLog,
        ctx: &Context,
    ) -> Option<ConsumerInfo> {
        let consumer = self.get(key)?;
        let list = self.wait_lists.get(consumer.queue)?;
        let (vhost, queue) = log.source_name(consumer.queue)?;
        let oldest_ms = consumer.leases.entries().values().map(|lease| lease.since_ms).min();
        Some(ConsumerInfo {
            vhost: vhost.clone(),
            connection: key.0,
            consumer: key.1,
            label: peer.label.clone(),
            user: peer.user.clone(),
            account: peer.account,
            queue: queue.clone(),
            group: log.logged().group(consumer.queue).map(|group| group.spec.name.clone()),
            prefetch: self.connections.get(&key.0)?.prefetch(consumer),
            auto_ack: consumer.is_auto_ack(),
            is_push: consumer.is_active,
            active: consumer.is_active && !list.is_standby(key),
            exclusive: list.is_exclusive(key),
            priority: consumer.priority,
            unacked: consumer.leases.len() as u64,
            oldest_unacked_ms: oldest_ms.map(|since_ms| ctx.now.mono_ms.saturating_sub(since_ms)),
        })
    }
}
