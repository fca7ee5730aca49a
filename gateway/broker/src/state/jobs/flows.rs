//! The durable dependency graph of jobs.
//!
//! Only jobs with a parent or dependencies have an entry, which is removed with the job. The outcomes of
//! children are kept until their parent finishes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use crate::record::{JobKey, LINK_BYTES, Need, Ties};
use crate::types::job::JobId;

/// The number of copy-on-write partitions shared with snapshots.
const PARTITIONS: usize = 256;

/// One partition of the table.
pub(crate) type FlowMap = Arc<BTreeMap<JobKey, Arc<Ties>>>;

/// The links of all jobs, with a reverse index.
#[derive(Debug)]
pub(crate) struct Flows {
    maps: Vec<FlowMap>,
    /// The dependents of each unresolved job.
    dependents: HashMap<JobKey, BTreeSet<JobId>>,
    /// The approximate memory used.
    bytes: usize,
}

impl Default for Flows {
    fn default() -> Self {
        Self { maps: vec![FlowMap::default(); PARTITIONS], dependents: HashMap::new(), bytes: 0 }
    }
}

fn bytes_of(ties: &Ties) -> usize {
    LINK_BYTES + ties.needs.values().map(Need::bytes).sum::<usize>()
}

fn partition_of(key: &JobKey) -> usize {
    let mut hasher = DefaultHasher::new();
    key.1.hash(&mut hasher);
    hasher.finish() as usize % PARTITIONS
}

impl Flows {
    pub(crate) fn get(&self, key: &JobKey) -> Option<&Arc<Ties>> {
        // Skip hashing in the common case that there are no flows.
        if self.is_empty() {
            return None;
        }
        self.maps[partition_of(key)].get(key)
    }

    /// Returns the jobs with an unresolved dependency on this one.
    pub(crate) fn needing(&self, key: &JobKey) -> Vec<JobId> {
        if self.is_empty() {
            return Vec::new();
        }
        self.dependents.get(key).into_iter().flatten().cloned().collect()
    }

    /// Replaces a job's links.
    pub(in crate::state) fn put(&mut self, key: JobKey, ties: Ties) {
        self.remove(&key);
        for (id, _) in ties.needs.iter().filter(|(_, need)| !need.is_over) {
            self.update_dependents(&key, id, true);
        }
        self.bytes += bytes_of(&ties);
        Arc::make_mut(&mut self.maps[partition_of(&key)]).insert(key, Arc::new(ties));
    }

    /// Sets or removes one dependency of a job.
    pub(in crate::state) fn put_dependency(&mut self, key: &JobKey, id: JobId, need: Option<Need>) {
        let is_open = need.as_ref().is_some_and(|need| !need.is_over);
        self.update_dependents(key, &id, is_open);
        let map = Arc::make_mut(&mut self.maps[partition_of(key)]);
        if !map.contains_key(key) {
            self.bytes += LINK_BYTES;
        }
        let ties = Arc::make_mut(map.entry(key.clone()).or_default());
        self.bytes += need.as_ref().map_or(0, Need::bytes);
        let is_present = need.is_some();
        let previous = ties.put(id, need);
        ties.is_changed |= !is_present || previous.is_none();
        self.bytes -= previous.map_or(0, |previous| previous.bytes());
    }

    fn update_dependents(&mut self, dependent: &JobKey, id: &JobId, is_pending: bool) {
        let target = (dependent.0.clone(), JobId::clone(id));
        if is_pending {
            self.dependents.entry(target).or_default().insert(JobId::clone(&dependent.1));
        } else if let Some(dependents) = self.dependents.get_mut(&target) {
            dependents.remove(&dependent.1);
            if dependents.is_empty() {
                self.dependents.remove(&target);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Drops the child outcomes of a finished job.
    pub(super) fn clear_outcomes(&mut self, key: &JobKey) {
        let has_outcomes = |ties: &Arc<Ties>| ties.needs.values().any(|need| need.end.is_some());
        if !self.get(key).is_some_and(has_outcomes) {
            return;
        }
        if let Some(ties) = Arc::make_mut(&mut self.maps[partition_of(key)]).get_mut(key) {
            let ties = Arc::make_mut(ties);
            self.bytes -= bytes_of(ties);
            ties.needs.values_mut().for_each(|need| need.end = None);
            self.bytes += bytes_of(ties);
        }
    }

    pub(super) fn remove(&mut self, key: &JobKey) {
        if self.get(key).is_none() {
            return;
        }
        let Some(ties) = Arc::make_mut(&mut self.maps[partition_of(key)]).remove(key) else { return };
        self.bytes -= bytes_of(&ties);
        for id in ties.needs.keys() {
            self.update_dependents(key, id, false);
        }
    }

    /// Returns the approximate memory used, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn hash_content(&self, hasher: &mut impl Hasher) {
        let all: BTreeMap<_, _> = self.maps.iter().flat_map(|map| map.iter()).collect();
        format!("{all:?}").hash(hasher);
    }

    /// Shares the partitions with a snapshot.
    pub(super) fn freeze(&self) -> Vec<FlowMap> {
        self.maps.clone()
    }
}
