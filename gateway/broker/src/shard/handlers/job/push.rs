//! Creates jobs, individually or as a flow.
//!
//! A *flow* is a tree of parent and child jobs that is created atomically.

use std::collections::HashSet;
use std::sync::Arc;

use framegate_storage::StoredBody;

use super::dedup::deduplicate;
use super::events::emit_pushed;
use super::flows::{link_child, linkable_parent, write_links};
use super::query::describe_job;
use super::queues::{ensure_archive, ensure_queue};
use super::response::JobResult;
use super::storage::{JobMessage, insert_new_job, new_job_id, remove_job};
use super::throttle::job_groups;
use crate::access::Principal;
use crate::limits::{JOB_BATCH_RECORD_BYTES_MAX, JOB_DEPENDENCIES_MAX};
use crate::record::Body;
use crate::shard::handlers::{Shard, overflow, problems, publish, trace};
use crate::shard::job::{flows, lifecycle, validate};
use crate::state::JobEntry;
use crate::types::error::BrokerError;
use crate::types::flow::NewDependencies;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::job::{Job, JobId, JobPhase, JobState};
use crate::types::job_group::{JobGroup, NewGroup};
use crate::types::name::Name;
use crate::types::problem::Subject;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobError, JobReply, NewJob};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PushMode {
    /// The job links itself to its parent and emits its event immediately.
    Single,
    /// Parents list their own children, and no event is emitted until the whole flow exists.
    Flow,
}

/// Creates jobs in order. The first refused job ends the batch; the jobs before it remain.
pub(super) fn push_batch(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    jobs: Vec<NewJob>,
    blobs: &[Option<StoredBody>],
    principal: &Principal,
) -> JobResult {
    check_links(shard, vhost, &jobs, PushMode::Single)?;
    let mut ids = Vec::with_capacity(jobs.len());
    let start_bytes = shard.log.open_bytes();
    for (index, job) in jobs.into_iter().enumerate() {
        // Limit the bytes written, not the request size: a small job can rewrite a large one by extending its
        // deduplication key.
        let written = shard.log.open_bytes() - start_bytes;
        validate::check_size("batch", written, "bytes written", JOB_BATCH_RECORD_BYTES_MAX)?;
        let body = publish::blob_reference(shard, blobs.get(index).and_then(Option::as_ref));
        ids.push(push_for_client(shard, connection, vhost, job, body, PushMode::Single, principal)?);
    }
    Ok(JobReply::Pushed(ids))
}

/// Creates the jobs of a flow atomically.
pub(super) fn push_flow(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    jobs: Vec<NewJob>,
    blobs: &[Option<StoredBody>],
    principal: &Principal,
) -> JobResult {
    let state = shard.log.logged();
    if let Some(dedup) = jobs.last().and_then(|job| job.dedup)
        && let Some(original) = state.original_publish(&dedup.key, shard.ctx.now.wall_ms)
    {
        if original.content != dedup.content {
            return Err(BrokerError::Conflict);
        }
        return Ok(JobReply::Ignored((0..jobs.len()).collect()));
    }
    for job in &jobs {
        if let Some(existing) = job.id.as_ref().and_then(|id| state.jobs.get(vhost, id))
            && (existing.job.phase.is_unfinished() || !job.has_custom_id)
        {
            return Err(BrokerError::from(JobError::Exists(existing.job.id)).at(job.position));
        }
    }
    check_links(shard, vhost, &jobs, PushMode::Flow)?;

    let mut created = Vec::with_capacity(jobs.len());
    for (index, job) in jobs.into_iter().enumerate() {
        let frame = job.frame.clone();
        let position = job.position;
        let body = publish::blob_reference(shard, blobs.get(index).and_then(Option::as_ref));
        match push_for_client(shard, connection, vhost, job, body, PushMode::Flow, principal) {
            Ok(id) => created.push((id, frame)),
            Err(error) => {
                // The rollback is in the same block, so a partial flow is never durable.
                for (id, _) in created {
                    if let Some(entry) = shard.log.logged().jobs.get(vhost, &id) {
                        remove_job(shard, &entry, RemovalReason::JobDeleted);
                    }
                }
                return Err(error.at(position));
            }
        }
    }

    let mut infos = Vec::with_capacity(created.len());
    for (id, frame) in created {
        if let Some(entry) = shard.log.logged().jobs.get(vhost, &id) {
            emit_pushed(shard, &entry);
            infos.push(describe_job(shard, entry, frame, None));
        }
    }
    Ok(JobReply::Jobs(infos))
}

/// Checks that every dependency exists or is in the batch, and that every named parent can accept a child.
fn check_links(shard: &Shard, vhost: &Name, jobs: &[NewJob], mode: PushMode) -> Result<(), BrokerError> {
    if jobs.iter().all(|job| job.dependencies == NewDependencies::default()) {
        return Ok(());
    }
    let batch: HashSet<&JobId> = jobs.iter().filter_map(|job| job.id.as_ref()).collect();
    let exists =
        |id: &JobId| batch.contains(id) || shard.jobs.dependencies.exists(shard.log.logged(), vhost, id);
    for (index, job) in jobs.iter().enumerate() {
        let links = &job.dependencies;
        if links.needs.len().max(links.children.len()) > JOB_DEPENDENCIES_MAX {
            return Err(flows::TOO_MANY_DEPENDENCIES);
        }
        if let Some(id) = links.needs.iter().find(|id| !exists(id)) {
            return Err(JobError::NoNeed { at: index, id: JobId::clone(id) }.into());
        }
        if let (Some(parent), Some(expected), PushMode::Single) = (&links.parent, &links.parent_queue, mode) {
            let Job { id, queue, .. } = linkable_parent(shard, vhost, parent)?.job;
            if queue != *expected {
                return Err(JobError::Elsewhere { id, queue, wanted: expected.clone() }.into());
            }
        }
    }
    Ok(())
}

/// Like [`push_job`], with a publish span if the job is traced.
#[inline]
fn push_for_client(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    new: NewJob,
    body: Option<Body>,
    mode: PushMode,
    principal: &Principal,
) -> Result<JobId, BrokerError> {
    let traced = trace::begin_push(shard, principal, vhost, &new);
    let result = push_job(shard, connection, vhost, new, body, mode);
    trace::end_push(shard, traced, &result);
    result
}

/// Creates a job whose links have been checked. Returns its id, or that of the job it duplicates. `body` is
/// set if the frame is already stored.
pub(super) fn push_job(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut new: NewJob,
    body: Option<Body>,
    mode: PushMode,
) -> Result<JobId, BrokerError> {
    if let Some(existing) = new.id.as_ref().and_then(|id| shard.log.logged().jobs.get(vhost, id)) {
        if existing.job.phase.is_unfinished() {
            return Ok(existing.job.id);
        }
        remove_job(shard, &existing, RemovalReason::JobReplaced);
    }
    let queue = ensure_queue(shard, connection, vhost, &new.queue)?;
    if let Some(unique) = &mut new.options.unique {
        if let Some(holder) = deduplicate(shard, queue, unique, &new.dependencies.needs)? {
            return Ok(holder);
        }
        unique.until_ms = unique.ttl_ms.map(|ttl_ms| shard.ctx.now.wall_ms.saturating_add(ttl_ms));
    }
    if let Some(NewGroup { name, max: Some(max) }) = &new.group
        && job_groups(shard, queue).is_some_and(|groups| groups.count(JobGroup::named(name)) >= *max)
    {
        return Err(JobError::GroupFull { name: Arc::clone(name), max: *max }.into());
    }
    store_new(shard, vhost, queue, new, body, mode)
}

/// Stores a new job in its queue, or in the archive if it has to wait for dependencies.
fn store_new(
    shard: &mut Shard,
    vhost: &Name,
    queue: QueueId,
    new: NewJob,
    body: Option<Body>,
    mode: PushMode,
) -> Result<JobId, BrokerError> {
    let links = shard.jobs.dependencies.resolve_links(shard.log.logged(), vhost, &new.dependencies);
    let is_dependent = links.as_ref().is_some_and(|links| links.awaited() > 0);
    let target = if is_dependent { ensure_archive(shard, vhost)? } else { queue };

    let now_ms = shard.ctx.now.wall_ms;
    let created_ms = new.created_ms.map_or(now_ms, |ms| shard.ctx.calendar_offset().to_broker(ms));
    let overdue_ms = lifecycle::overdue_ms(&new.frame);
    let run_ms = created_ms.saturating_add(new.delay_ms).saturating_sub(overdue_ms);
    let group = new.group.as_ref().map(|group| JobGroup::named(&group.name));
    let mut envelope = lifecycle::envelope(&new.queue, &new.options, group, created_ms, run_ms, now_ms);
    envelope.dedup = new.dedup;
    if overdue_ms > 0 {
        // Ready jobs are ordered by due time. Zero would mean the time of arrival.
        envelope.deliver_at_ms = run_ms.max(1);
    }
    if let Some(name) = overflow::rejects(shard, queue, &envelope, &new.frame, body) {
        let error = BrokerError::QueueFull { name };
        problems::on_refused(shard, vhost, &error, Some(&Subject::of_job(&new)));
        return Err(error);
    }
    let (phase, state) = if is_dependent {
        envelope.deliver_at_ms = 0;
        envelope.expires_at_ms = 0;
        (JobPhase::Dependent, JobState::Dependent)
    } else if run_ms > now_ms {
        (JobPhase::Queued, JobState::Delayed)
    } else {
        (JobPhase::Queued, lifecycle::ready_state(new.options.priority))
    };

    let is_named = new.id.is_some() && (mode == PushMode::Single || new.has_custom_id);
    let id = new.id.unwrap_or_else(|| new_job_id(&mut shard.ctx));
    let mut job = lifecycle::new_job(id, new.queue, new.options, created_ms, lifecycle::step(state, now_ms));
    job.phase = phase;
    job.is_named = is_named;
    job.run_ms = run_ms;
    let max_backoff = lifecycle::max_backoff(&new.frame);
    let location = JobMessage::new(envelope, new.frame, body).enqueue(shard, target);
    let entry = JobEntry { vhost: vhost.clone(), home: queue, location, job, reply_to: None, max_backoff };
    insert_new_job(shard, &entry);
    if let Some(links) = links {
        write_links(&mut shard.log, &entry, links);
    }

    if mode == PushMode::Single {
        if let (Some(parent), Some(_)) = (&new.dependencies.parent, &new.dependencies.parent_queue)
            && let Some(parent) = shard.log.logged().jobs.get(vhost, parent)
        {
            link_child(shard, &parent, &entry.job.id);
        }
        emit_pushed(shard, &entry);
    }
    Ok(entry.job.id)
}
