//! Models job creation and deduplication.
//!
//! The *holder* of a deduplication key is the unfinished job that owns it. An `until_ms` of 0 marks a key
//! that another job has taken over.

use std::rc::Rc;

use framegate_frame::Frame;

use super::{Body, JobResult, Links, Model, ModelJob, record_state};
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::ids::ConnectionId;
use crate::types::job::{Job, JobId, JobOptions, JobPhase, JobState, JobUnique};
use crate::types::job_group::JobGroup;
use crate::types::job_message::JOB_OVERDUE_ATTRIBUTE;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobReply, NewJob};

/// Returns the definition of a queue that a job request creates.
pub(crate) fn job_queue(name: &Name) -> QueueSpec {
    let properties =
        QueueProperties { deliver_durable: true, is_job_queue: true, ..QueueProperties::default() };
    QueueSpec { name: name.clone(), durable: true, properties, ..QueueSpec::default() }
}

/// Creates a job in its initial state.
pub(crate) fn initial_job(id: &JobId, queue: &Name, options: &JobOptions, created_ms: u64) -> Job {
    Job {
        id: JobId::clone(id),
        queue: queue.clone(),
        phase: JobPhase::Queued,
        is_named: false,
        is_plain_message: false,
        options: options.clone(),
        created_ms,
        run_ms: created_ms,
        started_ms: None,
        finished_ms: None,
        attempts: 0,
        stalls: 0,
        auto_retries: 0,
        auto_retried_ms: None,
        heartbeat_ms: created_ms,
        progress: 0.0,
        progress_message: None,
        stack: None,
        result: None,
        steps: Vec::new(),
        failures: Vec::new(),
        logs: Vec::new(),
    }
}

/// Builds the envelope of a new job.
pub(super) fn envelope_of(job: &Job, job_group: Option<JobGroup>, now_ms: u64) -> Envelope {
    let is_queued = job.phase == JobPhase::Queued;
    let ttl_ms = job.options.ttl_ms;
    Envelope {
        keys: smallvec::smallvec![job.queue.clone()],
        persistent: true,
        priority: Some(job.options.priority).filter(|priority| *priority != 0),
        newest_first: job.options.newest_first,
        job_group,
        deliver_at_ms: if is_queued && job.run_ms > now_ms { job.run_ms } else { 0 },
        expires_at_ms: ttl_ms.filter(|_| is_queued).map_or(0, |ttl| job.created_ms + ttl),
        ttl_ms: ttl_ms.filter(|_| is_queued),
        time_ms: now_ms,
        ..Envelope::default()
    }
}

impl Model {
    /// Checks that the connection may use a queue for jobs, creating it if necessary.
    pub(super) fn ensure_job_queue(&mut self, id: ConnectionId, name: &Name) -> Result<(), &'static str> {
        match self.state.queues.get(name) {
            Some(queue) if !queue.is_stored() => Err("other"),
            Some(_) => {
                self.accessible_queue(id, name)?;
                if let Some(queue) = self.queue_mut(name) {
                    queue.enable_job_order();
                }
                Ok(())
            }
            None => {
                self.create_queue(job_queue(name), id);
                Ok(())
            }
        }
    }

    pub(super) fn push_jobs(&mut self, id: ConnectionId, jobs: &[NewJob]) -> JobResult {
        let generated = match &self.shard_reply {
            Some(JobReply::Pushed(ids)) => ids.clone(),
            _ => Vec::new(),
        };
        self.check_links(jobs, false)?;
        let mut ids = Vec::new();
        for (index, job) in jobs.iter().enumerate() {
            ids.push(self.push_job(id, job, generated.get(index), false)?);
        }
        Ok(JobReply::Pushed(ids))
    }

    /// Creates one job and returns its id, or the id of the existing job if it is a duplicate.
    ///
    /// `generated` is the id that the broker generated, if known. With `in_flow`, the job is not added to its
    /// parent, because the parents in a flow list their own children.
    pub(super) fn push_job(
        &mut self,
        connection: ConnectionId,
        new: &NewJob,
        generated: Option<&JobId>,
        in_flow: bool,
    ) -> Result<JobId, &'static str> {
        if let Some(id) = &new.id
            && let Some(existing) = self.state.jobs.all.get(id)
        {
            if existing.job.phase.is_unfinished() {
                self.record_coverage("duplicate job id");
                return Ok(JobId::clone(id));
            }
            self.remove_job(id);
        }
        self.ensure_job_queue(connection, &new.queue)?;
        let now_ms = self.now.wall_ms;
        let mut options = new.options.clone();
        if let Some(unique) = &mut options.unique {
            if let Some(holder) = self.deduplicate(&new.queue, unique, &new.dependencies.needs)? {
                return Ok(holder);
            }
            unique.until_ms = unique.ttl_ms.map(|ttl| now_ms + ttl);
        }
        if new.group.as_ref().is_some_and(|group| self.is_group_full(&new.queue, group)) {
            self.record_coverage("job group full");
            return Err("group full");
        }
        let links = self.resolve_links(&new.dependencies);
        let is_suspended = links.as_ref().is_some_and(Links::has_pending_dependencies);
        let created_ms = new.created_ms.unwrap_or(now_ms);
        let overdue_ms = new.frame.attr(JOB_OVERDUE_ATTRIBUTE).map(|ms| ms.parse::<u64>().expect("a number"));
        let run_ms = created_ms + new.delay_ms - overdue_ms.unwrap_or(0);
        // If a later job in the batch is refused, the reply has no ids, so the model uses a placeholder.
        let id = new.id.as_ref().or(generated).cloned().unwrap_or_else(|| self.placeholder_id());
        let mut job = Job {
            run_ms,
            is_named: new.id.is_some() && !in_flow,
            ..initial_job(&id, &new.queue, &options, created_ms)
        };
        if is_suspended {
            job.phase = JobPhase::Dependent;
        }
        let group = new.group.as_ref().map(|group| JobGroup::named(&group.name));
        let mut envelope = envelope_of(&job, group, now_ms);
        if overdue_ms.is_some() && !is_suspended {
            envelope.deliver_at_ms = run_ms;
        }
        let state = match run_ms > now_ms {
            _ if is_suspended => JobState::Dependent,
            true => JobState::Delayed,
            false => super::ready_state(&job),
        };
        record_state(&mut job, state, now_ms);
        self.put_job(job, envelope, &new.frame);
        if let Some(links) = links {
            self.store_links(&id, links, in_flow);
        }
        if !in_flow {
            self.expect_job_event(&new.queue, Some(&id), &JobEventKind::Pushed);
        }
        self.record_coverage("job created");
        Ok(id)
    }

    /// Stores a job, with its message in its queue or the archive.
    pub(super) fn put_job(&mut self, job: Job, envelope: Envelope, frame: &Frame) {
        self.record_job_write();
        self.recent.results.remove(&job.id);
        let body = match job.phase {
            JobPhase::Queued => self.enqueue(&job.queue, envelope, frame).map(Body::Queued),
            _ => Some(Body::Archived(Rc::new(envelope), frame.clone(), self.allocate_uid())),
        };
        let Some(body) = body else { return };
        let jobs = self.jobs_mut();
        jobs.queues.entry(job.queue.clone()).or_default();
        let id = JobId::clone(&job.id);
        let entry = ModelJob { job, body, attempt: None, lock: None, retry_range: None };
        jobs.all.insert(id, Rc::new(entry));
    }

    /// Returns the unfinished job that holds a deduplication key, even if the key's TTL has elapsed.
    pub(super) fn last_key_holder(&self, queue: &Name, key: &str) -> Option<JobId> {
        let has_key = |job: &Job| {
            let unique = job.options.unique.as_ref().filter(|unique| unique.until_ms != Some(0));
            unique.is_some_and(|unique| &*unique.key == key)
        };
        let mut jobs = self.state.jobs.all.values().map(|entry| &entry.job);
        let holder = jobs.find(|job| job.phase.is_unfinished() && job.queue == *queue && has_key(job));
        holder.map(|job| JobId::clone(&job.id))
    }

    /// Like `last_key_holder`, but returns `None` if the key's TTL has elapsed.
    pub(super) fn key_holder(&self, queue: &Name, key: &str) -> Option<JobId> {
        let holder = self.last_key_holder(queue, key)?;
        let unique = self.state.jobs.all[&holder].job.options.unique.as_ref();
        let until_ms = unique.and_then(|unique| unique.until_ms);
        until_ms.is_none_or(|until| until > self.now.wall_ms).then_some(holder)
    }

    /// Resolves a conflict over a deduplication key. Returns the holder's id if the new job is a duplicate.
    fn deduplicate(
        &mut self,
        queue: &Name,
        new: &JobUnique,
        needs: &[JobId],
    ) -> Result<Option<JobId>, &'static str> {
        let Some(id) = self.last_key_holder(queue, &new.key) else { return Ok(None) };
        let now_ms = self.now.wall_ms;
        let holder = &self.state.jobs.all[&id];
        let until_ms = holder.job.options.unique.as_ref().and_then(|unique| unique.until_ms);
        let is_active = holder.attempt.is_some();
        let is_expired = until_ms.is_some_and(|until| until <= now_ms);
        if new.replace && !is_expired && !is_active {
            if needs.contains(&id) || self.has_dependents(&id) {
                return Err("job has dependents");
            }
            self.remove_job(&id);
            self.record_coverage("job replaced");
            return Ok(None);
        }
        if new.replace || is_expired {
            // A key has at most one holder.
            self.expire_key(&id);
            return Ok(None);
        }
        if let (true, Some(ttl_ms)) = (new.extend, new.ttl_ms) {
            if is_active {
                return Err("key held");
            }
            self.record_job_write();
            if let Some(unique) = self.job_mut(&id).and_then(|entry| entry.job.options.unique.as_mut()) {
                unique.until_ms = Some(now_ms + ttl_ms);
                unique.ttl_ms = Some(ttl_ms);
            }
        }
        self.expect_job_event(queue, Some(&id), &JobEventKind::Duplicated);
        self.record_coverage("duplicate job key");
        Ok(Some(id))
    }

    /// Expires a job's key because another job has taken it.
    pub(super) fn expire_key(&mut self, id: &JobId) {
        self.record_job_write();
        if let Some(unique) = self.job_mut(id).and_then(|entry| entry.job.options.unique.as_mut()) {
            unique.until_ms = Some(0);
        }
    }

    /// Removes a job's key.
    pub(super) fn free_key(&mut self, id: &JobId) {
        self.record_job_write();
        if let Some(entry) = self.job_mut(id) {
            entry.job.options.unique = None;
        }
    }
}
