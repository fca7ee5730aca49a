//! The accounts that have tasks under each owner's name. A name has several after its user was replaced.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::record::{Owner, TaskRecord};
use super::table::hash;

/// Marks the creation time that stands for the account id of a task without one.
const LEGACY: u64 = 1 << 63;

/// The number of tasks for each hash of a name and account id.
#[derive(Debug, Default)]
pub(super) struct AccountIndex(BTreeMap<(u64, u64), usize>);

fn key(record: &TaskRecord) -> (u64, u64) {
    (hash(&*record.owner), record.account.unwrap_or(LEGACY | record.created_ms))
}

impl AccountIndex {
    pub(super) fn add(&mut self, record: &TaskRecord) {
        *self.0.entry(key(record)).or_default() += 1;
    }

    pub(super) fn remove(&mut self, record: &TaskRecord) {
        if let Entry::Occupied(mut count) = self.0.entry(key(record)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Iterates over the other accounts of the owner's name.
    pub(super) fn with_same_name(&self, owner: Owner<'_>) -> impl Iterator<Item = u64> {
        let name = hash(owner.name);
        let own = owner.account;
        self.0.range((name, 0)..=(name, LEGACY - 1)).map(|((_, id), _)| *id).filter(move |id| *id != own)
    }

    /// Returns when the last task of the owner's name without an account id was created.
    pub(super) fn newest_legacy_ms(&self, owner: Owner<'_>) -> Option<u64> {
        let name = hash(owner.name);
        self.0.range((name, LEGACY)..=(name, u64::MAX)).next_back().map(|((_, id), _)| id & !LEGACY)
    }
}
