//! The marks of a queue: rules that are fixed when it is created, and that no argument expresses.

/// A rule of a queue. A redeclaration neither compares nor changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// The declarer may not write to the topic that the dead-letter key could come to name.
    DeadLettersToQueue,
    /// The declarer may not read the topic of the same name.
    NoTopicEvents,
    /// The queue belongs to a relay behind a URL, whose login could have exempted it from the regular policies.
    PolicyExempt,
    /// The queue [retains exhausted messages](crate::QueueProperties::retain_exhausted).
    RetainsExhausted,
    /// The dead-letter queue must exist when the queue is created. This mark is not stored.
    NeedsDeadLetterQueue,
    /// A quorum queue has the default delivery limit while it has a dead-letter exchange. The queues of releases
    /// up to 0.1.2 lack the mark, and so stay unlimited.
    LimitedIfDeadLettering,
    /// A quorum queue has the default delivery limit even without a dead-letter exchange.
    LimitedByDefault,
}

/// The rules of a queue that no argument expresses, such as the restrictions of its declarer's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueMarks(u8);

impl QueueMarks {
    pub(crate) fn contains(self, mark: Mark) -> bool {
        self.0 & (1 << mark as u8) != 0
    }

    pub(crate) fn insert(&mut self, mark: Mark) {
        self.0 |= 1 << mark as u8;
    }
}
