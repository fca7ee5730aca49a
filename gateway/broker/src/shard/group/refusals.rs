//! Events that some members of a group refused because their protocol cannot carry them.
//!
//! Such an event is *parked*: it stays unsettled, but out of the delivery order, so it does not block later
//! events. Refusals are not persisted. After a restart, the event is offered to every member again.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{GROUP_FAILED_MAX, GROUP_GAP_MAX};
use crate::shard::queue::Recipient;
use crate::state::GroupState;

/// The refused events of one group.
#[derive(Default)]
pub(super) struct Refusals {
    /// Includes events that another member has leased, because it may refuse or return them.
    by_offset: BTreeMap<u64, BTreeSet<Recipient>>,
    /// Parked offsets, grouped by who refused them, so that a lookup does not visit every offset.
    parked: BTreeMap<BTreeSet<Recipient>, BTreeSet<u64>>,
    /// Every unsettled offset below this has been refused at some time, or has failed.
    floor: u64,
}

impl Refusals {
    pub(super) fn is_empty(&self) -> bool {
        self.by_offset.is_empty()
    }

    /// Records the refusal of an offset that is not parked.
    pub(super) fn insert(&mut self, offset: u64, recipient: Recipient) {
        self.by_offset.entry(offset).or_default().insert(recipient);
    }

    pub(super) fn recipients(&self, offset: u64) -> Option<&BTreeSet<Recipient>> {
        self.by_offset.get(&offset)
    }

    /// Parks an offset. Returns false if no current recipient has refused it.
    pub(super) fn park(&mut self, offset: u64) -> bool {
        let Some(recipients) = self.by_offset.get(&offset) else { return false };
        self.parked.entry(recipients.clone()).or_default().insert(offset);
        true
    }

    /// Returns the lowest parked offset that `recipient` has not refused.
    pub(super) fn next_for(&self, recipient: Recipient) -> Option<u64> {
        let eligible = self.parked.iter().filter(|(recipients, _)| !recipients.contains(&recipient));
        eligible.filter_map(|(_, offsets)| offsets.first().copied()).min()
    }

    /// Returns whether the offset was parked.
    pub(super) fn unpark(&mut self, offset: u64) -> bool {
        let Some(recipients) = self.by_offset.get(&offset) else { return false };
        let Some(offsets) = self.parked.get_mut(recipients) else { return false };
        let was_parked = offsets.remove(&offset);
        if offsets.is_empty() {
            self.parked.remove(recipients);
        }
        was_parked
    }

    /// Unparks and returns the offsets that `recipient` has not refused.
    pub(super) fn unpark_for(&mut self, recipient: Recipient) -> impl Iterator<Item = u64> {
        self.parked
            .extract_if(.., move |recipients, _| !recipients.contains(&recipient))
            .flat_map(|(_, offsets)| offsets)
    }

    /// Forgets a recipient. Unparks and returns the offsets that it had refused.
    pub(super) fn remove_recipient(&mut self, recipient: Recipient) -> Vec<u64> {
        self.by_offset.retain(|_, recipients| {
            recipients.remove(&recipient);
            !recipients.is_empty()
        });
        let refused = self.parked.extract_if(.., |recipients, _| recipients.contains(&recipient));
        refused.flat_map(|(_, offsets)| offsets).collect()
    }

    pub(super) fn remove(&mut self, offset: u64) {
        self.unpark(offset);
        self.by_offset.remove(&offset);
    }

    pub(super) fn remove_below(&mut self, floor: u64) {
        while let Some((&offset, _)) = self.by_offset.range(..floor).next() {
            self.remove(offset);
        }
    }

    /// Returns the offset from which `GROUP_GAP_MAX` is measured. Measuring from the group's lowest unsettled
    /// offset would let one refused or failed event pause the group.
    pub(super) fn floor(&self, stored: &GroupState) -> u64 {
        self.floor.max(stored.floor())
    }

    /// Moves the floor past settled, refused and failed offsets. It stops at `GROUP_GAP_MAX` refusals or
    /// `GROUP_FAILED_MAX` failed events, which bounds their memory.
    pub(super) fn advance_floor(&mut self, stored: &GroupState) {
        let failed = stored.failed_count();
        if (self.is_empty() && failed == 0 && self.floor <= stored.floor())
            || self.by_offset.len() as u64 >= GROUP_GAP_MAX
            || failed >= GROUP_FAILED_MAX
        {
            return;
        }
        self.floor = stored.next_unsettled(self.floor);
        while self.by_offset.contains_key(&self.floor) || stored.attempts(self.floor) > 0 {
            self.floor = stored.next_unsettled(self.floor + 1);
        }
    }

    #[cfg(test)]
    pub(super) fn parked(&self) -> impl Iterator<Item = u64> {
        self.parked.values().flatten().copied()
    }
}
