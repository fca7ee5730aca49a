//! Schedules as the log knows them, by vhost and name.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::schedule::Schedule;
use crate::types::name::Name;

/// Of which vhost, and its name.
pub(crate) type ScheduleKey = (Name, Arc<str>);

/// See the module; clones share the schedules.
#[derive(Debug, Clone, Default)]
pub(crate) struct Schedules {
    all: BTreeMap<ScheduleKey, Arc<Schedule>>,
    /// Highest number so far.
    newest: u64,
}

impl Schedules {
    /// One of them.
    pub(crate) fn get(&self, key: &ScheduleKey) -> Option<&Arc<Schedule>> {
        self.all.get(key)
    }

    /// All, in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ScheduleKey, &Arc<Schedule>)> {
        self.all.iter()
    }

    /// Those of a vhost, in the order in which they were made.
    pub(crate) fn of(&self, vhost: &Name) -> Vec<Arc<Schedule>> {
        let own = self.all.iter().filter(|((of, _), _)| of == vhost);
        let mut own: Vec<_> = own.map(|(_, schedule)| Arc::clone(schedule)).collect();
        own.sort_unstable_by_key(|schedule| schedule.number);
        own
    }

    /// Number of the next new one.
    pub(crate) fn next_number(&self) -> u64 {
        self.newest + 1
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// A schedule is this from now on.
    pub(super) fn put(&mut self, vhost: Name, schedule: Schedule) {
        self.newest = self.newest.max(schedule.number);
        self.all.insert((vhost, Arc::clone(&schedule.name)), Arc::new(schedule));
    }

    /// A time of it has come, or was passed over.
    pub(super) fn ran(&mut self, key: &ScheduleKey, next_ms: u64, runs: u64) {
        if let Some(schedule) = self.all.get_mut(key) {
            let schedule = Arc::make_mut(schedule);
            (schedule.next_ms, schedule.runs) = (next_ms, runs);
        }
    }

    pub(super) fn remove(&mut self, key: &ScheduleKey) {
        self.all.remove(key);
    }

    pub(super) fn hash_content(&self, hasher: &mut impl Hasher) {
        for ((vhost, _), schedule) in &self.all {
            (vhost, schedule.what.frame.as_bytes()).hash(hasher);
            format!("{schedule:?}").hash(hasher);
        }
    }
}
