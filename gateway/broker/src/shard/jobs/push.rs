//! Making jobs.

use std::sync::{Arc, Once};

use framegate_storage::{Lsn, StoredBody};

use super::Answered;
use super::limits::check;
use super::place::envelope_of;
use crate::limits::JOB_BATCH_RECORD_BYTES_MAX;
use crate::record::{Body, Record};
use crate::shard::Shard;
use crate::shard::delayed::{KEPT, PARK};
use crate::state::{JobEntry, VOLATILE_BIT};
use crate::types::definition::{PriorityMode, QueueProperties, QueueSpec};
use crate::types::error::{BrokerError, Kind};
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::job::{Job, JobId, JobPhase, JobState, JobStep};
use crate::types::job_group::JobGroup;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobError, JobEventKind, JobReply, NewJob};

impl Shard {
    /// Makes jobs, in order. One that a full queue refuses ends it; those before it stay.
    pub(super) fn push_jobs(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        jobs: Vec<NewJob>,
        stored: &[Option<StoredBody>],
    ) -> Answered {
        self.check_ties(vhost, &jobs, false)?;
        let mut ids = Vec::with_capacity(jobs.len());
        let before = self.open_bytes();
        for (at, job) in jobs.into_iter().enumerate() {
            // A small job can rewrite a large one by extending its deduplication key.
            check("batch", self.open_bytes() - before, "bytes written", JOB_BATCH_RECORD_BYTES_MAX)?;
            let body = self.stored_body(stored.get(at).and_then(Option::as_ref));
            ids.push(self.push_job(connection, vhost, job, body, false)?);
        }
        Ok((self.newest(), JobReply::Pushed(ids)))
    }

    /// The queue of a job, made when it is missing: durable, by priority, and nothing is seen in it before it is durable.
    pub(super) fn home_of(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        name: &Name,
    ) -> Result<QueueId, BrokerError> {
        if let Some(known) = self.job_queue(vhost, name) {
            if known.0 & VOLATILE_BIT != 0 {
                return Err(BrokerError::NotSupported { what: "a job in a queue that is not durable" });
            }
            return self.usable_at(connection, vhost, name, Some(known));
        }
        if *name == KEPT || *name == PARK {
            return Err(BrokerError::Reserved { kind: Kind::Queue, name: name.clone() });
        }
        self.make_queue(connection, vhost, job_queue_spec(name))
    }

    /// Makes a job whose ties have been checked. `body`: where its message stands already. In a flow its parent says itself that it is,
    /// and nobody hears of it before all are made.
    pub(super) fn push_job(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        new: NewJob,
        body: Option<Body>,
        in_flow: bool,
    ) -> Result<JobId, BrokerError> {
        if let Some(id) = &new.id
            && let Some(entry) = self.durable.jobs.get(vhost, id)
        {
            if entry.job.phase.is_open() {
                return Ok(JobId::clone(id));
            }
            self.remove_job(&entry, RemovalReason::JobReplaced);
        }
        let home = self.home_of(connection, vhost, &new.queue)?;
        if new.terms.priority != 0 || new.terms.newest_first || new.group.is_some() {
            self.warn_if_unordered(home);
        }
        let mut terms = new.terms;
        let now_ms = self.now.wall_ms;
        if let Some(unique) = &mut terms.unique {
            if let Some(holder) = self.hold_key(vhost, home, unique, &new.ties.needs)? {
                return Ok(holder);
            }
            unique.until_ms = unique.ttl_ms.map(|ttl| now_ms.saturating_add(ttl));
        }
        if let Some((group, max)) = new.group.as_ref().and_then(|group| Some((group, group.max?))) {
            let turns = self.live.get(&home).and_then(|live| live.ready.turns());
            if turns.is_some_and(|turns| turns.count(JobGroup::named(&group.name)) >= max) {
                let name = Arc::clone(&group.name);
                return Err(BrokerError::Job(JobError::GroupFull { name, max }));
            }
        }
        let ties = self.ties_of_new(vhost, &new.ties);
        let kept = match ties.as_ref().is_some_and(|ties| ties.awaited() > 0) {
            true => Some(self.kept_queue(vhost).ok_or(BrokerError::Limit { what: "queues", max: 0 })?),
            false => None,
        };
        let created_ms = new.created_ms.map_or(now_ms, |ms| self.clock_offset().to_broker(ms));
        let run_ms = created_ms.saturating_add(new.delay_ms);
        let group = new.group.as_ref().map(|group| JobGroup::named(&group.name));
        let mut envelope = envelope_of(&new.queue, &terms, group, [created_ms, run_ms, now_ms]);
        let deliver_at_ms = envelope.deliver_at_ms;
        if let Some(name) = self.refuses(home, &envelope, &new.frame) {
            return Err(BrokerError::QueueFull { name });
        }
        if kept.is_some() {
            (envelope.deliver_at_ms, envelope.expires_at_ms) = (0, 0);
        }
        let state = match deliver_at_ms {
            _ if kept.is_some() => JobState::Dependent,
            0 if terms.priority > 0 => JobState::Prioritized,
            0 => JobState::Waiting,
            _ => JobState::Delayed,
        };
        let is_named = new.id.is_some() && !in_flow;
        let id = new.id.unwrap_or_else(|| self.new_job_id());
        let len = u32::try_from(new.frame.as_bytes().len()).unwrap_or(u32::MAX);
        let place = kept.unwrap_or(home);
        let (seq, _) = self.put_message(place, envelope, Some(&new.frame), body, len);
        let job = Job {
            id: JobId::clone(&id),
            queue: new.queue.clone(),
            phase: if kept.is_some() { JobPhase::Dependent } else { JobPhase::Queued },
            is_named,
            is_passing: false,
            terms,
            created_ms,
            run_ms,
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
            steps: vec![JobStep { state, at_ms: now_ms, error: None, attempt: None }],
            failures: Vec::new(),
            logs: Vec::new(),
        };
        self.put_job(JobEntry { vhost: vhost.clone(), home, place: (place, seq), job });
        if let Some(ties) = ties {
            let key = (vhost.clone(), JobId::clone(&id));
            self.log(Record::JobTies { key, ties: Box::new(ties) }, None, true);
        }
        if let (Some(parent), Some(_), false) = (&new.ties.parent, &new.ties.parent_queue, in_flow)
            && let Some(parent) = self.durable.jobs.get(vhost, parent)
        {
            self.link(&parent, &id);
        }
        if !in_flow {
            self.tell_pushed(vhost, &new.queue, home, &id);
        }
        Ok(id)
    }

    /// Warns, once per process, that a queue declared without priorities ignores a job's ordering options.
    fn warn_if_unordered(&self, queue: QueueId) {
        static WARNING: Once = Once::new();
        let spec = self.durable.queue(queue).map(|queue| &queue.spec);
        if let Some(spec) = spec.filter(|spec| spec.properties.priority == PriorityMode::default()) {
            WARNING.call_once(|| {
                let queue = spec.name.as_str();
                tracing::warn!(
                    queue,
                    "job priority, lifo and group have no effect in a queue without priorities"
                );
            });
        }
    }

    /// A job was made, and stays.
    pub(super) fn tell_pushed(&mut self, vhost: &Name, queue: &Name, home: QueueId, id: &JobId) {
        self.count_pushed(home);
        self.tell_job(vhost, queue, Some(id), JobEventKind::Pushed, None);
    }

    /// What becomes of a job whose key may be held: the holder's id when it takes the new one's place.
    fn hold_key(
        &mut self,
        vhost: &Name,
        home: QueueId,
        new: &crate::types::job::JobUnique,
        needs: &[JobId],
    ) -> Result<Option<JobId>, BrokerError> {
        let Some(holder) = self.durable.jobs.holder(home, &new.key) else { return Ok(None) };
        let until_ms = holder.job.terms.unique.as_ref().and_then(|unique| unique.until_ms);
        let id = JobId::clone(&holder.job.id);
        let is_active = self.job_state(&holder) == JobState::Active;
        let is_over = until_ms.is_some_and(|until| until <= self.now.wall_ms);
        if new.replace && !is_active && !is_over {
            // the new one would wait for ever for what it replaces
            let key = (vhost.clone(), JobId::clone(&id));
            if needs.contains(&id) || !self.durable.jobs.flows.needing(&key).is_empty() {
                return Err(BrokerError::Job(JobError::Needed(id)));
            }
            self.remove_job(&holder, RemovalReason::JobReplaced);
            return Ok(None);
        }
        if new.replace || is_over {
            // whatever becomes of the old one, it does not get the key back
            self.change_entry(&holder, let_go);
            return Ok(None);
        }
        if let (true, Some(ttl_ms)) = (new.extend, new.ttl_ms) {
            if is_active {
                return Err(BrokerError::Job(JobError::KeyHeld));
            }
            let until_ms = Some(self.now.wall_ms.saturating_add(ttl_ms));
            self.change_entry(&holder, |job| {
                if let Some(unique) = &mut job.terms.unique {
                    (unique.until_ms, unique.ttl_ms) = (until_ms, Some(ttl_ms));
                }
            });
        }
        self.tell_job(vhost, &holder.job.queue, Some(&id), JobEventKind::Duplicated, None);
        Ok(Some(id))
    }

    /// A job that is queued again, or follows one that repeats, does not have its key when another one holds it by now.
    pub(super) fn share_key(&self, home: QueueId, job: &mut Job) {
        let key = job.terms.unique.as_ref().map(|unique| &*unique.key);
        if key.is_some_and(|key| self.durable.jobs.holder(home, key).is_some()) {
            let_go(job);
        }
    }

    /// Holds the jobs of a queue back, or lets them go on.
    pub(super) fn pause_jobs(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        queue: Name,
        paused: bool,
    ) -> Answered {
        let id = self.home_of(connection, vhost, &queue)?;
        let mut gate = Lsn(0);
        if self.durable.jobs.is_paused(id) != paused {
            gate = self.log(Record::PauseJobs { queue: id, paused }, None, true).0;
            self.mark_dirty(id);
        }
        let kind = if paused { JobEventKind::Paused } else { JobEventKind::Resumed };
        self.tell_job(vhost, &queue, None, kind, None);
        Ok((gate, JobReply::Done))
    }
}

/// The definition of a queue that a job command creates.
pub(super) fn job_queue_spec(name: &Name) -> QueueSpec {
    let properties =
        QueueProperties { deliver_durable: true, priority: PriorityMode::Full, ..QueueProperties::default() };
    QueueSpec { name: name.clone(), durable: true, properties, ..QueueSpec::default() }
}

/// Another job has its key.
fn let_go(job: &mut Job) {
    if let Some(unique) = &mut job.terms.unique {
        unique.until_ms = Some(0);
    }
}
