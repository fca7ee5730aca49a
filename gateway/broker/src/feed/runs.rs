//! Ties cursors to the broker run that issued them.
//!
//! A restored copy of a data directory reuses log positions for other events, so a position alone does not
//! identify an event. Each run gets a random id, which is the `generation` of its cursors; the first run uses
//! the store's generation. An event that no topic retains has no position of its own, so its cursor adds the
//! event's ordinal number to the id.

use std::sync::Arc;

use framegate_storage::{Generation, Lsn};

use super::Cursor;

/// The maximum number of unretained events in one run that cursors can distinguish.
const ORDINALS_MAX: u64 = 1 << 44;

/// The time from one start of the broker to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) id: Generation,
    /// The first log position of the run.
    pub(crate) first: Lsn,
}

/// The runs of a log, oldest first. Never empty.
#[derive(Debug, Clone)]
pub(crate) struct Runs(Arc<[Run]>);

impl Runs {
    /// Creates the history from the store's generation, which identifies the first run, and the later runs.
    pub(crate) fn new(store: Generation, restarts: &[Run]) -> Self {
        Self([&[Run { id: store, first: Lsn(0) }], restarts].concat().into())
    }

    pub(crate) fn all(&self) -> &[Run] {
        &self.0
    }

    pub(crate) fn current(&self) -> Run {
        self.0[self.0.len() - 1]
    }

    /// The cursor of a log position. It stays the same across restarts.
    pub(crate) fn cursor(&self, position: Lsn) -> Cursor {
        let index = self.0.partition_point(|run| run.first <= position) - 1;
        Cursor { generation: self.0[index].id, position }
    }

    /// The cursor after `position` and after `ordinal` unretained events of the current run.
    pub(crate) fn live_cursor(&self, position: Lsn, ordinal: u64) -> Cursor {
        Cursor { generation: Generation(self.current().id.0.wrapping_add(ordinal)), position }
    }

    /// The run and ordinal of a cursor; `None` if it was not issued for this log.
    pub(crate) fn resolve(&self, cursor: Cursor) -> Option<(Run, u64)> {
        let ordinals = self.0.iter().map(|run| cursor.generation.0.wrapping_sub(run.id.0));
        let (index, ordinal) = ordinals.enumerate().min_by_key(|(_, ordinal)| *ordinal)?;
        let is_within = self.0.get(index + 1).is_none_or(|next| cursor.position < next.first);
        (ordinal < ORDINALS_MAX && is_within).then_some((self.0[index], ordinal))
    }
}
