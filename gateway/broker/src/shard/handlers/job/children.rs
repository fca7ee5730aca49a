//! Requests that attach, detach or remove the children of an existing job.

use super::events::emit;
use super::fail::fail_ancestors;
use super::flows::{link_child, linkable_parent, on_child_failed, resume_if_ready, write_link, write_links};
use super::query::find_job;
use super::response::JobResult;
use super::storage::remove_job;
use crate::shard::handlers::Shard;
use crate::shard::job::{flows, lifecycle};
use crate::types::job::{JobId, JobPhase};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobError, JobEventKind, JobReply};

/// Sets a job's parent. The parent starts waiting for the child unless it already lists it.
pub(super) fn attach_child(
    shard: &mut Shard,
    vhost: &Name,
    child_id: &JobId,
    parent_id: &JobId,
) -> JobResult {
    if child_id == parent_id {
        return Err(JobError::OwnParent.into());
    }
    let state = shard.log.logged();
    let listed = flows::find_link(state, vhost, parent_id, child_id).filter(|link| link.is_child);
    let Some(child) = state.jobs.get(vhost, child_id) else {
        return match listed {
            // The child completed and was removed before this request arrived.
            Some(link) if link.is_resolved => Ok(JobReply::Done),
            _ => Err(JobError::NoChild(JobId::clone(child_id)).into()),
        };
    };
    let parent =
        state.jobs.get(vhost, parent_id).ok_or_else(|| JobError::NoParent(JobId::clone(parent_id)))?;
    let mut links = flows::links_of(state, vhost, child_id).cloned().unwrap_or_default();
    if let Some((owner, Some(_))) = links.parent.as_ref().filter(|(owner, _)| owner != parent_id) {
        return Err(JobError::Taken { id: JobId::clone(child_id), owner: JobId::clone(owner) }.into());
    }
    let is_new = listed.is_none();
    if is_new {
        linkable_parent(shard, vhost, parent_id)?;
    }

    links.parent = Some((JobId::clone(parent_id), Some(parent.job.queue.clone())));
    links.is_changed = true;
    write_links(&mut shard.log, &child, links.clone());
    if is_new {
        link_child(shard, &parent, child_id);
    }
    if child.job.phase == JobPhase::Failed {
        // The child failed before it had a parent to report to.
        let failure = on_child_failed(shard, &child, &links, lifecycle::last_error(&child.job).as_deref());
        fail_ancestors(shard, failure);
    }
    Ok(JobReply::Done)
}

/// Detaches an unfinished child from the parent that waits for it. The reply is the number of links removed.
pub(super) fn detach_child(shard: &mut Shard, vhost: &Name, child_id: &JobId) -> JobResult {
    let state = shard.log.logged();
    let child = find_job(shard, vhost, child_id)?;
    let mut links = flows::links_of(state, vhost, child_id).cloned().unwrap_or_default();
    let (parent_id, _) = links.parent.take().ok_or_else(|| JobError::Parentless(JobId::clone(child_id)))?;
    let is_suspended =
        state.jobs.get(vhost, &parent_id).is_some_and(|parent| parent.job.phase == JobPhase::Dependent);
    let is_awaited = flows::find_link(state, vhost, &parent_id, child_id).is_some_and(|link| link.is_awaited);
    if !is_suspended || !is_awaited || !child.job.phase.is_unfinished() {
        return Ok(JobReply::Count(0));
    }

    links.is_changed = true;
    write_links(&mut shard.log, &child, links);
    let parent = (vhost.clone(), parent_id);
    write_link(&mut shard.log, parent.clone(), child_id, None);
    resume_if_ready(shard, &parent);
    Ok(JobReply::Count(1))
}

/// Removes the children that are neither active nor finished.
pub(super) fn remove_pending_children(shard: &mut Shard, vhost: &Name, parent: &JobId) -> JobReply {
    for id in flows::removable_children(shard.log.logged(), vhost, parent) {
        if let Some(child) = shard.log.logged().jobs.get(vhost, &id)
            && shard.jobs.attempts.is_pending(&child)
        {
            remove_job(shard, &child, RemovalReason::JobDeleted);
            emit(shard, &child, JobEventKind::Removed);
        }
    }
    JobReply::Done
}
