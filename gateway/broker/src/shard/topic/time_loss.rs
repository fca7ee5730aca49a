//! Decides whether a reader that starts at a time has missed events.
//!
//! The times of removed events are not stored, so a restart can leave an event *undated*. Such an event counts as
//! missed, unless the time is after the restart, or a later event is known to precede the time.

use framegate_storage::Lsn;

use crate::state::TopicState;

/// What the topics of one reader have shown so far.
pub(super) struct TimeLoss {
    pub(super) time_ms: u64,
    /// Whether retention has removed an event of this time or later.
    pub(super) is_certain: bool,
    /// The newest undated event that retention has removed.
    pub(super) undated_to: Lsn,
    /// The newest event that is known to precede the time.
    pub(super) earlier_to: Lsn,
}

impl TimeLoss {
    pub(super) fn new(time_ms: u64) -> Self {
        Self { time_ms, is_certain: false, undated_to: Lsn(0), earlier_to: Lsn(0) }
    }

    pub(super) fn visit(&mut self, topic: &TopicState) {
        match topic.trimmed_ms {
            0 => self.undated_to = self.undated_to.max(topic.trimmed_to),
            trimmed_ms if trimmed_ms >= self.time_ms => self.is_certain = true,
            _ => self.earlier_to = self.earlier_to.max(topic.trimmed_to),
        }
        if let Some((_, entry)) = topic.events_below(topic.since(self.time_ms)).next() {
            self.earlier_to = self.earlier_to.max(Lsn(entry.lsn));
        }
    }
}
