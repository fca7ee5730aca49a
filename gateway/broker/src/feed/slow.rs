//! Policies for subscribers that fall behind.

use std::collections::HashSet;

use crate::types::message::SharedEvent;

/// How a subscription behaves when it falls behind. No policy blocks publishers or other subscribers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SlowConsumerPolicy {
    /// Delivers every event, reading from the log if necessary.
    #[default]
    Waits,
    /// Skips old events, with a loss notice, to stay at most this many events behind. The limit is at least 1
    /// and at most the number of events in memory.
    DropsOldest(u32),
    /// Delivers only the newest event of each topic. A loss notice is sent only if that event may have been
    /// missed.
    LatestOnly,
}

impl SlowConsumerPolicy {
    /// Returns whether the policy may skip retained events.
    pub(super) fn is_lossy(self) -> bool {
        self != Self::Waits
    }
}

/// Returns, for each event, whether it is the last of its topic in `events`. Ephemeral events count separately,
/// so that they never replace a stored one.
pub(super) fn latest_per_topic(events: &[SharedEvent]) -> Vec<bool> {
    let mut seen = HashSet::with_capacity(events.len().min(64));
    let mut newest: Vec<bool> =
        events.iter().rev().map(|event| seen.insert((event.topic.as_str(), event.is_ephemeral()))).collect();
    newest.reverse();
    newest
}
