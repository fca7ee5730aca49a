//! Long operations, which run one batch per pass so that they do not delay other commands.

use std::collections::VecDeque;
use std::mem;

use super::consumer::{Consumers, Leases};
use crate::limits::WORK_BATCH_MAX;
use crate::record::SeqSet;
use crate::shard::job::BulkOperation;
use crate::state::QueueState;
use crate::types::ids::{QueueId, Seq};

/// A purge that is logged and hidden from clients, but whose messages are not all deleted yet.
pub(crate) struct Purge {
    queue: QueueId,
    seqs: SeqSet,
    /// The sequence number at which the next batch starts, or `None` after the last batch.
    next: Option<u64>,
}

impl Purge {
    pub(crate) fn new(queue: QueueId, seqs: SeqSet) -> Self {
        Self { queue, seqs, next: Some(0) }
    }

    pub(crate) fn queue(&self) -> QueueId {
        self.queue
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Returns the next batch of purged messages that have not been deleted yet.
    pub(crate) fn next_batch(&mut self, state: &QueueState) -> SeqSet {
        let mut batch = SeqSet::default();
        let mut count = 0;
        let Some(start) = self.next.take() else { return batch };
        for (first, len) in self.seqs.runs() {
            let mut cursor = start.max(*first);
            while let Some((seq, _)) = state.slots.at_or_after(cursor).filter(|(seq, _)| *seq < first + len) {
                if count == WORK_BATCH_MAX {
                    self.next = Some(seq);
                    return batch;
                }
                batch.push(Seq(seq));
                count += 1;
                cursor = seq + 1;
            }
        }
        batch
    }
}

pub(crate) enum Work {
    Purge(Purge),
    /// Leases of a closed connection that have yet to be requeued.
    Requeue(QueueId, Leases),
    Bulk(Box<BulkOperation>),
}

#[derive(Default)]
pub(crate) struct WorkQueue {
    pending: VecDeque<Work>,
}

impl WorkQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<Work> {
        self.pending.pop_front()
    }

    /// Schedules a purge ahead of other work, because the in-memory state lags behind the log until it
    /// finishes.
    pub(crate) fn push_purge(&mut self, purge: Purge) {
        self.pending.push_front(Work::Purge(purge));
    }

    pub(crate) fn push_requeue(&mut self, queue: QueueId, leases: Leases) {
        self.pending.push_back(Work::Requeue(queue, leases));
    }

    pub(crate) fn has_requeues(&self) -> bool {
        self.pending.iter().any(|work| matches!(work, Work::Requeue(..)))
    }

    pub(crate) fn push_bulk(&mut self, operation: BulkOperation) {
        self.pending.push_back(Work::Bulk(Box::new(operation)));
    }

    /// Removes and returns the bulk job operations on a queue.
    pub(crate) fn take_bulk(&mut self, queue: QueueId) -> Vec<BulkOperation> {
        let mut operations = Vec::new();
        for work in mem::take(&mut self.pending) {
            match work {
                Work::Bulk(operation) if operation.queue() == queue => operations.push(*operation),
                other => self.pending.push_back(other),
            }
        }
        operations
    }

    /// Returns whether an unfinished purge covers a message.
    pub(crate) fn is_purged(&self, queue: QueueId, seq: Seq) -> bool {
        self.pending.iter().any(
            |work| matches!(work, Work::Purge(purge) if purge.queue == queue && purge.seqs.contains(seq)),
        )
    }

    /// Cancels a queue's purges and requeues.
    pub(crate) fn cancel(&mut self, queue: QueueId, consumers: &mut Consumers) {
        self.pending.retain(|work| match work {
            Work::Requeue(id, leases) if *id == queue => {
                consumers.revoke_tokens(leases);
                false
            }
            Work::Purge(purge) => purge.queue != queue,
            Work::Requeue(..) | Work::Bulk(_) => true,
        });
    }
}
