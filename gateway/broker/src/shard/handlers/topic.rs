//! Declares and deletes topics, starts subscriptions and reads retained events.

use std::sync::atomic::Ordering;

use super::{
    Shard, arguments, define, exchange, external, group, not_found, policy, query, quota, reply, session,
    topic_limit,
};
use crate::destination::AuthorizedSubscribe;
use crate::feed::SubscriptionParts;
use crate::limits::WORK_BATCH_MAX;
use crate::record::Record;
use crate::shard::bodies::DeferredRead;
use crate::shard::command::{PageRequest, ReplyTo};
use crate::shard::ids::AnswerTo;
use crate::shard::log::ShardLog;
use crate::shard::topic::{Kept, PageSelection, PendingSubscription, Scan};
use crate::shared::ObjectKind;
use crate::state::{GroupState, TopicState};
use crate::types::definition::TopicSpec;
use crate::types::error::{BrokerError, Kind};
use crate::types::group::HistoryQuery;
use crate::types::ids::{ConnectionId, TopicId};
use crate::types::name::Name;
use crate::types::presence_key;
use crate::types::problem::Place;
use crate::types::request::{Query, Reply};

pub(super) fn find<'a>(shard: &'a Shard, vhost: &Name, name: &Name) -> Option<&'a TopicState> {
    shard.log.logged().topic(shard.topology.current().topic(vhost, name)?)
}

pub(super) fn resolve<'a>(
    shard: &'a Shard,
    vhost: &Name,
    name: &Name,
) -> Result<&'a TopicState, BrokerError> {
    find(shard, vhost, name).ok_or_else(|| not_found(Kind::Topic, name, vhost))
}

/// Looks up a topic, or creates it implicitly with the default retention.
pub(super) fn find_or_create(shard: &mut Shard, vhost: &Name, name: &Name) -> Result<TopicId, BrokerError> {
    match shard.topology.current().topic(vhost, name) {
        Some(id) => {
            // The caller may create another topic before it appends to this one.
            if let Some(topic) = shard.log.logged().topic(id).filter(|topic| topic.is_blank()) {
                shard.topics.retention().forbid_eviction(topic);
            }
            Ok(id)
        }
        None => create(shard, vhost, TopicSpec { name: name.clone(), age_ms_max: None, bytes_max: None }),
    }
}

/// Like [`find_or_create`], but may exceed the limits on topics by their reserve for dead letters.
pub(super) fn find_or_create_for_dead_letter(
    shard: &mut Shard,
    vhost: &Name,
    spec: TopicSpec,
) -> Result<TopicId, BrokerError> {
    if find(shard, vhost, &spec.name).is_some() {
        return find_or_create(shard, vhost, &spec.name);
    }
    match create(shard, vhost, spec.clone()) {
        Err(BrokerError::Limit { .. }) if topic_limit::has_dead_letter_reserve(shard, vhost) => {
            insert(shard, vhost, spec)
        }
        result => result,
    }
}

fn create(shard: &mut Shard, vhost: &Name, spec: TopicSpec) -> Result<TopicId, BrokerError> {
    Name::topic(&spec.name)?;
    if presence_key::is_reserved(&spec.name) {
        return Err(BrokerError::Reserved { kind: Kind::Topic, name: spec.name });
    }
    topic_limit::make_room(shard, vhost)?;
    insert(shard, vhost, spec)
}

fn insert(shard: &mut Shard, vhost: &Name, spec: TopicSpec) -> Result<TopicId, BrokerError> {
    let id = shard.log.logged().next_topic().ok_or(define::IDS_EXHAUSTED)?;
    shard.topology.add_topic(vhost, spec.name.clone(), id);
    shard.log.append_synced(Record::DefineTopic { id, vhost: vhost.clone(), spec });
    policy::apply_to_topic(shard, id);
    Ok(id)
}

/// Declares a topic explicitly, so that it is never deleted for being idle.
///
/// `record` holds the queue arguments of a stream, or the reason why a new one cannot have them.
pub(super) fn declare(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut spec: TopicSpec,
    record: Result<Option<String>, BrokerError>,
) -> Result<Reply, BrokerError> {
    let name = spec.name.clone();
    if spec.is_stream() && find(shard, vhost, &name).is_none_or(TopicState::is_implicit) {
        check_no_queue(shard, vhost, &name)?;
    }
    if let Some(current) = find(shard, vhost, &name) {
        check_equivalent(&current.spec, &spec)?;
        if !current.declared {
            spec.age_ms_max = current.spec.age_ms_max.or(spec.age_ms_max);
            spec.bytes_max = current.spec.bytes_max.or(spec.bytes_max);
            shard.log.append_synced(Record::DeclareTopic { id: current.id, spec });
            arguments::set(shard, vhost, ObjectKind::Topic, &name, record.unwrap_or_default(), true);
        }
    } else {
        let record = record?;
        quota::admit_definition(shard, connection)?;
        let id = create(shard, vhost, spec.clone())?;
        shard.log.append_synced(Record::DeclareTopic { id, spec });
        arguments::set(shard, vhost, ObjectKind::Topic, &name, record, true);
    }
    policy::apply_to_topic(shard, resolve(shard, vhost, &name)?.id);
    query::handle(shard, vhost, Query::Topic(name))
}

/// Fails if a queue has the name of a new stream, because it would take the stream's messages.
fn check_no_queue(shard: &Shard, vhost: &Name, name: &Name) -> Result<(), BrokerError> {
    let queue = shard.topology.current().queue(vhost, name).and_then(|id| shard.log.queue(id));
    let Some(queue) = queue else { return Ok(()) };
    Err(BrokerError::Inequivalent {
        kind: Kind::Queue,
        name: name.clone(),
        argument: "x-queue-type".to_owned(),
        current: if queue.spec.properties.is_quorum() { "quorum" } else { "classic" }.to_owned(),
        given: "stream".to_owned(),
    })
}

fn check_equivalent(current: &TopicSpec, requested: &TopicSpec) -> Result<(), BrokerError> {
    let describe = |limit: Option<u64>| match limit {
        None => "default".to_owned(),
        Some(TopicSpec::UNLIMITED) => "none".to_owned(),
        Some(limit) => limit.to_string(),
    };
    for (argument, old, new) in [
        ("age_ms_max", current.age_ms_max, requested.age_ms_max),
        ("bytes_max", current.bytes_max, requested.bytes_max),
    ] {
        if old != new && new.is_some_and(|limit| limit != TopicSpec::UNLIMITED) {
            return Err(BrokerError::Inequivalent {
                kind: Kind::Topic,
                name: requested.name.clone(),
                argument: argument.to_owned(),
                current: describe(old),
                given: describe(new),
            });
        }
    }
    Ok(())
}

/// Deletes a topic with its events, bindings and consumer groups.
pub(super) fn remove(shard: &mut Shard, id: TopicId) {
    let Some(topic) = shard.log.logged().topic(id) else { return };
    let vhost = topic.vhost.clone();
    let name = topic.spec.name.clone();
    shard.topics.on_topic_deleted(topic, &shard.log);
    group::on_topic_deleted(shard, id);
    shard.log.delete_topic(id);
    arguments::remove(shard, &vhost, ObjectKind::Topic, &name);
    policy::remove_object(shard, &vhost, ObjectKind::Topic, &name);
    shard.ctx.shared.problems.remove_object(&vhost, Place::Topic, &name);
    let removed = shard.topology.remove_topic(&vhost, &name);
    shard.emit().bindings_deleted(&vhost, &removed.bindings);
    exchange::remove_unused(shard, &vhost, removed);
}

pub(super) fn apply_retention(shard: &mut Shard) {
    // Wildcards do not count, because one subscriber to `orders.*` would keep the topic of every past order.
    let in_use = |topic: &TopicState| {
        shard.groups.has_topic(topic.id)
            || shard.topology.is_bound(&topic.vhost, &topic.spec.name)
            || shard.topology.is_subscribed_by_name(&topic.vhost, &topic.spec.name)
    };
    let shared = std::sync::Arc::clone(&shard.ctx.shared);
    let kept = |log: &ShardLog, topic: &TopicState| Kept {
        owed_from: shard.groups.owed_from(topic.id, log.logged()),
        awaited_from: external::awaited_group(&shared, &shard.groups, log, topic)
            .map_or(u64::MAX, GroupState::floor),
    };
    let plan = shard.topics.plan_retention(&mut shard.log, in_use, kept, &mut shard.ctx);
    // Deletions come first, because an idle topic may be about to receive dead letters.
    for topic in plan.delete {
        remove(shard, topic);
    }
    let mut budget = WORK_BATCH_MAX;
    for (topic, first) in plan.truncate {
        let first = group::dead_letter_expired(shard, topic, first, &mut budget);
        let oldest = shard.log.logged().topic(topic).and_then(|topic| topic.entries.at_or_after(0));
        if oldest.is_some_and(|(offset, _)| offset < first.0) {
            shard.log.truncate_topic(topic, first);
        } else {
            // The next sweep tries again.
            shard.log.changed_topics.push(topic);
        }
        group::on_retention(shard, topic);
    }
}

pub(super) fn subscribe(
    shard: &mut Shard,
    vhost: Name,
    request: AuthorizedSubscribe,
    reply: ReplyTo<SubscriptionParts>,
) {
    // An event that was confirmed earlier in this pass precedes the subscription.
    shard.topics.release(&shard.log, &shard.topology, &shard.ctx.shared);
    match create_named_topics(shard, &vhost, &request) {
        Ok(()) => {
            let pending = shard.topics.prepare(vhost, request, &shard.log, &shard.ctx);
            advance_subscription(shard, pending, reply);
        }
        Err(error) => drop(reply.send(Err(error))),
    }
}

fn check_serving(shard: &Shard, vhost: &Name) -> Result<(), BrokerError> {
    if shard.log.has_failed() {
        return Err(BrokerError::StorageFailed);
    }
    shard.ctx.shared.served_vhosts.check(vhost)
}

fn create_named_topics(
    shard: &mut Shard,
    vhost: &Name,
    request: &AuthorizedSubscribe,
) -> Result<(), BrokerError> {
    check_serving(shard, vhost)?;
    for name in request.topics() {
        topic_limit::create_for_subscriber(shard, vhost, name, request)?;
    }
    Ok(())
}

/// Continues the search for a subscription's start, and starts it if that completes the search.
fn advance_subscription(
    shard: &mut Shard,
    mut pending: Box<PendingSubscription>,
    reply: ReplyTo<SubscriptionParts>,
) {
    if let Err(error) = check_serving(shard, &pending.vhost) {
        return drop(reply.send(Err(error)));
    }
    if !pending.search.advance(&shard.log) {
        return shard.topics.push_scan(Scan::Start(pending, reply));
    }
    let parts = shard.topics.subscribe(*pending, &mut shard.topology, &shard.log, &shard.ctx);
    // The caller may publish to its subscription as soon as it has the reply.
    define::publish_topology(shard);
    if let Err(Ok(parts)) = reply.send(Ok(parts)) {
        // The caller is gone, so no `Subscription` will exist to unsubscribe when it is dropped.
        shard.ctx.shared.subscriptions.fetch_sub(1, Ordering::Relaxed);
        shard.topics.unsubscribe(parts.watch.id(), &mut shard.topology);
    }
}

pub(super) fn read_page(shard: &mut Shard, request: PageRequest) {
    let selection = match &request.query.retained {
        Some(retained) => session::retained_page::select(shard, &request.query, retained),
        None => shard.topics.page(&request.query, &shard.topology, &shard.log),
    };
    match selection {
        PageSelection::Ready(read) => shard.bodies.readers().page(request, read),
        PageSelection::NeedsScan(scan) => shard.topics.push_scan(Scan::Page(scan, request)),
        PageSelection::InOpenBlock => match shard.deferred_reads.check_capacity() {
            Ok(()) => shard.deferred_reads.push(DeferredRead::Page(request)),
            Err(error) => drop(request.reply.send(Err(error))),
        },
    }
}

/// Runs one slice of the next scan over many topics, unless its subscriber is gone.
pub(super) fn continue_scan(shard: &mut Shard) {
    match shard.topics.pop_scan() {
        Some(Scan::Start(pending, reply)) if !reply.is_closed() => {
            advance_subscription(shard, pending, reply);
        }
        Some(Scan::Page(mut scan, request)) if !request.reply.is_closed() => {
            if scan.advance(&request.query, &shard.log) {
                scan.finish(&request.query);
                read_page(shard, request);
            } else {
                shard.topics.push_scan(Scan::Page(scan, request));
            }
        }
        _ => {}
    }
}

pub(super) fn read_history(shard: &mut Shard, to: AnswerTo, vhost: &Name, query: HistoryQuery) {
    if let Err(error) = start_history(shard, to, vhost, query) {
        reply::gated(shard, to, Err(error));
    }
}

fn start_history(
    shard: &mut Shard,
    to: AnswerTo,
    vhost: &Name,
    query: HistoryQuery,
) -> Result<(), BrokerError> {
    // An event may have been confirmed earlier in this pass, and its publisher expects to find it.
    shard.topics.release(&shard.log, &shard.topology, &shard.ctx.shared);
    let topic = resolve(shard, vhost, &query.topic)?;
    if let Some(mut read) = shard.topics.replay(&shard.log).history(topic, &query) {
        read.events.retain(|event| !group::was_resent(shard, topic, event.origin.seq));
        return shard.bodies.readers().history(to, read);
    }
    shard.deferred_reads.check_capacity()?;
    shard.deferred_reads.push(DeferredRead::History { to, vhost: vhost.clone(), query });
    Ok(())
}
