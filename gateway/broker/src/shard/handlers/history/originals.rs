//! Recognises the copies of removed events.
//!
//! A copy shares the stored body of its event. Some have a body of their own, or none: a transient message, a retained
//! will, and what an earlier release has stored. Such a copy is known by its time and its length, but only if those
//! fit no other event, because a burst has many of the same length in one millisecond.

use std::collections::HashSet;

use framegate_storage::{BodyRef, Lsn};

use crate::limits::Limits;
use crate::record::SeqSet;
use crate::state::{TopicEntry, TopicState};
use crate::types::ids::Seq;

/// The removed events of one topic.
#[derive(Default)]
pub(super) struct Originals {
    /// Whether the whole history goes. That includes the events that only their copies have outlived.
    is_all: bool,
    bodies: HashSet<BodyRef>,
    times_and_lengths: HashSet<(u64, u32)>,
}

impl Originals {
    pub(super) fn all() -> Self {
        Self { is_all: true, ..Self::default() }
    }

    pub(super) fn at(topic: &TopicState, offsets: &SeqSet, limits: &Limits) -> Self {
        let events = || offsets.iter().filter_map(|offset| topic.entries.get(offset.0));
        let unambiguous = events().filter(|event| !may_have_twin(topic, event, offsets, limits));
        Self {
            is_all: false,
            bodies: events().map(TopicEntry::body).collect(),
            times_and_lengths: unambiguous.map(|event| (event.time_ms, event.len)).collect(),
        }
    }

    /// Adds the body of a known copy, which further copies may share.
    pub(super) fn add_body(&mut self, body: BodyRef) {
        self.bodies.insert(body);
    }

    /// Returns whether a message with the topic's key is a copy. `time_ms` is when it was published, if that is known.
    pub(super) fn match_copy(&self, body: BodyRef, time_ms: Option<u64>) -> bool {
        self.is_all
            || self.bodies.contains(&body)
            || time_ms.is_some_and(|time_ms| self.times_and_lengths.contains(&(time_ms, body.len)))
    }
}

/// Returns whether an event that is not `removed` has the time and the length of `event`, or may have had them until a
/// size limit removed it.
fn may_have_twin(topic: &TopicState, event: &TopicEntry, removed: &SeqSet, limits: &Limits) -> bool {
    let first = topic.since(event.time_ms);
    let is_full = topic.retention(limits).is_too_large(topic.bytes + u64::from(event.len), topic.count + 1);
    let mut simultaneous =
        topic.entries.iter_from(first).take_while(|(_, other)| other.time_ms == event.time_ms);
    (is_full && topic.trimmed_to > Lsn(0) && first == topic.entries.first())
        || simultaneous.any(|(offset, other)| other.len == event.len && !removed.contains(Seq(offset)))
}
