//! What becomes of a subscriber that does not keep up with what is published.

use std::collections::HashSet;

use crate::types::message::SharedEvent;

/// See the module. Whatever it is, nobody else waits for the subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Slow {
    /// It gets everything, however late: what is not in memory any more is read from the log.
    #[default]
    Waits,
    /// It is at most so many events behind (at least 1, and never more than are in memory). Older ones are left out, with a loss notice.
    DropsOldest(u32),
    /// Of each topic it gets the newest event only. There is a loss notice only when it may have missed that.
    LatestOnly,
}

impl Slow {
    /// Whether it may be left without events that are kept.
    pub(super) fn leaves_out(self) -> bool {
        self != Self::Waits
    }
}

/// Which of some events, in order, are the newest of their topics.
pub(super) fn newest(events: &[SharedEvent]) -> Vec<bool> {
    let mut seen = HashSet::with_capacity(events.len().min(64));
    let mut newest: Vec<bool> = events.iter().rev().map(|event| seen.insert(event.topic.as_str())).collect();
    newest.reverse();
    newest
}
