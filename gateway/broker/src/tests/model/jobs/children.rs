//! Models requests that query, attach, detach or remove the children of a job.

use super::flows::Link;
use super::{JobResult, Model};
use crate::limits::JOB_STEPS_MAX;
use crate::types::flow::{ChildEnd, ChildOutcome};
use crate::types::job::{JobId, JobPhase};
use crate::types::request::{JobEventKind, JobReply};

impl Model {
    pub(crate) fn has_parent(&self, id: &JobId) -> bool {
        self.links_of(id).parent.is_some()
    }

    pub(crate) fn has_dependencies(&self, id: &JobId) -> bool {
        !self.links_of(id).dependencies.is_empty()
    }

    /// Whether `child` was pushed after `parent`, to another queue, and does not name it.
    fn only_shares_id(&self, parent: &JobId, child: &JobId) -> bool {
        let parent = &self.state.jobs.all[parent].job;
        let child = &self.state.jobs.all[child].job;
        let [parent_ms, child_ms] = [parent, child].map(|job| job.steps.first().map(|step| step.at_ms));
        let child_ms = if child.steps.len() == JOB_STEPS_MAX { Some(child.created_ms) } else { child_ms };
        child.queue != parent.queue
            && (child_ms > parent_ms || parent.steps.len() == JOB_STEPS_MAX)
            && self.links_of(&child.id).parent.is_none_or(|(id, _)| id != parent.id)
    }

    /// Checks the reported outcomes of a job's children, in any order.
    pub(super) fn children(&self, id: &JobId) -> JobResult {
        let child_outcome = |(child, link): &(JobId, Link)| {
            let is_result = |outcome: &ChildOutcome| matches!(outcome, ChildOutcome::Result(_));
            let stored = link.outcome.clone().filter(|(_, outcome)| link.is_child || !is_result(outcome));
            let (queue, outcome) = stored.or_else(|| {
                self.resolve_link(child).outcome.filter(|_| link.is_child && !self.only_shares_id(id, child))
            })?;
            Some(ChildEnd { id: JobId::clone(child), queue, outcome })
        };
        let mut outcomes: Vec<ChildEnd> =
            self.links_of(id).dependencies.iter().filter_map(child_outcome).collect();
        let Some(JobReply::Children(actual)) = &self.shard_reply else {
            return Err("expected a Children reply");
        };
        let mut sorted = actual.clone();
        sorted.sort_by(|a, b| a.id.cmp(&b.id));
        outcomes.sort_by(|a, b| a.id.cmp(&b.id));
        if sorted == outcomes { Ok(JobReply::Children(actual.clone())) } else { Err("child outcomes differ") }
    }

    /// Sets a job's parent.
    pub(super) fn attach_child(&mut self, child: &JobId, parent: &JobId) -> JobResult {
        if child == parent {
            return Err("job is its own parent");
        }
        let child_link = self.links_of(parent).link_to(child).filter(|link| link.is_child).cloned();
        let Some(entry) = self.state.jobs.all.get(child).cloned() else {
            return if child_link.is_some_and(|link| link.is_resolved) {
                Ok(JobReply::Done)
            } else {
                Err("child not found")
            };
        };
        let queue = self.state.jobs.all.get(parent).ok_or("parent not found")?.job.queue.clone();
        let existing = self.links_of(child).parent;
        if existing.is_some_and(|(owner, queue)| owner != *parent && queue.is_some()) {
            return Err("child has another parent");
        }
        if child_link.is_none() {
            self.linkable_parent(parent)?;
        }
        let links = self.links_mut(child);
        links.parent = Some((JobId::clone(parent), Some(queue)));
        links.is_changed = true;
        let links = links.clone();
        if child_link.is_none() {
            self.link(parent, child);
        }
        if entry.job.phase == JobPhase::Failed {
            let error = entry.job.failures.last().and_then(|failure| failure.error.clone());
            self.on_child_failed(child, &entry.job.queue, &links, error);
        }
        self.record_coverage("child attached");
        Ok(JobReply::Done)
    }

    /// Detaches a child if its parent is waiting for it. The reply counts 1 if it was detached, and 0
    /// otherwise.
    pub(super) fn detach_child(&mut self, child: &JobId) -> JobResult {
        let is_unfinished = self.state.jobs.all.get(child).ok_or("unknown job")?.job.phase.is_unfinished();
        let (parent, _) = self.links_of(child).parent.ok_or("job has no parent")?;
        let is_suspended =
            self.state.jobs.all.get(&parent).is_some_and(|p| p.job.phase == JobPhase::Dependent);
        if !is_unfinished
            || !is_suspended
            || !self.links_of(&parent).link_to(child).is_some_and(|link| link.is_awaited)
        {
            return Ok(JobReply::Count(0));
        }
        let links = self.links_mut(child);
        links.parent = None;
        links.is_changed = true;
        let links = self.links_mut(&parent);
        links.dependencies.retain(|(target, _)| target != child);
        links.is_changed = true;
        self.resume_if_ready(&parent);
        self.record_coverage("child detached");
        Ok(JobReply::Count(1))
    }

    /// Removes the children that are neither active nor finished.
    pub(super) fn remove_children(&mut self, parent: &JobId) -> JobResult {
        let finished = self.links_of(parent).ids(|link| link.is_resolved);
        let mut children = self.links_of(parent).ids(|link| link.is_child);
        children.retain(|id| {
            !finished.contains(id)
                || self.links_of(id).parent.as_ref().is_some_and(|(named, _)| named == parent)
        });
        for id in children {
            let pending = self.state.jobs.all.get(&id).filter(|entry| entry.is_pending());
            if let Some(queue) = pending.map(|entry| entry.job.queue.clone()) {
                self.remove_job(&id);
                self.expect_job_event(&queue, Some(&id), &JobEventKind::Removed);
                self.record_coverage("child removed");
            }
        }
        Ok(JobReply::Done)
    }
}
