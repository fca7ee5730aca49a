//! The erasure of all topics that match a pattern, and how far it has come.

use std::collections::HashMap;
use std::sync::Arc;

use framegate_storage::Lsn;

use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;

/// What an erasure has deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Erased {
    /// The number of topics.
    pub topics: u64,
    /// The number of their events, without the copies.
    pub events: u64,
    /// A matching topic that stays, because an engine stores it.
    #[serde(skip)]
    pub engine_topic: Option<Name>,
}

/// An erasure in progress. The shard advances it by one slice for each call.
#[derive(Debug)]
pub(crate) struct TopicErasure {
    pub(crate) pattern: Name,
    pub(crate) phase: Phase,
    pub(crate) erased: Erased,
    /// The next topic id and the last record at the start. Later topics stay, so that the erasure ends.
    pub(crate) start: Option<(TopicId, Lsn)>,
    /// The offset up to which each private topic has been searched.
    pub(crate) searched: HashMap<TopicId, u64>,
}

impl TopicErasure {
    pub(crate) fn new(pattern: Name) -> Self {
        Self {
            pattern,
            phase: Phase::Copies { round: 0, has_found: false, topics: Scan::default() },
            erased: Erased::default(),
            start: None,
            searched: HashMap::new(),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Phase {
    /// Searches the backlogs and dead letters of groups.
    Copies {
        round: u8,
        has_found: bool,
        topics: Scan,
    },
    Topics(Scan),
    /// Holds the last key that was examined.
    Retained(Option<Arc<str>>),
    /// Holds what is left of each queue of a session or route: its id, and a range of sequence numbers.
    Queues(Vec<(QueueId, u64, u64)>),
    Done,
}

/// A position in the topics, by name.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// The last topic that is finished.
    pub(crate) after: Option<Name>,
    /// The topic in progress, and the offset that followed its last event when it was reached.
    pub(crate) current: Option<(TopicId, u64)>,
}

impl Scan {
    /// Returns the offset at which the work on a topic ends, however fast it grows.
    pub(crate) fn end_of(&mut self, topic: TopicId, next: u64) -> u64 {
        self.current = self.current.filter(|(id, _)| *id == topic);
        self.current.get_or_insert((topic, next)).1
    }
}
