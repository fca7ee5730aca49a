//! Collects statistics for monitoring. The caller filters and sorts them, off the shard's thread.

use std::collections::BTreeMap;

use super::{Shard, not_found};
use crate::shard::command::MonitorRequest;
use crate::shard::queue::{Queue, is_hidden};
use crate::state::{GroupState, QueueState, TopicState};
use crate::types::error::Kind;
use crate::types::ids::{Offset, Seq};
use crate::types::name::Name;
use crate::types::statistics::{GroupStats, QueueStats, Statistics, TopicStats};

pub(super) fn handle(shard: &Shard, request: MonitorRequest) {
    // A failed send means that the caller has stopped waiting.
    match request {
        MonitorRequest::Statistics { vhosts, reply } => {
            let state = shard.log.logged();
            let queues =
                shard.log.queues().filter(|queue| vhosts.contains(&queue.vhost) && !is_hidden(queue));
            let topics = state.topics().filter(|topic| vhosts.contains(&topic.vhost));
            let groups = state.groups().filter(|group| vhosts.contains(&group.vhost));
            let _ = reply.send(Ok(Statistics {
                queues: queues.filter_map(|queue| queue_stats(shard, queue)).collect(),
                topics: topics.map(|topic| topic_stats(shard, topic)).collect(),
                groups: groups.filter_map(|group| group_stats(shard, group)).collect(),
            }));
        }
        MonitorRequest::Queue { vhost, name, reply } => {
            let state = shard.topology.current().queue(&vhost, &name).and_then(|id| shard.log.queue(id));
            let stats = state.and_then(|state| queue_stats(shard, state));
            let _ = reply.send(stats.ok_or_else(|| not_found(Kind::Queue, &name, &vhost)));
        }
        MonitorRequest::Consumers { vhosts, reply } => {
            let is_selected = |id| shard.log.source_name(id).is_some_and(|(vhost, _)| vhosts.contains(vhost));
            let peer = |id| shard.outboxes.peer(id);
            let _ = reply.send(Ok(shard.consumers.describe(is_selected, peer, &shard.log, &shard.ctx)));
        }
        MonitorRequest::StoredItems(reply) => drop(reply.send(Ok(stored_items(shard)))),
    }
}

fn queue_stats(shard: &Shard, state: &QueueState) -> Option<QueueStats> {
    let queue = shard.queues.get(state.id)?;
    let (ready, unacked) = (state.count.saturating_sub(queue.unavailable()), queue.leased());
    let oldest_ms = if ready + unacked > 0 { oldest_due_ms(state, queue) } else { None };
    Some(QueueStats {
        vhost: state.vhost.clone(),
        name: state.spec.name.clone(),
        is_job_queue: state.spec.properties.is_job_queue(),
        owner: queue.owner(),
        ready,
        unacked,
        delayed: queue.withheld(),
        bytes: state.bytes,
        consumers: shard.consumers.active_count(state.id),
        oldest_age_ms: oldest_ms.map(|time_ms| age_ms(shard, time_ms)),
        idle_ms: queue.activity.idle_ms(&shard.ctx),
        traffic: queue.activity.traffic(),
    })
}

/// Returns the time since which the oldest message has been due, without scanning the queue.
fn oldest_due_ms(state: &QueueState, queue: &Queue) -> Option<u64> {
    let due_ms = |seq| Some(state.slots.get(seq)?.time_ms.max(state.times(Seq(seq)).deliver_at_ms));
    let first = state.slots.at_or_after(0).and_then(|(seq, _)| due_ms(seq));
    // A delayed message at the head would hide the backlog behind it.
    let next =
        if queue.withheld() > 0 { queue.ready().upcoming(state).next().and_then(due_ms) } else { None };
    first.into_iter().chain(next).min()
}

fn topic_stats(shard: &Shard, topic: &TopicState) -> TopicStats {
    let (first, next) = (topic.entries.first(), topic.entries.next());
    TopicStats {
        vhost: topic.vhost.clone(),
        name: topic.spec.name.clone(),
        first: Offset(first),
        next: Offset(next),
        bytes: topic.bytes,
        subscribers: shard.topology.subscribers(&topic.vhost, &topic.spec.name),
        oldest_age_ms: event_age_ms(shard, topic, first),
        idle_ms: event_age_ms(shard, topic, next.saturating_sub(1)),
        published: topic.appended(),
    }
}

fn group_stats(shard: &Shard, group: &GroupState) -> Option<GroupStats> {
    let (queue, topic) = (shard.queues.get(group.id)?, shard.log.logged().topic(group.topic)?);
    Some(GroupStats {
        vhost: group.vhost.clone(),
        topic: group.spec.topic.clone(),
        name: group.spec.name.clone(),
        lag: shard.log.message_count(group.id),
        unacked: queue.leased(),
        consumers: shard.consumers.active_count(group.id),
        oldest_age_ms: event_age_ms(shard, topic, group.floor()),
        idle_ms: queue.activity.idle_ms(&shard.ctx),
        traffic: queue.activity.traffic(),
    })
}

/// Returns the age of the first retained event at or after `offset`.
fn event_age_ms(shard: &Shard, topic: &TopicState, offset: u64) -> Option<u64> {
    topic.entries.at_or_after(offset).map(|(_, entry)| age_ms(shard, entry.time_ms))
}

fn age_ms(shard: &Shard, time_ms: u64) -> u64 {
    shard.ctx.now.wall_ms.saturating_sub(time_ms)
}

/// Counts the messages, events and schedules of each vhost.
fn stored_items(shard: &Shard) -> BTreeMap<Name, u64> {
    let state = shard.log.logged();
    let messages = state.queues().map(|queue| (&queue.vhost, queue.count));
    let events = state.topics().map(|topic| (&topic.vhost, topic.count));
    let schedules = state.schedules.iter().map(|((vhost, _), _)| (vhost, 1));
    let mut items = BTreeMap::new();
    for (vhost, count) in messages.chain(events).chain(schedules) {
        *items.entry(vhost.clone()).or_default() += count;
    }
    items
}
