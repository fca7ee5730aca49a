//! The policies in force, and the objects that they apply to. Only the shard changes them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::lock::LockExt as _;
use crate::types::definition::TopicSpec;
use crate::types::name::Name;
use crate::types::policy::{PolicySet, Selection};

/// The kinds of object that have separate names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ObjectKind {
    Queue,
    Exchange,
    Topic,
}

#[derive(Default)]
struct VhostEntry {
    set: Arc<PolicySet>,
    selections: HashMap<(ObjectKind, Name), Selection>,
    declared_topics: HashMap<Name, TopicSpec>,
}

/// Lets handles read policies without involving the shard. No pattern is evaluated under the lock.
#[derive(Default)]
pub(crate) struct PolicyTable(Mutex<HashMap<Name, VhostEntry>>);

impl PolicyTable {
    /// Returns the policies of a vhost, or `None` if it never had any.
    pub(crate) fn set(&self, vhost: &Name) -> Option<Arc<PolicySet>> {
        self.0.locked().get(vhost).map(|entry| Arc::clone(&entry.set))
    }

    pub(crate) fn edit<T>(&self, vhost: &Name, edit: impl FnOnce(&mut PolicySet) -> T) -> T {
        edit(Arc::make_mut(&mut self.0.locked().entry(vhost.clone()).or_default().set))
    }

    pub(crate) fn selection(&self, vhost: &Name, kind: ObjectKind, name: &Name) -> Option<Selection> {
        self.0.locked().get(vhost)?.selections.get(&(kind, name.clone())).cloned()
    }

    /// Records the policies of an object. Returns whether they differ from the previous ones.
    pub(crate) fn select(
        &self,
        vhost: &Name,
        kind: ObjectKind,
        name: &Name,
        new: Option<&Selection>,
    ) -> bool {
        let mut vhosts = self.0.locked();
        let Some(entry) = vhosts.get_mut(vhost) else { return false };
        let old = match new {
            Some(new) => entry.selections.insert((kind, name.clone()), new.clone()),
            None => entry.selections.remove(&(kind, name.clone())),
        };
        old.as_ref() != new
    }

    pub(crate) fn declared_topic(&self, vhost: &Name, name: &Name) -> Option<TopicSpec> {
        self.0.locked().get(vhost)?.declared_topics.get(name).cloned()
    }

    pub(crate) fn declare_topic(&self, vhost: &Name, spec: &TopicSpec) {
        self.0
            .locked()
            .entry(vhost.clone())
            .or_default()
            .declared_topics
            .insert(spec.name.clone(), spec.clone());
    }

    pub(crate) fn remove_object(&self, vhost: &Name, kind: ObjectKind, name: &Name) {
        if let Some(entry) = self.0.locked().get_mut(vhost) {
            entry.selections.remove(&(kind, name.clone()));
            if kind == ObjectKind::Topic {
                entry.declared_topics.remove(name);
            }
        }
    }

    pub(crate) fn remove_vhost(&self, vhost: &Name) {
        self.0.locked().remove(vhost);
    }
}
