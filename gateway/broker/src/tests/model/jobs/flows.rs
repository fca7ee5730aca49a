//! Models dependencies between jobs, and the effect of a child's outcome on its parent.
//!
//! A job that waits for other jobs is *suspended*. Its message is then in the *archive*, the hidden queue
//! that also holds finished jobs.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::outcomes::{Failure, record_failure, update_envelope};
use super::{Body, CompletedJob, JobResult, Model, ModelJob, ready_state, record_state};
use crate::types::flow::{ChildFailurePolicy, ChildOutcome, JobDependencies, NewDependencies};
use crate::types::ids::ConnectionId;
use crate::types::job::{JobId, JobPhase, JobReason, JobState};
use crate::types::message::DeathReason;
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobInfo, JobReply, NewJob};

/// A job's parent, children and dependencies.
#[derive(Debug, Clone, Default)]
pub(crate) struct Links {
    /// The parent's id, and its queue if the client named it.
    pub(super) parent: Option<(JobId, Option<Name>)>,
    /// The queue in which the parent was found when the client named none. A failure of this job may
    /// propagate to a parent in that queue.
    pub(super) authorized_queue: Option<Name>,
    pub(super) failure_policy: ChildFailurePolicy,
    /// Whether the parent or children have changed since the job was created.
    pub(super) is_changed: bool,
    /// Plain dependencies first, then the children in order.
    pub(super) dependencies: Vec<(JobId, Link)>,
}

/// The id, queue and links of a job that its queue has dropped, and the reason.
pub(crate) type DroppedJob = (JobId, Name, Links, DeathReason);

/// A link to one child or dependency.
#[derive(Debug, Clone, Default)]
pub(super) struct Link {
    pub(super) is_child: bool,
    /// Whether the job that owns the link waits for the target.
    pub(super) is_awaited: bool,
    /// Whether the target has completed, or has failed under a policy that releases its parent.
    pub(super) is_resolved: bool,
    /// The target's queue, and its result or error.
    pub(super) outcome: Option<(Name, ChildOutcome)>,
}

impl Links {
    pub(super) fn has_pending_dependencies(&self) -> bool {
        self.dependencies.iter().any(|(_, link)| link.is_awaited && !link.is_resolved)
    }

    pub(super) fn link_to(&self, id: &JobId) -> Option<&Link> {
        self.dependencies.iter().find(|(target, _)| target == id).map(|(_, link)| link)
    }

    pub(super) fn ids(&self, is_selected: impl Fn(&Link) -> bool) -> Vec<JobId> {
        self.dependencies
            .iter()
            .filter(|(_, link)| is_selected(link))
            .map(|(id, _)| JobId::clone(id))
            .collect()
    }
}

impl ModelJob {
    /// Whether the job is neither finished nor active.
    pub(super) fn is_pending(&self) -> bool {
        self.job.phase.is_unfinished() && self.attempt.is_none()
    }
}

impl Model {
    pub(super) fn links_of(&self, id: &JobId) -> Links {
        self.state.jobs.links.get(id).map(|links| (**links).clone()).unwrap_or_default()
    }

    pub(super) fn links_mut(&mut self, id: &JobId) -> &mut Links {
        self.record_job_write();
        Rc::make_mut(self.jobs_mut().links.entry(JobId::clone(id)).or_default())
    }

    /// Returns a job's links as clients see them.
    pub(crate) fn describe_links(&self, id: &JobId) -> Option<JobDependencies> {
        let links = self.state.jobs.links.get(id)?;
        let (parent, parent_queue) = links.parent.clone().unzip();
        Some(JobDependencies {
            parent,
            parent_queue: parent_queue.flatten(),
            on_death: links.failure_policy,
            needs: links.ids(|link| link.is_awaited),
            children: links.ids(|link| link.is_child),
            is_changed: links.is_changed,
        })
    }

    /// Creates the jobs of a flow atomically.
    pub(super) fn push_flow(&mut self, connection: ConnectionId, jobs: &[NewJob]) -> JobResult {
        if jobs.iter().filter_map(|job| job.id.as_ref()).any(|id| self.state.jobs.all.contains_key(id)) {
            return Err("job exists");
        }
        self.check_links(jobs, true)?;
        let mut created = Vec::new();
        for job in jobs {
            match self.push_job(connection, job, None, true) {
                Ok(id) => created.push(id),
                Err(error) => {
                    created.iter().for_each(|id| self.remove_job(id));
                    self.record_coverage("flow rolled back");
                    return Err(error);
                }
            }
        }
        self.record_coverage("flow created");
        for (job, id) in jobs.iter().zip(&created) {
            self.expect_job_event(&job.queue, Some(id), &JobEventKind::Pushed);
        }
        let matches = |info: &JobInfo, id: &JobId| {
            let entry = &self.state.jobs.all[id];
            let frame = self.frame_of(entry);
            info.job == entry.job
                && info.state == self.job_state(entry)
                && info.dependencies.as_deref() == self.describe_links(id).as_ref()
                && frame.is_some_and(|frame| frame.as_bytes() == info.frame.as_bytes())
        };
        match &self.shard_reply {
            Some(JobReply::Jobs(actual))
                if actual.len() == created.len()
                    && actual.iter().zip(&created).all(|(info, id)| matches(info, id)) =>
            {
                Ok(JobReply::Jobs(actual.clone()))
            }
            _ => Err("flow jobs differ"),
        }
    }

    /// Checks that every dependency exists or is in the batch, and that every named parent can accept a
    /// child.
    pub(super) fn check_links(&self, jobs: &[NewJob], in_flow: bool) -> Result<(), &'static str> {
        let is_known = |id: &JobId| {
            let in_batch = jobs.iter().any(|job| job.id.as_ref() == Some(id));
            in_batch || self.state.jobs.all.contains_key(id) || self.recent.removed.contains(id)
        };
        for links in jobs.iter().map(|job| &job.dependencies) {
            if !links.needs.iter().all(is_known) {
                return Err("unknown dependency");
            }
            if let (Some(parent), Some(queue), false) = (&links.parent, &links.parent_queue, in_flow)
                && self.linkable_parent(parent)?.job.queue != *queue
            {
                return Err("parent in another queue");
            }
        }
        Ok(())
    }

    /// Returns a job that can accept another child, which requires that it is neither active nor finished.
    pub(super) fn linkable_parent(&self, id: &JobId) -> Result<&ModelJob, &'static str> {
        let parent = self.state.jobs.all.get(id).ok_or("parent not found")?;
        if parent.is_pending() { Ok(parent) } else { Err("not linkable") }
    }

    /// Creates a link to a job, which may already have completed.
    pub(super) fn resolve_link(&self, id: &JobId) -> Link {
        let entry = self.state.jobs.all.get(id).filter(|entry| entry.job.phase == JobPhase::Completed);
        let result = entry.and_then(|entry| Some((entry.job.queue.clone(), entry.job.result.clone()?)));
        let outcome = result.map(|(queue, result)| (queue, ChildOutcome::Result(result)));
        let was_removed = !self.state.jobs.all.contains_key(id) && self.recent.removed.contains(id);
        Link { is_resolved: entry.is_some() || was_removed, outcome, ..Link::default() }
    }

    /// Creates the links of a new job, or returns `None` if it has none.
    pub(super) fn resolve_links(&self, new: &NewDependencies) -> Option<Links> {
        if *new == NewDependencies::default() {
            return None;
        }
        let others = new.needs.iter().filter(|id| !new.children.contains(id));
        let link = |id: &JobId| {
            let is_child = new.children.contains(id);
            let is_awaited = new.needs.contains(id);
            (JobId::clone(id), Link { is_child, is_awaited, ..self.resolve_link(id) })
        };
        let placeholder = new.parent.as_ref().filter(|_| new.parent_queue.is_none());
        Some(Links {
            authorized_queue: placeholder
                .and_then(|id| self.state.jobs.all.get(id))
                .map(|entry| entry.job.queue.clone()),
            parent: new.parent.clone().map(|id| (id, new.parent_queue.clone())),
            failure_policy: new.on_death,
            is_changed: false,
            dependencies: others.chain(&new.children).map(link).collect(),
        })
    }

    /// Stores a new job's links and adds the job to its parent.
    pub(super) fn store_links(&mut self, id: &JobId, links: Links, in_flow: bool) {
        let parent = links.parent.clone();
        *self.links_mut(id) = links;
        if let (Some((parent, Some(_))), false) = (parent, in_flow)
            && self.state.jobs.all.contains_key(&parent)
        {
            self.link(&parent, id);
            self.record_coverage("child added");
        }
    }

    /// Adds a child to a parent, and suspends the parent unless the child has already completed.
    pub(super) fn link(&mut self, parent: &JobId, child: &JobId) {
        let link = Link { is_child: true, is_awaited: true, ..self.resolve_link(child) };
        let is_unresolved = !link.is_resolved;
        let links = self.links_mut(parent);
        links.is_changed |= links.link_to(child).is_none();
        links.dependencies.retain(|(target, _)| target != child);
        links.dependencies.push((JobId::clone(child), link));
        if is_unresolved && self.state.jobs.all[parent].job.phase == JobPhase::Queued {
            self.suspend_job(parent);
        }
    }

    /// Applies `change` to the link from `dependent` to `target`, creating the link if necessary.
    fn update_link(&mut self, dependent: &JobId, target: &JobId, change: impl FnOnce(&mut Link)) {
        let new = self.resolve_link(target);
        let links = self.links_mut(dependent);
        if links.link_to(target).is_none() {
            links.is_changed = true;
            links.dependencies.push((JobId::clone(target), new));
        }
        if let Some((_, link)) = links.dependencies.iter_mut().find(|(id, _)| id == target) {
            change(link);
        }
    }

    /// Archives an unleased job until its dependencies complete.
    pub(super) fn suspend_job(&mut self, id: &JobId) {
        let now_ms = self.now.wall_ms;
        let number = self.allocate_uid();
        let Some((mut envelope, frame)) = self.take_body(id) else { return };
        let Some(entry) = self.job_mut(id) else { return };
        entry.job.phase = JobPhase::Dependent;
        record_state(&mut entry.job, JobState::Dependent, now_ms);
        update_envelope(&mut envelope, &entry.job, 0);
        envelope.expires_at_ms = 0;
        envelope.ttl_ms = None;
        entry.body = Body::Archived(Rc::new(envelope), frame, number);
        self.record_job_write();
    }

    /// Queues a suspended job if it has no outstanding dependencies.
    pub(super) fn resume_if_ready(&mut self, id: &JobId) {
        if self.links_of(id).has_pending_dependencies() {
            return;
        }
        let now_ms = self.now.wall_ms;
        let Some(entry) = self.job_mut(id).filter(|entry| entry.job.phase == JobPhase::Dependent) else {
            return;
        };
        let run_ms = entry.job.run_ms;
        let state = if run_ms > now_ms { JobState::Delayed } else { ready_state(&entry.job) };
        record_state(&mut entry.job, state, now_ms);
        self.queue_job(id, run_ms);
        self.record_coverage("job resumed");
    }

    /// Updates every job that depends on a completed job.
    pub(super) fn resolve_dependents(&mut self, id: &JobId, queue: &Name, result: Option<&Bytes>) {
        let is_waiting = |links: &Links| links.link_to(id).is_some_and(|link| !link.is_resolved);
        let dependents = self.state.jobs.links.iter().filter(|(_, links)| is_waiting(links));
        for dependent in dependents.map(|(dependent, _)| JobId::clone(dependent)).collect::<Vec<_>>() {
            let outcome = result.map(|result| (queue.clone(), ChildOutcome::Result(result.clone())));
            self.update_link(&dependent, id, |link| (link.is_resolved, link.outcome) = (true, outcome));
            self.resume_if_ready(&dependent);
        }
    }

    /// Whether the job's parent has not been pushed yet. Such a job is not removed on completion.
    pub(super) fn awaits_parent(&self, id: &JobId) -> bool {
        let parent = self.links_of(id).parent;
        parent.is_some_and(|(id, queue)| queue.is_none() && !self.state.jobs.all.contains_key(&id))
    }

    /// Whether another job has an unresolved link to this one, even if it no longer waits for it.
    pub(super) fn has_dependents(&self, id: &JobId) -> bool {
        self.state.jobs.links.values().any(|links| links.link_to(id).is_some_and(|link| !link.is_resolved))
    }

    /// Drops the child outcomes that a job has stored, once it has finished.
    pub(super) fn clear_child_outcomes(&mut self, id: &JobId) {
        let is_finished = self.state.jobs.all.get(id).is_some_and(|entry| !entry.job.phase.is_unfinished());
        if let Some(links) = self.jobs_mut().links.get_mut(id).filter(|_| is_finished) {
            Rc::make_mut(links).dependencies.iter_mut().for_each(|(_, link)| link.outcome = None);
        }
    }

    /// Fails a job permanently, and its ancestors if their children's policies require it.
    pub(super) fn fail_permanently(&mut self, id: &JobId, started_ms: Option<u64>, remove: bool) {
        let Some(entry) = self.state.jobs.all.get(id) else { return };
        let queue = entry.job.queue.clone();
        let links = self.links_of(id);
        let error = entry.job.failures.last().and_then(|failure| failure.error.clone());
        self.finish_failed(id, started_ms, remove);
        let reply = JobReply::Failed(error.clone());
        self.completed.push(CompletedJob { id: JobId::clone(id), reply, pass: self.pass() });
        self.on_child_failed(id, &queue, &links, error);
    }

    /// Notes a message that is about to be dropped or dead-lettered, if it is a job that has not failed.
    pub(crate) fn note_dropped(&mut self, uid: u64, reason: DeathReason) {
        let found =
            self.state.jobs.all.values().find(|entry| matches!(entry.body, Body::Queued(own) if own == uid));
        if let Some(entry) = found.filter(|_| reason != DeathReason::Rejected) {
            let links = self.links_of(&entry.job.id);
            self.dropped_jobs.push((JobId::clone(&entry.job.id), entry.job.queue.clone(), links, reason));
        }
    }

    /// Updates the parents that wait for dropped jobs, and returns whether there were any.
    pub(crate) fn fail_dropped(&mut self) -> bool {
        let mut changed = false;
        let earlier_events = self.job_events.len();
        for (id, queue, mut links, reason) in std::mem::take(&mut self.dropped_jobs) {
            if links.parent.as_ref().is_some_and(|(parent, _)| self.waits_for(parent, &id)) {
                if links.failure_policy == ChildFailurePolicy::Unheard {
                    links.failure_policy = ChildFailurePolicy::FailsParent;
                }
                self.on_child_failed(&id, &queue, &links, Some(reason.as_str().into()));
                changed = true;
            }
            changed |= !self.state.jobs.all.contains_key(&id) && self.fail_dependents(&id, reason);
        }
        // A parent that one drop has released may expire at once. The shard finds that in its next pass.
        let pass = self.pass();
        if changed && self.drop_pass.replace(pass) == Some(pass) {
            self.job_events[earlier_events..].iter_mut().for_each(|event| event.may_take_next_pass = true);
        }
        changed
    }

    fn waits_for(&self, id: &JobId, target: &JobId) -> bool {
        self.links_of(id).link_to(target).is_some_and(|link| link.is_awaited && !link.is_resolved)
    }

    /// Fails the suspended jobs that wait for a dropped one, and returns whether there were any.
    fn fail_dependents(&mut self, dropped: &JobId, reason: DeathReason) -> bool {
        let mut changed = false;
        let now_ms = self.now.wall_ms;
        let ids: std::collections::BTreeSet<_> = self.state.jobs.all.keys().cloned().collect();
        for id in ids {
            let Some(entry) = self.state.jobs.all.get(&id) else { continue };
            if entry.job.phase != JobPhase::Dependent || !self.waits_for(&id, dropped) {
                continue;
            }
            let remove = entry.job.options.remove_on_fail;
            let queue = entry.job.queue.clone();
            let error = format!("Dependency {dropped} failed: {}", reason.as_str());
            let failure = Failure::new(JobReason::Discarded, &error);
            if let Some(entry) = self.job_mut(&id) {
                record_failure(&mut entry.job, &failure, None, false, now_ms);
            }
            self.fail_permanently(&id, None, remove);
            let event = JobEventKind::Failed { error: failure.error, is_final: true };
            self.expect_job_event(&queue, Some(&id), &event);
            changed = true;
        }
        changed
    }

    /// Applies a failed child's policy to its parent.
    pub(super) fn on_child_failed(
        &mut self,
        id: &JobId,
        queue: &Name,
        links: &Links,
        error: Option<Arc<str>>,
    ) {
        let Some((parent, named_queue)) = &links.parent else { return };
        let Some(entry) = self.state.jobs.all.get(parent).filter(|parent| parent.is_pending()) else {
            return;
        };
        let remove = entry.job.options.remove_on_fail;
        let parent_queue = entry.job.queue.clone();
        let authorized = [Some(queue), named_queue.as_ref(), links.authorized_queue.as_ref()];
        if self.links_of(parent).link_to(id).is_none() && !authorized.contains(&Some(&parent_queue)) {
            return;
        }
        let error = error.unwrap_or_else(|| Arc::from("unknown error"));
        match links.failure_policy {
            ChildFailurePolicy::Unheard => return self.record_coverage("child failure not propagated"),
            ChildFailurePolicy::FailsParent => {
                let failure = Failure::new(JobReason::Discarded, &format!("Child job {id} failed: {error}"));
                let now_ms = self.now.wall_ms;
                if let Some(parent) = self.job_mut(parent) {
                    record_failure(&mut parent.job, &failure, None, false, now_ms);
                }
                self.record_coverage("child failure propagated");
                self.fail_permanently(parent, None, remove);
                let event = JobEventKind::Failed { error: failure.error, is_final: true };
                return self.expect_job_event(&parent_queue, Some(parent), &event);
            }
            ChildFailurePolicy::FreesParent => {
                let outcome = Some((queue.clone(), ChildOutcome::Death(error)));
                self.update_link(parent, id, |link| (link.is_resolved, link.outcome) = (true, outcome));
                self.links_mut(parent).dependencies.iter_mut().for_each(|(_, link)| link.is_awaited = false);
                self.record_coverage("parent continued after child failure");
            }
            ChildFailurePolicy::Excused | ChildFailurePolicy::Forgotten => {
                let keeps_error = links.failure_policy == ChildFailurePolicy::Excused;
                let outcome = keeps_error.then(|| (queue.clone(), ChildOutcome::Excused(error)));
                self.update_link(parent, id, |link| {
                    link.is_resolved = true;
                    link.is_awaited = false;
                    link.outcome = outcome;
                });
                self.record_coverage(if keeps_error {
                    "child failure ignored"
                } else {
                    "failed dependency removed"
                });
            }
        }
        self.resume_if_ready(parent);
    }
}
