//! Read-only queries about definitions, connections and totals.

use std::ops::Bound;
use std::sync::atomic::Ordering;

use super::{Shard, arguments, exchange, group, not_found, statistics, topic};
use crate::limits::TOPICS_LISTED_MAX;
use crate::shard::command::Peer;
use crate::shard::queue::Queue;
use crate::shared::ObjectKind;
use crate::state::TopicState;
use crate::types::arguments::stream_arguments;
use crate::types::definition::ExchangeSpec;
use crate::types::error::{BrokerError, Kind};
use crate::types::ids::{ConnectionId, Offset, QueueId};
use crate::types::internal::QueueRole;
use crate::types::name::Name;
use crate::types::request::{ConnectionInfo, ExchangeInfo, Query, QueueInfo, Reply, Stats, TopicInfo};

pub(super) fn handle(shard: &Shard, vhost: &Name, query: Query) -> Result<Reply, BrokerError> {
    Ok(match query {
        Query::Queues => {
            let states = shard.log.queues().filter(|state| state.vhost == *vhost && !state.role.is_hidden());
            let mut queues: Vec<_> = states.filter_map(|state| queue_info(shard, state.id)).collect();
            queues.sort_by(|a, b| a.name.cmp(&b.name));
            Reply::Queues(queues)
        }
        Query::Queue(name) => {
            let info = shard.topology.current().queue(vhost, &name).and_then(|id| queue_info(shard, id));
            Reply::Queue(info.ok_or_else(|| not_found(Kind::Queue, &name, vhost))?)
        }
        Query::Exchanges => {
            let mut exchanges: Vec<_> =
                shard.topology.exchanges(vhost).into_iter().map(exchange_info).collect();
            exchanges.sort_by(|a, b| a.name.cmp(&b.name));
            Reply::Exchanges(exchanges)
        }
        Query::Bindings { exchange, queue } => {
            Reply::Bindings(shard.topology.bindings(vhost, exchange.as_deref(), queue.as_ref()))
        }
        Query::Topics => Reply::Topics(topics(shard, vhost)),
        Query::Topic(name) => Reply::Topic(topic_details(shard, topic::resolve(shard, vhost, &name)?)),
        Query::Events { after, max } => Reply::Events(shard.events.recent(vhost, after, max as usize)),
        Query::Groups(topic) => group::list(shard, vhost, topic.as_ref())?,
        Query::Group { topic, group } => group::describe(shard, vhost, &topic, &group)?,
        Query::Presence(topic) => group::presence(shard, vhost, &topic),
        // History needs disk reads, so `topic::read_history` handles it.
        Query::History(_) => return Err(BrokerError::NotSupported { what: "a synchronous history query" }),
        Query::Connections => {
            let mut connections: Vec<_> =
                shard.outboxes.peers().map(|(id, peer)| connection_info(shard, id, peer)).collect();
            connections.sort_by_key(|connection| connection.id);
            Reply::Connections(connections)
        }
        Query::Stats => Reply::Stats(stats(shard)),
    })
}

/// Lists the topics by name. Of a large vhost, it lists the first ones and all that are declared.
fn topics(shard: &Shard, vhost: &Name) -> Vec<TopicInfo> {
    let state = shard.log.logged();
    let is_large = statistics::is_large(shard, vhost);
    let max = if is_large { TOPICS_LISTED_MAX } else { usize::MAX };
    let mut topics: Vec<_> = state.topics_by_name(vhost, Bound::Unbounded).take(max).collect();
    if is_large {
        topics.extend(state.declared_topics(vhost));
        topics.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        topics.dedup_by_key(|topic| topic.id);
    }
    statistics::count_inspected(shard, topics.len());
    topics.into_iter().map(|topic| topic_info(shard, topic)).collect()
}

fn stats(shard: &Shard) -> Stats {
    let shared = &shard.ctx.shared;
    let vhosts = shared.served_vhosts.all();
    let mut stats = Stats {
        connections: shard.outboxes.client_count() as u64,
        topics: shard.log.logged().all_topic_totals().topics,
        subscriptions: shared.subscriptions.load(Ordering::Relaxed),
        exchanges: vhosts.iter().map(|vhost| shard.topology.exchanges(vhost).len() as u64).sum(),
        ..Stats::default()
    };
    for state in shard.log.queues().filter(|state| !state.role.is_hidden() && !state.role.is_internal()) {
        stats.queues += 1;
        stats.ready += shard.queues.ready_count(state.id, &shard.log);
        stats.unacked += shard.queues.get(state.id).map_or(0, Queue::leased);
        stats.consumers += u64::from(shard.consumers.active_count(state.id));
    }
    stats
}

pub(super) fn queue_reply(shard: &Shard, id: QueueId) -> Reply {
    queue_info(shard, id).map_or(Reply::Done, Reply::Queue)
}

/// Like `queue_reply`, but with the properties in force. Sessions read their consumer timeout from them.
pub(super) fn effective_queue_reply(shard: &Shard, id: QueueId) -> Reply {
    let info = queue_info(shard, id).zip(shard.log.properties(id).cloned());
    info.map_or(Reply::Done, |(info, properties)| Reply::Queue(QueueInfo { properties, ..info }))
}

fn queue_info(shard: &Shard, id: QueueId) -> Option<QueueInfo> {
    let state = shard.log.queue(id)?;
    Some(QueueInfo {
        name: state.spec.name.clone(),
        durable: state.spec.durable,
        exclusive: state.spec.exclusive,
        auto_delete: state.spec.auto_delete,
        properties: arguments::declared_spec(shard, state).properties,
        ready: shard.queues.ready_count(id, &shard.log),
        unacked: shard.queues.get(id)?.leased(),
        bytes: state.bytes,
        consumers: shard.consumers.active_count(id),
    })
}

pub(super) fn exchange_reply(shard: &Shard, vhost: &Name, name: &Name) -> Result<Reply, BrokerError> {
    exchange::resolve(shard, vhost, name).map(exchange_info).map(Reply::Exchange)
}

fn exchange_info(spec: &ExchangeSpec) -> ExchangeInfo {
    ExchangeInfo {
        name: spec.name.clone(),
        kind: spec.kind.clone(),
        durable: spec.durable,
        auto_delete: spec.auto_delete,
        internal: spec.internal,
        alternate: spec.alternate.clone(),
    }
}

fn topic_info(shard: &Shard, topic: &TopicState) -> TopicInfo {
    let limits = &shard.ctx.shared.limits;
    TopicInfo {
        name: topic.spec.name.clone(),
        first: Offset(topic.entries.first()),
        next: Offset(topic.entries.next()),
        bytes: topic.bytes,
        subscribers: shard.topology.subscribers(&topic.vhost, &topic.spec.name),
        age_ms_max: topic.age_ms_max(limits),
        bytes_max: topic.bytes_max(limits),
        arguments: serde_json::Map::new(),
    }
}

fn topic_details(shard: &Shard, topic: &TopicState) -> TopicInfo {
    let declared = shard.ctx.shared.arguments.get(&topic.vhost, ObjectKind::Topic, &topic.spec.name);
    TopicInfo { arguments: stream_arguments(&topic.spec, declared.as_deref()), ..topic_info(shard, topic) }
}

fn connection_info(shard: &Shard, id: ConnectionId, peer: &Peer) -> ConnectionInfo {
    let consumers = &shard.consumers;
    let keys = consumers.keys(id);
    // The reader of a session's queue is listed as that session's subscriptions.
    let is_listed = |key| {
        let queue = consumers.queue_of(key).and_then(|id| shard.log.queue(id));
        consumers.is_active(key) && queue.is_none_or(|queue| queue.role != QueueRole::Session)
    };
    ConnectionInfo {
        id,
        label: peer.label.clone(),
        user: peer.user.clone(),
        vhost: peer.vhost.clone(),
        consumers: keys.iter().map(|key| u32::from(is_listed(*key))).sum(),
        unacked: keys.iter().map(|key| consumers.lease_count(*key) as u64).sum(),
    }
}
