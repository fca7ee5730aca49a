//! Finds, creates and cleans up job queues and the archive queue.
//!
//! The *archive* is a hidden queue in each vhost that stores finished jobs and jobs that wait for others.
//!
//! An obliterated queue is kept, because other protocols may use it. At `limits.queues_max`, a user who may
//! configure it reclaims it, which is logged. A later message or declaration prevents that. So do consumers,
//! bindings, settings, and the schedules and routes of its shard.

use std::collections::BTreeMap;

use super::response::respond;
use crate::access::Action;
use crate::record::{Record, SeqSet};
use crate::shard::handlers::{Shard, define, lifecycle, quota};
use crate::shard::ids::IdSet;
use crate::shard::queue::{DELAYED_QUEUE, JOB_ARCHIVE_QUEUE};
use crate::state::{QueueState, VOLATILE_BIT};
use crate::types::definition::QueueSpec;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::job::{JobPhase, JobQueuePolicy};
use crate::types::name::Name;
use crate::types::properties::QueueProperties;
use crate::types::removal::RemovalReason;

pub(super) fn find_queue(shard: &Shard, vhost: &Name, name: &Name) -> Option<QueueId> {
    shard.topology.current().queue(vhost, name)
}

/// Returns a queue that the connection may use for jobs, creating it if necessary.
pub(crate) fn ensure_queue(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
) -> Result<QueueId, BrokerError> {
    find_or_create(shard, connection, vhost, name).inspect(|id| enable_job_order(shard, *id))
}

/// Like `ensure_queue`, but an existing queue keeps its delivery order.
pub(super) fn find_or_create(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
) -> Result<QueueId, BrokerError> {
    match find_queue(shard, vhost, name) {
        Some(id) if id.0 & VOLATILE_BIT != 0 => {
            Err(BrokerError::NotSupported { what: "a job in a queue that is not durable" })
        }
        Some(id) => define::check_access(shard, connection, vhost, name, Some(id)),
        None if *name == JOB_ARCHIVE_QUEUE || *name == DELAYED_QUEUE => {
            Err(BrokerError::Reserved { kind: Kind::Queue, name: name.clone() })
        }
        None => {
            quota::admit_definition(shard, connection)?;
            define::create_queue(shard, connection, vhost, default_spec(name))
        }
    }
}

/// Makes a queue that another protocol declared honour priorities, groups and due times.
pub(super) fn enable_job_order(shard: &mut Shard, id: QueueId) {
    let Some(state) = shard.log.queue(id).filter(|state| !state.spec.properties.is_job_queue) else {
        return;
    };
    let mut spec = Box::new(state.spec.clone());
    spec.properties.is_job_queue = true;
    shard.log.append_synced(Record::UpdateQueue { id, spec });
    if let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) {
        queue.reorder(state);
    }
    shard.queues.mark_dirty(id);
}

/// Returns the definition of a new job queue. It is durable, orders by priority, and delivers a message only
/// once that is durable.
fn default_spec(name: &Name) -> QueueSpec {
    let properties =
        QueueProperties { deliver_durable: true, is_job_queue: true, ..QueueProperties::default() };
    QueueSpec { name: name.clone(), durable: true, properties, ..QueueSpec::default() }
}

/// Returns the vhost's archive queue, creating it if necessary. Fails if queue ids are exhausted.
pub(super) fn ensure_archive(shard: &mut Shard, vhost: &Name) -> Result<QueueId, BrokerError> {
    if let Some(id) = shard.jobs.archive.queue(vhost) {
        return Ok(id);
    }
    let is_archive = |queue: &&QueueState| queue.spec.name == JOB_ARCHIVE_QUEUE && queue.vhost == *vhost;
    let stored = shard.log.logged().queues().find(is_archive).map(|queue| queue.id);
    let id = stored
        .or_else(|| define::create_hidden_queue(shard, vhost, JOB_ARCHIVE_QUEUE))
        .ok_or(BrokerError::Limit { what: "queues", max: 0 })?;
    shard.jobs.archive.register(vhost.clone(), id);
    Ok(id)
}

/// Removes the archived jobs of a queue that is about to be deleted.
pub(crate) fn remove_archived(shard: &mut Shard, queue: QueueId, reason: RemovalReason) {
    if !shard.log.logged().jobs.has_queue(queue) {
        return;
    }
    let mut by_archive: BTreeMap<QueueId, Vec<Seq>> = BTreeMap::new();
    for (archive, seq) in shard.log.logged().jobs.archived_locations(queue) {
        by_archive.entry(archive).or_default().push(seq);
    }
    for (archive, seqs) in by_archive {
        lifecycle::remove(shard, archive, &SeqSet::from_unsorted(seqs), reason);
    }
}

/// Drops the job state of a deleted queue. Its bulk operations reply with their progress so far.
pub(crate) fn on_queue_deleted(shard: &mut Shard, queue: QueueId) {
    for operation in shard.work.take_bulk(queue) {
        let (to, reply) = operation.finish(0);
        respond(shard, to, reply);
    }
    shard.jobs.remove_queue(queue);
}

/// Ends the obliterated state of a queue that a client has declared, so that it is not reclaimed.
pub(crate) fn keep_declared_queue(shard: &mut Shard, vhost: &Name, name: &Name) {
    if let Some(id) = find_queue(shard, vhost, name)
        && shard.log.logged().jobs.obliterated().contains(&id)
        && let Some(state) = shard.log.queue(id)
    {
        let spec = Box::new(state.spec.clone());
        shard.log.append_synced(Record::UpdateQueue { id, spec });
    }
}

/// Deletes one unused queue that was cleared by `Obliterate`, so that a new one fits within the limit.
/// Returns whether there was one.
///
/// `Obliterate` does not delete the queue itself, because clients of other protocols may still publish to it. The
/// shard cannot know all of them, so it deletes only what the requesting user could delete. The server's own
/// identities act for any user, and therefore reclaim nothing.
pub(crate) fn reclaim_obliterated_queue(shard: &mut Shard, connection: ConnectionId, vhost: &Name) -> bool {
    let login = shard.outboxes.connection_reader(connection);
    let user = login.as_deref().or(shard.ctx.caller.as_deref());
    let Some(user) = user.filter(|user| !user.is_internal()) else { return false };
    // Collect the targets at most once, and only if there is a candidate.
    let mut targets = None;
    let obliterated = shard.log.logged().jobs.obliterated();
    let unused = obliterated.iter().filter_map(|id| shard.log.queue(*id)).find(|queue| {
        user.may(Action::Use(Access::Configure, Kind::Queue, &queue.spec.name), vhost)
            && is_unused(shard, vhost, queue.id)
            && !targets.get_or_insert_with(|| targeted_queues(shard, vhost)).contains(&queue.id)
    });
    let Some(queue) = unused else { return false };
    let id = queue.id;
    let name = &queue.spec.name;
    tracing::info!(%vhost, queue = %name, user = %user.name(), "obliterated queue reclaimed");
    define::remove_queue(shard, id, RemovalReason::QueueDeleted);
    true
}

/// Returns the queues of `vhost` that a schedule or route adds to. At the limit, neither could create its queue
/// again.
fn targeted_queues(shard: &Shard, vhost: &Name) -> IdSet<QueueId> {
    let mut queues = IdSet::default();
    for queue in shard.ctx.shared.route_targets.queues(shard.topology.current(), vhost) {
        queues.insert(queue);
    }
    for ((owner, _), schedule) in shard.log.logged().schedules.iter() {
        if owner == vhost
            && let Some(queue) = find_queue(shard, vhost, &schedule.what.queue)
        {
            queues.insert(queue);
        }
    }
    queues
}

/// Returns whether a queue of `vhost` has no messages, jobs, consumers, bindings or non-default settings.
fn is_unused(shard: &Shard, vhost: &Name, id: QueueId) -> bool {
    let Some(queue) = shard.log.queue(id) else { return false };
    let jobs = &shard.log.logged().jobs;
    let phases = [JobPhase::Dependent, JobPhase::Completed, JobPhase::Failed];
    queue.vhost == *vhost
        && queue.count == 0
        && queue.spec == default_spec(&queue.spec.name)
        && !shard.consumers.has_holders(id)
        && phases.into_iter().all(|phase| jobs.count(id, phase) == 0)
        && !jobs.is_paused(id)
        && jobs.rules(id).is_none()
        && jobs.policy(id) == JobQueuePolicy::default()
        && shard.topology.bindings(vhost, None, Some(&queue.spec.name)).is_empty()
        && jobs.groups_with_rules().all(|(queue, _)| queue != id)
}
