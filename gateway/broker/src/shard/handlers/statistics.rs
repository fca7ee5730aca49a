//! Collects statistics for monitoring. The caller filters and sorts them, off the shard's thread.
//!
//! These replies have no gate, because metrics, health checks and problem reports must answer while the disk is
//! stalled. Other callers follow them with `Admin::wait_until_durable`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::Ordering;

use super::{Shard, dry_run, group, not_found, query, session};
use crate::limits::{TOPIC_SLICE_MAX, TOPICS_LISTED_MAX};
use crate::shard::command::{MonitorRequest, TopicSlice};
use crate::shard::queue::Queue;
use crate::state::{GroupState, QueueState, TopicState};
use crate::types::dead_letter_store::DeadLetterStore;
use crate::types::error::Kind;
use crate::types::ids::{Offset, Seq};
use crate::types::name::Name;
use crate::types::statistics::{GroupStats, QueueStats, Statistics, TopicStats, TopicSummary};

/// With a `topics_max` up to this, no vhost is large.
const TOPICS_ALWAYS_LISTED_MAX: usize = 100_000;

pub(super) fn handle(shard: &Shard, request: MonitorRequest) {
    // A failed send means that the caller has stopped waiting.
    match request {
        MonitorRequest::Statistics { vhosts, reply } => {
            let _ = reply.send(Ok(statistics(shard, &vhosts)));
        }
        MonitorRequest::Topics { vhost, slice, reply } => {
            let _ = reply.send(Ok(topic_slice(shard, &vhost, slice)));
        }
        MonitorRequest::TopicNames { vhost, after, max, reply } => {
            let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let topics = shard.log.logged().topics_by_name(&vhost, from).take(max);
            let names: Vec<_> = topics.map(|topic| topic.spec.name.clone()).collect();
            count_inspected(shard, names.len());
            let _ = reply.send(Ok(names));
        }
        MonitorRequest::Queue { vhost, name, reply } => {
            let state = shard.topology.current().queue(&vhost, &name).and_then(|id| shard.log.queue(id));
            let stats = state.and_then(|state| queue_stats(shard, state));
            let _ = reply.send(stats.ok_or_else(|| not_found(Kind::Queue, &name, &vhost)));
        }
        MonitorRequest::HasMessages { vhost, reply } => {
            let is_queued = shard.log.queues().any(|queue| queue.vhost == vhost && queue.count > 0);
            let _ = reply.send(Ok(is_queued || shard.log.logged().topic_totals(&vhost).events > 0));
        }
        MonitorRequest::Consumers { vhosts, reply } => {
            let is_selected = |id| shard.log.source_name(id).is_some_and(|(vhost, _)| vhosts.contains(vhost));
            let peer = |id| shard.outboxes.peer(id);
            let _ = reply.send(Ok(shard.consumers.describe(is_selected, peer, &shard.log, &shard.ctx)));
        }
        MonitorRequest::Sessions { vhost, user, search, range, reply } => {
            let _ = reply.send(Ok(session::status::list(shard, &vhost, user.as_deref(), &search, range)));
        }
        MonitorRequest::DryRun { vhost, publish, reply } => {
            let dry_run = match publish {
                Ok(routed) => dry_run::of_publish(shard, &vhost, &routed),
                Err(missing) => dry_run::of_names(shard, &vhost, missing),
            };
            let _ = reply.send(Ok(dry_run));
        }
        MonitorRequest::Query { vhost, query, reply } => {
            let _ = reply.send(query::handle(shard, &vhost, query));
        }
        MonitorRequest::SessionTotals(reply) => drop(reply.send(Ok(session::status::totals(shard)))),
        MonitorRequest::StoredVhosts(reply) => drop(reply.send(Ok(shard.log.logged().stored_vhosts()))),
        MonitorRequest::StoredItems(reply) => drop(reply.send(Ok(stored_items(shard)))),
    }
}

fn statistics(shard: &Shard, vhosts: &BTreeSet<Name>) -> (Statistics, Vec<Name>) {
    let state = shard.log.logged();
    let queues = shard.log.queues().filter(|queue| vhosts.contains(&queue.vhost) && !queue.role.is_hidden());
    let groups = state.groups().filter(|group| vhosts.contains(&group.vhost));
    let mut statistics = Statistics {
        queues: queues.filter_map(|queue| queue_stats(shard, queue)).collect(),
        groups: groups.filter_map(|group| group_stats(shard, group)).collect(),
        ..Statistics::default()
    };
    let mut remaining = Vec::new();
    for vhost in state.topic_vhosts().filter(|vhost| vhosts.contains(*vhost)) {
        let totals = state.topic_totals(vhost);
        let is_large = is_large(shard, vhost);
        if is_large {
            statistics.topics.extend(prominent_topics(shard, vhost).map(|topic| topic_stats(shard, topic)));
        } else if statistics.topics.len() as u64 + totals.topics <= TOPIC_SLICE_MAX as u64 {
            statistics.topics.extend(topic_slice(shard, vhost, TopicSlice::Skip(0, TOPIC_SLICE_MAX)));
        } else {
            remaining.push(vhost.clone());
        }
        statistics.topic_summaries.push(TopicSummary {
            vhost: vhost.clone(),
            topics: totals.topics,
            events: totals.events,
            published: totals.appended,
            is_large,
            is_unrestricted: true,
        });
    }
    (statistics, remaining)
}

/// Returns whether a vhost has too many topics to report each.
pub(super) fn is_large(shard: &Shard, vhost: &Name) -> bool {
    shard.ctx.shared.limits.topics_max > TOPICS_ALWAYS_LISTED_MAX
        && shard.log.logged().topic_totals(vhost).topics > TOPICS_LISTED_MAX as u64
}

/// Selects the topics that an operator has declared, and then those with groups. The selection is stable, so it
/// does not create ever new metric series.
fn prominent_topics<'a>(shard: &'a Shard, vhost: &'a Name) -> impl Iterator<Item = &'a TopicState> {
    let state = shard.log.logged();
    let mut seen = BTreeSet::new();
    let with_groups = state
        .groups()
        .filter(move |group| group.vhost == *vhost)
        .filter_map(|group| state.topic(group.topic));
    state
        .declared_topics(vhost)
        .chain(with_groups)
        .filter(move |topic| seen.insert(topic.id))
        .take(TOPIC_SLICE_MAX)
}

fn topic_slice(shard: &Shard, vhost: &Name, slice: TopicSlice) -> Vec<TopicStats> {
    let state = shard.log.logged();
    let range = |from: Bound<&str>, max: usize| -> Vec<_> {
        state.topics_by_name(vhost, from).take(max).map(|topic| topic_stats(shard, topic)).collect()
    };
    match slice {
        TopicSlice::After(name, max) => range(Bound::Excluded(&name), max),
        TopicSlice::Skip(count, max) => state
            .topic_at(vhost, count)
            .map_or_else(Vec::new, |first| range(Bound::Included(&first.spec.name), max)),
        TopicSlice::Named(names) => {
            let topics =
                names.iter().filter_map(|name| state.topic(shard.topology.current().topic(vhost, name)?));
            topics.map(|topic| topic_stats(shard, topic)).collect()
        }
    }
}

pub(super) fn count_inspected(shard: &Shard, topics: usize) {
    shard.ctx.shared.meter.topics_inspected.fetch_add(topics as u64, Ordering::Relaxed);
}

fn queue_stats(shard: &Shard, state: &QueueState) -> Option<QueueStats> {
    let queue = shard.queues.get(state.id)?;
    let ready = state.count.saturating_sub(queue.unavailable());
    let unacked = queue.leased();
    let oldest_ms = if ready + unacked > 0 { oldest_due_ms(state, queue) } else { None };
    Some(QueueStats {
        id: state.id.0,
        vhost: state.vhost.clone(),
        name: state.spec.name.clone(),
        is_job_queue: state.spec.properties.is_job_queue,
        owner: queue.owner(),
        ready,
        unacked,
        delayed: queue.withheld(),
        parked: queue.parked_count(),
        bytes: state.bytes,
        payload_bytes: state.payload_bytes(),
        unacked_payload_bytes: unacked_payload_bytes(shard, state, unacked),
        consumers: shard.consumers.active_count(state.id),
        oldest_age_ms: oldest_ms.map(|time_ms| age_ms(shard, time_ms)),
        idle_ms: queue.activity.idle_ms(&shard.ctx),
        traffic: queue.activity.traffic(),
    })
}

/// Sums up the leased messages on demand, so that deliveries and acknowledgements need no counter.
fn unacked_payload_bytes(shard: &Shard, state: &QueueState, unacked: u64) -> u64 {
    match unacked {
        0 => 0,
        // A consumer without a prefetch limit can hold the whole of a long queue.
        all if all == state.count => state.payload_bytes(),
        _ => shard.consumers.leased_in(state.id).map(|seq| state.payload_bytes_of(seq)).sum(),
    }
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
    count_inspected(shard, 1);
    let first = topic.entries.first();
    let next = topic.entries.next();
    let limits = &shard.ctx.shared.limits;
    TopicStats {
        id: topic.id.0,
        vhost: topic.vhost.clone(),
        name: topic.spec.name.clone(),
        first: Offset(first),
        next: Offset(next),
        events: topic.count,
        bytes: topic.bytes,
        subscribers: shard.topology.subscribers(&topic.vhost, &topic.spec.name),
        oldest_age_ms: event_age_ms(shard, topic, first),
        idle_ms: topic.newest().map(|(_, entry)| age_ms(shard, entry.time_ms)),
        published: topic.appended(),
        deleted: topic.deleted,
        age_ms_max: topic.age_ms_max(limits),
        bytes_max: topic.bytes_max(limits),
    }
}

fn group_stats(shard: &Shard, group: &GroupState) -> Option<GroupStats> {
    // Dead letters are no lag. They count for the group that gave up on them.
    if DeadLetterStore::is_dead_topic(&group.spec.topic) {
        return None;
    }
    let queue = shard.queues.get(group.id)?;
    let topic = shard.log.logged().topic(group.topic)?;
    Some(GroupStats {
        vhost: group.vhost.clone(),
        topic: group::source_of(shard, group),
        name: group.spec.name.clone(),
        lag: shard.log.message_count(group.id),
        unacked: queue.leased(),
        consumers: shard.consumers.active_count(group.id),
        oldest_age_ms: event_age_ms(shard, topic, group.floor()),
        dead_letters: group::describe_dead_letters(shard, group).map_or(0, |stored| stored.count),
        is_beyond_retention: topic.is_beyond_defaults(
            group.floor(),
            &shard.ctx.shared.limits,
            shard.ctx.now.wall_ms,
        ),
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
    let events = state.topic_vhosts().map(|vhost| (vhost, state.topic_totals(vhost).events));
    let schedules = state.schedules.iter().map(|((vhost, _), _)| (vhost, 1));
    let retained = state.kv.retained_counts().iter().map(|(vhost, count)| (vhost, *count));
    let mut items = BTreeMap::new();
    for (vhost, count) in messages.chain(events).chain(schedules).chain(retained) {
        *items.entry(vhost.clone()).or_default() += count;
    }
    items
}
