//! The result of routing a message.

use std::num::NonZeroU32;
use std::ops::Deref;

use smallvec::SmallVec;

use crate::types::ids::{QueueId, TopicId, WatchId};
use crate::types::name::Name;

/// A topic that an engine stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExternalTarget {
    /// The engine's index among the broker's engines.
    pub(crate) engine: usize,
    pub(crate) topic: Name,
    pub(crate) outbound_queue: Option<QueueId>,
}

/// A list that is usually empty. It takes one word, because every message is moved with its targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RareList<T>(Option<Box<SmallVec<[T; 1]>>>);

impl<T> RareList<T> {
    pub(crate) fn push(&mut self, item: T) {
        self.0.get_or_insert_default().push(item);
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    pub(crate) fn take(&mut self) -> SmallVec<[T; 1]> {
        self.0.take().map_or_else(SmallVec::new, |items| *items)
    }
}

impl<T> Default for RareList<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Deref for RareList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match &self.0 {
            Some(items) => items.as_slice(),
            None => &[],
        }
    }
}

/// The distinct destinations of a message. Queues and topics are listed by exchange, in binding order.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Targets {
    /// Queues that receive a copy.
    pub(crate) queues: SmallVec<[QueueId; 4]>,
    /// Whether the last queue was added only because the message may be a reply addressed to it. The shard
    /// decides whether that queue receives the message.
    pub(crate) has_reply_candidate: bool,
    /// Whether the shard has already found space for the message in the queues.
    pub(crate) has_space: bool,
    /// Topics that retain the message.
    pub(crate) topics: SmallVec<[TopicId; 1]>,
    /// The sets of live subscriptions (watches) that have a matching pattern.
    pub(crate) watches: SmallVec<[WatchId; 2]>,
    /// The queues of stored sessions. They refuse no message, and never slow a publisher.
    pub(crate) sessions: SmallVec<[QueueId; 4]>,
    /// Whether those queues treat the message as transient, even if it is persistent.
    pub(crate) is_transient_in_sessions: bool,
    /// A lifetime that applies only in the sessions of browsers and anonymous clients. It is in seconds, as in MQTT,
    /// which keeps this type small.
    pub(crate) untrusted_ttl_s: Option<NonZeroU32>,
    /// Whether the message passed through `amq.topic`, in which case a disconnected subscriber may miss it.
    pub(crate) via_amq_topic: bool,
    /// Whether an exchange looked at more of the message than its routing keys.
    pub(crate) depends_on_content: bool,
    /// Delayed exchanges that hold the message and route it later.
    pub(crate) delayed_exchanges: RareList<Name>,
    /// Topics that engines store. Their outbound queues are also in `queues`, for messages that the shard
    /// routes itself. A client's publish goes straight to the engine instead, which removes both entries.
    pub(crate) external: RareList<ExternalTarget>,
    /// The topology version used for routing.
    pub(crate) version: u64,
    /// The number of lookups and comparisons made.
    pub(crate) comparisons: u32,
}

impl Targets {
    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty_without_sessions() && self.sessions.is_empty()
    }

    pub(crate) fn is_empty_without_sessions(&self) -> bool {
        self.queues.is_empty()
            && self.topics.is_empty()
            && self.watches.is_empty()
            && self.delayed_exchanges.is_empty()
    }

    /// Returns the target queue if it is the only destination.
    pub(crate) fn only_queue(&self) -> Option<QueueId> {
        match self.queues[..] {
            [queue]
                if self.topics.is_empty()
                    && self.watches.is_empty()
                    && self.sessions.is_empty()
                    && self.delayed_exchanges.is_empty() =>
            {
                Some(queue)
            }
            _ => None,
        }
    }

    /// Clears the targets, keeping the allocations.
    #[cfg(feature = "measure")]
    pub(crate) fn clear(&mut self) {
        self.queues.clear();
        self.has_reply_candidate = false;
        self.has_space = false;
        self.topics.clear();
        self.watches.clear();
        self.sessions.clear();
        self.is_transient_in_sessions = false;
        self.untrusted_ttl_s = None;
        self.via_amq_topic = false;
        self.depends_on_content = false;
        self.delayed_exchanges.clear();
        self.external.clear();
        self.comparisons = 0;
    }
}

/// The destinations that a publish had when its session buffered it. They are valid only for that publish on that
/// connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptRoute {
    pub(crate) targets: Targets,
    /// Whether a publish is delayed depends on the type of its exchange, so the delay is part of the route.
    pub(crate) delay_ms: u64,
}

impl KeptRoute {
    /// Returns an estimate of its memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Targets { queues, sessions, topics, watches, .. } = &self.targets;
        let ids = queues.capacity() + sessions.capacity() + topics.capacity() + watches.capacity();
        size_of::<Self>() + ids * size_of::<QueueId>() + size_of_val(&*self.targets.delayed_exchanges)
    }
}
