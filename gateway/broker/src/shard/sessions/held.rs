//! The live messages that wait for the retained ones of a new subscription.

use crate::shard::ids::IdMap;
use crate::types::ids::{QueueId, Seq};

/// The positions of the held messages, for each session that currently holds its live messages.
#[derive(Default)]
pub(crate) struct HeldMessages(IdMap<QueueId, Vec<Seq>>);

impl HeldMessages {
    pub(crate) fn start(&mut self, queue: QueueId) {
        self.0.entry(queue).or_default();
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, queue: QueueId) -> Option<&mut Vec<Seq>> {
        if self.0.is_empty() { None } else { self.0.get_mut(&queue) }
    }

    /// Stops holding a session's messages, and returns those to release.
    pub(crate) fn finish(&mut self, queue: QueueId) -> Vec<Seq> {
        self.0.remove(&queue).unwrap_or_default()
    }
}
