//! Limits the size of each read-ahead, and the total bytes being read.

use std::collections::VecDeque;

use framegate_storage::BodyRef;

use crate::limits::READ_AHEAD_BYTES;
use crate::types::ids::{QueueId, Seq};

/// The bodies of one read. It ends at a block boundary where possible, because blocks are read whole.
pub(super) struct ReadBatch {
    pub(super) bodies: Vec<(Seq, BodyRef)>,
    pub(super) bytes: usize,
    target_bytes: usize,
}

impl ReadBatch {
    /// Adds a body. Returns `false` if the batch is full.
    pub(super) fn push(&mut self, seq: Seq, body: BodyRef) -> bool {
        let starts_block = self.bodies.last().is_none_or(|(_, last)| last.block != body.block);
        if (self.bytes >= self.target_bytes && starts_block) || self.bytes >= 2 * READ_AHEAD_BYTES {
            return false;
        }
        self.bodies.push((seq, body));
        self.bytes += body.len as usize;
        true
    }
}

/// The budget for reads in flight. Queues wait for it in FIFO order.
pub(super) struct ReadBudget {
    bytes_max: usize,
    in_flight: usize,
    waiting: VecDeque<QueueId>,
}

impl ReadBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, in_flight: 0, waiting: VecDeque::new() }
    }

    fn is_exhausted(&self) -> bool {
        self.in_flight > 0 && self.in_flight >= self.bytes_max
    }

    /// Starts a batch, or puts the queue on the waiting list. An oversized body may overdraw the budget.
    pub(super) fn start_batch(&mut self, queue: QueueId) -> Option<ReadBatch> {
        if self.is_exhausted() {
            self.waiting.push_back(queue);
            return None;
        }
        let target_bytes = (self.bytes_max - self.in_flight).min(READ_AHEAD_BYTES);
        Some(ReadBatch { bodies: Vec::new(), bytes: 0, target_bytes })
    }

    pub(super) fn acquire(&mut self, bytes: usize) {
        self.in_flight += bytes;
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.in_flight -= bytes;
    }

    /// Returns the next waiting queue if there is budget for it.
    pub(super) fn next_waiting(&mut self) -> Option<QueueId> {
        if self.is_exhausted() { None } else { self.waiting.pop_front() }
    }

    #[cfg(test)]
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }
}
