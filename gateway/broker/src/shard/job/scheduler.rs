//! Orders cron and interval schedules by their next run.
//!
//! A run that became due shortly before a restart counts as late, and creates its job immediately. An older
//! run counts as missed: depending on the schedule, missed runs are either skipped or coalesced into one job.

use std::collections::BTreeSet;
use std::sync::Arc;

use framegate_storage::Lsn;

use crate::clock::Now;
use crate::limits::SCHEDULE_CHECK_MS;
use crate::record::Record;
use crate::schedule::Schedule;
use crate::shard::context::Context;
use crate::shard::log::ShardLog;
use crate::shard::timers::Timer;
use crate::state::ScheduleKey;
use crate::types::name::Name;

/// Writes schedule records and keeps the index of due times consistent with them.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// Schedules by their next run, in broker time.
    pending: BTreeSet<(u64, ScheduleKey)>,
    /// The monotonic deadline of the pending timer, or 0.
    timer_ms: u64,
}

impl Scheduler {
    /// Stores a new schedule, or replaces the one with the same name.
    pub(crate) fn upsert(&mut self, vhost: &Name, schedule: Schedule, log: &mut ShardLog) -> Lsn {
        let key = (vhost.clone(), Arc::clone(&schedule.name));
        if let Some(previous) = log.logged().schedules.get(&key) {
            self.pending.remove(&(previous.next_ms, key.clone()));
        }
        self.pending.insert((schedule.next_ms, key));
        log.append_synced(Record::Schedule { vhost: vhost.clone(), schedule: Box::new(schedule) })
    }

    /// Deletes a schedule. Returns `None` if it does not exist.
    pub(crate) fn remove(&mut self, key: ScheduleKey, log: &mut ShardLog) -> Option<Lsn> {
        let next_ms = log.logged().schedules.get(&key)?.next_ms;
        self.pending.remove(&(next_ms, key.clone()));
        Some(log.append_synced(Record::DeleteSchedule { key }))
    }

    /// Indexes a recovered or imported schedule, skipping missed runs if `skips_missed` is set.
    pub(crate) fn resume(
        &mut self,
        key: ScheduleKey,
        schedule: &Schedule,
        log: &mut ShardLog,
        ctx: &Context,
    ) {
        if schedule.next_ms < ctx.now.wall_ms
            && schedule.what.skips_missed
            && let Ok(timing) = schedule.what.timing.parse_with_offset(ctx.clock_offset())
            && timing.is_missed(schedule.next_ms, ctx.now.wall_ms)
        {
            self.reschedule(key, timing.next(schedule.next_ms, ctx.now.wall_ms), schedule.runs, log);
        } else {
            self.pending.insert((schedule.next_ms, key));
        }
    }

    /// Recomputes the next run of each cron schedule after the clock has stepped by `step_ms`.
    pub(crate) fn realign(&mut self, step_ms: i64, log: &mut ShardLog, ctx: &Context) {
        for (pending_ms, key) in self.pending.clone() {
            let Some(schedule) = log.logged().schedules.get(&key).cloned() else { continue };
            let Ok(timing) = schedule.what.timing.parse_with_offset(ctx.clock_offset()) else { continue };
            let next_ms = timing.realign(pending_ms, ctx.now.wall_ms, step_ms);
            if next_ms.is_some_and(|next_ms| next_ms != pending_ms) {
                self.pending.remove(&(pending_ms, key.clone()));
                self.reschedule(key, next_ms, schedule.runs, log);
            }
        }
    }

    /// Sets the next run of a schedule that is not in the index, or deletes the schedule if it has no next
    /// run.
    pub(crate) fn reschedule(
        &mut self,
        key: ScheduleKey,
        next_ms: Option<u64>,
        runs: u64,
        log: &mut ShardLog,
    ) {
        if let Some(next_ms) = next_ms {
            log.append_synced(Record::ScheduleRan { key: key.clone(), next_ms, runs });
            self.pending.insert((next_ms, key));
        } else {
            log.append_synced(Record::DeleteSchedule { key });
        }
    }

    /// Removes the next due schedule from the index. The caller runs it and then calls `reschedule`.
    pub(crate) fn pop_due(&mut self, now: Now) -> Option<ScheduleKey> {
        self.pending.first().filter(|(due_ms, _)| *due_ms <= now.wall_ms)?;
        self.pending.pop_first().map(|(_, key)| key)
    }

    /// Sets a timer for the next run, unless an earlier timer is pending.
    pub(crate) fn arm_timer(&mut self, ctx: &mut Context) {
        let Some((next_ms, _)) = self.pending.first() else { return };
        let wait_ms = next_ms.saturating_sub(ctx.now.wall_ms).min(SCHEDULE_CHECK_MS);
        let due_ms = ctx.now.mono_ms.saturating_add(wait_ms).max(1);
        if self.timer_ms == 0 || due_ms < self.timer_ms {
            self.timer_ms = due_ms;
            ctx.timers.add(due_ms, Timer::Schedules);
        }
    }

    /// Clears the timer if it is due. Returns false if the timer that fired has been superseded.
    pub(crate) fn take_timer(&mut self, now: Now) -> bool {
        let is_due = self.timer_ms <= now.mono_ms;
        if is_due {
            self.timer_ms = 0;
        }
        is_due
    }

    /// Continues in one millisecond, so that the shard can handle commands between batches.
    pub(crate) fn yield_now(&mut self, ctx: &mut Context) {
        self.timer_ms = ctx.now.mono_ms + 1;
        ctx.timers.add(self.timer_ms, Timer::Schedules);
    }
}
