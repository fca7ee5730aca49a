//! What time does to jobs: locks that run out, attempts that take too long, workers that are silent, dead jobs.

use std::rc::Rc;

use super::end::{Failure, backoff, note_failure};
use super::take::DETACHED;
use super::{Attempt, Body, COMPLETED_MAX, Done, JobNow, JobWait, Model, note, ready};
use crate::tests::model::{Answered, Gate, Lease, Place, What};
use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::job::{JobCare, JobId, JobPhase, JobReason, JobState};
use crate::types::name::Name;
use crate::types::request::{JobCareChange, JobEventKind, JobReply};

/// What becomes due, in the order in which things of one moment have their turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Lock,
    Timeout,
    Silence,
    Dead,
}

/// Wall time in ms, what is due then, whose it is, or since when it is dead, and of which job.
type DueJob = (u64, Due, (ConnectionId, ConsumerId), (Option<u64>, u64), JobId);

impl Model {
    /// Everything of jobs that becomes due, with its wall time in ms.
    fn due_of_jobs(&self) -> Vec<DueJob> {
        let now = self.now;
        let mut all = Vec::new();
        for (id, job) in &self.world.jobs.all {
            let mut add = |at_ms: Option<u64>, due, whose, order| {
                // what a start finds late is due in the moment of the start
                all.extend(at_ms.map(|at_ms| (at_ms.max(now.wall_ms), due, whose, order, JobId::clone(id))));
            };
            let care = self.rules_of(&job.job.queue).care;
            match &job.body {
                Body::Kept(_, _, number) => {
                    let order = (job.job.finished_ms, *number);
                    let is_dead = job.job.phase == JobPhase::Failed;
                    let due = [removal_ms(&care, job), revival_ms(&care, job)].into_iter().flatten().min();
                    add(due.filter(|_| is_dead), Due::Dead, (DETACHED, ConsumerId(0)), order);
                }
                Body::Queued(uid) => {
                    let Some(Place::Leased(lease)) = self.place_of_job(job) else { continue };
                    let (whose, nobody) = ((lease.connection, lease.consumer), (DETACHED, ConsumerId(0)));
                    let order = (None, *uid);
                    let lock = lease.deadline_ms.map(|at| (at + now.wall_ms).saturating_sub(now.mono_ms));
                    add(lock, Due::Lock, whose, order);
                    let Some(attempt) = &job.attempt else { continue };
                    let timeout = job.job.terms.timeout_ms.map(|ms| attempt.began_ms + ms);
                    add(timeout, Due::Timeout, nobody, order);
                    let silence_ms = job.job.terms.stall_ms.unwrap_or(care.silence_ms);
                    let silent =
                        (attempt.heartbeat_ms + silence_ms).max(attempt.began_ms + care.grace_ms) + 1;
                    let may_stall = attempt.may_stall && care.watches_silence;
                    add(may_stall.then_some(silent), Due::Silence, nobody, order);
                }
            }
        }
        all
    }

    /// Monotonic time in ms at which something of a job is due next.
    pub(crate) fn next_job_due(&self) -> Option<u64> {
        let now = self.now;
        let later = self.due_of_jobs().into_iter().map(|due| due.0).filter(|at| *at > now.wall_ms).min();
        let waits = self.job_waits.iter().map(|wait| wait.deadline_ms).filter(|at| *at > now.mono_ms);
        let later = later.into_iter().chain(self.next_schedule().filter(|at| *at > now.wall_ms));
        later.map(|at| now.mono_ms + at - now.wall_ms).chain(waits).min()
    }

    /// What has become due of jobs, one after the other.
    pub(crate) fn tick_jobs(&mut self) {
        while let Some((_, due, .., id)) =
            self.due_of_jobs().into_iter().filter(|due| due.0 <= self.now.wall_ms).min()
        {
            match due {
                Due::Lock => self.stall_job(&id),
                Due::Timeout => {
                    self.recent.ended.extend(self.token_of(&id));
                    self.fail_attempt(&id, Failure::of(JobReason::Timeout, "Job timeout exceeded"));
                    self.met("an attempt took too long");
                }
                Due::Silence => self.stall_silent(&id),
                Due::Dead => self.look_at_dead(&id),
            }
        }
        let mono_ms = self.now.mono_ms;
        let (over, others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.job_waits).into_iter().partition(|wait| wait.deadline_ms <= mono_ms);
        self.job_waits = others;
        for JobWait { connection, request, .. } in over {
            let answer = Answered::Job(format!("{:?}", JobReply::Waited(None)));
            self.expect(connection, Gate::Free, What::Reply(request, answer, None));
            self.met("a wait for a job was over");
        }
    }

    /// Its lock ran out: at once again, or dead.
    fn stall_job(&mut self, id: &JobId) {
        let now_ms = self.now.wall_ms;
        self.recent.ended.extend(self.token_of(id));
        let began_ms = self.release_job(id);
        let stalls_max = self.care_of(id).stalls_max;
        let Some(now) = self.job_now(id) else { return };
        now.job.attempts += 1;
        now.job.stalls += 1;
        if let Some(began_ms) = began_ms {
            note(&mut now.job, JobState::Active, began_ms);
        }
        now.job.heartbeat_ms = now_ms;
        let is_last = now.job.attempts >= now.job.terms.max_attempts;
        let (queue, count, attempts) = (now.job.queue.clone(), now.job.stalls, now.job.attempts);
        let goes_on = !is_last && count < stalls_max;
        self.news(&queue, Some(id), &JobEventKind::Stalled { count, goes_on });
        if goes_on {
            self.queue_job(id, now_ms);
            return self.met("a lock ran out");
        }
        let failure = match is_last {
            true => {
                let error = format!("Lock expired at max attempts ({attempts})");
                Failure::of(JobReason::Attempts, &error)
            }
            false => Failure::of(JobReason::Stalled, "Job stalled"),
        };
        let Some(now) = self.job_now(id) else { return };
        note_failure(&mut now.job, &failure, None, false, now_ms);
        let remove = now.job.terms.remove_on_fail;
        self.bury_job(id, None, remove);
        self.news(&queue, Some(id), &JobEventKind::Failed { error: failure.error, is_final: true });
        self.met("a lock ran out for the last time");
    }

    /// Its worker was silent: again after a while, or dead.
    fn stall_silent(&mut self, id: &JobId) {
        let now_ms = self.now.wall_ms;
        let began_ms = self.release_job(id);
        let stalls_max = self.care_of(id).stalls_max;
        let Some(now) = self.job_now(id) else { return };
        now.job.attempts += 1;
        now.job.stalls += 1;
        now.job.heartbeat_ms = now_ms;
        let (queue, count) = (now.job.queue.clone(), now.job.stalls);
        let goes_on = now.job.attempts < now.job.terms.max_attempts && count < stalls_max;
        self.news(&queue, Some(id), &JobEventKind::Stalled { count, goes_on });
        self.met("a silent worker");
        let Some(now) = self.job_now(id) else { return };
        if goes_on {
            if let Some(began_ms) = began_ms {
                note(&mut now.job, JobState::Active, began_ms);
            }
            let (least, most) = backoff(&now.job);
            self.queue_job(id, now_ms);
            return self.choose(id, now_ms + least, now_ms + most);
        }
        let failure = Failure::of(JobReason::Stalled, &format!("Job stalled {count} times"));
        note_failure(&mut now.job, &failure, began_ms, false, now_ms);
        let remove = now.job.terms.remove_on_fail;
        self.bury_job(id, None, remove);
        self.news(&queue, Some(id), &JobEventKind::Failed { error: failure.error, is_final: true });
    }

    fn care_of(&self, id: &JobId) -> JobCare {
        self.world.jobs.all.get(id).map(|now| self.rules_of(&now.job.queue).care).unwrap_or_default()
    }

    /// A dead job is due: removed, or queued again.
    fn look_at_dead(&mut self, id: &JobId) {
        let (care, now_ms) = (self.care_of(id), self.now.wall_ms);
        let job = Rc::clone(&self.world.jobs.all[id]);
        if removal_ms(&care, &job).is_some_and(|at| at <= now_ms) {
            self.remove_job(id);
            self.met("a dead job was removed");
        } else {
            self.revive(id, job.job.revivals + 1);
            self.met("a dead job was revived");
        }
    }

    /// A job that has ended is queued again, so often since anybody asked for it.
    pub(super) fn revive(&mut self, id: &JobId, revivals: u32) {
        let now_ms = self.now.wall_ms;
        let key = self.world.jobs.all.get(id).and_then(|now| {
            let unique = now.job.terms.unique.as_ref()?;
            self.holder(&now.job.queue, &unique.key)
        });
        if key.is_some() {
            self.lose_key(id);
        }
        let Some(now) = self.job_now(id) else { return };
        let job = &mut now.job;
        (job.revivals, job.revived_ms) = (revivals, (revivals > 0).then_some(now_ms));
        (job.attempts, job.stalls) = (0, 0);
        job.failures.clear();
        (job.started_ms, job.finished_ms, job.result) = (None, None, None);
        job.heartbeat_ms = now_ms;
        let state = ready(job);
        note(job, state, now_ms);
        self.queue_job(id, now_ms);
    }

    /// A queue has one more dead job: the oldest goes when there are too many.
    pub(super) fn one_more_dead(&mut self, queue: &Name) {
        let dead = self.dead_of(queue);
        if dead.len() > self.rules_of(queue).care.dead_max as usize {
            self.remove_job(&dead[0]);
            self.met("too many dead jobs");
        }
    }

    /// Of too many completed jobs the oldest have gone; of those of one moment it is the broker's to say which.
    pub(crate) fn adopt_gone(&mut self, is_there: impl Fn(&JobId) -> bool) -> Result<(), String> {
        let done = self.world.jobs.all.values().filter(|now| now.job.phase == JobPhase::Completed);
        let mut done: Vec<_> = done.map(|now| (now.job.finished_ms, JobId::clone(&now.job.id))).collect();
        done.sort();
        for _ in COMPLETED_MAX..done.len() {
            let oldest = done.iter().take_while(|one| one.0 == done[0].0);
            let gone = oldest.enumerate().find(|(_, (_, id))| !is_there(id)).map(|(at, _)| at);
            let (_, id) = done.remove(gone.ok_or("too many completed jobs are there")?);
            self.remove_job(&id);
            self.met("too many completed jobs");
        }
        Ok(())
    }

    /// Dead jobs of a queue, in the order in which they died.
    pub(super) fn dead_of(&self, queue: &Name) -> Vec<JobId> {
        self.ended_of(queue, JobPhase::Failed)
    }

    /// Jobs of a queue that ended that way, in the order of it.
    pub(super) fn ended_of(&self, queue: &Name, phase: JobPhase) -> Vec<JobId> {
        let of = |now: &&Rc<JobNow>| now.job.queue == *queue && now.job.phase == phase;
        let mut ended: Vec<_> = self.world.jobs.all.values().filter(of).collect();
        ended.sort_by_key(|now| (now.job.finished_ms, now.number()));
        ended.into_iter().map(|now| JobId::clone(&now.job.id)).collect()
    }

    pub(super) fn care_for(&mut self, id: ConnectionId, queue: &Name, change: &JobCareChange) -> Done {
        self.home_of(id, queue)?;
        let old = self.rules_of(queue).care;
        let care = JobCare {
            watches_silence: change.watches_silence.unwrap_or(old.watches_silence),
            silence_ms: change.silence_ms.unwrap_or(old.silence_ms),
            grace_ms: change.grace_ms.unwrap_or(old.grace_ms),
            stalls_max: change.stalls_max.unwrap_or(old.stalls_max).max(1),
            revives: change.revives.unwrap_or(old.revives),
            revive_ms: change.revive_ms.unwrap_or(old.revive_ms),
            revivals_max: change.revivals_max.unwrap_or(old.revivals_max),
            dead_ms: change.dead_ms.unwrap_or(old.dead_ms),
            dead_max: change.dead_max.unwrap_or(old.dead_max).max(1),
        };
        if care != old {
            self.job_written();
            self.jobs_mut().queues.entry(queue.clone()).or_default().care = care;
            let dead = self.dead_of(queue);
            let surplus = dead.len().saturating_sub(care.dead_max as usize);
            dead[..surplus].iter().for_each(|id| self.remove_job(id));
        }
        Ok(JobReply::Done)
    }

    /// What a restart leaves of jobs: who has a lock has it still.
    pub(crate) fn restart_jobs(&mut self, clean: bool) {
        self.restart_figures(clean);
        let now = self.now;
        let queues = &self.world.queues;
        let is_there = |job: &JobNow| match &job.body {
            Body::Queued(uid) => {
                queues.get(&job.job.queue).is_some_and(|q| q.messages.iter().any(|m| m.uid == *uid))
            }
            Body::Kept(..) => queues.contains_key(&job.job.queue),
        };
        let jobs = Rc::make_mut(&mut self.world.jobs);
        jobs.all.retain(|_, job| is_there(job) && Rc::make_mut(job).restart());
        jobs.keep(|_| true);
        let mut locked = Vec::new();
        for (id, job) in &self.world.jobs.all {
            if let (Some(lock), Body::Queued(uid)) = (job.lock, &job.body) {
                let queue = &self.world.queues[&job.job.queue];
                locked.push((queue.incarnation, *uid, JobId::clone(id), lock));
            }
        }
        locked.sort_by_key(|(queue, uid, ..)| (*queue, *uid));
        let mut last = None;
        for (incarnation, uid, id, lock) in locked {
            if last.replace(incarnation) != Some(incarnation) {
                self.next_holder += 1;
            }
            let left_ms = (lock.heard_ms + lock.lock_ms).saturating_sub(now.wall_ms).min(lock.lock_ms);
            let lease = Lease {
                connection: DETACHED,
                consumer: ConsumerId(self.next_holder),
                deadline_ms: Some(now.mono_ms + left_ms),
                token: Some(lock.token),
            };
            let Some(job) = self.job_now(&id) else { continue };
            job.attempt = Some(Attempt {
                token: Some(lock.token),
                lock_ms: Some(lock.lock_ms),
                began_ms: lock.began_ms,
                heartbeat_ms: lock.heard_ms,
                stays: true,
                may_stall: false,
            });
            let queue = job.job.queue.clone();
            let message = self.queue_mut(&queue).and_then(|q| q.messages.iter_mut().find(|m| m.uid == uid));
            if let Some(message) = message {
                message.place = Place::Leased(lease);
            }
            self.met("a lock outlived the process");
        }
    }
}

/// When a dead job is queued again.
pub(super) fn revival_ms(care: &JobCare, now: &JobNow) -> Option<u64> {
    let is_due = care.revives && now.job.revivals < care.revivals_max;
    now.job.finished_ms.filter(|_| is_due).map(|at| at + (care.revive_ms << now.job.revivals))
}

/// When a dead job is removed.
pub(super) fn removal_ms(care: &JobCare, now: &JobNow) -> Option<u64> {
    Some(now.job.finished_ms? + care.dead_ms?)
}
