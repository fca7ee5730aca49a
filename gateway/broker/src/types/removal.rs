//! Message accounting: every stored copy of a message is counted when it is added and when it is removed.
//!
//! The additions minus the removals are the number of stored copies. A job with `removeOnComplete` counts as `acked`,
//! and one with `removeOnFail` as `rejected`. A backlog that is discarded with its route counts as `queue_deleted`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::metrics::add_in_pass;
use crate::types::problem::Reason;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)*) => {
        /// Why a message, job or event left its queue or topic.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum RemovalReason { $($(#[$doc])* $name),* }

        const LABELS: &[&str] = &[$($label),*];
    };
}

reasons! {
    /// A consumer acknowledged the message, or received it in auto-ack mode.
    Acked = "acked",
    /// A job changed state, a delayed message was routed, or a failing one went to the back of its queue.
    /// The message is still stored.
    Moved = "moved",
    /// A dead-letter target accepted the message.
    DeadLettered = "dead_lettered",
    /// A consumer rejected the message and the queue has no dead-letter exchange.
    Rejected = "rejected",
    /// The TTL passed and the queue has no dead-letter exchange.
    Expired = "expired",
    /// The queue exceeded its length or byte limit and has no dead-letter exchange.
    MaxLength = "max_length",
    /// The delivery limit was exceeded and the queue has no dead-letter exchange.
    DeliveryLimit = "delivery_limit",
    /// A dead letter or delayed message matched no target.
    NoRoute = "no_route",
    /// Every target of a dead letter or delayed message was full.
    TargetFull = "target_full",
    /// A dead letter would have re-entered a queue with no rejection in between.
    DeadLetterCycle = "dead_letter_cycle",
    /// The queue was purged.
    Purged = "purged",
    /// A client deleted the queue.
    QueueDeleted = "queue_deleted",
    /// An exclusive, auto-delete or expiring queue reached the end of its lifetime.
    QueueAutoDeleted = "queue_auto_deleted",
    /// The event exceeded the topic's age or size limit.
    Retention = "retention",
    /// A client deleted the topic.
    TopicDeleted = "topic_deleted",
    /// A client cancelled or removed the job, or its flow was rolled back.
    JobDeleted = "job_deleted",
    /// A new job with the same id or deduplication key replaced the job.
    JobReplaced = "job_replaced",
    /// A completed or failed job exceeded its retention.
    JobRetention = "job_retention",
    /// `framegate repair` discarded the damaged body.
    Repaired = "repaired",
    /// A client deleted this one message, or removed the event from its topic.
    Deleted = "deleted",
}

impl RemovalReason {
    /// The value of the `reason` label in metrics and logs.
    pub(crate) fn as_str(self) -> &'static str {
        LABELS[self as usize]
    }

    /// Returns the reason under which the message's queue counts it as discarded, if it does.
    #[inline]
    pub(crate) fn as_discard(self) -> Option<Reason> {
        Some(match self {
            Self::Acked | Self::Moved | Self::DeadLettered => return None,
            // A finished job has been processed, and a replaced one has a successor.
            Self::JobRetention | Self::JobReplaced => return None,
            // The counters end with their object.
            Self::QueueDeleted | Self::TopicDeleted => return None,
            Self::Rejected => Reason::Rejected,
            Self::Expired => Reason::Expired,
            Self::MaxLength => Reason::MaxLength,
            Self::DeliveryLimit => Reason::DeliveryLimit,
            Self::NoRoute => Reason::NoRoute,
            Self::TargetFull => Reason::TargetFull,
            Self::DeadLetterCycle => Reason::DeadLetterCycle,
            Self::QueueAutoDeleted => Reason::QueueAutoDeleted,
            Self::Retention => Reason::Retention,
            Self::Repaired => Reason::Repaired,
            Self::Purged => Reason::Purged,
            Self::Deleted | Self::JobDeleted => Reason::Deleted,
        })
    }
}

/// Message counters since startup. A message routed to several queues or topics counts once for each.
///
/// [`added`](Self::added) minus the sum of [`removed`](Self::removed) is the number of messages stored.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MessageCounters {
    added: AtomicU64,
    removed: [AtomicU64; LABELS.len()],
    undeliverable: AtomicU64,
    dropped_events: AtomicU64,
}

impl MessageCounters {
    /// Messages added to queues and topics, including those recovered at startup.
    #[must_use]
    pub fn added(&self) -> u64 {
        self.added.load(Relaxed)
    }

    /// Messages removed from queues and topics, by reason.
    pub fn removed(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LABELS.iter().zip(&self.removed).map(|(label, count)| (*label, count.load(Relaxed)))
    }

    /// Deliveries that the consumer's protocol could not carry.
    #[must_use]
    pub fn undeliverable(&self) -> u64 {
        self.undeliverable.load(Relaxed)
    }

    /// Broker events that were too large for a frame or for a block of the store, and presence events that found
    /// no space.
    #[must_use]
    pub fn dropped_events(&self) -> u64 {
        self.dropped_events.load(Relaxed)
    }

    pub(crate) fn count_dropped_event(&self) {
        self.dropped_events.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_added(&self, count: u64) {
        add_in_pass(&self.added, count);
    }

    pub(crate) fn count_removed(&self, reason: RemovalReason, count: u64) {
        add_in_pass(&self.removed[reason as usize], count);
    }

    pub(crate) fn count_undeliverable(&self, count: u64) {
        self.undeliverable.fetch_add(count, Relaxed);
    }
}
