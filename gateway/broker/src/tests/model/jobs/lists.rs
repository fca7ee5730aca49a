//! What is asked of all jobs of a queue, and done with many of them; and workers.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::{Body, Done, JobNow, Model};
use crate::limits::{JOB_WORKER_MS, JOB_WORKER_SEEN_MS};
use crate::tests::model::Place;
use crate::types::ids::ConnectionId;
use crate::types::job::{JobCare, JobId, JobPhase, JobRules, JobState};
use crate::types::name::Name;
use crate::types::request::{JobCounts, JobReply, JobRequest, JobWorker};

impl Model {
    pub(super) fn many(&mut self, request: &JobRequest) -> Done {
        let count = |count: usize| Ok(JobReply::Count(count as u64));
        match request {
            JobRequest::Peek(id) => {
                let found = self.world.jobs.all.get(id);
                let shown = found.map(|now| Box::new((now.job.clone(), self.job_state(now))));
                Ok(JobReply::Job(shown))
            }
            JobRequest::Counts(queue) => Ok(JobReply::Counts(self.count_jobs(queue))),
            JobRequest::Queues => self.job_queues(),
            JobRequest::Figures => self.figures(),
            JobRequest::History(queue, completed) => {
                let history = self.history(queue, *completed);
                if history.minutes.len() > 1 {
                    self.met("a history of several minutes");
                }
                Ok(JobReply::History(history))
            }
            JobRequest::Care(queue) => Ok(JobReply::Care(self.rules_of(queue).care)),
            JobRequest::Limits(queue) => Ok(JobReply::Limits(self.limits_of(queue))),
            JobRequest::Priorities(queue) => Ok(JobReply::Priorities(self.priorities(queue))),
            JobRequest::KeyHolder(queue, key) => Ok(JobReply::Holder(self.key_holder(queue, key))),
            JobRequest::FreeKey(queue, key) => {
                let holder = self.key_holder(queue, key);
                holder.iter().for_each(|id| self.free_key(id));
                count(holder.iter().count())
            }
            JobRequest::FreeKeyOf(id) => {
                let job = self.world.jobs.all.get(id).map(|now| &now.job);
                let key = job.and_then(|job| Some((&job.queue, &job.terms.unique.as_ref()?.key)));
                let has = key.is_some_and(|(queue, key)| self.holder(queue, key).as_ref() == Some(id));
                if has {
                    self.free_key(id);
                }
                count(usize::from(has))
            }
            JobRequest::Drain(queue) => {
                let jobs = self.queued_of(queue, |state| state != JobState::Active);
                jobs.iter().for_each(|id| self.remove_job(id));
                let messages = self.drain_messages(queue);
                self.met("drained");
                count(jobs.len() + messages)
            }
            JobRequest::Obliterate(queue) => {
                if let Some(rules) = self.jobs_mut().queues.get_mut(queue) {
                    (rules.paused, rules.care) = (false, JobCare::default());
                    rules.rules = JobRules::default();
                    rules.groups.clear();
                }
                if let Some(queue) = self.queue_mut(queue) {
                    queue.bucket = None;
                }
                self.forget_history(queue);
                let of = |now: &&Rc<JobNow>| now.job.queue == *queue;
                let jobs: Vec<_> =
                    self.world.jobs.all.values().filter(of).map(|now| JobId::clone(&now.job.id)).collect();
                jobs.iter().for_each(|id| self.remove_job(id));
                self.drain_messages(queue);
                self.met("obliterated");
                Ok(JobReply::Done)
            }
            JobRequest::Clean { queue, grace_ms, state, max } => {
                let jobs = self.old_of(queue, *grace_ms, *state, *max as usize);
                jobs.iter().for_each(|id| self.remove_job(id));
                self.met(if jobs.is_empty() { "nothing cleaned" } else { "cleaned" });
                Ok(JobReply::Removed(jobs))
            }
            JobRequest::RetryDead { queue, id, filter, max } => {
                let mut dead = self.dead_of(queue);
                dead.retain(|dead| match id {
                    Some(id) => id == dead,
                    None => self.is_meant(&self.world.jobs.all[dead], filter),
                });
                dead.truncate(*max as usize);
                self.run_again(&dead)
            }
            JobRequest::RetryCompleted { queue, id, until_ms, max } => {
                let mut done = self.ended_of(queue, JobPhase::Completed);
                done.retain(|done| match id {
                    Some(id) => id == done,
                    None => {
                        until_ms.is_none_or(|until| self.world.jobs.all[done].job.finished_ms <= Some(until))
                    }
                });
                done.truncate(*max as usize);
                self.run_again(&done)
            }
            JobRequest::DeadFigures(queue) => Ok(JobReply::DeadFigures(self.dead_figures(queue))),
            JobRequest::PromoteAll(queue, max) => {
                let mut jobs = self.queued_of(queue, |state| state == JobState::Delayed);
                jobs.truncate(*max as usize);
                let now_ms = self.now.wall_ms;
                jobs.iter().for_each(|id| self.queue_job(id, now_ms));
                count(jobs.len())
            }
            JobRequest::PurgeDead { queue, id } => {
                let mut jobs = self.dead_of(queue);
                jobs.retain(|dead| id.as_ref().is_none_or(|id| id == dead));
                jobs.iter().for_each(|id| self.remove_job(id));
                count(jobs.len())
            }
            JobRequest::Schedules(name) => {
                self.learn_numbers();
                let all = self.world.jobs.schedules.values();
                let mut found: Vec<_> =
                    all.filter(|s| name.as_ref().is_none_or(|name| *name == s.name)).cloned().collect();
                found.sort_by_key(|schedule| schedule.number);
                Ok(JobReply::Schedules(found.into_iter().map(Arc::new).collect()))
            }
            JobRequest::Beat(id, counts) => {
                let now_ms = self.now.wall_ms;
                self.forget_workers();
                let known = self.workers.get_mut(id);
                count(known.map_or(0, |(_, worker)| {
                    worker.seen_ms = now_ms;
                    worker.counts = counts.unwrap_or(worker.counts);
                    1
                }))
            }
            JobRequest::Unregister(id) => count(usize::from(self.workers.remove(id).is_some())),
            JobRequest::Workers => {
                self.forget_workers();
                let mut all: Vec<_> = self.workers.values().map(|(_, worker)| worker.clone()).collect();
                all.sort_by_key(|worker| worker.since_ms);
                Ok(JobReply::Workers(all))
            }
            _ => Err("nothing that the model knows"),
        }
    }

    fn run_again(&mut self, jobs: &[JobId]) -> Done {
        jobs.iter().for_each(|id| self.revive(id, 0));
        if !jobs.is_empty() {
            self.met("jobs run again");
        }
        Ok(JobReply::Count(jobs.len() as u64))
    }

    /// Jobs of a queue that wait for others, by creation.
    fn dependent_of(&self, queue: &Name) -> Vec<JobId> {
        let mut found = Vec::new();
        for now in self.world.jobs.all.values().filter(|now| now.job.queue == *queue) {
            if let (Body::Kept(_, _, number), JobPhase::Dependent) = (&now.body, now.job.phase) {
                found.push((now.job.created_ms, *number, JobId::clone(&now.job.id)));
            }
        }
        found.sort();
        found.into_iter().map(|(.., id)| id).collect()
    }

    /// Queued jobs of a queue in some state, by creation.
    fn queued_of(&self, queue: &Name, is_meant: impl Fn(JobState) -> bool) -> Vec<JobId> {
        let mut found = Vec::new();
        for (id, now) in self.world.jobs.all.iter().filter(|(_, now)| now.job.queue == *queue) {
            if let Body::Queued(uid) = now.body
                && is_meant(self.job_state(now))
            {
                found.push((now.job.created_ms, uid, JobId::clone(id)));
            }
        }
        found.sort();
        found.into_iter().map(|(.., id)| id).collect()
    }

    /// Jobs that are that old, since their creation or their end.
    fn old_of(&self, queue: &Name, grace_ms: u64, state: Option<JobState>, max: usize) -> Vec<JobId> {
        let before_ms = self.now.wall_ms.saturating_sub(grace_ms);
        let mut jobs = match state {
            Some(JobState::Active) => Vec::new(),
            Some(JobState::Completed) => self.ended_of(queue, JobPhase::Completed),
            Some(JobState::Failed) => self.ended_of(queue, JobPhase::Failed),
            Some(JobState::Dependent) => self.dependent_of(queue),
            _ => self.queued_of(queue, |state| state != JobState::Active),
        };
        jobs.retain(|id| {
            let job = &self.world.jobs.all[id].job;
            job.finished_ms.filter(|_| !job.phase.is_open()).unwrap_or(job.created_ms) <= before_ms
        });
        jobs.truncate(max);
        jobs
    }

    /// Ready messages that are no jobs go.
    fn drain_messages(&mut self, queue: &Name) -> usize {
        let Some(messages) = self.world.queues.get(queue).map(|queue| queue.messages.clone()) else {
            return 0;
        };
        let ready = messages.iter().filter(|m| m.place == Place::Ready && self.job_of(m.uid).is_none());
        let gone: Vec<(u64, bool)> = ready.map(|m| (m.uid, m.stored)).collect();
        if let Some(queue) = self.queue_mut(queue).filter(|_| !gone.is_empty()) {
            queue.messages.retain(|m| gone.iter().all(|(uid, _)| *uid != m.uid));
        }
        // the log knows nothing of the others
        if gone.iter().any(|(_, stored)| *stored) {
            self.job_written();
        }
        gone.len()
    }

    /// A message of another protocol counts as the job that it will be.
    pub(super) fn count_jobs(&self, name: &Name) -> JobCounts {
        let Some(queue) = self.world.queues.get(name) else { return JobCounts::default() };
        let rank = |m: &super::super::Message| queue.spec.properties.priority.rank(m.envelope.priority);
        let ready = queue.messages.iter().filter(|m| m.place == Place::Ready);
        let prioritized = ready.filter(|m| rank(m) > 0).count() as u64;
        let delayed = queue.messages.iter().filter(|m| matches!(m.place, Place::Delayed(_))).count() as u64;
        JobCounts {
            waiting: queue.ready() - prioritized,
            prioritized,
            delayed,
            active: queue.unacked(),
            completed: self.ended_of(name, JobPhase::Completed).len() as u64,
            failed: self.dead_of(name).len() as u64,
            dependent: self.dependent_of(name).len() as u64,
            is_paused: self.rules_of(name).paused,
        }
    }

    fn priorities(&self, name: &Name) -> Vec<(i32, u64)> {
        let mut counts: BTreeMap<i32, u64> = BTreeMap::new();
        let Some(queue) = self.world.queues.get(name) else { return Vec::new() };
        for message in queue.messages.iter().filter(|m| m.lease().is_none()) {
            *counts.entry(queue.spec.properties.priority.rank(message.envelope.priority)).or_default() += 1;
        }
        counts.into_iter().collect()
    }

    /// Those that have jobs, and maybe others that had some.
    fn job_queues(&self) -> Done {
        let Some(JobReply::Queues(said)) = &self.said else { return Err("no queues") };
        self.are_job_queues(said)?;
        Ok(JobReply::Queues(said.clone()))
    }

    pub(super) fn are_job_queues(&self, said: &[Name]) -> Result<(), &'static str> {
        let has_some = self.world.jobs.all.values().all(|now| said.contains(&now.job.queue));
        let are_there = said.iter().all(|name| self.world.queues.contains_key(name));
        if has_some && are_there { Ok(()) } else { Err("other queues") }
    }

    fn forget_workers(&mut self) {
        let now_ms = self.now.wall_ms;
        self.workers.retain(|_, (_, worker)| worker.seen_ms + JOB_WORKER_MS > now_ms);
    }

    pub(super) fn register(&mut self, id: ConnectionId, worker: &JobWorker) -> Done {
        let now_ms = self.now.wall_ms;
        self.forget_workers();
        let known = self.workers.get(&worker.id).map(|(_, known)| known.since_ms);
        let said = Some(worker.since_ms).filter(|ms| *ms != 0);
        let since_ms = known.or(said).unwrap_or(now_ms);
        let worker = JobWorker { seen_ms: now_ms, since_ms, ..worker.clone() };
        self.workers.insert(Arc::clone(&worker.id), (id, worker.clone()));
        Ok(JobReply::Workers(vec![worker]))
    }

    /// A worker that was heard a moment ago says that it serves the queue.
    pub(super) fn is_served(&self, queue: &Name) -> bool {
        let heard = self.now.wall_ms.saturating_sub(JOB_WORKER_SEEN_MS);
        let serves = |worker: &JobWorker| worker.queues.iter().any(|own| **own == **queue);
        self.workers.values().any(|(_, worker)| worker.seen_ms >= heard && serves(worker))
    }
}
