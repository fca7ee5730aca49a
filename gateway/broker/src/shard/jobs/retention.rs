//! Retention of completed jobs, by count and by memory, and of obliterated queues.

use super::push::job_queue_spec;
use crate::record::SeqSet;
use crate::shard::Shard;
use crate::types::ids::QueueId;
use crate::types::job::{JobCare, JobPhase};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// Completed jobs may use this fraction of `Limits::index_bytes_max`. No consumer can drain them, so they must not
/// reach the limit at which publishers are blocked.
const INDEX_DIVISOR: u64 = 8;

impl Shard {
    /// Raises the budget to what is already stored, so that an upgrade does not evict stored results all at once.
    pub(super) fn allow_stored_results(&mut self) {
        self.jobs.completed_allowance = self.durable.jobs.completed_bytes();
    }

    /// Removes the oldest completed jobs of a vhost that has too many.
    pub(super) fn remove_surplus(&mut self, vhost: &Name) {
        let Some(kept) = self.jobs.kept.get(vhost).copied() else { return };
        let seqs = self.durable.jobs.surplus(kept, self.completed_max);
        if !seqs.is_empty() {
            self.remove(kept, &seqs, RemovalReason::JobRetention);
        }
    }

    /// Applies the count limit and the memory budget after jobs have completed.
    pub(super) fn trim_completed(&mut self, vhost: &Name) {
        self.remove_surplus(vhost);
        let configured = self.shared.limits.index_bytes_max as u64 / INDEX_DIVISOR;
        let budget = configured.max(self.jobs.completed_allowance);
        while self.durable.jobs.completed_bytes() > budget
            && let Some((kept, seq)) = self.durable.jobs.next_to_evict()
            && self.durable.queue(kept).is_some_and(|queue| queue.slots.get(seq.0).is_some())
        {
            self.remove(kept, &SeqSet::one(seq), RemovalReason::JobRetention);
        }
        if self.durable.jobs.completed_bytes() <= configured {
            self.jobs.completed_allowance = 0;
        }
    }

    /// Deletes one obliterated, unused queue to make room for a new one. Returns whether there was one.
    ///
    /// `Obliterate` does not delete the queue itself, because clients of other protocols may still publish to it.
    pub(in crate::shard) fn reclaim_obliterated_queue(&mut self, vhost: &Name) -> bool {
        let unused = self.durable.jobs.obliterated().find(|queue| self.is_unused_job_queue(vhost, *queue));
        unused.map(|queue| self.drop_queue(queue, RemovalReason::QueueDeleted)).is_some()
    }

    fn is_unused_job_queue(&self, vhost: &Name, id: QueueId) -> bool {
        let (Some(queue), Some(live)) = (self.state(id).queue(id), self.live.get(&id)) else { return false };
        let jobs = &self.durable.jobs;
        let phases = [JobPhase::Dependent, JobPhase::Completed, JobPhase::Failed];
        queue.vhost == *vhost
            && queue.count == 0
            && queue.spec == job_queue_spec(&queue.spec.name)
            && live.holders.is_empty()
            && phases.into_iter().all(|phase| jobs.count(id, phase) == 0)
            && !jobs.is_paused(id)
            && jobs.rules(id).is_none()
            && jobs.care(id) == JobCare::default()
            && self.editor.bindings(vhost, None, Some(&queue.spec.name)).is_empty()
            && jobs.ruled_groups().all(|(of, _)| of != id)
    }
}
