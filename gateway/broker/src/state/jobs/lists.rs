//! Ordered views of the jobs of a queue.

use super::{InPhase, JobEntry, JobOrder, Jobs};
use crate::record::{listed_packed, priority_of_packed};
use crate::state::Timed;
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobId, JobPhase};

/// Jobs of a list behind one of them, if that is of the same phase; else all.
fn behind(
    all: &Timed,
    phase: JobPhase,
    after: Option<JobOrder>,
) -> impl DoubleEndedIterator<Item = JobOrder> + '_ {
    let after = after.filter(|after| after.0 == phase).map_or((0, 0), |(_, at_ms, seq)| (at_ms, seq + 1));
    all.from(after).map(move |(at_ms, seq)| (phase, at_ms, seq))
}

impl Jobs {
    /// A job of a list of its queue.
    pub(crate) fn listed(&self, queue: QueueId, (phase, _, seq): JobOrder) -> Option<JobEntry> {
        self.at(self.in_phase(queue, phase)?.queue, seq)
    }

    /// Jobs of a queue in one phase behind one of them, by creation.
    pub(crate) fn list(
        &self,
        queue: QueueId,
        phase: JobPhase,
        after: Option<JobOrder>,
    ) -> impl DoubleEndedIterator<Item = JobOrder> + '_ {
        self.in_phase(queue, phase).into_iter().flat_map(move |of| behind(&of.listed, phase, after))
    }

    /// Jobs of a queue that have ended that way behind one of them, by the time of their end.
    pub(crate) fn ended(
        &self,
        queue: QueueId,
        phase: JobPhase,
        after: Option<JobOrder>,
    ) -> impl DoubleEndedIterator<Item = JobOrder> + '_ {
        self.in_phase(queue, phase).into_iter().flat_map(move |of| behind(&of.ended, phase, after))
    }

    /// Places of a queue's jobs whose messages are kept elsewhere.
    pub(crate) fn places_of_kept(&self, queue: QueueId) -> Vec<(QueueId, Seq)> {
        let phases = self.of_queue.get(&queue).into_iter().flat_map(|of| &of.phases);
        let kept = phases.filter(|of| of.queue != queue);
        let place = |of: &InPhase, one: JobOrder| (of.queue, Seq(one.2));
        kept.flat_map(|of| behind(&of.listed, JobPhase::Failed, None).map(|one| place(of, one))).collect()
    }

    /// Like `list`, in descending order from just below `before`.
    pub(crate) fn list_before(
        &self,
        queue: QueueId,
        before: JobOrder,
    ) -> impl Iterator<Item = JobOrder> + '_ {
        let (phase, at_ms, seq) = before;
        let keys = self.in_phase(queue, phase).into_iter().flat_map(move |of| of.listed.below((at_ms, seq)));
        keys.map(move |(at_ms, seq)| (phase, at_ms, seq))
    }

    /// Returns the creation time and id of a listed job without decoding the rest.
    pub(crate) fn sort_key(&self, queue: QueueId, (phase, _, seq): JobOrder) -> Option<(u64, JobId)> {
        let (_, id, listed) = listed_packed(self.packed(self.in_phase(queue, phase)?.queue, seq)?)?;
        Some((listed.created_ms, id.into()))
    }

    /// Returns the priority of a queued job without decoding the rest.
    pub(crate) fn priority(&self, queue: QueueId, seq: u64) -> i32 {
        self.packed(queue, seq).and_then(priority_of_packed).unwrap_or(0)
    }

    /// Returns a number that changes whenever a job of the queue is added, changed or removed.
    pub(crate) fn version(&self, queue: QueueId) -> u64 {
        self.of_queue.get(&queue).map_or(0, |of| of.version)
    }
}
