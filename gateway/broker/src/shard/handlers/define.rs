//! Handles definition requests, and creates and deletes queues.

use framegate_storage::Lsn;

use super::{
    Shard, arguments, consume, dead_letter, exchange, expiry, group, job, memory, not_found, policy,
    problems, query, quota, removal, reply, restrictions, topic,
};
use crate::record::Record;
use crate::shard::ids::{AnswerTo, is_volatile};
use crate::shard::queue::Queue;
use crate::shared::ObjectKind;
use crate::state::GROUP_BIT;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::{BrokerError, Kind};
use crate::types::footprint;
use crate::types::ids::{ConnectionId, QueueId, Seq, TopicId};
use crate::types::internal::{RESERVED_PREFIX, is_relay_queue};
use crate::types::marks::{Mark, QueueMarks};
use crate::types::name::Name;
use crate::types::problem::Place;
use crate::types::properties::compare_specs;
use crate::types::removal::RemovalReason;
use crate::types::reply_address::CONNECTION_REPLY_PREFIX;
use crate::types::request::{Define, Reply};

pub(super) const IDS_EXHAUSTED: BrokerError =
    BrokerError::Limit { what: "durable queues, topics or groups of the shard", max: GROUP_BIT as u64 };

/// Applies a definition, and replies when it is durable.
pub(super) fn handle(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    request: Define,
) {
    let before = shard.log.last_lsn();
    let gate_if_unchanged = match request {
        // Many clients repeat their declarations before each publish, and must not wait for their earlier messages.
        Define::Queue(_) | Define::Exchange(_) | Define::Topic(_) | Define::Bind(_) => {
            reply::definition_gate(shard)
        }
        _ => reply::lookup_gate(shard),
    };
    let result = apply(shard, connection, vhost, request);
    let has_changed = shard.log.last_lsn() != before;
    // The reply need not wait for this record: it precedes every later one that could depend on the queue.
    if let Ok(Reply::Queue(queue)) = &result {
        job::keep_declared_queue(shard, vhost, &queue.name);
    }
    if !has_changed {
        return reply::send(shard, to, gate_if_unchanged, result);
    }
    shard.log.request_sync();
    reply::gated(shard, to, result);
}

/// Gives a declaration the durability of the queue or exchange that it names, if that exists.
pub(super) fn adopt_durability(shard: &Shard, vhost: &Name, request: &mut Define) {
    let topology = shard.topology.current();
    match request {
        Define::Queue(spec) => {
            if let Some(state) = topology.queue(vhost, &spec.name).and_then(|id| shard.log.queue(id)) {
                spec.durable = state.spec.durable;
            }
        }
        Define::Exchange(spec) => {
            if let Some(current) = topology.exchange(vhost, &spec.name) {
                spec.durable = current.durable;
            }
        }
        _ => {}
    }
}

fn apply(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    request: Define,
) -> Result<Reply, BrokerError> {
    match request {
        Define::Exchange(spec) => exchange::declare(shard, connection, vhost, &spec),
        Define::ExchangePassive(name) => query::exchange_reply(shard, vhost, &name),
        Define::DeleteExchange { name, if_unused } => exchange::delete(shard, vhost, &name, if_unused),
        Define::Queue(mut spec) => match spec.stream() {
            Some(stream) => topic::declare(shard, connection, vhost, stream, spec.properties.take_record()),
            None => {
                declare_queue(shard, connection, vhost, spec).map(|queue| query::queue_reply(shard, queue))
            }
        },
        Define::QueuePassive(name) => {
            let queue = resolve_queue(shard, connection, vhost, &name)?;
            shard.queues.touch(queue, &mut shard.ctx);
            Ok(query::effective_queue_reply(shard, queue))
        }
        Define::DeleteQueue { name, if_unused, if_empty } => {
            let queue = resolve_queue(shard, connection, vhost, &name)?;
            if if_unused && shard.consumers.active_count(queue) > 0 {
                return Err(BrokerError::InUse { kind: Kind::Queue, name });
            }
            expiry::catch_up(shard, queue);
            let mut messages = shard.queues.ready_count(queue, &shard.log);
            if if_empty {
                messages += count_not_ready(shard, queue);
            } else if restrictions::applies(shard, queue, Mark::RetainsExhausted) || is_relay_queue(&name) {
                messages += shard.queues.get(queue).map_or(0, Queue::withheld);
            }
            if if_empty && messages > 0 {
                return Err(BrokerError::NotEmpty { name, messages });
            }
            remove_queue(shard, queue, RemovalReason::QueueDeleted);
            Ok(Reply::Removed { messages })
        }
        Define::Purge(name) => {
            let queue = resolve_queue(shard, connection, vhost, &name)?;
            expiry::catch_up(shard, queue);
            let messages = removal::purge(shard, queue);
            shard.emit().queue_purged(vhost, &name, messages);
            Ok(Reply::Removed { messages })
        }
        Define::Bind(binding) => exchange::bind(shard, connection, vhost, binding),
        Define::Unbind(binding) => exchange::unbind(shard, connection, vhost, binding),
        Define::Topic(spec) => topic::declare(shard, connection, vhost, spec, Ok(None)),
        Define::DeleteTopic(name) => {
            topic::remove(shard, topic::resolve(shard, vhost, &name)?.id);
            Ok(Reply::Done)
        }
        Define::Group(spec) => group::declare(shard, connection, vhost, spec),
        Define::DeleteGroup { topic, group } => group::delete(shard, vhost, &topic, &group),
        Define::SeekGroup { topic, group, to } => group::seek(shard, vhost, &topic, &group, to),
        Define::GroupRetry { topic, group, change } => {
            group::change_retry(shard, vhost, &topic, &group, change)
        }
        Define::GroupFilter { topic, group, filter } => {
            group::set_filter(shard, vhost, &topic, &group, filter)
        }
        Define::ReplayGroup { topic, group, from, before } => {
            group::replay(shard, vhost, &topic, &group, from, before)
        }
        Define::RetryNow { topic, group } => group::retry_now(shard, vhost, &topic, &group),
        Define::Resend { topic, group, topic_id, offset } => {
            group::resend(shard, vhost, &topic, &group, (TopicId(topic_id), offset))
        }
    }
}

/// Counts the messages that are not ready, but prevent a deletion with `if_empty`.
///
/// Completed jobs do not. Neither do the unacknowledged plain messages of a classic queue, as in RabbitMQ.
fn count_not_ready(shard: &Shard, queue: QueueId) -> u64 {
    let jobs = job::count_jobs(shard, queue);
    let is_quorum = shard.log.properties(queue).is_some_and(QueueProperties::is_quorum);
    let leased = if is_quorum { jobs.active } else { shard.jobs.attempts.in_queue(queue).len() as u64 };
    jobs.delayed + jobs.dependent + jobs.failed + leased
}

/// Makes changed definitions visible to the tasks that route publishes.
pub(super) fn publish_topology(shard: &mut Shard) {
    if let Some(topology) = shard.topology.publish() {
        shard.ctx.shared.topology.store(topology);
    }
}

/// Looks up a queue that the connection may use.
pub(super) fn resolve_queue(
    shard: &Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
) -> Result<QueueId, BrokerError> {
    check_access(shard, connection, vhost, name, shard.topology.current().queue(vhost, name))
}

/// Checks that a lookup found a queue, and that it is not exclusive to another connection.
pub(super) fn check_access(
    shard: &Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
    id: Option<QueueId>,
) -> Result<QueueId, BrokerError> {
    let queue = id.and_then(|id| shard.queues.get(id)).ok_or_else(|| not_found(Kind::Queue, name, vhost))?;
    if queue.owner().is_some_and(|owner| owner != connection) {
        return Err(BrokerError::exclusive_queue(name));
    }
    Ok(queue.id())
}

fn declare_queue(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut spec: QueueSpec,
) -> Result<QueueId, BrokerError> {
    shard.ctx.shared.churn.count(|churn| &mut churn.queues_declared);
    if spec.name.is_empty() {
        spec.name = shard.ctx.ids.queue_name(spec.prefix)?;
    } else if let Some(id) = shard.topology.current().queue(vhost, &spec.name) {
        check_access(shard, connection, vhost, &spec.name, Some(id))?;
        redeclare_queue(shard, id, spec)?;
        return Ok(id);
    } else if spec.name.starts_with(RESERVED_PREFIX) {
        return Err(BrokerError::Reserved { kind: Kind::Queue, name: spec.name });
    }
    Name::declared(&spec.name)?;
    spec.properties.check()?;
    if let Some(target) = spec.properties.required_dead_letter_queue()
        && shard.topology.current().queue(vhost, target).is_none()
    {
        return Err(BrokerError::Invalid {
            what: "dead-letter queue",
            value: target.to_string(),
            reason: "does not exist",
        });
    }
    memory::admit_definition(shard, footprint::of_queue(&spec.properties))?;
    if spec.durable && !spec.exclusive {
        quota::admit_definition(shard, connection)?;
    }
    create_queue(shard, connection, vhost, spec)
}

fn redeclare_queue(shard: &mut Shard, id: QueueId, requested: QueueSpec) -> Result<(), BrokerError> {
    let Some(state) = shard.log.queue(id) else { return Ok(()) };
    let current = &state.spec;
    compare_specs(&arguments::declared_spec(shard, state), &requested).map_err(|mismatch| {
        BrokerError::Inequivalent {
            kind: Kind::Queue,
            name: requested.name.clone(),
            argument: mismatch.argument,
            current: mismatch.current,
            given: mismatch.requested,
        }
    })?;
    arguments::report_ineffective(shard, state, &requested);
    // Redeclaring enables at-least-once dead-lettering for a queue that was stored without it.
    if !is_volatile(id)
        && requested.properties.requests_at_least_once()
        && !current.properties.requests_at_least_once()
        && current.properties.is_quorum() == requested.properties.is_quorum()
    {
        let mut spec = Box::new(current.clone());
        spec.properties.enable_at_least_once();
        shard.log.append_synced(Record::UpdateQueue { id, spec });
    }
    shard.queues.touch(id, &mut shard.ctx);
    Ok(())
}

/// Creates a queue. The caller has checked that the name is valid and that no queue has it.
pub(super) fn create_queue(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    spec: QueueSpec,
) -> Result<QueueId, BrokerError> {
    // The queue would not count against the limits.
    if spec.name.starts_with(CONNECTION_REPLY_PREFIX) {
        return Err(BrokerError::Reserved { kind: Kind::Queue, name: spec.name });
    }
    // The queue would take the messages that are addressed to the stream.
    if topic::find(shard, vhost, &spec.name).is_some_and(|topic| !topic.is_implicit()) {
        return Err(BrokerError::Inequivalent {
            kind: Kind::Queue,
            argument: "x-queue-type".to_owned(),
            current: "stream".to_owned(),
            given: if spec.properties.is_quorum() { "quorum" } else { "classic" }.to_owned(),
            name: spec.name,
        });
    }
    policy::check_max_queues(shard, vhost, &spec.name)?;
    let max = shard.ctx.shared.limits.queues_max;
    if shard.topology.counts(vhost).queues >= max && !job::reclaim_obliterated_queue(shard, connection, vhost)
    {
        return Err(BrokerError::Limit { what: "queues per vhost", max: max as u64 });
    }
    create_uncounted_queue(shard, connection, vhost, spec)
}

/// Creates a queue regardless of the vhost's limit.
pub(super) fn create_uncounted_queue(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    spec: QueueSpec,
) -> Result<QueueId, BrokerError> {
    install_queue(shard, connection, vhost, spec).inspect(|id| {
        shard.ctx.shared.churn.count(|churn| &mut churn.queues_created);
        shard.emit().queue_created(*id);
    })
}

/// Creates a queue regardless of the vhost's limit, and emits no event.
pub(super) fn install_queue(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut spec: QueueSpec,
) -> Result<QueueId, BrokerError> {
    let declared = spec.properties.take_record()?;
    let name = spec.name.clone();
    let owner = spec.exclusive.then_some(connection);
    let is_durable = spec.durable && !spec.exclusive;
    let marks = if is_durable { std::mem::take(&mut spec.properties.marks) } else { QueueMarks::default() };
    let (id, definition_lsn) = log_definition(shard, vhost, spec)?;
    skip_orphans(shard, vhost, &name, id);
    arguments::set(shard, vhost, ObjectKind::Queue, &name, declared, is_durable);
    restrictions::store(shard, vhost, &name, marks);
    shard.topology.add_queue(vhost, name, id);
    shard.topology.set_dead_lettering(vhost, id, shard.log.properties(id).map(|declared| [declared; 2]));
    let queue = Queue::new(id, definition_lsn, &shard.log).with_declaration(
        owner,
        shard.topology.version(),
        &shard.log,
    );
    register(shard, queue);
    policy::apply_to_queue(shard, id);
    shard.queues.touch(id, &mut shard.ctx);
    Ok(id)
}

/// Makes a new queue begin after the unsettled deliveries of earlier queues of its name. Sessions reuse a consumer
/// id for the pulls from one name, so a late settlement could otherwise remove a message of the new queue.
fn skip_orphans(shard: &mut Shard, vhost: &Name, name: &Name, id: QueueId) {
    let is_in_vhost =
        |connection: ConnectionId| shard.outboxes.peer(connection).is_some_and(|peer| peer.vhost == *vhost);
    let last = shard.consumers.last_orphan(name, is_in_vhost);
    if last == 0 {
        return;
    }
    if is_volatile(id) {
        shard.log.skip_to(id, last + 1);
    } else {
        shard.log.append(Record::Delivered { queue: id, upto: Seq(last) });
    }
}

/// Allocates a queue's id and adds it to the state. Also returns the LSN of its record, or zero.
pub(super) fn log_definition(
    shard: &mut Shard,
    vhost: &Name,
    spec: QueueSpec,
) -> Result<(QueueId, Lsn), BrokerError> {
    let is_durable = spec.durable && !spec.exclusive;
    let record = |id| Record::DefineQueue { id, vhost: vhost.clone(), spec: Box::new(spec) };
    Ok(if is_durable {
        let id = shard.log.logged().next_queue().ok_or(IDS_EXHAUSTED)?;
        (id, shard.log.append_synced(record(id)))
    } else {
        let (id, first_seq) = shard.queues.allocate_volatile(&shard.log)?;
        shard.log.apply_unlogged(id, record(id));
        shard.log.skip_to(id, first_seq);
        (id, Lsn(0))
    })
}

/// Creates a durable queue that is absent from the topology. Returns `None` if no id is left.
pub(super) fn create_hidden_queue(shard: &mut Shard, vhost: &Name, name: &'static str) -> Option<QueueId> {
    let id = shard.log.logged().next_queue()?;
    let spec = Box::new(QueueSpec { name: Name::from_static(name), durable: true, ..QueueSpec::default() });
    shard.log.append_synced(Record::DefineQueue { id, vhost: vhost.clone(), spec });
    register(shard, Queue::new(id, Lsn(0), &shard.log));
    Some(id)
}

/// Deletes a queue with its messages, bindings and consumers.
pub(super) fn remove_queue(shard: &mut Shard, queue: QueueId, reason: RemovalReason) {
    expiry::catch_up(shard, queue);
    dead_letter::hand_over(shard, queue);
    discard_queue(shard, queue, reason);
}

/// Like `remove_queue`, but also discards the dead letters that are on their way out.
pub(super) fn discard_queue(shard: &mut Shard, queue: QueueId, reason: RemovalReason) {
    let Some(state) = shard.log.queue(queue) else { return };
    let vhost = state.vhost.clone();
    let name = state.spec.name.clone();
    let messages = state.count;
    if reason == RemovalReason::QueueAutoDeleted {
        problems::on_auto_deleted(shard, state);
    }
    job::remove_archived(shard, queue, reason);
    unregister(shard, queue);
    shard.log.delete_queue(queue, reason);
    arguments::remove(shard, &vhost, ObjectKind::Queue, &name);
    restrictions::store(shard, &vhost, &name, QueueMarks::default());
    policy::remove_object(shard, &vhost, ObjectKind::Queue, &name);
    shard.topology.set_dead_lettering(&vhost, queue, None);
    shard.ctx.shared.problems.remove_object(&vhost, Place::Queue, &name);
    let removed = shard.topology.remove_queue(&vhost, &name);
    shard.emit().bindings_deleted(&vhost, &removed.bindings);
    shard.ctx.shared.churn.count(|churn| &mut churn.queues_deleted);
    shard.emit().queue_deleted(&vhost, &name, messages);
    exchange::remove_unused(shard, &vhost, removed);
}

/// Adds a queue to every component that keeps per-queue state.
pub(super) fn register(shard: &mut Shard, queue: Queue) {
    shard.bodies.add_queue(queue.id());
    shard.consumers.add_queue(queue.id(), &shard.log);
    shard.queues.insert(queue, &shard.log);
}

/// Registers a consumer group, which delivers nothing until `definition_lsn` is durable.
pub(super) fn register_group(shard: &mut Shard, id: QueueId, definition_lsn: Lsn) {
    register(shard, Queue::new(id, definition_lsn, &shard.log));
}

/// Removes a queue or group from every component, so that its id can be reused.
pub(super) fn unregister(shard: &mut Shard, id: QueueId) {
    consume::cancel_all(shard, id);
    shard.bodies.remove_queue(id);
    shard.ctx.timers.cancel_queue(id);
    shard.work.cancel(id, &mut shard.consumers);
    job::on_queue_deleted(shard, id);
    shard.consumers.remove_queue(id);
    shard.pacing.remove_queue(id);
    shard.traces.discard_below(id, u64::MAX, RemovalReason::QueueDeleted.as_str(), &shard.ctx);
    shard.queues.remove(id);
}
