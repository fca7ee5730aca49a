//! Read-only queries on the durable state of a group and its topic.

use crate::clock::Now;
use crate::shard::log::ShardLog;
use crate::state::{GroupState, State, TopicState};
use crate::types::ids::{Offset, QueueId};

/// The durable state of a group together with that of its topic.
#[derive(Clone, Copy)]
pub(crate) struct GroupView<'a> {
    pub(crate) group: &'a GroupState,
    pub(crate) topic: &'a TopicState,
}

impl<'a> GroupView<'a> {
    pub(crate) fn new(state: &'a State, id: QueueId) -> Option<Self> {
        let group = state.group(id)?;
        Some(Self { group, topic: state.topic(group.topic)? })
    }

    /// Whether the topic has an event at `offset`, and a crash cannot undo it.
    pub(super) fn is_durable(self, offset: u64, log: &ShardLog) -> bool {
        self.topic.entries.get(offset).is_some_and(|entry| entry.lsn <= log.durable_lsn().0)
    }

    /// Whether an event has outlived its own TTL or the group's.
    pub(crate) fn is_expired(self, offset: u64, now: Now) -> bool {
        let expires_ms = self.topic.expires_at_ms(Offset(offset));
        let time_ms = self.topic.entries.get(offset).map_or(0, |entry| entry.time_ms);
        self.group.spec.ttl_ms.is_some_and(|ttl_ms| time_ms.saturating_add(ttl_ms) <= now.wall_ms)
            || (expires_ms != 0 && expires_ms <= now.wall_ms)
    }
}
