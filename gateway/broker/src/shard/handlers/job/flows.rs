//! Suspends jobs that have dependencies, and updates them when a dependency completes or fails.
//!
//! A job's *links* name its parent, children and dependencies. A suspended job waits in the archive, the
//! vhost's hidden job queue, until every link that it awaits is resolved.
//!
//! A child that is cancelled, drained, or removed by `removeOnFail` alone leaves its parent waiting, until a
//! new job with the child's id completes. A parent keeps the results of its removed children until it
//! completes or enters the dead-letter queue.

use super::events::notify_if_children_done;
use super::queues::ensure_archive;
use super::storage::{relocate, remove_vacated, requeue_job};
use crate::access::{Action, Principal};
use crate::limits::JOB_DEPENDENCIES_MAX;
use crate::record::Record;
use crate::shard::handlers::Shard;
use crate::shard::job::flows::job_key;
use crate::shard::job::lifecycle::Failure;
use crate::shard::job::{flows, lifecycle};
use crate::shard::log::ShardLog;
use crate::state::{Dependency, JobEntry, JobKey, JobLinks};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::flow::{ChildFailurePolicy, ChildOutcome};
use crate::types::job::{Job, JobId, JobPhase, JobReason, JobState};
use crate::types::name::Name;
use crate::types::request::{JobError, JobRequest};

/// A parent that has to fail because its child did.
pub(super) struct ParentFailure {
    pub(super) parent: JobEntry,
    pub(super) failure: Failure,
}

/// Replaces all links of a job.
pub(super) fn write_links(log: &mut ShardLog, entry: &JobEntry, links: JobLinks) {
    log.append_synced(Record::JobLinks { key: job_key(entry), links: Box::new(links) });
}

/// Sets or removes the link from a job to one child or dependency.
pub(super) fn write_link(log: &mut ShardLog, from: JobKey, to: &JobId, link: Option<Dependency>) {
    log.append_synced(Record::JobDependency {
        key: from,
        target: JobId::clone(to),
        dependency: link.map(Box::new),
    });
}

fn update_link(shard: &mut Shard, from: &JobKey, to: &JobId, update: impl FnOnce(&mut Dependency)) {
    let state = shard.log.logged();
    let (vhost, id) = from;
    let existing = flows::find_link(state, vhost, id, to).cloned();
    let mut link = existing.unwrap_or_else(|| shard.jobs.dependencies.resolve(state, vhost, to));
    update(&mut link);
    write_link(&mut shard.log, from.clone(), to, Some(link));
}

/// Keeps new jobs from becoming the children of jobs that listed their ids in advance, unless the producer may
/// write to those jobs. `authorize` has already checked the jobs that wait for an id.
pub(super) fn end_foreign_links(
    shard: &mut Shard,
    vhost: &Name,
    request: &JobRequest,
    principal: &Principal,
) {
    let ids: Vec<&JobId> = match request {
        _ if shard.log.logged().jobs.flows.is_empty() => return,
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
            jobs.iter().filter_map(|job| job.id.as_ref()).collect()
        }
        JobRequest::Restore(jobs) => jobs.iter().map(|restored| &restored.job.id).collect(),
        _ => return,
    };
    for id in ids {
        let jobs = &shard.log.logged().jobs;
        if jobs.find(vhost, id).is_some() {
            continue;
        }
        for parent in jobs.flows.dependents_of(&(vhost.clone(), JobId::clone(id))) {
            let state = shard.log.logged();
            if let Some((_, queue)) = state.jobs.find(vhost, &parent)
                && !principal.may(Action::Use(Access::Write, Kind::Queue, queue), vhost)
                && flows::find_link(state, vhost, &parent, id).is_some_and(|link| !link.is_awaited)
            {
                update_link(shard, &(vhost.clone(), parent), id, |link| link.is_resolved = true);
            }
        }
    }
}

/// Returns a job if it can accept another child.
pub(super) fn linkable_parent(shard: &Shard, vhost: &Name, id: &JobId) -> Result<JobEntry, BrokerError> {
    let state = shard.log.logged();
    let entry = state.jobs.get(vhost, id).ok_or_else(|| JobError::NoParent(JobId::clone(id)))?;
    if flows::links_of(state, vhost, id).is_some_and(|links| links.dependencies.len() >= JOB_DEPENDENCIES_MAX)
    {
        return Err(flows::TOO_MANY_DEPENDENCIES);
    }
    if !shard.jobs.attempts.is_pending(&entry) {
        return Err(JobError::NotLinkable(JobId::clone(id)).into());
    }
    Ok(entry)
}

/// Adds a child to a job, and suspends the job unless the child has already completed.
pub(super) fn link_child(shard: &mut Shard, parent: &JobEntry, child: &JobId) {
    let state = shard.log.logged();
    let links = flows::links_of(state, &parent.vhost, &parent.job.id);
    let index =
        links.and_then(|links| links.dependencies.values().map(|link| link.index + 1).max()).unwrap_or(0);
    let resolved = shard.jobs.dependencies.resolve(state, &parent.vhost, child);
    let must_wait = !resolved.is_resolved;
    let link = Dependency { index, is_child: true, is_awaited: true, ..resolved };
    write_link(&mut shard.log, job_key(parent), child, Some(link));
    if must_wait && parent.job.phase == JobPhase::Queued {
        suspend_job(shard, parent, parent.job.clone());
    }
}

/// Moves an unleased job to the archive, where it waits for its dependencies.
pub(super) fn suspend_job(shard: &mut Shard, entry: &JobEntry, mut job: Job) {
    let Ok(archive) = ensure_archive(shard, &entry.vhost) else { return };
    job.phase = JobPhase::Dependent;
    lifecycle::record_step(&mut job, lifecycle::step(JobState::Dependent, shard.ctx.now.wall_ms));
    relocate(shard, entry, &job, archive);
    remove_vacated(shard, &[entry.location]);
}

/// Queues a suspended job if it has no outstanding dependencies.
pub(super) fn resume_if_ready(shard: &mut Shard, key: &JobKey) {
    let jobs = &shard.log.logged().jobs;
    let (vhost, id) = key;
    if jobs.flows.get(key).is_some_and(|links| links.awaited() > 0) {
        return;
    }
    let Some(entry) = jobs.get(vhost, id).filter(|entry| entry.job.phase == JobPhase::Dependent) else {
        return;
    };
    let mut job = entry.job.clone();
    let now_ms = shard.ctx.now.wall_ms;
    let run_ms = job.run_ms;
    let state =
        if run_ms > now_ms { JobState::Delayed } else { lifecycle::ready_state(job.options.priority) };
    lifecycle::record_step(&mut job, lifecycle::step(state, now_ms));
    requeue_job(shard, &entry, job, run_ms);
}

/// Updates every job that depends on a completed job.
pub(super) fn resolve_dependents(shard: &mut Shard, completed: &JobEntry) {
    if shard.log.logged().jobs.flows.is_empty() {
        return;
    }
    let job = &completed.job;
    for dependent in shard.log.logged().jobs.flows.dependents_of(&job_key(completed)) {
        let key = (completed.vhost.clone(), dependent);
        update_link(shard, &key, &job.id, |link| {
            // Only a parent can ask for the result, so other dependents get no copy.
            let result = job.result.clone().filter(|_| link.is_child);
            link.is_resolved = true;
            link.outcome = result.map(|result| (job.queue.clone(), ChildOutcome::Result(result)));
        });
        resume_if_ready(shard, &key);
        notify_if_children_done(shard, &key);
    }
}

/// Applies a failed child's policy to its parent. Returns the parent if it has to fail too.
pub(super) fn on_child_failed(
    shard: &mut Shard,
    child: &JobEntry,
    links: &JobLinks,
    error: Option<&str>,
) -> Option<ParentFailure> {
    let parent = pending_parent(shard, child, links)?;
    let key = job_key(&parent);
    let id = &child.job.id;
    let error = error.unwrap_or("unknown error");
    match links.failure_policy {
        // The parent keeps waiting.
        ChildFailurePolicy::Unheard => return None,
        ChildFailurePolicy::FailsParent => {
            let failure = Failure::new(JobReason::Discarded, flows::parent_error(id, error));
            return Some(ParentFailure { parent, failure });
        }
        // The parent stops waiting for all of its dependencies.
        ChildFailurePolicy::FreesParent => {
            update_link(shard, &key, id, |link| {
                link.is_resolved = true;
                link.outcome = Some((child.job.queue.clone(), ChildOutcome::Death(error.into())));
            });
            stop_waiting(&mut shard.log, &parent);
        }
        // The parent stops waiting for this child only.
        ChildFailurePolicy::Excused | ChildFailurePolicy::Forgotten => update_link(shard, &key, id, |link| {
            let keeps_error = links.failure_policy == ChildFailurePolicy::Excused;
            link.is_resolved = true;
            link.is_awaited = false;
            link.outcome =
                keeps_error.then(|| (child.job.queue.clone(), ChildOutcome::Excused(error.into())));
        }),
    }
    resume_if_ready(shard, &key);
    None
}

/// Returns a child's parent if the child's failure may affect it.
fn pending_parent(shard: &Shard, child: &JobEntry, links: &JobLinks) -> Option<JobEntry> {
    let state = shard.log.logged();
    let (id, named_queue) =
        links.parent.as_ref().filter(|_| links.failure_policy != ChildFailurePolicy::Unheard)?;
    let parent = state.jobs.get(&child.vhost, id).filter(|parent| shard.jobs.attempts.is_pending(parent))?;
    let link = flows::find_link(state, &child.vhost, id, &child.job.id);
    if flows::is_placeholder(id, named_queue.as_ref()) {
        return link.is_some_and(|link| link.is_awaited).then_some(parent);
    }
    // Another user may have taken the parent's id since the child was authorized.
    let authorized = [Some(&child.job.queue), named_queue.as_ref(), links.authorized_queue.as_ref()];
    (link.is_some() || authorized.contains(&Some(&parent.job.queue))).then_some(parent)
}

/// Marks all links of a parent as not awaited. Only the first call rewrites the list.
fn stop_waiting(log: &mut ShardLog, parent: &JobEntry) {
    let links = flows::links_of(log.logged(), &parent.vhost, &parent.job.id);
    if let Some(mut links) =
        links.filter(|links| links.dependencies.values().any(|link| link.is_awaited)).cloned()
    {
        links.stop_waiting();
        write_links(log, parent, links);
    }
}
