//! Making jobs, and where their messages go.

use std::rc::Rc;

use framegate_frame::Frame;

use super::{Body, Done, JobNow, Model, Ties, note};
use crate::types::definition::{PriorityMode, QueueProperties, QueueSpec};
use crate::types::ids::ConnectionId;
use crate::types::job::{Job, JobId, JobPhase, JobState, JobTerms, JobUnique};
use crate::types::job_group::JobGroup;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobReply, NewJob};

/// What a queue of jobs is.
pub(crate) fn job_queue(name: &Name) -> QueueSpec {
    let properties =
        QueueProperties { deliver_durable: true, priority: PriorityMode::Full, ..QueueProperties::default() };
    QueueSpec { name: name.clone(), durable: true, properties, ..QueueSpec::default() }
}

/// A job that was just made.
pub(crate) fn fresh(id: &JobId, queue: &Name, terms: &JobTerms, created_ms: u64) -> Job {
    Job {
        id: JobId::clone(id),
        queue: queue.clone(),
        phase: JobPhase::Queued,
        is_named: false,
        is_passing: false,
        terms: terms.clone(),
        created_ms,
        run_ms: created_ms,
        started_ms: None,
        finished_ms: None,
        attempts: 0,
        stalls: 0,
        revivals: 0,
        revived_ms: None,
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

/// The envelope of a job that comes.
pub(super) fn envelope_of(job: &Job, job_group: Option<JobGroup>, now_ms: u64) -> Envelope {
    let (is_queued, ttl_ms) = (job.phase == JobPhase::Queued, job.terms.ttl_ms);
    Envelope {
        keys: smallvec::smallvec![job.queue.clone()],
        persistent: true,
        priority: Some(job.terms.priority).filter(|priority| *priority != 0),
        newest_first: job.terms.newest_first,
        job_group,
        deliver_at_ms: if is_queued && job.run_ms > now_ms { job.run_ms } else { 0 },
        expires_at_ms: ttl_ms.filter(|_| is_queued).map_or(0, |ttl| job.created_ms + ttl),
        ttl_ms: ttl_ms.filter(|_| is_queued),
        time_ms: now_ms,
        ..Envelope::default()
    }
}

impl Model {
    /// A queue that may have jobs is there, made when it is missing.
    pub(super) fn home_of(&mut self, id: ConnectionId, name: &Name) -> Result<(), &'static str> {
        match self.world.queues.get(name) {
            Some(queue) if !queue.is_stored() => Err("other"),
            Some(_) => self.usable(id, name).map(drop),
            None => {
                self.make_queue(job_queue(name), id);
                Ok(())
            }
        }
    }

    pub(super) fn push_jobs(&mut self, id: ConnectionId, jobs: &[NewJob]) -> Done {
        let said = match &self.said {
            Some(JobReply::Pushed(ids)) => ids.clone(),
            _ => Vec::new(),
        };
        self.check_ties(jobs, false)?;
        let mut ids = Vec::new();
        for (at, job) in jobs.iter().enumerate() {
            ids.push(self.push_job(id, job, said.get(at), false)?);
        }
        Ok(JobReply::Pushed(ids))
    }

    /// `said`: the id that the broker gave it, should it have none. In a flow its parent says itself that it is.
    pub(super) fn push_job(
        &mut self,
        connection: ConnectionId,
        new: &NewJob,
        said: Option<&JobId>,
        in_flow: bool,
    ) -> Result<JobId, &'static str> {
        if let Some(id) = &new.id
            && let Some(known) = self.world.jobs.all.get(id)
        {
            if known.job.phase.is_open() {
                self.met("a job that is there already");
                return Ok(JobId::clone(id));
            }
            self.remove_job(id);
        }
        self.home_of(connection, &new.queue)?;
        let now_ms = self.now.wall_ms;
        let mut terms = new.terms.clone();
        if let Some(unique) = &mut terms.unique {
            if let Some(holder) = self.hold_key(&new.queue, unique, &new.ties.needs)? {
                return Ok(holder);
            }
            unique.until_ms = unique.ttl_ms.map(|ttl| now_ms + ttl);
        }
        if new.group.as_ref().is_some_and(|group| self.is_group_full(&new.queue, group)) {
            self.met("a full group");
            return Err("group full");
        }
        let ties = self.ties_of_new(&new.ties);
        let waits = ties.as_ref().is_some_and(Ties::waits);
        let created_ms = new.created_ms.unwrap_or(now_ms);
        let run_ms = created_ms + new.delay_ms;
        // one that was made before another one was refused is named later
        let id = new.id.as_ref().or(said).cloned().unwrap_or_else(|| self.unnamed_id());
        let mut job = Job {
            run_ms,
            is_named: new.id.is_some() && !in_flow,
            ..fresh(&id, &new.queue, &terms, created_ms)
        };
        if waits {
            job.phase = JobPhase::Dependent;
        }
        let group = new.group.as_ref().map(|group| JobGroup::named(&group.name));
        let envelope = envelope_of(&job, group, now_ms);
        let state = match run_ms > now_ms {
            _ if waits => JobState::Dependent,
            true => JobState::Delayed,
            false => super::ready(&job),
        };
        note(&mut job, state, now_ms);
        self.put_job(job, envelope, &new.frame);
        if let Some(ties) = ties {
            self.tie(&id, ties, in_flow);
        }
        if !in_flow {
            self.news(&new.queue, Some(&id), &JobEventKind::Pushed);
        }
        self.met("a job was made");
        Ok(id)
    }

    /// A job's message goes into its queue.
    pub(super) fn put_job(&mut self, job: Job, envelope: Envelope, frame: &Frame) {
        self.job_written();
        let body = match job.phase {
            JobPhase::Queued => self.enqueue(&job.queue, envelope, frame).map(Body::Queued),
            _ => Some(Body::Kept(Rc::new(envelope), frame.clone(), self.uid())),
        };
        let Some(body) = body else { return };
        let jobs = self.jobs_mut();
        jobs.queues.entry(job.queue.clone()).or_default();
        let id = JobId::clone(&job.id);
        let now = JobNow { job, body, attempt: None, lock: None, chosen: None };
        jobs.all.insert(id, Rc::new(now));
    }

    /// The job that has a key of a queue and has not ended.
    pub(super) fn holder(&self, queue: &Name, key: &str) -> Option<JobId> {
        let has = |job: &Job| {
            let unique = job.terms.unique.as_ref().filter(|unique| unique.until_ms != Some(0));
            unique.is_some_and(|unique| &*unique.key == key)
        };
        let mut jobs = self.world.jobs.all.values().map(|now| &now.job);
        let holder = jobs.find(|job| job.phase.is_open() && job.queue == *queue && has(job));
        holder.map(|job| JobId::clone(&job.id))
    }

    /// The same, if the key's time is not over.
    pub(super) fn key_holder(&self, queue: &Name, key: &str) -> Option<JobId> {
        let holder = self.holder(queue, key)?;
        let unique = self.world.jobs.all[&holder].job.terms.unique.as_ref();
        let until_ms = unique.and_then(|unique| unique.until_ms);
        until_ms.is_none_or(|until| until > self.now.wall_ms).then_some(holder)
    }

    /// What becomes of a job whose key may be held: its holder, when that takes the new one's place.
    fn hold_key(
        &mut self,
        queue: &Name,
        new: &JobUnique,
        needs: &[JobId],
    ) -> Result<Option<JobId>, &'static str> {
        let Some(id) = self.holder(queue, &new.key) else { return Ok(None) };
        let now_ms = self.now.wall_ms;
        let holder = &self.world.jobs.all[&id];
        let until_ms = holder.job.terms.unique.as_ref().and_then(|unique| unique.until_ms);
        let is_active = holder.attempt.is_some();
        let is_over = until_ms.is_some_and(|until| until <= now_ms);
        if new.replace && !is_over && !is_active {
            if needs.contains(&id) || self.is_needed(&id) {
                return Err("needed");
            }
            self.remove_job(&id);
            self.met("a job was replaced");
            return Ok(None);
        }
        if new.replace || is_over {
            // a key has one holder
            self.lose_key(&id);
            return Ok(None);
        }
        if let (true, Some(ttl_ms)) = (new.extend, new.ttl_ms) {
            if is_active {
                return Err("key held");
            }
            self.job_written();
            if let Some(unique) = self.job_now(&id).and_then(|now| now.job.terms.unique.as_mut()) {
                (unique.until_ms, unique.ttl_ms) = (Some(now_ms + ttl_ms), Some(ttl_ms));
            }
        }
        self.news(queue, Some(&id), &JobEventKind::Duplicated);
        self.met("a job whose key is held");
        Ok(Some(id))
    }

    /// Another job has its key.
    pub(super) fn lose_key(&mut self, id: &JobId) {
        self.job_written();
        if let Some(unique) = self.job_now(id).and_then(|now| now.job.terms.unique.as_mut()) {
            unique.until_ms = Some(0);
        }
    }

    /// A job has its key no more.
    pub(super) fn free_key(&mut self, id: &JobId) {
        self.job_written();
        if let Some(now) = self.job_now(id) {
            now.job.terms.unique = None;
        }
    }
}
