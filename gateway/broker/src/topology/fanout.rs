//! The binding table of a fanout exchange, in which every binding matches.

use super::entries::{Entries, Entry};
use super::route::Matches;

#[derive(Debug, Clone, Default)]
pub(super) struct Fanout {
    entries: Entries,
}

impl Fanout {
    pub(super) fn bind(&mut self, entry: Entry) {
        self.entries.push(entry);
    }

    pub(super) fn unbind(&mut self, order: u64) {
        self.entries.remove(order);
    }

    pub(super) fn find<'t>(&'t self, matches: &mut Matches<'t>) {
        matches.entries.extend(self.entries.iter());
    }
}
