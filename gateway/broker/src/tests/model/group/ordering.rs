//! Predicts ordered groups: an event is delivered only once all earlier events of its key are settled.
//!
//! The rule depends only on which offsets are settled, so it also holds for the state that a restart recovers.

use super::{Group, GroupKey};
use crate::tests::model::Model;
use crate::types::group::{BlockedKey, BlockedKeys};

impl Model {
    fn partition_key(&self, group: &Group, offset: u64) -> Option<&str> {
        self.events[self.event_index(&group.spec.topic, offset)?].frame.attr("partitionkey")
    }

    fn passes_filter(&self, group: &Group, offset: u64) -> bool {
        self.matches_any_filter(group, offset, group.members_during_pass.values())
    }

    /// Iterates over the unsettled events of an event's key that precede it, and that the filter accepts.
    fn predecessors(&self, group: &Group, offset: u64) -> impl Iterator<Item = u64> {
        let key = self.partition_key(group, offset);
        (group.floor..offset).filter(move |other| {
            key.is_some()
                && group.is_unsettled(*other)
                && self.partition_key(group, *other) == key
                && self.passes_filter(group, *other)
        })
    }

    /// Whether the order of its key lets an event be delivered. That is always so in other groups.
    pub(super) fn has_turn(&self, group: &Group, offset: u64) -> bool {
        !group.is_ordered()
            || (self.passes_filter(group, offset) && self.predecessors(group, offset).next().is_none())
    }

    /// Checks a delivery of an ordered group.
    pub(super) fn check_key_order(&mut self, group: &Group, offset: u64) -> Result<(), String> {
        if !self.passes_filter(group, offset) {
            return Err(format!("event {offset} does not match the group's filter"));
        }
        // The model learns only after the pass which expired events the broker has dropped.
        let is_dropped =
            |other| group.is_ready(other, self.now.wall_ms) && self.is_event_expired(group, other);
        if let Some(earlier) = self.predecessors(group, offset).find(|other| !is_dropped(*other)) {
            return Err(format!("event {offset} was delivered while {earlier} of its key is unsettled"));
        }
        let waits = |other| group.is_unsettled(other) && self.predecessors(group, other).next().is_some();
        if (group.floor..offset).any(waits) {
            self.record_coverage("ordered event passed a busy key");
        }
        self.record_coverage("ordered event delivered");
        Ok(())
    }

    /// Checks the blocked keys that a group reports.
    pub(crate) fn check_blocked_keys(&mut self, key: &GroupKey, blocked: &BlockedKeys) -> Result<(), String> {
        let group = self.state.groups.get(key).ok_or(format!("unknown group {key:?}"))?;
        // After a restart, the broker need not know the keys of the events that it has not reached again.
        let is_unnamed = |key: &BlockedKey| {
            key.key.is_empty() && key.offset.0 >= group.delivered_below && group.attempts(key.offset.0) > 0
        };
        let mut failed = group.failed.keys().copied();
        let is_missing = |offset| {
            self.partition_key(group, offset).is_some()
                && !blocked.oldest.iter().any(|key| key.offset.0 == offset)
        };
        let is_complete = blocked.count == blocked.oldest.len() as u64
            && if group.is_ordered() { !failed.any(is_missing) } else { blocked.count == 0 };
        let is_correct = blocked.oldest.iter().all(|key| {
            let offset = key.offset.0;
            let due_ms = group.failed.get(&offset).map(|retry| retry.latest_ms);
            group.is_unsettled(offset)
                && (is_unnamed(key) || self.partition_key(group, offset) == Some(key.key.as_str()))
                && key.attempts == group.attempts(offset)
                && key.next_attempt_ms == due_ms.filter(|due_ms| *due_ms > self.now.wall_ms)
        });
        if !(is_complete && is_correct) {
            return Err(format!("{key:?} reports {blocked:?}: {group:?}"));
        }
        if blocked.count > 0 {
            self.record_coverage("key reported as blocked");
        }
        Ok(())
    }
}
