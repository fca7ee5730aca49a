//! Job pulls that are waiting for a message.

use crate::shard::ids::{IdMap, PullId};
use crate::types::job_group::JobSelector;
use crate::types::request::JobPull;

/// The job-specific options of waiting pulls, by pull id. A pull without an entry is a plain fetch.
#[derive(Default)]
pub(crate) struct PendingPulls(IdMap<PullId, JobPull>);

impl PendingPulls {
    pub(crate) fn insert(&mut self, id: PullId, pull: JobPull) {
        self.0.insert(id, pull);
    }

    pub(crate) fn remove(&mut self, id: PullId) -> Option<JobPull> {
        self.0.remove(&id)
    }

    pub(crate) fn contains(&self, id: PullId) -> bool {
        self.0.contains_key(&id)
    }

    /// Returns the job groups that a pull accepts, and the limits that it applies to them.
    pub(crate) fn selector(&self, id: PullId) -> JobSelector {
        self.0.get(&id).map(|pull| pull.selector).unwrap_or_default()
    }
}
