//! Compares this node's settings with those of the standbys that are linked to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use framegate_broker::lock::LockExt as _;

use super::fingerprint::Fingerprint;
use super::{LinkError, Preamble};

pub(crate) struct Peers(Mutex<State>);

struct State {
    own: Fingerprint,
    /// One entry per heartbeat link, by an id that is never reused.
    standbys: BTreeMap<u64, Standby>,
    last_id: u64,
}

struct Standby {
    name: String,
    shard: u16,
    fingerprint: Fingerprint,
    /// The keys in which it differs from this node.
    differences: Vec<String>,
}

/// Keeps a standby's settings in the comparison until it is dropped.
pub(crate) struct PeerRegistration<'a>(&'a Peers, u64);

impl Peers {
    pub(super) fn new(own: Fingerprint) -> Self {
        Self(Mutex::new(State { own, standbys: BTreeMap::new(), last_id: 0 }))
    }

    /// Returns the fingerprint for a link that this node opens.
    pub(super) fn own_fingerprint(&self) -> Fingerprint {
        self.0.locked().own.clone()
    }

    /// Records that an owner has accepted this node.
    pub(super) fn mark_joined(&self) {
        self.0.locked().own.mark_joined();
    }

    /// Replaces this node's fingerprint after a reload.
    pub(super) fn reconfigure(&self, mut own: Fingerprint) {
        let mut state = self.0.locked();
        if state.own.has_joined() {
            own.mark_joined();
        }
        state.own = own;
        state.compare();
    }

    /// Decides whether a node may link to this one, and takes note if it has reloaded its settings.
    pub(super) fn admit(&self, fingerprint: &Fingerprint) -> Result<(), LinkError> {
        let mut state = self.0.locked();
        state.own.admit(fingerprint).map_err(LinkError::Refused)?;
        state.own.mark_joined();
        let mut has_reloaded = false;
        for standby in state.standbys.values_mut().filter(|known| fingerprint.replaces(&known.fingerprint)) {
            standby.fingerprint = fingerprint.clone();
            has_reloaded = true;
        }
        if has_reloaded {
            state.compare();
        }
        Ok(())
    }

    /// Adds the standby that has opened a heartbeat link with `preamble`.
    pub(crate) fn register(&self, name: &str, preamble: &Preamble) -> PeerRegistration<'_> {
        let name = name.to_owned();
        let shard = preamble.shard;
        let fingerprint = preamble.fingerprint.clone();
        let mut state = self.0.locked();
        state.last_id += 1;
        let id = state.last_id;
        state.standbys.insert(id, Standby { name, shard, fingerprint, differences: Vec::new() });
        state.compare();
        PeerRegistration(self, id)
    }

    /// Returns the number of settings in which any standby differs from this node.
    pub(crate) fn differing_settings(&self) -> usize {
        let state = self.0.locked();
        let mut keys = BTreeSet::new();
        keys.extend(state.standbys.values().flat_map(|standby| &standby.differences));
        keys.len()
    }

    /// Returns the settings in which the standby `name` differs from this node.
    pub(crate) fn differences_of(&self, name: &str) -> Vec<String> {
        let state = self.0.locked();
        let newest_link = state.standbys.values().rfind(|standby| standby.name == name);
        newest_link.map(|standby| standby.differences.clone()).unwrap_or_default()
    }

    /// Returns whether `shard` has a standby, and all of its standbys have this node's routes. Edges do not
    /// count.
    pub(crate) fn agree_on_routes(&self, shard: u16) -> bool {
        let state = self.0.locked();
        let could_own = |standby: &&Standby| standby.shard == shard && !standby.fingerprint.is_edge();
        let mut standbys = state.standbys.values().filter(could_own).peekable();
        standbys.peek().is_some() && standbys.all(|standby| state.own.has_routes_of(&standby.fingerprint))
    }

    /// Fails if the standby `name` would remove data that this node keeps.
    pub(crate) fn check_retention(&self, name: &str) -> Result<(), String> {
        let state = self.0.locked();
        let mut links = state.standbys.values().filter(|standby| standby.name == name);
        links.try_for_each(|standby| state.own.check_retention_of(&standby.fingerprint))
    }
}

impl State {
    /// Updates the differences of every standby, and logs those that have changed.
    fn compare(&mut self) {
        for Standby { name, shard, fingerprint, differences } in self.standbys.values_mut() {
            let current = self.own.differences(fingerprint);
            if current == *differences {
                continue;
            }
            if current.is_empty() {
                tracing::info!(shard, "node {name} now has the same settings as this node");
            } else {
                let keys = current.join(", ");
                tracing::warn!(
                    shard,
                    "node {name} differs in {keys}; the settings of the shard's owner apply"
                );
            }
            *differences = current;
        }
    }
}

impl Drop for PeerRegistration<'_> {
    fn drop(&mut self) {
        self.0.0.locked().standbys.remove(&self.1);
    }
}
