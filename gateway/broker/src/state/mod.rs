//! State: what the log says. A fold of records that never refuses and reads nothing but itself and the record, so that
//! the same log gives the same state on any machine. Consumers, leases and clocks are elsewhere.

mod apply;
mod aside;
mod bindings;
mod dedup;
mod export;
mod feed_history;
mod found;
mod group;
mod hash;
mod jobs;
mod kv;
mod packed;
mod pages;
mod queue;
mod runs;
mod schedules;
mod table;
mod timed;
mod topic;

use std::collections::BTreeMap;

pub(crate) use apply::At;
pub(crate) use bindings::Bindings;
pub(crate) use dedup::Dedups;
pub(crate) use export::{Export, Frozen, PAGE_VERSION};
pub(crate) use group::GroupState;
pub(crate) use jobs::{JobEntry, JobKey, JobOrder, Jobs, Need, Ties};
pub(crate) use kv::{StoredValue, ValueId};
pub(crate) use queue::{NO_BLOCK, OPEN_BLOCK, QueueState, Times, Weight};
pub(crate) use schedules::{ScheduleKey, Schedules};
use table::Table;
#[cfg(test)]
pub(crate) use table::have_ids;
pub(crate) use timed::Timed;
pub(crate) use topic::{TopicEntry, TopicState};

use crate::record::Expected;
use crate::types::definition::ExchangeSpec;
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;

/// Bit of a queue id that marks volatile queues.
pub(crate) const VOLATILE_BIT: u32 = 1 << 23;

/// Bit of a queue id that marks consumer groups of topics.
pub(crate) const GROUP_BIT: u32 = 1 << 22;

/// The id is a group's.
pub(crate) fn is_group(id: QueueId) -> bool {
    id.0 & GROUP_BIT != 0
}

/// Durable definitions, messages and topics; or, in a second one, those of volatile queues.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// Shared with a snapshot that is being written; so are their pages.
    queues: Table<QueueState>,
    topics: Table<TopicState>,
    groups: Table<GroupState>,
    /// By vhost and name.
    pub(crate) exchanges: BTreeMap<(Name, Name), ExchangeSpec>,
    /// In the order in which they were made.
    pub(crate) bindings: Bindings,
    /// Publishes that are remembered.
    pub(crate) dedups: Dedups,
    /// What cursors are checked against.
    pub(crate) feeds: feed_history::FeedHistory,
    /// Jobs.
    pub(crate) jobs: Jobs,
    /// What makes jobs by the clock.
    pub(crate) schedules: Schedules,
    /// The plugins' key-value store.
    pub(crate) kv: kv::KvIndex,
    /// A part of the log was lost in a repair: what follows may speak of queues and topics that nobody knows. Only a
    /// reader of the log asks.
    holes: bool,
}

impl State {
    /// A queue.
    pub(crate) fn queue(&self, id: QueueId) -> Option<&QueueState> {
        self.queues.get(index(id.0))
    }

    /// A queue, to change.
    pub(crate) fn queue_mut(&mut self, id: QueueId) -> Option<&mut QueueState> {
        self.queues.get_mut(index(id.0))
    }

    /// Every queue.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &QueueState> {
        self.queues.iter()
    }

    /// Id that the next queue gets; `None`: all are used.
    pub(crate) fn next_queue(&self) -> Option<QueueId> {
        self.queues.next().map(QueueId)
    }

    /// A topic.
    pub(crate) fn topic(&self, id: TopicId) -> Option<&TopicState> {
        self.topics.get(index(id.0))
    }

    /// A topic, to change.
    fn topic_mut(&mut self, id: TopicId) -> Option<&mut TopicState> {
        self.topics.get_mut(index(id.0))
    }

    /// Every topic.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicState> {
        self.topics.iter()
    }

    /// Memory that messages and events take without their bodies, in bytes.
    pub(crate) fn index_bytes(&self) -> u64 {
        let queues = self.queues().map(|q| q.slots.stored_bytes() + q.aside.stored_bytes());
        let topics = self.topics().map(|t| t.entries.stored_bytes() + t.aside.stored_bytes());
        queues.chain(topics).sum::<u64>() + self.jobs.stored_bytes() + self.kv.memory_bytes()
    }

    /// Id that the next topic gets; `None`: all are used.
    pub(crate) fn next_topic(&self) -> Option<TopicId> {
        self.topics.next().map(TopicId)
    }

    /// A consumer group.
    pub(crate) fn group(&self, id: QueueId) -> Option<&GroupState> {
        self.groups.get(index(id.0 & !GROUP_BIT)).filter(|_| is_group(id))
    }

    fn group_mut(&mut self, id: QueueId) -> Option<&mut GroupState> {
        self.groups.get_mut(index(id.0 & !GROUP_BIT)).filter(|_| is_group(id))
    }

    /// Every consumer group.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &GroupState> {
        self.groups.iter()
    }

    /// Id that the next group gets; `None`: all are used.
    pub(crate) fn next_group(&self) -> Option<QueueId> {
        self.groups.next().map(|number| QueueId(number | GROUP_BIT))
    }

    /// Returns the byte range of a body that is in the open block.
    pub(crate) fn open_body(&self, at: Placed) -> Option<std::ops::Range<usize>> {
        let (block, offset, len) = match at {
            Placed::Queue(id, seq) => self.queue(id)?.slots.get(seq.0).map(|s| (s.block, s.offset, s.len))?,
            Placed::Topic(id, at) => self.topic(id)?.entries.get(at.0).map(|e| (e.block, e.offset, e.len))?,
            Placed::Value(id) => self.kv.get(id).map(|v| (v.body.block.0, v.body.offset, v.body.len))?,
        };
        (block == OPEN_BLOCK).then(|| offset as usize..offset as usize + len as usize)
    }

    /// Sets the stored position of a body once the open block has been appended.
    pub(crate) fn set_block(
        &mut self,
        at: Placed,
        locate: impl FnOnce(u32) -> (framegate_storage::Pos, u32),
    ) {
        let body = match at {
            Placed::Queue(id, seq) => {
                self.queue_mut(id).and_then(|q| q.slots.get_mut(seq.0)).map(|s| (&mut s.block, &mut s.offset))
            }
            Placed::Topic(id, at) => self
                .topic_mut(id)
                .and_then(|t| t.entries.get_mut(at.0))
                .map(|e| (&mut e.block, &mut e.offset)),
            Placed::Value(id) => self.kv.body_mut(id).map(|body| (&mut body.block.0, &mut body.offset)),
        };
        // A later record of the same block may have replaced the body with one stored elsewhere.
        if let Some((block, offset)) = body.filter(|(block, _)| **block == OPEN_BLOCK) {
            let (pos, stored_offset) = locate(*offset);
            (*block, *offset) = (pos.0, stored_offset);
        }
    }
}

/// Something whose body stands in the open block.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Placed {
    /// A message.
    Queue(QueueId, crate::types::ids::Seq),
    /// An event.
    Topic(TopicId, crate::types::ids::Offset),
    /// A value of the key-value store.
    Value(ValueId),
}

impl Expected for State {
    fn queue(&self, id: QueueId) -> Option<(u64, Name)> {
        let known = State::queue(self, id).map(|q| (q.next_logged, q.spec.name.clone()));
        known.or_else(|| self.holes.then(|| (0, found::queue_name(id))))
    }

    fn topic(&self, id: TopicId) -> Option<(u64, Name)> {
        let known = State::topic(self, id).map(|t| (t.entries.next(), t.spec.name.clone()));
        known.or_else(|| self.holes.then(|| (0, found::topic_name(id))))
    }
}

/// Place of an id in its table: without shard and volatile bit.
pub(crate) fn index(id: u32) -> u32 {
    id & (VOLATILE_BIT - 1)
}
