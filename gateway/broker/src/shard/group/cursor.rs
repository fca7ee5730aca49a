//! Finds a group's *new* events: those that it has not handed out since startup or the last seek.

use super::view::GroupView;
use crate::limits::GROUP_FAILED_MAX;
use crate::state::{GroupState, RangeSet};

/// The position of a group's oldest new event, and the exceptions beyond it.
#[derive(Default)]
pub(super) struct Cursor {
    position: u64,
    /// Offsets beyond the position that are not new, because they were taken out of order or failed before a restart.
    skipped: RangeSet,
}

impl Cursor {
    pub(super) fn at(position: u64) -> Self {
        Self { position, skipped: RangeSet::default() }
    }

    /// Returns a lower bound on the new offsets.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Returns the lowest new offset. The topic need not contain it yet.
    pub(super) fn oldest(&self, stored: &GroupState) -> u64 {
        let mut offset = stored.next_unsettled(self.position);
        while self.skipped.contains(offset) {
            offset = stored.next_unsettled(self.skipped.next_free(offset));
        }
        offset
    }

    /// Iterates over the new offsets below `end`, highest first.
    pub(super) fn below(&self, end: u64, stored: &GroupState) -> impl Iterator<Item = u64> {
        let previous = move |end: u64| {
            let mut offset = stored.settled().previous_free(end.checked_sub(1)?)?;
            while self.skipped.contains(offset) {
                offset = stored.settled().previous_free(self.skipped.previous_free(offset)?)?;
            }
            (offset >= self.position.max(stored.floor())).then_some(offset)
        };
        std::iter::successors(previous(end), move |offset| previous(*offset))
    }

    /// Returns the highest new offset that is durable. Taking it bypasses `GROUP_GAP_MAX`, so there is none once the
    /// failures and the gaps that this leaves behind have reached their limit.
    pub(super) fn newest(&self, view: GroupView<'_>, durable_lsn: u64) -> Option<u64> {
        let GroupView { group, topic } = view;
        if group.failed_count() + self.skipped.run_count() >= GROUP_FAILED_MAX {
            return None;
        }
        self.below(topic.entries.next(), group)
            .find(|offset| topic.entries.get(*offset).is_some_and(|entry| entry.lsn <= durable_lsn))
    }

    /// Marks the offsets `first..end` as not new.
    pub(super) fn skip(&mut self, first: u64, end: u64) {
        self.skipped.insert(first.max(self.position), end);
    }

    /// Marks all offsets below `position` as not new.
    pub(super) fn advance_to(&mut self, position: u64) {
        self.position = self.position.max(position);
        self.skipped.remove_below(self.position);
    }

    /// Moves to the oldest new offset, so that skipped ones are passed only once.
    pub(super) fn pass_skipped(&mut self, stored: &GroupState) {
        if self.skipped.len() > 0 {
            self.advance_to(self.oldest(stored));
        }
    }
}
