//! Figures of jobs: what was done since the start, how fast, and how many jobs of a queue ended in which minute. A minute is written
//! when it is over, so that history costs one record a queue and minute; a kill loses the one that was not.

use std::collections::HashSet;

use crate::record::Record;
use crate::shard::Shard;
use crate::shard::timers::Timer;
use crate::types::error::{Access, Kind};
use crate::types::ids::QueueId;
use crate::types::job::JobMinute;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobEventKind, JobFigures, JobHistory, JobQueueFigures, JobReply, JobTotals};

const MINUTE_MS: u64 = 60_000;
/// Rates are of about so many ms.
const PACE_MS: u64 = 10_000;

/// What was done with jobs of a vhost, in all and lately.
#[derive(Debug, Default)]
pub(super) struct Pace {
    all: [u64; 4],
    /// When the current span began, by monotonic time in ms, and what was done in it and in the one before.
    since_ms: u64,
    spans: [[u64; 4]; 2],
}

impl Pace {
    fn go_on(&mut self, now_ms: u64) {
        let passed = now_ms.saturating_sub(self.since_ms) / PACE_MS;
        if passed > 0 {
            self.spans = [[0; 4], if passed == 1 { self.spans[0] } else { [0; 4] }];
            self.since_ms += passed * PACE_MS;
        }
    }

    fn count(&mut self, what: usize, now_ms: u64) {
        self.go_on(now_ms);
        self.all[what] += 1;
        self.spans[0][what] += 1;
    }

    /// Hundredths a second: the current span, and as much of the one before as makes a whole one.
    fn per_second(&mut self, now_ms: u64) -> [u64; 4] {
        self.go_on(now_ms);
        let rest_ms = PACE_MS - (now_ms - self.since_ms);
        let [now, before] = self.spans;
        std::array::from_fn(|at| (now[at] * PACE_MS + before[at] * rest_ms) * 100_000 / (PACE_MS * PACE_MS))
    }
}

fn totals([pushed, pulled, completed, failed]: [u64; 4]) -> JobTotals {
    JobTotals { pushed, pulled, completed, failed }
}

/// Jobs of a queue that have ended in a minute that is not over.
#[derive(Debug, Default)]
pub(super) struct Minute {
    counted: JobMinute,
    /// When the last one did: completed, died.
    last_ms: [u64; 2],
}

impl Shard {
    /// Something happened to a job.
    pub(super) fn count_event(&mut self, vhost: &Name, queue: &Name, kind: &JobEventKind) {
        let (what, ended) = match kind {
            JobEventKind::Pushed => (0, None),
            JobEventKind::Pulled => (1, None),
            JobEventKind::Completed(_) => (2, Some(0)),
            JobEventKind::Failed { is_final, .. } => (3, is_final.then_some(1)),
            _ => return,
        };
        let now_ms = self.now.mono_ms;
        match self.jobs.pace.get_mut(vhost) {
            Some(pace) => pace.count(what, now_ms),
            None => self.jobs.pace.entry(vhost.clone()).or_default().count(what, now_ms),
        }
        if let Some(how) = ended
            && let Some(queue) = self.job_queue(vhost, queue)
        {
            self.count_ended(queue, how);
        }
    }

    /// A queue has one more job.
    pub(super) fn count_pushed(&mut self, queue: QueueId) {
        *self.jobs.pushed.entry(queue).or_default() += 1;
    }

    fn count_ended(&mut self, queue: QueueId, how: usize) {
        let now_ms = self.now.wall_ms;
        let minute = now_ms / MINUTE_MS;
        if self.jobs.minute.get(&queue).is_some_and(|open| open.counted.minute != minute) {
            self.write_minutes(minute);
        }
        if self.jobs.minute.is_empty() {
            let wait_ms = MINUTE_MS - now_ms % MINUTE_MS;
            self.timers.add(self.now.mono_ms + wait_ms, Timer::JobMinute);
        }
        let open = self.jobs.minute.entry(queue).or_default();
        open.counted.minute = minute;
        open.counted.ended[how] = open.counted.ended[how].saturating_add(1);
        open.last_ms[how] = now_ms;
    }

    /// A minute is over.
    pub(in crate::shard) fn job_minute_over(&mut self) {
        let minute = self.now.wall_ms / MINUTE_MS;
        self.write_minutes(minute);
        if !self.jobs.minute.is_empty() {
            let wait_ms = MINUTE_MS - self.now.wall_ms % MINUTE_MS;
            self.timers.add(self.now.mono_ms + wait_ms, Timer::JobMinute);
        }
    }

    /// Writes what was counted in minutes before this one.
    pub(in crate::shard) fn write_minutes(&mut self, before: u64) {
        let over = |open: &Minute| open.counted.minute < before;
        let queues: Vec<_> =
            self.jobs.minute.iter().filter(|(_, open)| over(open)).map(|(queue, _)| *queue).collect();
        for queue in queues {
            if let Some(open) = self.jobs.minute.remove(&queue) {
                self.log(
                    Record::JobMinutes { queue, earlier: [0; 2], minutes: vec![open.counted] },
                    None,
                    true,
                );
            }
        }
    }

    /// Figures of all queues that the principal may read.
    pub(super) fn job_figures(&mut self, vhost: &Name, principal: &Principal) -> JobReply {
        let now_ms = self.now.mono_ms;
        let pace = self.jobs.pace.entry(vhost.clone()).or_default();
        let (all, per_second) = (totals(pace.all), totals(pace.per_second(now_ms)));
        let mut names = self.job_queues(vhost, principal);
        names.sort_unstable();
        let visible: HashSet<QueueId> = names.iter().filter_map(|name| self.job_queue(vhost, name)).collect();
        let queues = names.into_iter().map(|name| {
            let ended = [true, false].map(|completed| self.count_history(vhost, &name, completed).total);
            let id = self.job_queue(vhost, &name);
            let pushed = id.and_then(|id| self.jobs.pushed.get(&id)).copied().unwrap_or(0);
            JobQueueFigures { counts: self.count_jobs(vhost, &name), pushed, ended, name }
        });
        let queues = queues.collect();
        let mut schedules = self.durable.schedules.of(vhost);
        schedules.retain(|own| principal.check(Access::Read, Kind::Queue, &own.what.queue, vhost).is_ok());
        let figures = JobFigures {
            uptime_ms: now_ms,
            totals: all,
            per_second,
            queues,
            workers: self.workers_of(vhost, principal),
            schedules,
            locks: self.durable.jobs.locks().filter(|((queue, _), _)| visible.contains(queue)).count() as u64,
            full_since_ms: self.full_since_ms(),
        };
        JobReply::Figures(Box::new(figures))
    }

    fn count_history(&self, vhost: &Name, queue: &Name, completed: bool) -> JobHistory {
        let how = usize::from(!completed);
        let Some(id) = self.job_queue(vhost, queue) else { return JobHistory::default() };
        let open = self.jobs.minute.get(&id).filter(|open| open.counted.ended[how] > 0);
        let mut history = self.durable.jobs.history(id, how, open.map(|open| open.counted));
        if let Some(open) = open {
            history.last_ms = open.last_ms[how];
        }
        history
    }

    /// How many jobs of a queue ended one way, and when.
    pub(super) fn job_history(&self, vhost: &Name, queue: &Name, completed: bool) -> JobReply {
        JobReply::History(self.count_history(vhost, queue, completed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_that_of_the_last_seconds() {
        let mut pace = Pace::default();
        for at_ms in (0..20_000).step_by(100) {
            pace.count(0, at_ms);
        }
        assert_eq!(pace.per_second(20_000)[0], 1000, "ten a second, in hundredths");
        assert_eq!(pace.per_second(25_000)[0], 500, "half of the span before counts still");
        assert_eq!(pace.per_second(40_000)[0], 0);
        assert_eq!(pace.all[0], 200);
    }
}
