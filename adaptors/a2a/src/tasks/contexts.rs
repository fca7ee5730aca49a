//! Who has tasks in each context of an agent. An agent may keep a conversation per context, and need not
//! know its callers.
//!
//! A context is refused if only other users have tasks in it. It is forgotten with its last task, after
//! `keep_s`, or after `dedup_s` if the agent answered with a message or an error.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::record::{Owner, TaskRecord};
use super::table::hash;

/// The hashes of an agent and a context, and of an owner.
pub(super) type Membership = (u64, u64);

/// The number of tasks with each membership.
#[derive(Debug, Default)]
pub(super) struct ContextIndex(BTreeMap<Membership, usize>);

impl ContextIndex {
    /// Moves a task to the context that its client knows. `current` is where it is counted.
    pub(super) fn update(&mut self, current: &mut Option<Membership>, record: &TaskRecord) {
        let answered = record.answer.as_ref().and_then(|answer| answer["contextId"].as_str());
        let context = answered.filter(|id| !id.is_empty()).unwrap_or(record.context());
        let new = (hash((&*record.agent, context)), hash((&*record.owner, record.account)));
        if *current != Some(new) {
            self.remove(current.replace(new));
            *self.0.entry(new).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, membership: Option<Membership>) {
        if let Some(Entry::Occupied(mut count)) = membership.map(|membership| self.0.entry(membership)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Returns whether a context has tasks, and none of them belongs to `owner`.
    pub(super) fn is_foreign(&self, owner: Owner<'_>, agent: &str, context: &str) -> bool {
        let context = hash((agent, context));
        let is_own = |account: Option<u64>| self.0.contains_key(&(context, hash((owner.name, account))));
        !owner.accounts().any(is_own) && self.0.range((context, 0)..=(context, u64::MAX)).next().is_some()
    }
}
