//! The use of a budget that vhosts share.

use std::collections::BTreeMap;

use crate::types::name::Name;

/// A number of bytes, in total and by vhost.
#[derive(Debug, Default)]
pub(crate) struct VhostBytes {
    total: u64,
    by_vhost: BTreeMap<Name, u64>,
}

impl VhostBytes {
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn of(&self, vhost: &Name) -> u64 {
        self.by_vhost.get(vhost).copied().unwrap_or(0)
    }

    /// Records that an item of a vhost has changed its size. An absent item has size 0.
    pub(crate) fn resize(&mut self, vhost: &Name, from: u64, to: u64) {
        self.total = self.total + to - from;
        match self.of(vhost) + to - from {
            0 => self.by_vhost.remove(vhost),
            bytes => self.by_vhost.insert(vhost.clone(), bytes),
        };
    }
}
