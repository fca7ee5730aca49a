//! The binding table of a direct exchange, which routes with one hash lookup.

use super::entries::{Entries, Entry};
use super::route::Matches;
use crate::shared_map::SharedMap;
use crate::types::name::Name;

/// Entries by key.
#[derive(Debug, Clone, Default)]
pub(super) struct Direct {
    keys: SharedMap<Name, Entries>,
}

impl Direct {
    pub(super) fn bind(&mut self, key: Name, entry: Entry) {
        self.keys.entry(key, Entries::default).push(entry);
    }

    pub(super) fn unbind(&mut self, key: &str, order: u64) {
        if let Some(entries) = self.keys.get_mut(key) {
            entries.remove(order);
            if entries.is_empty() {
                self.keys.remove(key);
            }
        }
    }

    /// Adds every entry.
    pub(super) fn find_all<'t>(&'t self, matches: &mut Matches<'t>) {
        matches.entries.extend(self.keys.values().flat_map(Entries::iter));
    }

    pub(super) fn find<'t>(&'t self, key: &str, matches: &mut Matches<'t>) {
        matches.comparisons += 1;
        if let Some(entries) = self.keys.get(key) {
            matches.entries.extend(entries.iter());
        }
    }
}
