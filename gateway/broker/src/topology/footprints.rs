//! Sums the memory of each vhost's exchanges and bindings.

use foldhash::HashMap;

#[derive(Debug, Default)]
pub(super) struct Footprints {
    by_vhost: HashMap<String, u64>,
    total: u64,
}

impl Footprints {
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn add(&mut self, vhost: &str, bytes: u64) {
        *self.by_vhost.entry(vhost.to_owned()).or_default() += bytes;
        self.total += bytes;
    }

    pub(super) fn remove(&mut self, vhost: &str, bytes: u64) {
        let Some(used) = self.by_vhost.get_mut(vhost) else { return };
        let bytes = bytes.min(*used);
        *used -= bytes;
        self.total -= bytes;
    }

    pub(super) fn remove_vhost(&mut self, vhost: &str) {
        self.total -= self.by_vhost.remove(vhost).unwrap_or(0);
    }
}
