//! The hidden per-vhost queues that store finished and dependent jobs, and the retention of completed jobs.

use std::collections::HashMap;

use super::Location;
use crate::limits::JOBS_COMPLETED_MAX;
use crate::record::SeqSet;
use crate::state::State;
use crate::types::ids::QueueId;
use crate::types::name::Name;

/// Completed jobs may use this fraction of `Limits::index_bytes_max`. No consumer can drain them, so they
/// must not reach the limit at which publishers are blocked.
const INDEX_DIVISOR: u64 = 8;

/// Tracks the archive queues and selects completed jobs for eviction.
pub(crate) struct Archive {
    queues: HashMap<Name, QueueId>,
    /// The number of completed jobs retained per vhost.
    completed_max: usize,
    /// Memory that completed jobs found at startup may keep using, even above the budget.
    allowance_bytes: u64,
}

impl Default for Archive {
    fn default() -> Self {
        Self { queues: HashMap::new(), completed_max: JOBS_COMPLETED_MAX, allowance_bytes: 0 }
    }
}

impl Archive {
    /// Returns the archive queue of a vhost, if it has been registered.
    pub(crate) fn queue(&self, vhost: &Name) -> Option<QueueId> {
        self.queues.get(vhost).copied()
    }

    pub(crate) fn register(&mut self, vhost: Name, queue: QueueId) {
        self.queues.insert(vhost, queue);
    }

    pub(super) fn remove_vhost(&mut self, vhost: &Name) {
        self.queues.remove(vhost);
    }

    /// Raises the memory budget for completed jobs to what is already stored, so that an upgrade does not
    /// evict stored results all at once.
    pub(crate) fn allow_stored_results(&mut self, state: &State) {
        self.allowance_bytes = state.jobs.completed_bytes();
    }

    /// Returns the oldest completed jobs of a vhost that exceeds the count limit.
    pub(crate) fn excess(&self, state: &State, vhost: &Name) -> Option<(QueueId, SeqSet)> {
        let queue = self.queue(vhost)?;
        let seqs = state.jobs.excess(queue, self.completed_max);
        (!seqs.is_empty()).then_some((queue, seqs))
    }

    /// Returns the next completed job to evict while the memory budget is exceeded. The startup allowance
    /// ends as soon as usage is within the configured budget.
    pub(crate) fn next_eviction(&mut self, state: &State, index_bytes_max: usize) -> Option<Location> {
        let budget = index_bytes_max as u64 / INDEX_DIVISOR;
        let used = state.jobs.completed_bytes();
        if used <= budget {
            self.allowance_bytes = 0;
        }
        if used <= budget.max(self.allowance_bytes) {
            return None;
        }
        let (queue, seq) = state.jobs.next_to_evict()?;
        state.queue(queue)?.slots.get(seq.0).map(|_| (queue, seq))
    }

    #[cfg(test)]
    pub(crate) fn set_completed_max(&mut self, max: usize) {
        self.completed_max = max;
    }
}
