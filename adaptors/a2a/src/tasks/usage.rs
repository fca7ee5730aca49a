//! Running totals of task memory and open tasks, so that admission does not scan the table.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::record::{Owner, TaskRecord};
use super::table::hash;
use crate::jsonrpc::{Fault, FaultKind};
use crate::settings::Settings;

/// The name and account id that tasks count against. Users and tokens of the same name have separate limits.
pub(super) type Account<'a> = (&'a str, Option<u64>);

fn user_key(record: &TaskRecord) -> u64 {
    hash((record.owner.as_str(), record.account))
}

/// What one task contributes to [`Usage`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Charge {
    pub(super) bytes: usize,
    /// When the task ended, on the steady clock.
    pub(super) ended_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Budget {
    /// Limits client input.
    Input,
    /// Limits agent output. It is twice as large, so that admitted tasks can finish.
    Output,
}

/// The limits and the usage of one budget, in bytes.
#[derive(Debug)]
struct Meter {
    max: usize,
    user_max: usize,
    /// The bytes in use. Each user contributes at most `user_max`, so that one user's excess cannot lock out
    /// the others.
    used: usize,
}

/// An exceeded budget.
pub(super) struct BudgetExceeded {
    /// The name of the setting that sets the limit.
    pub(super) setting: &'static str,
    pub(super) used: usize,
    pub(super) max: usize,
    /// The oldest ended task that counts against the budget.
    pub(super) victim: Option<EndedTask>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EndedTask {
    pub(super) ended_ms: u64,
    pub(super) key: Arc<str>,
}

#[derive(Debug, Default)]
struct UserUsage {
    bytes: usize,
    /// The number of tasks that have not ended.
    open: usize,
    ended: BTreeSet<EndedTask>,
}

impl UserUsage {
    fn set_bytes(&mut self, bytes: usize, meters: &mut [Meter; 2]) {
        for meter in meters {
            meter.used = meter.used - self.bytes.min(meter.user_max) + bytes.min(meter.user_max);
        }
        self.bytes = bytes;
    }
}

#[derive(Debug)]
pub(super) struct Usage {
    /// Indexed by [`Budget`].
    meters: [Meter; 2],
    /// Keyed by the hash of an [`Account`].
    users: HashMap<u64, UserUsage>,
    open_by_agent: HashMap<String, usize>,
    ended: BTreeSet<EndedTask>,
}

impl Usage {
    pub(super) fn new(settings: &Settings) -> Self {
        let max = settings.tasks_bytes_max;
        let user_max = settings.user_bytes_max();
        let meter = |factor| Meter {
            max: max.saturating_mul(factor),
            user_max: user_max.saturating_mul(factor),
            used: 0,
        };
        Self {
            meters: [1, 2].map(meter),
            users: HashMap::new(),
            open_by_agent: HashMap::new(),
            ended: BTreeSet::new(),
        }
    }

    /// Replaces a task's `current` charge with `new`.
    pub(super) fn update(&mut self, record: &TaskRecord, current: &mut Option<Charge>, new: Charge) {
        if let Some(old) = current.filter(|old| old.ended_ms == new.ended_ms)
            && let Some(user) = self.users.get_mut(&user_key(record))
        {
            user.set_bytes(user.bytes - old.bytes + new.bytes, &mut self.meters);
        } else {
            self.release(record, current);
            self.add(record, new);
        }
        *current = Some(new);
    }

    fn add(&mut self, record: &TaskRecord, charge: Charge) {
        let user = self.users.entry(user_key(record)).or_default();
        user.set_bytes(user.bytes + charge.bytes, &mut self.meters);
        if let Some(ended_ms) = charge.ended_ms {
            let task = EndedTask { ended_ms, key: record.key.as_str().into() };
            user.ended.insert(task.clone());
            self.ended.insert(task);
        } else {
            user.open += 1;
            *self.open_by_agent.entry(record.agent.clone()).or_default() += 1;
        }
    }

    /// Removes a task's `current` charge from the totals.
    pub(super) fn release(&mut self, record: &TaskRecord, current: &mut Option<Charge>) {
        let (Some(charge), Some(user)) = (current.take(), self.users.get_mut(&user_key(record))) else {
            return;
        };
        user.set_bytes(user.bytes - charge.bytes, &mut self.meters);
        if let Some(ended_ms) = charge.ended_ms {
            let task = EndedTask { ended_ms, key: record.key.as_str().into() };
            user.ended.remove(&task);
            self.ended.remove(&task);
        } else {
            user.open -= 1;
            match self.open_by_agent.get_mut(&record.agent) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.open_by_agent.remove(&record.agent)),
            }
        }
        if user.open == 0 && user.ended.is_empty() {
            self.users.remove(&user_key(record));
        }
    }

    /// The keys of ended tasks, oldest first.
    pub(super) fn ended(&self) -> impl Iterator<Item = &str> {
        self.ended.iter().map(|task| &*task.key)
    }

    pub(super) fn open_tasks(&self, agent: &str) -> usize {
        self.open_by_agent.get(agent).copied().unwrap_or(0)
    }

    /// Refuses a new task if its user or its agent has too many open tasks.
    pub(super) fn check_open_tasks(
        &self,
        settings: &Settings,
        owner: Owner<'_>,
        agent: &str,
    ) -> Result<(), Fault> {
        let users = owner.accounts().filter_map(|account| self.users.get(&hash((owner.name, account))));
        let open: usize = users.map(|user| user.open).sum();
        for (count, max, subject) in [
            (open, settings.tasks_per_user_max, "user"),
            (self.open_tasks(agent), settings.tasks_per_agent_max, "agent"),
        ] {
            if count >= max {
                let text = format!("The limit of {max} unfinished tasks of this {subject} is reached");
                return Err(Fault::new(FaultKind::Limit, text));
            }
        }
        Ok(())
    }

    /// Returns the limit that `extra` more bytes would exceed. The user's own limit is checked first, so that
    /// a user evicts their own tasks before those of others.
    pub(super) fn shortage(
        &self,
        budget: Budget,
        owner: Account<'_>,
        extra: usize,
    ) -> Option<BudgetExceeded> {
        let Meter { max, user_max, used } = self.meters[budget as usize];
        // Fast path, because this runs for every reply: if the total is below both limits, no user can exceed
        // theirs.
        if used + extra < user_max.min(max) {
            return None;
        }
        let user = self.users.get(&hash(owner));
        let check = |setting, used, max, oldest: Option<&EndedTask>| {
            // Evicting is pointless if the input can never fit.
            (used + extra > max).then(|| BudgetExceeded {
                setting,
                used,
                max,
                victim: oldest.filter(|_| extra <= max).cloned(),
            })
        };
        let (user_bytes, oldest) = user.map_or((0, None), |user| (user.bytes, user.ended.first()));
        check("tasks_bytes_per_user_max", user_bytes, user_max, oldest)
            .or_else(|| check("tasks_bytes_max", used, max, self.ended.first()))
    }
}
