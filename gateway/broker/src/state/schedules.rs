//! Durable job schedules.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::time_shift::TimeShift;
use crate::schedule::Schedule;
use crate::types::name::Name;

/// A vhost and a schedule name.
pub(crate) type ScheduleKey = (Name, Arc<str>);

/// All schedules. Clones share the entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct Schedules {
    by_key: BTreeMap<ScheduleKey, Arc<Schedule>>,
    /// The highest schedule number assigned.
    last_number: u64,
}

impl Schedules {
    pub(crate) fn get(&self, key: &ScheduleKey) -> Option<&Arc<Schedule>> {
        self.by_key.get(key)
    }

    /// Iterates in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ScheduleKey, &Arc<Schedule>)> {
        self.by_key.iter()
    }

    /// Returns a vhost's schedules in creation order.
    pub(crate) fn in_vhost(&self, vhost: &Name) -> Vec<Arc<Schedule>> {
        let schedules = self.by_key.iter().filter(|((owner, _), _)| owner == vhost);
        let mut schedules: Vec<_> = schedules.map(|(_, schedule)| Arc::clone(schedule)).collect();
        schedules.sort_by_key(|schedule| schedule.number);
        schedules
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Inserts or replaces a schedule.
    pub(super) fn put(&mut self, vhost: Name, schedule: Schedule) {
        self.last_number = self.last_number.max(schedule.number);
        self.by_key.insert((vhost, Arc::clone(&schedule.name)), Arc::new(schedule));
    }

    /// Advances a schedule after a run has fired or been skipped.
    pub(super) fn advance(&mut self, key: &ScheduleKey, next_ms: u64, runs: u64) {
        if let Some(schedule) = self.by_key.get_mut(key) {
            let schedule = Arc::make_mut(schedule);
            schedule.next_ms = next_ms;
            schedule.runs = runs;
        }
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift) {
        for schedule in self.by_key.values_mut() {
            shift.apply(&mut Arc::make_mut(schedule).next_ms);
        }
    }

    pub(super) fn remove(&mut self, key: &ScheduleKey) {
        self.by_key.remove(key);
    }

    pub(super) fn hash_content(&self, hasher: &mut impl Hasher) {
        for ((vhost, _), schedule) in &self.by_key {
            (vhost, schedule.what.frame.as_bytes()).hash(hasher);
            format!("{schedule:?}").hash(hasher);
        }
    }
}
