//! The accounts that have tasks under each owner's name. A name has several after its user was replaced.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::record::{Owner, TaskRecord};
use super::table::hash;

/// The number of tasks for each hash of a name and account id.
#[derive(Debug, Default)]
pub(super) struct AccountIndex(BTreeMap<(u64, u64), usize>);

fn key(record: &TaskRecord) -> Option<(u64, u64)> {
    Some((hash(&*record.owner), record.account?))
}

impl AccountIndex {
    pub(super) fn add(&mut self, record: &TaskRecord) {
        if let Some(key) = key(record) {
            *self.0.entry(key).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, record: &TaskRecord) {
        if let Some(Entry::Occupied(mut count)) = key(record).map(|key| self.0.entry(key)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Iterates over the other accounts of the owner's name.
    pub(super) fn namesakes(&self, owner: Owner<'_>) -> impl Iterator<Item = u64> {
        let (name, own) = (hash(owner.name), owner.account);
        self.0.range((name, 0)..=(name, u64::MAX)).map(|((_, id), _)| *id).filter(move |id| *id != own)
    }
}
