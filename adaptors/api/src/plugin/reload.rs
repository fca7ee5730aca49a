//! Passes a protocol's changed settings to its running shards, when the server reloads its configuration.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use framegate_broker::lock::LockExt as _;
use serde_json::Value;

use super::table;

/// Iterates over the protocols whose sections have keys that take effect without a restart, each with those keys.
pub fn reloadable_keys() -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    table::active().map(|protocol| (protocol.name, protocol.reloadable)).filter(|(_, keys)| !keys.is_empty())
}

/// Applies a protocol's settings.
pub trait Reload: Send + Sync {
    /// Receives the validated section, whether or not it has changed. It may block.
    fn reload(&self, section: &Value);
}

#[derive(Default)]
struct Inner {
    /// The sections as of the latest reload.
    sections: BTreeMap<&'static str, Arc<Value>>,
    receivers: Vec<(&'static str, Weak<dyn Reload>)>,
}

/// The reloads of one server. The state of each of its shards holds a clone.
#[derive(Clone, Default)]
pub struct Reloads(Arc<Mutex<Inner>>);

impl Reloads {
    /// Passes each reload to `receiver` until it is dropped. A shard that starts after a reload gets that one at once.
    pub fn subscribe(&self, protocol: &'static str, receiver: &Arc<dyn Reload>) {
        let mut inner = self.0.locked();
        inner.receivers.retain(|(_, other)| other.strong_count() > 0);
        inner.receivers.push((protocol, Arc::downgrade(receiver)));
        if let Some(section) = inner.sections.get(protocol) {
            receiver.reload(section);
        }
    }

    /// Applies a protocol's reloaded section to every shard.
    pub fn apply(&self, protocol: &'static str, section: Value) {
        let mut inner = self.0.locked();
        let receivers = inner.receivers.iter().filter(|(name, _)| *name == protocol);
        receivers
            .filter_map(|(_, receiver)| receiver.upgrade())
            .for_each(|receiver| receiver.reload(&section));
        inner.sections.insert(protocol, Arc::new(section));
    }

    /// Returns a protocol's section, if it has been reloaded.
    #[must_use]
    pub fn section(&self, protocol: &str) -> Option<Arc<Value>> {
        self.0.locked().sections.get(protocol).cloned()
    }
}
