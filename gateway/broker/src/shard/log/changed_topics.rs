//! The topics whose retention must be planned again, because their limits or their oldest event changed.

use std::collections::{BTreeSet, VecDeque};

use crate::limits::Limits;
use crate::state::TopicState;
use crate::types::ids::TopicId;

/// A queue that holds each topic at most once.
#[derive(Debug, Default)]
pub(crate) struct ChangedTopics {
    order: VecDeque<TopicId>,
    members: BTreeSet<TopicId>,
}

impl ChangedTopics {
    /// Notes that a record changed a topic. Most appends leave the time of its next removal as it is.
    pub(super) fn note(&mut self, topic: Option<&TopicState>, is_append: bool, limits: &Limits) {
        if let Some(topic) =
            topic.filter(|topic| !is_append || topic.count == 1 || topic.is_too_large(limits))
        {
            self.push(topic.id);
        }
    }

    pub(crate) fn push(&mut self, id: TopicId) {
        if self.members.insert(id) {
            self.order.push_back(id);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<TopicId> {
        self.order.pop_front().inspect(|id| _ = self.members.remove(id))
    }
}
