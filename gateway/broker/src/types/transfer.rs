//! Counts of the messages that each protocol's clients have published and received.

use std::sync::Arc;

use crate::types::ids::{ConnectionId, ConsumerId};
use crate::types::name::Name;

/// The messages that took one path; see [`Admin::take_transfers`](crate::Admin::take_transfers).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfer {
    /// The vhost.
    pub vhost: Name,
    /// The [protocol](crate::Principal::with_protocol) of the publishers or consumers.
    pub protocol: &'static str,
    /// Where the messages entered or left the broker.
    pub path: TransferPath,
    /// The number of messages. It is 0 only for an idle subscription or a waiting long poll.
    pub messages: u64,
}

/// A step between a client and an object of the broker.
///
/// A publish counts once as `Published`, and once for each queue and topic that it is routed to, even if
/// that queue then refuses it. A job counts as a publish to the default exchange.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TransferPath {
    /// Publishes to an exchange.
    Published(Name),
    /// Publishes that were routed to a queue.
    ToQueue {
        /// The exchange that the client published to.
        exchange: Name,
        /// The queue.
        queue: Name,
    },
    /// Publishes that were routed to a topic.
    ToTopic {
        /// The exchange that the client published to.
        exchange: Name,
        /// The topic.
        topic: Name,
    },
    /// Messages that one consumer received or pulled, from a queue or as a member of a consumer group.
    ToConsumer {
        /// The queue, or the topic of the group.
        source: Name,
        /// The consumer's connection, which is 0 for a request without one.
        connection: ConnectionId,
        /// The consumer's id within that connection.
        consumer: ConsumerId,
    },
    /// Jobs that were pulled from a queue.
    FromJobQueue(Name),
    /// Events for the live subscriptions to these topics or patterns.
    FromSubscription(Arc<[Name]>),
    /// Deliveries whose source was not recorded, because too many paths were in use.
    FromOther,
    /// Publishes to this exchange, counted once for each session or shared subscription that they are routed to.
    ToSessions(Name),
    /// Deliveries from the queues of all sessions and shared subscriptions.
    FromSessions,
}
