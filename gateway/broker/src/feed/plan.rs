//! The order in which a replay over many topics visits them.
//!
//! Finding the next events of a wildcard takes a scan of all its topics. A plan keeps the result of one scan
//! for many pages: the topics whose next event, their *head*, comes first in the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use framegate_storage::Lsn;

use super::budget::{Pool, Reservation};
use crate::types::ids::TopicId;

/// The memory of one head.
const HEAD_BYTES: usize = 32;
/// The number of heads that a plan may have when its pool is used up.
const HEADS_MIN: usize = 256;

/// The earliest heads of a set of topics.
#[derive(Debug)]
pub(crate) struct Plan {
    heads: BTreeSet<(Lsn, TopicId)>,
    heads_max: usize,
    /// The position that the scan started from.
    after: Lsn,
    /// Every head up to this position is in the plan.
    horizon: Lsn,
    /// The log's newest LSN when the scan started. The plan knows all losses up to it.
    reported_to: Lsn,
    /// The position of the latest page that must report a loss.
    lost_after: Option<Lsn>,
    memory: Reservation,
}

impl Plan {
    /// Creates an empty plan for the events between `after` and `horizon`.
    pub(crate) fn new(after: Lsn, horizon: Lsn, reported_to: Lsn, pool: &Arc<Pool>) -> Self {
        let heads = BTreeSet::new();
        let memory = Reservation::new(pool);
        Self { heads, heads_max: HEADS_MIN, after, horizon, reported_to, lost_after: None, memory }
    }

    /// Charges the heads to the pool. The plan may then grow to half of what other plans leave free.
    pub(crate) fn update_memory(&mut self) {
        self.memory.resize(self.heads.len() * HEAD_BYTES);
        let share = self.memory.available_bytes() / 2 / HEAD_BYTES;
        self.heads_max = share.max(self.heads.len()).max(HEADS_MIN);
    }

    /// Adds a head. A full plan gives up its latest head, and ends before it.
    pub(crate) fn insert(&mut self, head: Lsn, topic: TopicId) {
        if head <= self.horizon {
            self.heads.insert((head, topic));
        }
        if self.heads.len() > self.heads_max
            && let Some((latest, _)) = self.heads.pop_last()
        {
            self.horizon = Lsn(latest.0 - 1);
        }
    }

    /// Removes the earliest head if it is at or before `position`.
    pub(crate) fn pop_up_to(&mut self, position: Lsn) -> Option<(Lsn, TopicId)> {
        self.heads.first().filter(|(head, _)| *head <= position)?;
        self.heads.pop_first()
    }

    /// Returns the position up to which the first `count` heads are the only ones.
    pub(crate) fn end_of(&self, count: usize) -> Lsn {
        self.heads.iter().nth(count).map_or(self.horizon, |(head, _)| Lsn(head.0 - 1))
    }

    /// Returns whether the plan can serve the page after this position.
    pub(crate) fn covers(&self, after: Lsn) -> bool {
        self.starts_at(after) || after < self.horizon
    }

    /// Returns whether the page after this position is the plan's first.
    pub(crate) fn starts_at(&self, after: Lsn) -> bool {
        after == self.after
    }

    pub(crate) fn reported_to(&self) -> Lsn {
        self.reported_to
    }

    /// Makes the page after this position report a loss, also when it has to be read again.
    pub(crate) fn record_loss(&mut self, after: Lsn) {
        self.lost_after = Some(after);
    }

    pub(crate) fn has_loss(&self, after: Lsn) -> bool {
        self.lost_after == Some(after)
    }
}
