//! Messages, which consist of a broker-managed envelope and an immutable frame.

use std::sync::Arc;

use framegate_frame::Frame;
use smallvec::SmallVec;

use crate::types::annotations::Annotations;
use crate::types::ids::{ConsumerId, Offset, Seq, Token, TopicId};
use crate::types::internal::is_internal;
use crate::types::job::JobId;
use crate::types::job_group::JobGroup;
use crate::types::name::Name;

/// Routing keys of a message: the key it was published with first, then CC keys.
pub type Keys = SmallVec<[Name; 1]>;

/// Identifies a lease that an HTTP response carries, and that outlives its request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum SentLease {
    /// A fetched message.
    Message(Token),
    /// A pulled job, which has no token unless it is locked.
    Job {
        /// The job's vhost.
        vhost: Name,
        /// The job's id.
        id: JobId,
        /// The start of the attempt, as in [`JobInfo::active_ms`](crate::JobInfo::active_ms).
        started_ms: u64,
    },
}

/// Clones routing keys. For a single key, this is much cheaper than `SmallVec::clone`.
#[inline]
pub(crate) fn clone_keys(keys: &Keys) -> Keys {
    match &keys[..] {
        [key] => Keys::from_buf([key.clone()]),
        _ => keys.clone(),
    }
}

/// The broker's metadata for one copy of a message. It is stored in the log record, outside the frame.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Envelope {
    /// The exchange the message was published to. Empty for the default exchange.
    pub exchange: Name,
    /// The routing keys. Never empty.
    pub keys: Keys,
    /// Whether the message survives a restart in a durable queue.
    pub persistent: bool,
    /// The publisher's priority. Higher values go first in a priority queue, and `None` counts as 0.
    pub priority: Option<i32>,
    /// Whether the message goes to the front of its priority level. Ignored by queues without priorities.
    pub newest_first: bool,
    /// The job group, for round-robin scheduling. Ignored by queues without priorities.
    pub job_group: Option<JobGroup>,
    /// The earliest delivery time, in Unix milliseconds, or 0 for no delay.
    pub deliver_at_ms: u64,
    /// The expiry time from the message or queue TTL, in Unix milliseconds, or 0 for none.
    pub expires_at_ms: u64,
    /// The TTL set by the publisher.
    pub ttl_ms: Option<u64>,
    /// When the broker accepted the message, in Unix milliseconds.
    pub time_ms: u64,
    /// The deduplication key, if the publisher set one.
    pub dedup: Option<Dedup>,
    /// The authenticated publisher, if the protocol forwards it.
    pub publisher: Option<Name>,
    /// The number of recorded delivery failures.
    pub attempts: u32,
    /// The payload size. It is recorded only in queues with a byte limit, and is 0 otherwise.
    pub data_bytes: u32,
    /// The dead-letter history, newest first, up to `limits::DEATHS_MAX` entries.
    pub deaths: Vec<Death>,
    /// What consumers have added to the message. Only queues store them, in a record of their own.
    pub annotations: Option<Annotations>,
}

impl Envelope {
    /// Returns the primary routing key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.keys.first().map_or("", Name::as_str)
    }

    /// Returns whether the publisher is [the gateway](crate::ReservedNames::is_internal_queue).
    #[inline]
    pub(crate) fn is_from_gateway(&self) -> bool {
        self.publisher.as_deref().is_some_and(is_internal)
    }

    /// Returns whether the publisher sent the message to this queue by name, before any dead-lettering.
    pub(crate) fn was_sent_to(&self, queue: &Name) -> bool {
        let (exchange, keys) = match Death::first(&self.deaths) {
            Some(death) => (&death.exchange, &death.keys),
            None => (&self.exchange, &self.keys),
        };
        exchange.is_empty() && keys.first() == Some(queue)
    }

    /// Returns the topic of a reply copy.
    pub(crate) fn reply_topic(&self) -> Option<&Name> {
        self.deaths.iter().find_map(Death::reply_topic)
    }
}

/// Identity of a publish for de-duplication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dedup {
    /// A hash of the message's tenant, topic, source and id.
    pub key: [u8; 16],
    /// A hash of the content. Reusing a key with different content is a conflict.
    pub content: u64,
}

/// An entry in a message's dead-letter history, corresponding to AMQP's `x-death`.
#[derive(Debug, Clone, PartialEq)]
pub struct Death {
    /// The queue that dead-lettered the message.
    pub queue: Name,
    /// The reason for dead-lettering.
    pub reason: DeathReason,
    /// The exchange the message had been published to.
    pub exchange: Name,
    /// The routing keys the message had been published with.
    pub keys: Keys,
    /// How often this queue dead-lettered the message for this reason.
    pub count: u64,
    /// The time of the first occurrence, in Unix milliseconds.
    pub time_ms: u64,
    /// The publisher's TTL at the first occurrence.
    pub ttl_ms: Option<u64>,
}

impl Death {
    /// Returns the earliest entry. This need not be the last, because a repeated entry moves to the front.
    #[must_use]
    pub fn first(deaths: &[Self]) -> Option<&Self> {
        deaths.iter().rev().filter(|death| !death.is_move_marker()).min_by_key(|death| death.time_ms)
    }

    /// Returns whether this entry stands for an operator's move or marks a reply copy. No queue has an empty name.
    pub(crate) fn is_move_marker(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the entry that marks a reply copy of an event of `topic`.
    pub(crate) fn reply_marker(topic: Name) -> Self {
        Self {
            queue: Name::default(),
            reason: DeathReason::Expired,
            exchange: Name::default(),
            keys: smallvec::smallvec![topic],
            // Zero keeps the marker out of the detection of dead-letter loops.
            count: 0,
            time_ms: 0,
            ttl_ms: None,
        }
    }

    /// Returns the topic if this entry marks a reply copy.
    pub(crate) fn reply_topic(&self) -> Option<&Name> {
        self.keys.first().filter(|_| self.queue.is_empty() && self.reason == DeathReason::Expired)
    }
}

/// Why a message was dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DeathReason {
    /// A consumer rejected the message.
    Rejected,
    /// The TTL elapsed.
    Expired,
    /// The queue was full.
    MaxLen,
    /// The delivery limit was exceeded.
    DeliveryLimit,
    /// No consumer's protocol could carry the message.
    Undeliverable,
    /// The server has disabled the consumer. A stored [`Death`] has `Rejected` instead.
    Disabled,
}

impl DeathReason {
    /// Returns the `reason` value used in `x-death`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::MaxLen => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
            Self::Undeliverable => "undeliverable",
            Self::Disabled => "disabled",
        }
    }
}

/// The position of a delivered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Position {
    /// A sequence number in a queue, which is used to settle the delivery.
    Queue(Seq),
    /// An offset in a topic. Broadcast deliveries are not settled.
    Topic(TopicId, Offset),
}

/// A message delivered to a consumer.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The receiving consumer.
    pub consumer: ConsumerId,
    /// The message's position in its queue or topic.
    pub position: Position,
    /// A token that settles the delivery from any connection, if the consumer requested tokens.
    pub token: Option<Token>,
    /// The number of recorded failures plus one.
    pub attempt: u32,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The broker's metadata.
    pub envelope: Envelope,
    /// The message as published.
    pub frame: Frame,
    /// The source of generated attributes, such as an `id` of the form `<queue or topic id>-<seq>`.
    pub origin: Origin,
}

/// The values from which adaptors generate missing attributes. They are stable across redeliveries.
#[derive(Debug, Clone)]
pub struct Origin {
    /// Vhost of the queue or topic.
    pub vhost: Name,
    /// Name of the queue or topic.
    pub name: Name,
    /// Numeric id of that queue or topic.
    pub id: u32,
    /// The message's sequence number or offset.
    pub seq: u64,
}

impl Delivery {
    /// Returns the bytes that count against the connection's delivery window: the frame plus a fixed
    /// allowance for its metadata.
    #[must_use]
    pub fn window_bytes(&self) -> usize {
        self.frame.as_bytes().len() + 128
    }
}

/// An immutable topic event, shared between subscribers together with its cached encodings.
pub type SharedEvent = Arc<super::feed_event::FeedEvent>;
