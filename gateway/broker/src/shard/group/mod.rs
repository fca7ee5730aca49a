//! In-memory state of consumer groups.
//!
//! A group has a queue id and the in-memory state of a queue, so it shares the code for consumers, credit,
//! leases, tokens and pulls. Its messages are the offsets of its topic.

mod cursor;
mod delivery;
mod keys;
mod members;
mod refusals;
mod retry;
mod sticky;
mod view;

pub(crate) use delivery::{Assignment, Group};
pub(crate) use retry::RetryDelay;
pub(crate) use view::GroupView;

use std::collections::{BTreeMap, VecDeque};

use framegate_storage::Lsn;
use smallvec::SmallVec;

use crate::access::has_dead_letter_store;
use crate::limits::WEBHOOK_GROUP_BYTES;
use crate::shard::ids::ConsumerKey;
use crate::state::{GroupState, State, TopicState};
use crate::types::dead_letter_store::DeadLetterStore;
use crate::types::group::GroupSpec;
use crate::types::ids::{Offset, QueueId, TopicId};
use crate::types::name::Name;
use crate::types::retry_settings::RetrySettings;

/// The limit that a group counts against.
pub(crate) enum Limit {
    /// `GROUPS_MAX`.
    Count,
    /// The budget of definitions. Webhooks have this one, because their protocol limits their number.
    Memory,
}

impl Limit {
    /// Returns `None` for the groups of a dead-letter store, which are part of the group that they serve.
    pub(crate) fn of(group: &GroupSpec) -> Option<Self> {
        let limit = if has_dead_letter_store(&group.name) { Self::Memory } else { Self::Count };
        (!DeadLetterStore::contains(&group.topic)).then_some(limit)
    }
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => _ = counts.remove(key),
    }
}

/// All consumer groups of a shard.
#[derive(Default)]
pub(crate) struct Groups {
    /// Boxed, because the nodes of a tree are only half full.
    by_id: BTreeMap<QueueId, Box<Group>>,
    by_topic: BTreeMap<TopicId, SmallVec<[QueueId; 4]>>,
    by_name: BTreeMap<(TopicId, Name), QueueId>,
    /// The number of each vhost's groups that count against `GROUPS_MAX`.
    counted: BTreeMap<Name, usize>,
    /// The number of webhooks' groups, which count against the budget of definitions instead.
    webhooks: u64,
    /// The number of groups that use each dead-letter topic, by vhost and topic name.
    dead_letter_topics: BTreeMap<(Name, Name), usize>,
    /// Topics whose groups are dispatched once the log is durable up to the LSN.
    awaiting_durable: VecDeque<(Lsn, TopicId)>,
    /// The filter of each filtered or ordered group that has had a member. An empty text accepts every event.
    filters: BTreeMap<QueueId, String>,
    filter_bytes: u64,
    /// The settings of the groups that have any.
    retry_settings: BTreeMap<QueueId, RetrySettings>,
}

impl Groups {
    /// Adds a newly declared or recovered group.
    pub(crate) fn insert(&mut self, stored: &GroupState) -> &mut Group {
        self.by_topic.entry(stored.topic).or_default().push(stored.id);
        self.by_name.insert((stored.topic, stored.spec.name.clone()), stored.id);
        match Limit::of(&stored.spec) {
            Some(Limit::Count) => *self.counted.entry(stored.vhost.clone()).or_default() += 1,
            Some(Limit::Memory) => self.webhooks += 1,
            None => {}
        }
        if let Some(topic) = stored.spec.dead_letter_topic.clone() {
            *self.dead_letter_topics.entry((stored.vhost.clone(), topic)).or_default() += 1;
        }
        self.by_id.entry(stored.id).or_insert_with(|| Box::new(Group::new(stored)))
    }

    pub(crate) fn remove(&mut self, stored: &GroupState) {
        self.by_id.remove(&stored.id);
        self.by_name.remove(&(stored.topic, stored.spec.name.clone()));
        match Limit::of(&stored.spec) {
            Some(Limit::Count) => decrement(&mut self.counted, &stored.vhost),
            Some(Limit::Memory) => self.webhooks -= 1,
            None => {}
        }
        self.retry_settings.remove(&stored.id);
        self.filter_bytes -= self.filters.remove(&stored.id).map_or(0, |filter| filter.len() as u64);
        if let Some(ids) = self.by_topic.get_mut(&stored.topic) {
            ids.retain(|id| *id != stored.id);
            if ids.is_empty() {
                self.by_topic.remove(&stored.topic);
            }
        }
        if let Some(topic) = stored.spec.dead_letter_topic.clone() {
            decrement(&mut self.dead_letter_topics, &(stored.vhost.clone(), topic));
        }
    }

    pub(crate) fn get(&self, id: QueueId) -> Option<&Group> {
        self.by_id.get(&id).map(|group| &**group)
    }

    pub(crate) fn get_mut(&mut self, id: QueueId) -> Option<&mut Group> {
        self.by_id.get_mut(&id).map(|group| &mut **group)
    }

    pub(crate) fn find(&self, topic: TopicId, name: &Name) -> Option<QueueId> {
        self.by_name.get(&(topic, name.clone())).copied()
    }

    /// Returns the number of a vhost's groups that count against `GROUPS_MAX`.
    pub(crate) fn count(&self, vhost: &Name) -> usize {
        self.counted.get(vhost).copied().unwrap_or(0)
    }

    pub(crate) fn webhook_bytes(&self) -> u64 {
        self.webhooks * WEBHOOK_GROUP_BYTES
    }

    /// Returns the filter of a filtered or ordered group, or `None` until its first member has set it.
    pub(crate) fn filter(&self, id: QueueId) -> Option<&str> {
        self.filters.get(&id).map(String::as_str)
    }

    pub(crate) fn set_filter(&mut self, id: QueueId, filter: String) {
        self.filter_bytes += filter.len() as u64;
        self.filter_bytes -= self.filters.insert(id, filter).map_or(0, |previous| previous.len() as u64);
    }

    pub(crate) fn retry_settings(&self, id: QueueId) -> &RetrySettings {
        const NONE: &RetrySettings =
            &RetrySettings { attempts_max: None, schedule_ms: None, is_changed: false };
        self.retry_settings.get(&id).unwrap_or(NONE)
    }

    pub(crate) fn set_retry_settings(&mut self, id: QueueId, settings: RetrySettings) {
        self.retry_settings.insert(id, settings);
    }

    pub(crate) fn retry_settings_bytes(&self) -> u64 {
        self.retry_settings.len() as u64 * RetrySettings::BYTES_MAX
    }

    /// Returns the size of all groups' filters.
    pub(crate) fn filter_bytes(&self) -> u64 {
        self.filter_bytes
    }

    /// Returns the memory of the keys of all ordered groups.
    pub(crate) fn key_bytes(&self) -> u64 {
        self.by_id.values().map(|group| group.key_bytes()).sum()
    }

    /// Returns the lowest offset of a topic that one of its groups has not settled, or `u64::MAX` without groups.
    pub(crate) fn owed_from(&self, topic: TopicId, state: &State) -> u64 {
        let groups = self.of_topic(topic).iter().filter_map(|id| state.group(*id));
        groups.map(GroupState::floor).min().unwrap_or(u64::MAX)
    }

    /// Whether a topic has any groups.
    pub(crate) fn has_topic(&self, topic: TopicId) -> bool {
        self.by_topic.contains_key(&topic)
    }

    pub(crate) fn of_topic(&self, topic: TopicId) -> &[QueueId] {
        self.by_topic.get(&topic).map_or(&[], SmallVec::as_slice)
    }

    /// Whether an event is a dead letter in a dead-letter topic. Dead-lettering it again could loop.
    pub(crate) fn is_dead_letter(&self, topic: &TopicState, offset: u64) -> bool {
        self.dead_letter_topics.contains_key(&(topic.vhost.clone(), topic.spec.name.clone()))
            && !topic.envelope(Offset(offset)).deaths.is_empty()
    }

    /// Records that a member has credit again. Does nothing if `id` is an ordinary queue.
    pub(crate) fn mark_unblocked(&mut self, id: QueueId, member: ConsumerKey) {
        if let Some(group) = self.get_mut(id) {
            group.mark_unblocked(member);
        }
    }

    /// Records an event appended at `lsn`, in the block that starts at `block_start`.
    pub(crate) fn await_durable(&mut self, topic: TopicId, lsn: Lsn, block_start: Lsn) {
        match self.awaiting_durable.back_mut() {
            // A block becomes durable as a whole, so one entry is enough.
            Some((gate, last)) if *last == topic && *gate >= block_start => *gate = lsn,
            _ => self.awaiting_durable.push_back((lsn, topic)),
        }
    }

    /// Returns the groups of the next topic whose new events have become durable.
    pub(crate) fn pop_durable(&mut self, durable: Lsn) -> Option<&[QueueId]> {
        let (_, topic) = self.awaiting_durable.pop_front_if(|(gate, _)| *gate <= durable)?;
        Some(self.of_topic(topic))
    }
}
