//! Task limits: running totals of memory and open tasks, admission, and eviction of ended tasks.

use std::collections::{BTreeSet, HashMap};

use super::hear::Task;
use super::record::Record;
use super::table::{Desk, Opening, Table};
use crate::clock::ms_of;
use crate::limits::{EVICTION_GRACE, GUARANTEED_OUTPUT_BYTES};
use crate::metrics::{COUNTERS, Counters};
use crate::rpc::{Fault, Wrong};
use crate::settings::Settings;
use crate::shape::State;

/// What one task currently contributes to [`Usage`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Charge {
    bytes: usize,
    ended_ms: Option<u64>,
}

/// Totals over all tasks, maintained incrementally so that admission does not scan them.
#[derive(Debug, Default)]
pub(super) struct Usage {
    bytes: usize,
    open_by_user: HashMap<String, usize>,
    open_by_agent: HashMap<String, usize>,
    /// End time and key of each ended task.
    ended: BTreeSet<(u64, String)>,
}

impl Usage {
    /// Brings the totals up to date. Call it after every change to a task.
    pub(super) fn update(&mut self, task: &mut Task) {
        let new = Charge {
            bytes: task.record_bytes + task.ring.bytes(),
            ended_ms: task.is_over().then_some(task.record.changed_ms),
        };
        if let Some(old) = task.charge.filter(|old| old.ended_ms == new.ended_ms) {
            self.bytes -= old.bytes;
        } else {
            self.release(task);
            match new.ended_ms {
                Some(ended_ms) => drop(self.ended.insert((ended_ms, task.record.key.clone()))),
                None => self.count_open(&task.record, 1),
            }
        }
        self.bytes += new.bytes;
        task.charge = Some(new);
    }

    pub(super) fn release(&mut self, task: &mut Task) {
        let Some(charge) = task.charge.take() else { return };
        self.bytes -= charge.bytes;
        match charge.ended_ms {
            Some(ended_ms) => drop(self.ended.remove(&(ended_ms, task.record.key.clone()))),
            None => self.count_open(&task.record, -1),
        }
    }

    /// The keys of ended tasks, oldest first.
    pub(super) fn ended(&self) -> impl Iterator<Item = &String> {
        self.ended.iter().map(|(_, key)| key)
    }

    fn count_open(&mut self, record: &Record, change: isize) {
        for (counts, name) in
            [(&mut self.open_by_user, &record.owner), (&mut self.open_by_agent, &record.agent)]
        {
            let count = counts.entry(name.clone()).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                counts.remove(name);
            }
        }
    }
}

impl Desk {
    /// Makes room for `bytes` of client input, or refuses it.
    pub(crate) fn make_room(&self, bytes: usize, now_ms: u64) -> Result<(), Fault> {
        self.table().make_room(&self.settings, bytes, now_ms)
    }
}

impl Table {
    /// Refuses a new task beyond the limits on the number of tasks.
    pub(super) fn check_counts(&self, settings: &Settings, opening: &Opening<'_>) -> Result<(), Fault> {
        for (count, max, whose) in [
            (self.usage.open_by_user.get(opening.owner), settings.tasks_per_user_max, "of this user"),
            (self.usage.open_by_agent.get(opening.agent), settings.tasks_per_agent_max, "of this agent"),
            (Some(&self.tasks.len()), settings.tasks_max, "or tasks that are still kept"),
        ] {
            if count.is_some_and(|count| *count >= max) {
                return Err(Fault::new(
                    Wrong::Limit,
                    format!("There are {max} unfinished tasks {whose} already"),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn make_room(&mut self, settings: &Settings, bytes: usize, now_ms: u64) -> Result<(), Fault> {
        let max = settings.tasks_bytes_max;
        if max.checked_sub(bytes).is_some_and(|target| self.evict_to(target, now_ms)) {
            return Ok(());
        }
        let used = self.usage.bytes;
        Err(Fault::new(
            Wrong::Limit,
            format!("No room for {bytes} bytes: tasks use {used} of {max} bytes (tasks_bytes_max)"),
        ))
    }

    /// Enforces the budget after an agent's reply, and returns whether that failed the task.
    ///
    /// Replies may use twice the budget, so that tasks that were admitted can finish when it is full.
    pub(super) fn limit_output(&mut self, settings: &Settings, key: &str, now_ms: u64) -> bool {
        if self.evict_to(settings.tasks_bytes_max.saturating_mul(2), now_ms) {
            return false;
        }
        let Some(task) = self.tasks.get_mut(key) else { return false };
        if task.is_over() || task.record.bytes <= GUARANTEED_OUTPUT_BYTES {
            return false;
        }
        task.close(
            State::Failed,
            Some("The agent's output exceeds the memory budget (tasks_bytes_max)"),
            now_ms,
        );
        self.usage.update(task);
        true
    }

    /// Evicts the oldest ended tasks until at most `target` bytes are used. Returns whether that succeeded.
    fn evict_to(&mut self, target: usize, now_ms: u64) -> bool {
        while self.usage.bytes > target {
            let oldest = self.usage.ended.first();
            let Some((_, key)) =
                oldest.filter(|(ended_ms, _)| now_ms.abs_diff(*ended_ms) >= ms_of(EVICTION_GRACE)).cloned()
            else {
                return false;
            };
            self.forget(&key);
            self.evicted.push(key);
            Counters::add(&COUNTERS.evicted_tasks, 1);
        }
        true
    }
}
