//! Job counters, throughput and per-minute history.
//!
//! The counts of a minute are logged when it ends, so the history costs one record per queue and minute. A
//! crash loses the current minute.

use std::collections::BTreeMap;

use crate::clock::Now;
use crate::record::Record;
use crate::shard::context::Context;
use crate::shard::ids::IdMap;
use crate::shard::log::ShardLog;
use crate::shard::timers::Timer;
use crate::state::State;
use crate::types::ids::QueueId;
use crate::types::job::JobMinute;
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobHistory, JobTotals};

const MINUTE_MS: u64 = 60_000;
/// The length of the sliding window over which rates are estimated.
const WINDOW_MS: u64 = 10_000;

/// An index into the arrays of `Throughput`.
#[derive(Clone, Copy)]
enum Counter {
    Pushed,
    Pulled,
    Completed,
    Failed,
}

/// How a job finished. The discriminant is an index into `JobMinute::finished`.
#[derive(Clone, Copy)]
pub(crate) enum Finish {
    Completed = 0,
    Failed = 1,
}

/// The counters of one vhost.
#[derive(Debug, Default)]
struct Throughput {
    total: [u64; 4],
    /// The start of the current window, in monotonic time.
    window_start_ms: u64,
    current: [u64; 4],
    previous: [u64; 4],
}

impl Throughput {
    fn advance(&mut self, now_ms: u64) {
        let elapsed = now_ms.saturating_sub(self.window_start_ms) / WINDOW_MS;
        if elapsed > 0 {
            self.previous = if elapsed == 1 { self.current } else { [0; 4] };
            self.current = [0; 4];
            self.window_start_ms += elapsed * WINDOW_MS;
        }
    }

    fn count(&mut self, counter: Counter, now_ms: u64) {
        self.advance(now_ms);
        self.total[counter as usize] += 1;
        self.current[counter as usize] += 1;
    }

    /// Returns the rates in hundredths per second, weighting the previous window by its overlap with the
    /// sliding one.
    fn per_second(&mut self, now_ms: u64) -> [u64; 4] {
        self.advance(now_ms);
        let overlap_ms = WINDOW_MS - (now_ms - self.window_start_ms);
        std::array::from_fn(|index| {
            let weighted = self.current[index] * WINDOW_MS + self.previous[index] * overlap_ms;
            // The factor is 1,000 ms per second times 100 for hundredths.
            weighted * 100_000 / (WINDOW_MS * WINDOW_MS)
        })
    }
}

/// A queue's counts for a minute that has not been logged yet.
#[derive(Debug, Default)]
struct OpenMinute {
    counts: JobMinute,
    /// When the last job finished, indexed by `Finish`.
    last_ms: [u64; 2],
}

/// Job statistics since startup.
#[derive(Default)]
pub(crate) struct Stats {
    throughput: BTreeMap<Name, Throughput>,
    pushed: IdMap<QueueId, u64>,
    open_minutes: BTreeMap<QueueId, OpenMinute>,
    /// Whether the timer is set. It outlives the open minute of a queue that is deleted.
    has_timer: bool,
}

impl Stats {
    /// Counts an event towards its vhost's throughput. Returns how the job finished, if it did.
    pub(crate) fn count_event(&mut self, vhost: &Name, kind: &JobEventKind, now: Now) -> Option<Finish> {
        let (counter, finish) = match kind {
            JobEventKind::Pushed => (Counter::Pushed, None),
            JobEventKind::Pulled => (Counter::Pulled, None),
            JobEventKind::Completed(_) => (Counter::Completed, Some(Finish::Completed)),
            JobEventKind::Failed { is_final, .. } => (Counter::Failed, is_final.then_some(Finish::Failed)),
            _ => return None,
        };
        match self.throughput.get_mut(vhost) {
            Some(throughput) => throughput.count(counter, now.mono_ms),
            None => self.throughput.entry(vhost.clone()).or_default().count(counter, now.mono_ms),
        }
        finish
    }

    /// Returns a vhost's totals, and its rates in hundredths per second.
    pub(crate) fn totals_and_rates(&mut self, vhost: &Name, now: Now) -> [JobTotals; 2] {
        let throughput = self.throughput.entry(vhost.clone()).or_default();
        [throughput.total, throughput.per_second(now.mono_ms)]
            .map(|[pushed, pulled, completed, failed]| JobTotals { pushed, pulled, completed, failed })
    }

    pub(crate) fn count_pushed(&mut self, queue: QueueId) {
        *self.pushed.entry(queue).or_default() += 1;
    }

    /// Makes a queue appear in the lists of job queues before its first job.
    pub(crate) fn mark_used(&mut self, queue: QueueId) {
        self.pushed.entry(queue).or_default();
    }

    pub(crate) fn is_used(&self, state: &State, queue: QueueId) -> bool {
        self.pushed.contains_key(&queue) || self.history(state, queue, Finish::Completed).total > 0
    }

    pub(crate) fn pushed(&self, queue: QueueId) -> u64 {
        self.pushed.get(&queue).copied().unwrap_or(0)
    }

    /// Adds a finished job to the queue's history.
    pub(crate) fn count_finished(
        &mut self,
        queue: QueueId,
        finish: Finish,
        log: &mut ShardLog,
        ctx: &mut Context,
    ) {
        let minute = ctx.now.wall_ms / MINUTE_MS;
        if self.open_minutes.get(&queue).is_some_and(|open| open.counts.minute != minute) {
            self.flush_before(minute, log);
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            arm_timer(ctx);
        }
        let open = self.open_minutes.entry(queue).or_default();
        let index = finish as usize;
        open.counts.minute = minute;
        open.counts.finished[index] = open.counts.finished[index].saturating_add(1);
        open.last_ms[index] = ctx.now.wall_ms;
    }

    /// Logs the minutes that have ended.
    pub(crate) fn on_timer(&mut self, log: &mut ShardLog, ctx: &mut Context) {
        self.flush_before(ctx.now.wall_ms / MINUTE_MS, log);
        self.has_timer = !self.open_minutes.is_empty();
        if self.has_timer {
            arm_timer(ctx);
        }
    }

    /// Logs all minutes, including the current one.
    pub(crate) fn flush(&mut self, log: &mut ShardLog) {
        self.flush_before(u64::MAX, log);
    }

    fn flush_before(&mut self, minute: u64, log: &mut ShardLog) {
        self.open_minutes.retain(|&queue, open| {
            let has_ended = open.counts.minute < minute;
            if has_ended {
                log.append_synced(Record::JobMinutes { queue, earlier: [0; 2], minutes: vec![open.counts] });
            }
            !has_ended
        });
    }

    /// Returns a queue's stored history together with the current minute.
    pub(crate) fn history(&self, state: &State, queue: QueueId, finish: Finish) -> JobHistory {
        let index = finish as usize;
        let open = self.open_minutes.get(&queue).filter(|open| open.counts.finished[index] > 0);
        let mut history = state.jobs.history(queue, index, open.map(|open| open.counts));
        if let Some(open) = open {
            history.last_ms = open.last_ms[index];
        }
        history
    }

    /// Clears a queue's history. The empty record also marks the queue as obliterated.
    pub(crate) fn obliterate(&mut self, queue: QueueId, log: &mut ShardLog) {
        self.open_minutes.remove(&queue);
        log.append_synced(Record::JobMinutes { queue, earlier: [0; 2], minutes: Vec::new() });
    }

    pub(super) fn remove_vhost(&mut self, vhost: &Name) {
        self.throughput.remove(vhost);
    }

    pub(super) fn remove_queue(&mut self, queue: QueueId) {
        self.open_minutes.remove(&queue);
        self.pushed.remove(&queue);
    }
}

/// Sets a timer for the end of the current minute.
fn arm_timer(ctx: &mut Context) {
    ctx.timers.add(ctx.now.mono_ms + MINUTE_MS - ctx.now.wall_ms % MINUTE_MS, Timer::JobMinute);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_a_sliding_window() {
        let mut throughput = Throughput::default();
        for at_ms in (0..20_000).step_by(100) {
            throughput.count(Counter::Pushed, at_ms);
        }
        assert_eq!(throughput.per_second(20_000)[0], 1000, "ten per second, in hundredths");
        assert_eq!(throughput.per_second(25_000)[0], 500, "half of the previous window still counts");
        assert_eq!(throughput.per_second(40_000)[0], 0);
        assert_eq!(throughput.total[0], 200);
    }
}
