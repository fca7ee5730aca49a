//! Dependencies between jobs: validation of new links, and queries on existing ones.
//!
//! A job's *links* name its parent, its children and the jobs that it waits for (`needs`). A *flow* is a tree
//! of parent and child jobs.

use super::recent::RecentSet;
use crate::access::Principal;
use crate::limits::{JOB_DEPENDENCIES_MAX, JOB_STEPS_MAX};
use crate::state::{Dependency, JobEntry, JobKey, JobLinks, State};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::flow::{ChildEnd, ChildFailurePolicy, ChildOutcome, JobDependencies, NewDependencies};
use crate::types::job::{JobId, JobPhase};
use crate::types::name::Name;

/// The prefix of the error that a parent inherits from a failed child.
const CHILD_ERROR_PREFIX: &str = "Child job ";
/// Bytes kept from each end of a long error that has already been passed up a flow.
const INHERITED_ERROR_END_BYTES: usize = 512;

pub(crate) const TOO_MANY_DEPENDENCIES: BrokerError =
    BrokerError::Limit { what: "dependencies per job", max: JOB_DEPENDENCIES_MAX as u64 };

/// Determines whether the jobs that another job depends on have completed.
#[derive(Default)]
pub(crate) struct DependencyResolver {
    /// Jobs that were removed on completion. New jobs may still name them as dependencies.
    removed: RecentSet<JobKey>,
}

impl DependencyResolver {
    /// Remembers a job that was removed on completion.
    pub(crate) fn record_removed(&mut self, key: JobKey) {
        self.removed.insert(key);
    }

    /// Whether a new job may depend on this id.
    pub(crate) fn exists(&self, state: &State, vhost: &Name, id: &JobId) -> bool {
        state.jobs.find(vhost, id).is_some() || self.was_removed(vhost, id)
    }

    /// Returns the current state of a dependency, including its result if it has completed.
    pub(crate) fn resolve(&self, state: &State, vhost: &Name, id: &JobId) -> Dependency {
        let dependency = self.resolve_without_result(state, vhost, id);
        let completed = dependency.is_resolved.then(|| state.jobs.get(vhost, id)).flatten();
        let outcome =
            completed.and_then(|entry| Some((entry.job.queue, ChildOutcome::Result(entry.job.result?))));
        Dependency { outcome, ..dependency }
    }

    /// Resolves the links of a new job. Returns `None` if it has none.
    pub(crate) fn resolve_links(
        &self,
        state: &State,
        vhost: &Name,
        requested: &NewDependencies,
    ) -> Option<JobLinks> {
        if *requested == NewDependencies::default() {
            return None;
        }
        let parent = requested.parent.as_ref().map(|id| (JobId::clone(id), requested.parent_queue.clone()));
        let mut links = JobLinks::new(parent, requested.on_death);
        if let Some((parent, None)) = &links.parent {
            links.authorized_queue = state.jobs.find(vhost, parent).map(|(_, queue)| queue.clone());
        }
        let awaited = requested.needs.iter().map(|id| (id, true));
        let children = requested.children.iter().map(|id| (id, false));
        for (index, (id, is_awaited)) in (0..).zip(awaited.chain(children)) {
            let existing = links.dependencies.get(id).cloned();
            // A job in both lists takes its position from the list of children.
            let index = existing.as_ref().filter(|_| is_awaited).map_or(index, |existing| existing.index);
            let mut dependency = existing.unwrap_or_else(|| self.resolve_without_result(state, vhost, id));
            if !is_awaited {
                dependency.outcome = self.resolve(state, vhost, id).outcome;
            }
            dependency.index = index;
            dependency.is_awaited |= is_awaited;
            dependency.is_child |= !is_awaited;
            links.put(JobId::clone(id), Some(dependency));
        }
        Some(links)
    }

    fn resolve_without_result(&self, state: &State, vhost: &Name, id: &JobId) -> Dependency {
        let is_resolved = match state.jobs.find(vhost, id) {
            Some((location, _)) => state.jobs.is_completed(location),
            None => self.was_removed(vhost, id),
        };
        Dependency { index: 0, is_child: false, is_awaited: false, is_resolved, outcome: None }
    }

    fn was_removed(&self, vhost: &Name, id: &JobId) -> bool {
        self.removed.contains(&(vhost.clone(), JobId::clone(id)))
    }
}

pub(crate) fn job_key(entry: &JobEntry) -> JobKey {
    (entry.vhost.clone(), JobId::clone(&entry.job.id))
}

/// Returns the parent, children and dependencies of a job, if it has any.
pub(crate) fn links_of<'a>(state: &'a State, vhost: &Name, id: &JobId) -> Option<&'a JobLinks> {
    if state.jobs.flows.is_empty() {
        return None;
    }
    state.jobs.flows.get(&(vhost.clone(), JobId::clone(id))).map(|links| &**links)
}

/// Returns the link from the job `from` to its child or dependency `to`.
pub(crate) fn find_link<'a>(
    state: &'a State,
    vhost: &Name,
    from: &JobId,
    to: &JobId,
) -> Option<&'a Dependency> {
    links_of(state, vhost, from)?.dependencies.get(to)
}

/// Whether a parent id only marks a child that is adopted later. Any user may have a job with that id.
pub(crate) fn is_placeholder(parent: &str, queue: Option<&Name>) -> bool {
    parent == "pending" && queue.is_none()
}

/// Returns the children that a job can remove. An unrelated job may have reused the id of a finished child.
pub(crate) fn removable_children(state: &State, vhost: &Name, parent: &JobId) -> Vec<JobId> {
    let Some(links) = links_of(state, vhost, parent) else { return Vec::new() };
    let mut children = links.ids(|link| link.is_child);
    children.retain(|child| {
        names_parent(state, vhost, child, parent)
            || links.dependencies.get(child).is_some_and(|link| !link.is_resolved)
    });
    children
}

fn names_parent(state: &State, vhost: &Name, child: &JobId, parent: &JobId) -> bool {
    let named = links_of(state, vhost, child).and_then(|links| links.parent.as_ref());
    named.is_some_and(|(id, queue)| id == parent && !is_placeholder(id, queue.as_ref()))
}

/// Whether only its id connects a job with `parent`: it was pushed later, to another queue, and does not name it.
fn is_unrelated(state: &State, parent: &JobEntry, child: &JobEntry) -> bool {
    // A client can choose `created_ms`, but not the times of the timeline. A full one may have lost its start.
    let pushed_ms = |entry: &JobEntry| entry.job.steps.first().map(|step| step.at_ms);
    let is_full = |entry: &JobEntry| entry.job.steps.len() >= JOB_STEPS_MAX;
    let child_ms = if is_full(child) { Some(child.job.created_ms) } else { pushed_ms(child) };
    child.job.queue != parent.job.queue
        && (child_ms > pushed_ms(parent) || is_full(parent))
        && !names_parent(state, &child.vhost, &child.job.id, &parent.job.id)
}

/// Whether a parent that fails with this child must not quote its error. Their link was authorized for the queues
/// to which they were pushed, and a route or an operator has since moved one of them.
pub(crate) fn hides_error(state: &State, child: &JobEntry, links: &JobLinks) -> bool {
    let was_moved = |entry: &JobEntry| {
        // A moved job keeps the name of its first queue as its routing key.
        let (queue, seq) = entry.location;
        let envelope = state.queue(queue).and_then(|queue| queue.envelope(seq));
        envelope
            .is_some_and(|envelope| envelope.exchange.is_empty() && !envelope.keys.contains(&entry.job.queue))
    };
    let (Some((id, _)), ChildFailurePolicy::FailsParent) = (&links.parent, links.failure_policy) else {
        return false;
    };
    let Some(parent) = state.jobs.get(&child.vhost, id) else { return false };
    parent.job.queue != child.job.queue && (was_moved(child) || was_moved(&parent))
}

/// Whether a job names a parent that has not been pushed yet.
pub(crate) fn awaits_parent(state: &State, entry: &JobEntry) -> bool {
    let parent = links_of(state, &entry.vhost, &entry.job.id).and_then(|links| links.parent.as_ref());
    parent.is_some_and(|(id, queue)| {
        queue.is_none() && (is_placeholder(id, None) || state.jobs.find(&entry.vhost, id).is_none())
    })
}

/// Returns a job's links as clients see them.
pub(crate) fn describe_links(state: &State, entry: &JobEntry) -> Option<Box<JobDependencies>> {
    let links = links_of(state, &entry.vhost, &entry.job.id)?;
    let (parent, parent_queue) = links.parent.clone().unzip();
    Some(Box::new(JobDependencies {
        parent,
        parent_queue: parent_queue.flatten(),
        on_death: links.failure_policy,
        needs: links.ids(|link| link.is_awaited),
        children: links.ids(|link| link.is_child),
        is_changed: links.is_changed,
    }))
}

/// Returns the outcomes of a job's children, in order, omitting those in queues that the principal may not
/// read.
pub(crate) fn child_outcomes(
    state: &State,
    vhost: &Name,
    id: &JobId,
    principal: &Principal,
) -> Vec<ChildEnd> {
    let Some(links) = links_of(state, vhost, id) else { return Vec::new() };
    let parent = state.jobs.get(vhost, id);
    let outcome_of = |child: JobId| {
        let link = links.dependencies.get(&child)?;
        let (queue, outcome) = match &link.outcome {
            Some((_, ChildOutcome::Result(_))) | None if !link.is_child => return None,
            Some(stored) => stored.clone(),
            None => {
                // A finished parent drops its copies of the results, but the child may still exist.
                let entry =
                    state.jobs.get(vhost, &child).filter(|entry| entry.job.phase == JobPhase::Completed)?;
                if parent.as_ref().is_some_and(|parent| is_unrelated(state, parent, &entry)) {
                    return None;
                }
                (entry.job.queue, ChildOutcome::Result(entry.job.result?))
            }
        };
        principal.check(Access::Read, Kind::Queue, &queue, vhost).ok()?;
        Some(ChildEnd { id: child, queue, outcome })
    };
    links.ids(|_| true).into_iter().filter_map(outcome_of).collect()
}

/// Builds a parent's error from its child's. Without shortening, a deep flow would store a quadratic amount
/// of text.
pub(crate) fn parent_error(child: &str, error: &str) -> String {
    if !error.starts_with(CHILD_ERROR_PREFIX) || error.len() <= 2 * INHERITED_ERROR_END_BYTES {
        return format!("{CHILD_ERROR_PREFIX}{child} failed: {error}");
    }
    let head = &error[..error.floor_char_boundary(INHERITED_ERROR_END_BYTES)];
    let tail = &error[error.ceil_char_boundary(error.len() - INHERITED_ERROR_END_BYTES)..];
    format!("{CHILD_ERROR_PREFIX}{child} failed: {head} ... {tail}")
}
