//! What makes jobs by the clock. When a time comes, its job and the next time are records of one block: a time is there as done or
//! to do, never both and never neither.
//!
//! A time that passed while the process was not there is late when that was a moment ago: its job is made at once. Otherwise it was
//! missed, and the schedule says whether it makes a job all the same, one for all that were missed.

use std::sync::Arc;

use framegate_storage::Lsn;

use super::Answered;
use super::workers::Registration;
use crate::limits::{
    JOB_WORKER_SEEN_MS, SCHEDULE_FRAME_BYTES_MAX, SCHEDULE_LOOK_MS, SCHEDULE_NAME_BYTES_MAX, SCHEDULES_MAX,
    SLICE_MESSAGES_MAX,
};
use crate::record::Record;
use crate::schedule::{Clock, NewSchedule, PatternError, Schedule};
use crate::shard::timers::Timer;
use crate::shard::{DETACHED, Shard};
use crate::state::ScheduleKey;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobDue, JobError, JobReply, NewJob};

fn pattern(error: PatternError) -> BrokerError {
    BrokerError::Job(JobError::Pattern(error))
}

impl Shard {
    /// A schedule is this from now on. One that was there keeps its runs, and its next time when that is still by the same clock.
    pub(super) fn make_schedule(
        &mut self,
        vhost: &Name,
        name: Arc<str>,
        mut what: NewSchedule,
        at_once: bool,
    ) -> Answered {
        let key = (vhost.clone(), Arc::clone(&name));
        let known = self.durable.schedules.get(&key).cloned();
        if let Some(known) = &known {
            what.timing.inherit_day_rule(&known.what.timing);
        }
        let clock = self.check_schedule(&name, &what, known.is_none())?;
        let now_ms = self.now.wall_ms;
        let never = || pattern(PatternError::Never);
        let first_ms = || clock.first(now_ms).ok_or_else(never);
        let next_ms = match &known {
            Some(known) if known.what.timing == what.timing => known.next_ms,
            None if at_once => now_ms,
            _ => first_ms()?,
        };
        let number = known.as_ref().map_or(self.durable.schedules.next_number(), |known| known.number);
        let runs = known.as_ref().map_or(0, |known| known.runs);
        let schedule = Schedule { name, what, number, next_ms, runs };
        if let Some(known) = known {
            self.jobs.due.remove(&(known.next_ms, key.clone()));
        }
        let reply = JobReply::Schedules(vec![Arc::new(schedule.clone())]);
        let (gate, _) =
            self.log(Record::Schedule { vhost: vhost.clone(), schedule: Box::new(schedule) }, None, true);
        self.jobs.due.insert((next_ms, key));
        self.watch_schedules();
        Ok((gate, reply))
    }

    /// A schedule stands here as it stood in another store, unless its name is known.
    pub(super) fn restore_schedule(&mut self, vhost: &Name, mut schedule: Schedule) -> Answered {
        let key = (vhost.clone(), Arc::clone(&schedule.name));
        if self.durable.schedules.get(&key).is_some() {
            return Ok((Lsn(0), JobReply::Ignored(vec![0])));
        }
        self.check_schedule(&schedule.name, &schedule.what, true)?;
        schedule.number = self.durable.schedules.next_number();
        let record = Record::Schedule { vhost: vhost.clone(), schedule: Box::new(schedule.clone()) };
        self.log(record, None, true);
        self.start_schedule(key, &schedule);
        self.watch_schedules();
        Ok((self.newest(), JobReply::Ignored(Vec::new())))
    }

    /// A schedule is within the limits, and says when it is.
    fn check_schedule(&self, name: &str, what: &NewSchedule, is_new: bool) -> Result<Clock, BrokerError> {
        let bounds = [
            ("bytes of a schedule's name", name.len(), SCHEDULE_NAME_BYTES_MAX),
            ("bytes of a schedule's message", what.frame.as_bytes().len(), SCHEDULE_FRAME_BYTES_MAX),
            ("schedules", self.durable.schedules.len() + usize::from(is_new), SCHEDULES_MAX),
        ];
        if let Some((what, _, max)) = bounds.into_iter().find(|(_, is, max)| is > max) {
            return Err(BrokerError::Limit { what, max: max as u64 });
        }
        what.timing.clock_at(self.clock_offset()).map_err(pattern)
    }

    /// Schedules whose queues the principal may read.
    pub(super) fn list_schedules(
        &self,
        vhost: &Name,
        name: Option<Arc<str>>,
        principal: &Principal,
    ) -> JobReply {
        let mut found = match name {
            Some(name) => self.durable.schedules.get(&(vhost.clone(), name)).cloned().into_iter().collect(),
            None => self.durable.schedules.of(vhost),
        };
        found.retain(|schedule| {
            principal.check(Access::Read, Kind::Queue, &schedule.what.queue, vhost).is_ok()
        });
        JobReply::Schedules(found)
    }

    pub(super) fn remove_schedule(&mut self, vhost: &Name, name: Arc<str>) -> Answered {
        let key = (vhost.clone(), name);
        let Some(known) = self.durable.schedules.get(&key).cloned() else {
            return Ok((Lsn(0), JobReply::Count(0)));
        };
        self.jobs.due.remove(&(known.next_ms, key.clone()));
        let (gate, _) = self.log(Record::ScheduleGone { key }, None, true);
        Ok((gate, JobReply::Count(1)))
    }

    /// After a start: times that were missed are passed over where the schedule says so.
    pub(in crate::shard) fn start_schedules(&mut self) {
        let all: Vec<_> = self.durable.schedules.iter().map(|(k, s)| (k.clone(), Arc::clone(s))).collect();
        all.into_iter().for_each(|(key, schedule)| self.start_schedule(key, &schedule));
        // The stored times may have been computed with another clock offset.
        self.realign_schedules(0);
    }

    /// Moves cron patterns back onto the system calendar after the clock has stepped by `step_ms`.
    pub(in crate::shard) fn realign_schedules(&mut self, step_ms: i64) {
        for (pending_ms, key) in self.jobs.due.clone() {
            let Some(schedule) = self.durable.schedules.get(&key).cloned() else { continue };
            let Ok(clock) = schedule.what.timing.clock_at(self.clock_offset()) else { continue };
            let next_ms = clock.realign(pending_ms, self.now.wall_ms, step_ms);
            if next_ms.is_some_and(|next_ms| next_ms != pending_ms) {
                self.jobs.due.remove(&(pending_ms, key.clone()));
                self.schedule_next(key, next_ms, schedule.runs);
            }
        }
        self.watch_schedules();
    }

    fn start_schedule(&mut self, key: ScheduleKey, schedule: &Schedule) {
        let now_ms = self.now.wall_ms;
        let passed = schedule.next_ms < now_ms && schedule.what.skips_missed;
        match schedule.what.timing.clock_at(self.clock_offset()) {
            Ok(clock) if passed && clock.is_missed(schedule.next_ms, now_ms) => {
                let next_ms = clock.next(schedule.next_ms, now_ms);
                self.schedule_next(key, next_ms, schedule.runs);
            }
            _ => {
                self.jobs.due.insert((schedule.next_ms, key));
            }
        }
    }

    /// Sets the timer, unless it comes early enough.
    fn watch_schedules(&mut self) {
        let Some((next_ms, _)) = self.jobs.due.first() else { return };
        let wait_ms = next_ms.saturating_sub(self.now.wall_ms).min(SCHEDULE_LOOK_MS);
        let due_ms = self.now.mono_ms.saturating_add(wait_ms).max(1);
        if self.jobs.due_timer_ms == 0 || due_ms < self.jobs.due_timer_ms {
            self.jobs.due_timer_ms = due_ms;
            self.timers.add(due_ms, Timer::Schedules);
        }
    }

    /// Some may be due: a slice of them.
    pub(in crate::shard) fn schedules_due(&mut self) {
        if self.jobs.due_timer_ms > self.now.mono_ms {
            // another timer comes later
            return;
        }
        self.jobs.due_timer_ms = 0;
        for _ in 0..SLICE_MESSAGES_MAX {
            let Some((due_ms, key)) = self.jobs.due.first().cloned() else { return };
            if due_ms > self.now.wall_ms {
                return self.watch_schedules();
            }
            self.jobs.due.remove(&(due_ms, key.clone()));
            if let Some(schedule) = self.durable.schedules.get(&key).cloned() {
                self.fire(key, &schedule);
            }
            if self.is_pass_full() {
                break;
            }
        }
        // the inbox is let in between slices
        self.jobs.due_timer_ms = self.now.mono_ms + 1;
        self.timers.add(self.jobs.due_timer_ms, Timer::Schedules);
    }

    /// The time of one has come.
    fn fire(&mut self, key: ScheduleKey, schedule: &Schedule) {
        let next_ms = match schedule.what.timing.clock_at(self.clock_offset()) {
            Ok(clock) => Clock::next(&clock, schedule.next_ms, self.now.wall_ms),
            // another release may know less of expressions, another machine less of time zones
            Err(error) => {
                tracing::warn!(name = %schedule.name, %error, "a schedule is passed over for a day");
                let next_ms = Some(self.now.wall_ms.saturating_add(86_400_000));
                return self.schedule_next(key, next_ms, schedule.runs);
            }
        };
        let what = &schedule.what;
        if what.needs_worker && !self.is_served(&key.0, &what.queue) {
            self.tell_due(&key.0, schedule, JobDue::Unserved);
            return self.schedule_next(key, next_ms, schedule.runs);
        }
        let job = NewJob {
            queue: what.queue.clone(),
            id: None,
            frame: what.frame.clone(),
            delay_ms: what.delay_ms,
            created_ms: None,
            terms: what.terms.clone(),
            ties: Default::default(),
            group: None,
        };
        let mut runs = schedule.runs;
        match self.push_job(DETACHED, &key.0, job, None, false) {
            Ok(_) => {
                runs = runs.saturating_add(1);
                self.tell_due(&key.0, schedule, JobDue::Made);
            }
            Err(error) => {
                self.tell_due(&key.0, schedule, JobDue::Refused(error.to_string()));
                tracing::warn!(name = %schedule.name, queue = %what.queue, %error, "a schedule made no job");
            }
        }
        let is_last = what.runs_max.is_some_and(|max| runs >= max);
        self.schedule_next(key, next_ms.filter(|_| !is_last), runs);
    }

    /// Its next time; None: there is none, and it is gone.
    fn schedule_next(&mut self, key: ScheduleKey, next_ms: Option<u64>, runs: u64) {
        match next_ms {
            Some(next_ms) => {
                self.log(Record::ScheduleRan { key: key.clone(), next_ms, runs }, None, true);
                self.jobs.due.insert((next_ms, key));
            }
            None => {
                self.log(Record::ScheduleGone { key }, None, true);
            }
        }
    }

    /// A worker that was heard a moment ago says that it serves the queue.
    fn is_served(&self, vhost: &Name, queue: &Name) -> bool {
        let heard = self.now.wall_ms.saturating_sub(JOB_WORKER_SEEN_MS);
        let mut workers = self.jobs.workers.iter().filter(|((of, _), _)| of == vhost);
        workers.any(|(_, Registration { worker, .. })| {
            worker.seen_ms >= heard && worker.queues.iter().any(|own| **own == **queue)
        })
    }
}
