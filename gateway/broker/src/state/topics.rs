//! The topics of a shard, with the indexes and running totals that make visiting all of them unnecessary.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::name_index::NameIndex;
use super::table::Table;
use super::{State, TopicEntry, TopicState, index};
use crate::types::ids::{Offset, TopicId};
use crate::types::name::Name;

/// Sums over a set of topics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TopicTotals {
    pub(crate) topics: u64,
    /// The retained events.
    pub(crate) events: u64,
    /// Their frame bytes.
    pub(crate) bytes: u64,
    /// The events that were appended since each topic was created. Deleting a topic does not reduce it,
    /// unless it was the last of its vhost.
    pub(crate) appended: u64,
    /// The memory of the topics and their event indexes.
    pub(crate) memory_bytes: u64,
    /// The topics that are [blank](TopicState::is_blank).
    pub(crate) blank: u64,
    /// Their memory.
    pub(crate) blank_bytes: u64,
}

impl TopicTotals {
    fn of(topic: &TopicState) -> Self {
        let memory_bytes = topic.memory_bytes();
        let blank = u64::from(topic.is_blank());
        let events = topic.count;
        let bytes = topic.bytes;
        let appended = topic.appended();
        Self { topics: 1, events, bytes, appended, memory_bytes, blank, blank_bytes: blank * memory_bytes }
    }

    /// Replaces one topic's share of the sums.
    fn replace(&mut self, old: Self, new: Self) {
        self.topics = self.topics - old.topics + new.topics;
        self.events = self.events - old.events + new.events;
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.appended = self.appended - old.appended + new.appended;
        self.memory_bytes = self.memory_bytes - old.memory_bytes + new.memory_bytes;
        self.blank = self.blank - old.blank + new.blank;
        self.blank_bytes = self.blank_bytes - old.blank_bytes + new.blank_bytes;
    }
}

#[derive(Debug, Default)]
struct VhostTopics {
    by_name: NameIndex,
    /// The topics that are not implicit.
    declared: BTreeSet<TopicId>,
    totals: TopicTotals,
}

#[derive(Debug, Default)]
pub(super) struct Topics {
    /// A snapshot shares the whole table, so freezing copies one pointer.
    table: Arc<Table<TopicState>>,
    /// The vhosts that have topics.
    vhosts: BTreeMap<Name, VhostTopics>,
    totals: TopicTotals,
}

impl Topics {
    pub(super) fn table(&self) -> &Arc<Table<TopicState>> {
        &self.table
    }

    /// Marks `id` as allocated and returns the first offset of its generation.
    pub(super) fn allocate(&mut self, id: TopicId) -> u64 {
        Arc::make_mut(&mut self.table).allocate(index(id.0))
    }

    pub(super) fn restore_allocated(&mut self, allocated: u64) {
        Arc::make_mut(&mut self.table).restore_allocated(allocated);
    }

    pub(super) fn insert(&mut self, mut topic: TopicState) {
        // After a repair, the id may still belong to a topic whose deletion was discarded.
        self.remove(topic.id);
        // Replay decodes a separate copy of the vhost's name for each topic.
        let entry = self.vhosts.entry(topic.vhost);
        topic.vhost = entry.key().clone();
        let vhost = entry.or_default();
        let share = TopicTotals::of(&topic);
        vhost.by_name.insert((topic.spec.name.clone(), topic.id));
        if !topic.is_implicit() {
            vhost.declared.insert(topic.id);
        }
        vhost.totals.replace(TopicTotals::default(), share);
        self.totals.replace(TopicTotals::default(), share);
        Arc::make_mut(&mut self.table).put(index(topic.id.0), topic);
    }

    pub(super) fn remove(&mut self, id: TopicId) -> Option<Arc<TopicState>> {
        let topic = Arc::make_mut(&mut self.table).take(index(id.0))?;
        let share = TopicTotals { appended: 0, ..TopicTotals::of(&topic) };
        self.totals.replace(share, TopicTotals::default());
        if let Some(vhost) = self.vhosts.get_mut(&topic.vhost) {
            vhost.by_name.remove(&(topic.spec.name.clone(), topic.id));
            vhost.declared.remove(&topic.id);
            vhost.totals.replace(share, TopicTotals::default());
            if vhost.totals.topics == 0 {
                self.vhosts.remove(&topic.vhost);
            }
        }
        Some(topic)
    }

    /// Changes a topic, if it exists. Its vhost and name must stay the same.
    pub(super) fn update(&mut self, id: TopicId, change: impl FnOnce(&mut TopicState)) {
        let Some(topic) = Arc::make_mut(&mut self.table).get_mut(index(id.0)) else { return };
        let old = TopicTotals::of(topic);
        let was_implicit = topic.is_implicit();
        change(topic);
        let new = TopicTotals::of(topic);
        self.totals.replace(old, new);
        if let Some(vhost) = self.vhosts.get_mut(&topic.vhost) {
            vhost.totals.replace(old, new);
            if was_implicit && !topic.is_implicit() {
                vhost.declared.insert(topic.id);
            }
        }
    }

    /// Returns an event's entry, so that the caller can change where its body is stored.
    pub(super) fn entry_mut(&mut self, id: TopicId, offset: Offset) -> Option<&mut TopicEntry> {
        Arc::make_mut(&mut self.table).get_mut(index(id.0))?.entries.get_mut(offset.0)
    }
}

impl State {
    /// Iterates over the topics of a vhost in name order, starting at `from`.
    pub(crate) fn topics_by_name<'a>(
        &'a self,
        vhost: &str,
        from: Bound<&str>,
    ) -> impl Iterator<Item = &'a TopicState> + use<'a> {
        let ids = self.topics.vhosts.get(vhost).map(|topics| topics.by_name.range(from));
        ids.into_iter().flatten().filter_map(|id| self.topic(id))
    }

    /// Iterates in name order over the topics whose names start with `prefix` and follow `after`.
    pub(crate) fn topics_in<'a>(
        &'a self,
        vhost: &str,
        prefix: &'a str,
        after: Option<&Name>,
    ) -> impl Iterator<Item = &'a TopicState> + use<'a> {
        let after = after.map(Name::as_str).filter(|after| *after >= prefix);
        let topics = self.topics_by_name(vhost, after.map_or(Bound::Included(prefix), Bound::Excluded));
        topics.take_while(move |topic| topic.spec.name.starts_with(prefix))
    }

    /// Returns the topic that has `rank` topics of its vhost before it in name order.
    pub(crate) fn topic_at(&self, vhost: &str, rank: usize) -> Option<&TopicState> {
        self.topic(self.topics.vhosts.get(vhost)?.by_name.at(rank)?)
    }

    /// Iterates over the topics of a vhost that are not implicit, in id order.
    pub(crate) fn declared_topics<'a>(
        &'a self,
        vhost: &str,
    ) -> impl Iterator<Item = &'a TopicState> + use<'a> {
        let ids = self.topics.vhosts.get(vhost).map(|topics| &topics.declared);
        ids.into_iter().flatten().filter_map(|id| self.topic(*id))
    }

    /// Returns the topic with the lowest id at or after `first`.
    pub(crate) fn topic_at_or_after(&self, first: TopicId) -> Option<&TopicState> {
        self.topics.table.at_or_after(index(first.0)).map(|(_, topic)| topic)
    }

    /// Iterates over the vhosts that have topics, in name order.
    pub(crate) fn topic_vhosts(&self) -> impl Iterator<Item = &Name> {
        self.topics.vhosts.keys()
    }

    pub(crate) fn topic_totals(&self, vhost: &str) -> TopicTotals {
        self.topics.vhosts.get(vhost).map(|topics| topics.totals).unwrap_or_default()
    }

    /// Returns the totals over all vhosts.
    pub(crate) fn all_topic_totals(&self) -> TopicTotals {
        self.topics.totals
    }
}
