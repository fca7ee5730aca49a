//! The state that results from applying log records.
//!
//! Applying a record is infallible and deterministic, so the same log yields the same state on any machine.
//! Consumers, leases and timers belong to the shard.

mod annotations;
mod apply;
mod bindings;
mod dedup;
mod envelopes;
mod export;
mod feed_history;
mod group;
mod hash;
mod jobs;
mod kv;
mod name_index;
mod packed;
mod pages;
mod queue;
mod recovered;
mod runs;
mod schedules;
mod table;
mod time_shift;
mod timed;
mod topic;
mod topics;
mod vhosts;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use crate::record::{Dependency, JobEntry, JobKey, JobLinks, OPEN_BLOCK};
pub(crate) use apply::RecordLocation;
pub(crate) use bindings::Bindings;
pub(crate) use dedup::Dedups;
pub(crate) use export::{Export, Frozen, PAGE_VERSION};
pub(crate) use group::GroupState;
pub(crate) use jobs::{JobListKey, Jobs};
pub(crate) use kv::{KvIndex, StoredValue, ValueId};
pub(crate) use queue::{DeliveryAttrs, NO_BLOCK, QueueState, Times};
pub(crate) use runs::RangeSet;
pub(crate) use schedules::{ScheduleKey, Schedules};
use table::Table;
#[cfg(test)]
pub(crate) use table::limit_ids;
pub(crate) use timed::TimeIndex;
pub(crate) use topic::{TopicEntry, TopicState};
pub(crate) use topics::TopicTotals;

use crate::record::DecodeContext;
use crate::types::definition::ExchangeSpec;
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;
use crate::types::policy::TopicLimits;
use crate::types::targets::Targets;

/// Bit of a queue id that marks volatile queues.
pub(crate) const VOLATILE_BIT: u32 = 1 << 23;

/// Returns whether `targets` include a topic or a durable queue.
pub(crate) fn has_durable_target(targets: &Targets) -> bool {
    !targets.topics.is_empty() || targets.queues.iter().any(|queue| queue.0 & VOLATILE_BIT == 0)
}

/// Bit of a queue id that marks consumer groups of topics.
pub(crate) const GROUP_BIT: u32 = 1 << 22;

/// Returns whether the id belongs to a consumer group.
pub(crate) fn is_group(id: QueueId) -> bool {
    id.0 & GROUP_BIT != 0
}

/// Definitions, messages and jobs. A shard has one durable instance and one for volatile queues.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// The queues. Like the other tables, this one is copy-on-write, so that snapshots can share it.
    queues: Table<QueueState>,
    topics: topics::Topics,
    groups: Table<GroupState>,
    /// The topic and table index of each group.
    groups_by_topic: BTreeSet<(TopicId, u32)>,
    /// The durable exchanges, by vhost and name.
    pub(crate) exchanges: BTreeMap<(Name, Name), ExchangeSpec>,
    pub(crate) bindings: Bindings,
    pub(crate) dedups: Dedups,
    /// The history that cursors are validated against.
    pub(crate) feeds: feed_history::FeedHistory,
    pub(crate) jobs: Jobs,
    pub(crate) schedules: Schedules,
    /// The plugins' key-value store.
    pub(crate) kv: kv::KvIndex,
    /// How far broker time trails the system clock after the system clock has stepped forward.
    pub(crate) clock_lag_ms: u64,
    /// The positions of the blocks that may still hold the bodies of removed events.
    pub(crate) to_erase: RangeSet,
    /// Whether a repair discarded records, so that replay may encounter undefined queues and topics.
    has_lost_records: bool,
}

impl State {
    pub(crate) fn queue(&self, id: QueueId) -> Option<&QueueState> {
        self.queues.get(index(id.0))
    }

    pub(crate) fn queue_mut(&mut self, id: QueueId) -> Option<&mut QueueState> {
        self.queues.get_mut(index(id.0))
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &QueueState> {
        self.queues.iter()
    }

    /// Returns the next free queue id, if any.
    pub(crate) fn next_queue(&self) -> Option<QueueId> {
        self.queues.next().map(QueueId)
    }

    pub(crate) fn topic(&self, id: TopicId) -> Option<&TopicState> {
        self.topics.table().get(index(id.0))
    }

    pub(crate) fn set_topic_policy(&mut self, id: TopicId, limits: TopicLimits) {
        self.topics.update(id, |topic| topic.policy = limits);
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicState> {
        self.topics.table().iter()
    }

    /// Returns the memory used by the indexes, in bytes. Bodies are not included.
    pub(crate) fn index_bytes(&self) -> u64 {
        let queues = self.queues().map(QueueState::index_bytes);
        queues.chain(self.groups().map(GroupState::index_bytes)).sum::<u64>()
            + self.all_topic_totals().memory_bytes
            + self.jobs.stored_bytes()
            + self.kv.memory_bytes()
    }

    /// Returns the next free topic id, if any.
    pub(crate) fn next_topic(&self) -> Option<TopicId> {
        self.topics.table().next().map(TopicId)
    }

    pub(crate) fn group(&self, id: QueueId) -> Option<&GroupState> {
        self.groups.get(index(id.0 & !GROUP_BIT)).filter(|_| is_group(id))
    }

    fn group_mut(&mut self, id: QueueId) -> Option<&mut GroupState> {
        self.groups.get_mut(index(id.0 & !GROUP_BIT)).filter(|_| is_group(id))
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &GroupState> {
        self.groups.iter()
    }

    /// Returns the next free group id, if any.
    pub(crate) fn next_group(&self) -> Option<QueueId> {
        self.groups.next().map(|number| QueueId(number | GROUP_BIT))
    }

    /// Returns the byte range of a body that is in the open block.
    pub(crate) fn open_body(&self, at: BodyOwner) -> Option<std::ops::Range<usize>> {
        let (block, offset, len) = match at {
            BodyOwner::Queue(id, seq) => {
                self.queue(id)?.slots.get(seq.0).map(|s| (s.block, s.offset, s.len))?
            }
            BodyOwner::Topic(id, at) => {
                self.topic(id)?.entries.get(at.0).map(|e| (e.block, e.offset, e.len))?
            }
            BodyOwner::Value(id) => self.kv.get(id).map(|v| (v.body.block.0, v.body.offset, v.body.len))?,
        };
        (block == OPEN_BLOCK).then(|| offset as usize..offset as usize + len as usize)
    }

    /// Sets the stored position of a body once the open block has been appended.
    pub(crate) fn set_block(
        &mut self,
        at: BodyOwner,
        locate: impl FnOnce(u32) -> (framegate_storage::Pos, u32),
    ) {
        let body = match at {
            BodyOwner::Queue(id, seq) => {
                self.queue_mut(id).and_then(|q| q.slots.get_mut(seq.0)).map(|s| (&mut s.block, &mut s.offset))
            }
            BodyOwner::Topic(id, at) => self.topics.entry_mut(id, at).map(|e| (&mut e.block, &mut e.offset)),
            BodyOwner::Value(id) => self.kv.body_mut(id).map(|body| (&mut body.block.0, &mut body.offset)),
        };
        // A later record of the same block may have replaced the body with one stored elsewhere.
        if let Some((block, offset)) = body.filter(|(block, _)| **block == OPEN_BLOCK) {
            let (pos, stored_offset) = locate(*offset);
            *block = pos.0;
            *offset = stored_offset;
        }
    }
}

/// The owner of a stored body.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BodyOwner {
    /// A message.
    Queue(QueueId, crate::types::ids::Seq),
    /// An event.
    Topic(TopicId, crate::types::ids::Offset),
    /// A value of the key-value store.
    Value(ValueId),
}

impl DecodeContext for State {
    fn queue(&self, id: QueueId) -> Option<(u64, Name)> {
        let defined = State::queue(self, id).map(|q| (q.next_logged, q.spec.name.clone()));
        defined.or_else(|| self.has_lost_records.then(|| (0, recovered::queue_name(id))))
    }

    fn topic(&self, id: TopicId) -> Option<(u64, Name)> {
        let defined = State::topic(self, id).map(|t| (t.entries.next(), t.spec.name.clone()));
        defined.or_else(|| self.has_lost_records.then(|| (0, recovered::topic_name(id))))
    }
}

/// Returns an id's table index by masking out the shard and the volatile bit.
pub(crate) fn index(id: u32) -> u32 {
    id & (VOLATILE_BIT - 1)
}
