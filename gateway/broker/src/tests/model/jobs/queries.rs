//! Models queries, bulk operations and the worker registry.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::{Body, JobResult, Model, ModelJob};
use crate::limits::{JOB_WORKER_MS, JOB_WORKER_SEEN_MS};
use crate::tests::model::MessageStatus;
use crate::types::ids::ConnectionId;
use crate::types::job::{JobId, JobPhase, JobQueuePolicy, JobRules, JobState};
use crate::types::name::Name;
use crate::types::request::{JobCounts, JobReply, JobRequest, JobWorker};

impl Model {
    /// Applies a query, a bulk operation or a worker request, and returns the expected reply.
    pub(super) fn query_or_bulk(&mut self, request: &JobRequest) -> JobResult {
        let count = |count: usize| Ok(JobReply::Count(count as u64));
        match request {
            JobRequest::Peek(id) => {
                let matching = self.state.jobs.all.get(id);
                let job = matching.map(|entry| Box::new((entry.job.clone(), self.job_state(entry))));
                Ok(JobReply::Job(job))
            }
            JobRequest::Counts(queue) => Ok(JobReply::Counts(self.count_jobs(queue))),
            JobRequest::Queues => self.job_queues(),
            JobRequest::Stats => self.check_job_stats(),
            JobRequest::History(queue, completed) => {
                let history = self.history(queue, *completed);
                if history.minutes.len() > 1 {
                    self.record_coverage("multi-minute history queried");
                }
                Ok(JobReply::History(history))
            }
            JobRequest::QueuePolicy(queue) => Ok(JobReply::QueuePolicy(self.settings_of(queue).policy)),
            JobRequest::Limits(queue) => Ok(JobReply::Limits(self.limits_of(queue))),
            JobRequest::Priorities(queue) => Ok(JobReply::Priorities(self.priorities(queue))),
            JobRequest::FindDeduplicationKey(queue, key) => {
                Ok(JobReply::DeduplicationKeyOwner(self.key_holder(queue, key)))
            }
            JobRequest::ReleaseDeduplicationKey(queue, key) => {
                let holder = self.key_holder(queue, key);
                holder.iter().for_each(|id| self.free_key(id));
                count(holder.iter().count())
            }
            JobRequest::ReleaseDeduplicationKeyOf(id) => {
                let job = self.state.jobs.all.get(id).map(|entry| &entry.job);
                let key = job.and_then(|job| Some((&job.queue, &job.options.unique.as_ref()?.key)));
                let holds_key =
                    key.is_some_and(|(queue, key)| self.last_key_holder(queue, key).as_ref() == Some(id));
                if holds_key {
                    self.free_key(id);
                }
                count(usize::from(holds_key))
            }
            JobRequest::Drain(queue) => {
                let jobs = self.queued_jobs(queue, |state| state != JobState::Active);
                jobs.iter().for_each(|id| self.remove_job(id));
                let messages = self.drain_messages(queue, u64::MAX, usize::MAX);
                self.record_coverage("drained");
                count(jobs.len() + messages)
            }
            JobRequest::Obliterate(queue) => {
                if let Some(rules) = self.jobs_mut().queues.get_mut(queue) {
                    rules.paused = false;
                    rules.policy = JobQueuePolicy::default();
                    rules.rules = JobRules::default();
                    rules.groups.clear();
                }
                if let Some(queue) = self.queue_mut(queue) {
                    queue.bucket = None;
                }
                self.clear_history(queue);
                self.recent.results.retain(|_, removed| removed.queue != *queue);
                let in_queue = |entry: &&Rc<ModelJob>| entry.job.queue == *queue;
                let jobs: Vec<_> = self
                    .state
                    .jobs
                    .all
                    .values()
                    .filter(in_queue)
                    .map(|entry| JobId::clone(&entry.job.id))
                    .collect();
                jobs.iter().for_each(|id| self.remove_job(id));
                self.drain_messages(queue, u64::MAX, usize::MAX);
                self.record_coverage("obliterated");
                Ok(JobReply::Done)
            }
            JobRequest::Clean { queue, grace_ms, state, max } => {
                let mut jobs = self.jobs_to_clean(queue, *grace_ms, *state, *max as usize);
                jobs.iter().for_each(|id| self.remove_job(id));
                if matches!(state, None | Some(JobState::Waiting))
                    && self.state.queues.get(queue).is_some_and(|queue| queue.is_stored())
                {
                    let before_ms = self.now.wall_ms.saturating_sub(*grace_ms);
                    let end = jobs.len() + self.drain_messages(queue, before_ms, *max as usize - jobs.len());
                    let Some(JobReply::Removed(actual)) = &self.shard_reply else {
                        return Err("expected job ids");
                    };
                    jobs.extend_from_slice(
                        actual.get(jobs.len()..end).ok_or("too few messages were cleaned")?,
                    );
                }
                self.record_coverage(if jobs.is_empty() { "nothing cleaned" } else { "cleaned" });
                Ok(JobReply::Removed(jobs))
            }
            JobRequest::RetryDlq { queue, id, filter, max } => {
                let mut failed = self.dlq_jobs(queue);
                failed.retain(|failed| match id {
                    Some(id) => id == failed,
                    None => self.matches_filter(&self.state.jobs.all[failed], filter),
                });
                failed.truncate(*max as usize);
                self.retry_jobs(&failed)
            }
            JobRequest::RetryCompleted { queue, id, until_ms, max } => {
                let mut completed = self.finished_jobs(queue, JobPhase::Completed);
                completed.retain(|completed| match id {
                    Some(id) => id == completed,
                    None => until_ms
                        .is_none_or(|until| self.state.jobs.all[completed].job.finished_ms <= Some(until)),
                });
                completed.truncate(*max as usize);
                self.retry_jobs(&completed)
            }
            JobRequest::DlqStats(queue) => Ok(JobReply::DlqStats(self.dlq_stats(queue))),
            JobRequest::PromoteAll(queue, max) => {
                let mut jobs = self.queued_jobs(queue, |state| state == JobState::Delayed);
                jobs.truncate(*max as usize);
                let messages = self.state.queues.get(queue).into_iter().flat_map(|queue| &queue.messages);
                let delayed = messages.filter(|m| {
                    matches!(m.status, MessageStatus::Delayed(_)) && self.job_of(m.uid).is_none()
                });
                let uids: Vec<u64> = delayed.map(|m| m.uid).take(*max as usize - jobs.len()).collect();
                for (uid, id) in uids.into_iter().zip(self.delayed_message_ids.clone()) {
                    self.convert_to_job(queue, uid, &id).map_err(|_| "duplicate job id")?;
                    jobs.push(id);
                }
                let now_ms = self.now.wall_ms;
                jobs.iter().for_each(|id| self.queue_job(id, now_ms));
                count(jobs.len())
            }
            JobRequest::PurgeDlq { queue, id } => {
                let mut jobs = self.dlq_jobs(queue);
                jobs.retain(|failed| id.as_ref().is_none_or(|id| id == failed));
                jobs.iter().for_each(|id| self.remove_job(id));
                count(jobs.len())
            }
            JobRequest::Schedules(name) => {
                self.adopt_schedule_numbers();
                let all = self.state.jobs.schedules.values();
                let mut matching: Vec<_> =
                    all.filter(|s| name.as_ref().is_none_or(|name| *name == s.name)).cloned().collect();
                matching.sort_by_key(|schedule| schedule.number);
                Ok(JobReply::Schedules(matching.into_iter().map(Arc::new).collect()))
            }
            JobRequest::WorkerHeartbeat(id, counts) => {
                let now_ms = self.now.wall_ms;
                self.expire_workers();
                let existing = self.workers.get_mut(id);
                count(existing.map_or(0, |(_, worker)| {
                    worker.seen_ms = now_ms;
                    worker.counts = counts.unwrap_or(worker.counts);
                    1
                }))
            }
            JobRequest::Unregister(id) => count(usize::from(self.workers.remove(id).is_some())),
            JobRequest::Workers => {
                self.expire_workers();
                let mut all: Vec<_> = self.workers.values().map(|(_, worker)| worker.clone()).collect();
                all.sort_by_key(|worker| worker.since_ms);
                Ok(JobReply::Workers(all))
            }
            _ => Err("request not modelled"),
        }
    }

    fn retry_jobs(&mut self, jobs: &[JobId]) -> JobResult {
        jobs.iter().for_each(|id| self.rerun_job(id, 0));
        if !jobs.is_empty() {
            self.record_coverage("finished jobs retried");
        }
        Ok(JobReply::Count(jobs.len() as u64))
    }

    /// Returns a queue's jobs that wait for their dependencies, ordered by creation.
    fn suspended_jobs(&self, queue: &Name) -> Vec<JobId> {
        let mut matching = Vec::new();
        for entry in self.state.jobs.all.values().filter(|entry| entry.job.queue == *queue) {
            if let (Body::Archived(_, _, number), JobPhase::Dependent) = (&entry.body, entry.job.phase) {
                matching.push((entry.job.created_ms, *number, JobId::clone(&entry.job.id)));
            }
        }
        matching.sort();
        matching.into_iter().map(|(.., id)| id).collect()
    }

    /// Returns the queued jobs whose state matches, ordered by creation.
    fn queued_jobs(&self, queue: &Name, is_selected: impl Fn(JobState) -> bool) -> Vec<JobId> {
        let mut matching = Vec::new();
        for (id, entry) in self.state.jobs.all.iter().filter(|(_, entry)| entry.job.queue == *queue) {
            if let Body::Queued(uid) = entry.body
                && is_selected(self.job_state(entry))
            {
                matching.push((entry.job.created_ms, uid, JobId::clone(id)));
            }
        }
        matching.sort();
        matching.into_iter().map(|(.., id)| id).collect()
    }

    /// Returns the jobs that finished, or if unfinished were created, at least `grace_ms` ago.
    fn jobs_to_clean(&self, queue: &Name, grace_ms: u64, state: Option<JobState>, max: usize) -> Vec<JobId> {
        let before_ms = self.now.wall_ms.saturating_sub(grace_ms);
        let mut jobs = match state {
            Some(JobState::Active) => Vec::new(),
            Some(JobState::Completed) => self.finished_jobs(queue, JobPhase::Completed),
            Some(JobState::Failed) => self.finished_jobs(queue, JobPhase::Failed),
            Some(JobState::Dependent) => self.suspended_jobs(queue),
            _ => self.queued_jobs(queue, |state| state != JobState::Active),
        };
        jobs.retain(|id| {
            let job = &self.state.jobs.all[id].job;
            job.finished_ms.filter(|_| !job.phase.is_unfinished()).unwrap_or(job.created_ms) <= before_ms
        });
        jobs.truncate(max);
        jobs
    }

    /// Removes up to `max` unleased messages that are not jobs and arrived by `before_ms`, and returns their
    /// number. A queue that is not durable keeps its delayed messages.
    fn drain_messages(&mut self, queue: &Name, before_ms: u64, max: usize) -> usize {
        let Some(state) = self.state.queues.get(queue) else { return 0 };
        let unleased = state
            .messages
            .iter()
            .filter(|m| m.status == MessageStatus::Ready || (state.is_stored() && m.lease().is_none()));
        let selected = unleased.filter(|m| m.envelope.time_ms <= before_ms && self.job_of(m.uid).is_none());
        let purged: Vec<(u64, bool)> =
            selected.take(max).map(|message| (message.uid, message.stored)).collect();
        if let Some(queue) = self.queue_mut(queue).filter(|_| !purged.is_empty()) {
            queue.messages.retain(|message| purged.iter().all(|(uid, _)| *uid != message.uid));
        }
        // Removing transient messages writes no record.
        if purged.iter().any(|(_, stored)| *stored) {
            self.record_job_write();
        }
        purged.len()
    }

    /// Returns whether a queue may be deleted with `if_empty`.
    pub(crate) fn is_empty(&self, queue: &super::super::queue::Queue) -> bool {
        let may_drop = |message: &super::super::Message| {
            message.lease().is_some()
                && !queue.spec.properties.is_quorum()
                && self.job_of(message.uid).is_none()
        };
        let counts = self.count_jobs(&queue.spec.name);
        queue.messages.iter().all(may_drop) && counts.failed + counts.dependent == 0
    }

    /// Counts jobs by state. Messages from other protocols count as jobs.
    pub(super) fn count_jobs(&self, name: &Name) -> JobCounts {
        let Some(queue) = self.state.queues.get(name) else { return JobCounts::default() };
        let ready = queue.messages.iter().filter(|message| message.status == MessageStatus::Ready);
        let prioritized = ready.filter(|message| queue.rank(message) > 0).count() as u64;
        let delayed = queue
            .messages
            .iter()
            .filter(|message| matches!(message.status, MessageStatus::Delayed(_)))
            .count() as u64;
        JobCounts {
            waiting: queue.ready() - prioritized,
            prioritized,
            delayed,
            active: queue.unacked(),
            completed: self.finished_jobs(name, JobPhase::Completed).len() as u64,
            failed: self.dlq_jobs(name).len() as u64,
            dependent: self.suspended_jobs(name).len() as u64,
            is_paused: self.settings_of(name).paused,
        }
    }

    fn priorities(&self, name: &Name) -> Vec<(i32, u64)> {
        let mut counts: BTreeMap<i32, u64> = BTreeMap::new();
        let Some(queue) = self.state.queues.get(name) else { return Vec::new() };
        for message in queue.messages.iter().filter(|message| message.lease().is_none()) {
            *counts.entry(queue.spec.properties.rank(message.envelope.priority)).or_default() += 1;
        }
        counts.into_iter().collect()
    }

    /// Checks a queue list. It must include every queue with jobs, and may include empty ones.
    fn job_queues(&self) -> JobResult {
        let Some(JobReply::Queues(actual)) = &self.shard_reply else { return Err("expected a Queues reply") };
        self.check_job_queues(actual)?;
        Ok(JobReply::Queues(actual.clone()))
    }

    pub(super) fn check_job_queues(&self, actual: &[Name]) -> Result<(), &'static str> {
        let is_complete = self.state.jobs.all.values().all(|entry| actual.contains(&entry.job.queue));
        let all_exist = actual.iter().all(|name| self.state.queues.contains_key(name));
        if is_complete && all_exist { Ok(()) } else { Err("queue list differs") }
    }

    fn expire_workers(&mut self) {
        let now_ms = self.now.wall_ms;
        self.workers.retain(|_, (_, worker)| worker.seen_ms + JOB_WORKER_MS > now_ms);
    }

    pub(super) fn register(&mut self, id: ConnectionId, worker: &JobWorker) -> JobResult {
        let now_ms = self.now.wall_ms;
        self.expire_workers();
        let existing = self.workers.get(&worker.id).map(|(_, existing)| existing.since_ms);
        let requested = Some(worker.since_ms).filter(|ms| *ms != 0);
        let since_ms = existing.or(requested).unwrap_or(now_ms);
        let worker = JobWorker { seen_ms: now_ms, since_ms, ..worker.clone() };
        self.workers.insert(Arc::clone(&worker.id), (id, worker.clone()));
        Ok(JobReply::Workers(vec![worker]))
    }

    /// Whether a worker with a recent heartbeat is registered for the queue.
    pub(super) fn has_live_worker(&self, queue: &Name) -> bool {
        let cutoff_ms = self.now.wall_ms.saturating_sub(JOB_WORKER_SEEN_MS);
        let serves = |worker: &JobWorker| worker.queues.iter().any(|name| **name == **queue);
        self.workers.values().any(|(_, worker)| worker.seen_ms >= cutoff_ms && serves(worker))
    }
}
