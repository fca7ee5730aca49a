//! Ordered views of the jobs of a queue.

use super::{JobEntry, JobListKey, Jobs, PhaseIndex};
use crate::record::{index_fields_of_packed, priority_of_packed};
use crate::state::TimeIndex;
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobId, JobPhase};

/// Iterates over the jobs after `after`, or over all of them if `after` is in another phase.
fn iter_after(
    index: &TimeIndex,
    phase: JobPhase,
    after: Option<JobListKey>,
) -> impl DoubleEndedIterator<Item = JobListKey> + '_ {
    let after = after.filter(|after| after.0 == phase).map_or((0, 0), |(_, at_ms, seq)| (at_ms, seq + 1));
    index.iter_from(after).map(move |(at_ms, seq)| (phase, at_ms, seq))
}

impl Jobs {
    /// Decodes the job for a key that `list` or `list_finished` returned.
    pub(crate) fn get_by_list_key(&self, queue: QueueId, (phase, _, seq): JobListKey) -> Option<JobEntry> {
        let location = if phase == JobPhase::Queued { queue } else { self.phase_index(queue, phase)?.queue };
        self.at(location, seq)
    }

    /// Lists a queue's jobs in one phase by creation time, starting after `after`.
    pub(crate) fn list(
        &self,
        queue: QueueId,
        phase: JobPhase,
        after: Option<JobListKey>,
    ) -> impl DoubleEndedIterator<Item = JobListKey> + '_ {
        self.phase_index(queue, phase)
            .into_iter()
            .flat_map(move |jobs| iter_after(&jobs.by_created, phase, after))
    }

    /// Lists a queue's finished jobs in one phase by finish time, starting after `after`.
    pub(crate) fn list_finished(
        &self,
        queue: QueueId,
        phase: JobPhase,
        after: Option<JobListKey>,
    ) -> impl DoubleEndedIterator<Item = JobListKey> + '_ {
        self.phase_index(queue, phase)
            .into_iter()
            .flat_map(move |jobs| iter_after(&jobs.by_finished, phase, after))
    }

    /// Like `list_finished`, starting at a position.
    pub(crate) fn list_finished_from(
        &self,
        queue: QueueId,
        phase: JobPhase,
        position: usize,
    ) -> impl Iterator<Item = JobListKey> + '_ {
        let index = self.phase_index(queue, phase).map(|jobs| &jobs.by_finished);
        let entries = index.and_then(|index| Some(index.iter_from(index.nth(position)?)));
        entries.into_iter().flatten().map(move |(at_ms, seq)| (phase, at_ms, seq))
    }

    /// Returns the locations of a queue's jobs whose messages are in the vhost's archive queue.
    pub(crate) fn archived_locations(&self, queue: QueueId) -> Vec<(QueueId, Seq)> {
        let phases = self.by_queue.get(&queue).into_iter().flat_map(|jobs| &jobs.phases);
        let archive = phases.filter(|jobs| jobs.queue != queue);
        let location = |jobs: &PhaseIndex, entry: JobListKey| (jobs.queue, Seq(entry.2));
        archive
            .flat_map(|jobs| {
                iter_after(&jobs.by_created, JobPhase::Failed, None).map(|entry| location(jobs, entry))
            })
            .collect()
    }

    /// Like `list`, in descending order from just below `before`.
    pub(crate) fn list_before(
        &self,
        queue: QueueId,
        before: JobListKey,
    ) -> impl Iterator<Item = JobListKey> + '_ {
        let (phase, at_ms, seq) = before;
        let keys = self
            .phase_index(queue, phase)
            .into_iter()
            .flat_map(move |jobs| jobs.by_created.below((at_ms, seq)));
        keys.map(move |(at_ms, seq)| (phase, at_ms, seq))
    }

    /// Returns the creation time and id of a listed job without decoding the rest.
    pub(crate) fn sort_key(&self, queue: QueueId, (phase, _, seq): JobListKey) -> Option<(u64, JobId)> {
        let (_, id, fields) =
            index_fields_of_packed(self.packed(self.phase_index(queue, phase)?.queue, seq)?)?;
        Some((fields.created_ms, id.into()))
    }

    /// Returns the priority of a queued job without decoding the rest.
    pub(crate) fn priority(&self, queue: QueueId, seq: u64) -> i32 {
        self.packed(queue, seq).and_then(priority_of_packed).unwrap_or(0)
    }

    /// Returns a number that changes whenever a job of the queue is added, changed or removed.
    pub(crate) fn version(&self, queue: QueueId) -> u64 {
        self.by_queue.get(&queue).map_or(0, |jobs| jobs.version)
    }
}
