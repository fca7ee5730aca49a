//! Removes the duplicates among the targets of a message.

use super::seen::VisitedSet;
pub(crate) use crate::types::targets::{ExternalTarget, Targets};

impl Targets {
    /// Returns whether two messages have a target in common.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        fn intersect<T: PartialEq>(first: &[T], second: &[T]) -> bool {
            first.iter().any(|item| second.contains(item))
        }
        intersect(&self.queues, &other.queues)
            || intersect(&self.sessions, &other.sessions)
            || intersect(&self.topics, &other.topics)
            || intersect(&self.watches, &other.watches)
    }

    /// Removes duplicates, keeping the first occurrence.
    pub(crate) fn dedup(&mut self) {
        for queues in [&mut self.queues, &mut self.sessions] {
            if queues.len() > 1 {
                let mut seen = VisitedSet::default();
                queues.retain(|id| seen.insert(id.0 as usize));
            }
        }
        if self.topics.len() > 1 {
            let mut seen = VisitedSet::default();
            self.topics.retain(|id| seen.insert(id.0 as usize));
        }
        if self.watches.len() > 1 {
            let mut seen = VisitedSet::default();
            self.watches.retain(|id| seen.insert(id.0 as usize));
        }
    }
}
