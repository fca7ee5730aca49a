//! Replies and effects that the broker sends to sessions.

use bytes::Bytes;
use framegate_frame::Frame;

use crate::types::cursor::Cursor;
use crate::types::definition::{Arguments, BindTarget, ExchangeKind, QueueProperties};
use crate::types::error::BrokerError;
use crate::types::event::EventInfo;
use crate::types::external::ExternalPosition;
use crate::types::group::{GroupInfo, History, Presence};
use crate::types::ids::{ConsumerId, Offset, RequestId, Seq};
use crate::types::kv::KvEntry;
use crate::types::message::{Delivery, Envelope};
use crate::types::name::Name;
use crate::types::session::ResumedSession;

/// The reply to a successful request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Reply {
    /// The request has no result.
    Done,
    /// A publish was confirmed.
    Published(Published),
    /// The result of each publish in an atomic request, in order.
    Atomic(Vec<Published>),
    /// The status of a declared or queried queue.
    Queue(QueueInfo),
    /// A queue was deleted or purged.
    Removed {
        /// The number of messages removed.
        messages: u64,
    },
    /// The definition of an exchange.
    Exchange(ExchangeInfo),
    /// The result of a pull.
    Fetched {
        /// The messages in delivery order. Empty if the pull timed out.
        messages: Vec<Delivery>,
        /// Ready messages left in the queue.
        remaining: u64,
    },
    /// Browsed messages in sequence order, omitting unreadable ones.
    Browsed {
        /// The messages.
        messages: Vec<Browsed>,
        /// Whether more messages follow.
        more: bool,
    },
    /// Deliveries were settled or requeued.
    Settled {
        /// The number of deliveries.
        count: u64,
    },
    /// All queues.
    Queues(Vec<QueueInfo>),
    /// All exchanges.
    Exchanges(Vec<ExchangeInfo>),
    /// Bindings.
    Bindings(Vec<BindingInfo>),
    /// All topics.
    Topics(Vec<TopicInfo>),
    /// One topic.
    Topic(TopicInfo),
    /// Recent broker events.
    Events(Vec<EventInfo>),
    /// Groups, by topic and name.
    Groups(Vec<GroupInfo>),
    /// The status of a declared, repositioned or queried group.
    Group(Box<GroupInfo>),
    /// A topic's subscribers and group members.
    Presence(Presence),
    /// A page of a topic's retained events.
    History(History),
    /// Connections.
    Connections(Vec<ConnectionInfo>),
    /// Broker-wide totals.
    Stats(Stats),
    /// The reply to a job request.
    Job(super::JobReply),
    /// The value of a session's key, if the key exists.
    Value(Option<Bytes>),
    /// A page of a session's keys, in key order.
    Entries(Vec<KvEntry>),
    /// A session is open. `None` means that it is new.
    Session(Option<Box<ResumedSession>>),
    /// A session is open [under another id](crate::SessionSpec::may_be_separate) than the requested one.
    SeparateSession {
        /// The id, which the [prefix of the session's keys](crate::SessionSpec::key_prefix) needs.
        id: String,
        /// `None` means that the session is new.
        resumed: Option<Box<ResumedSession>>,
    },
    /// The commit of an [abandoned](crate::SessionSpec::abandoned_id) connection took effect, except that a retained
    /// message stayed as a later connection had left it.
    Superseded,
}

impl Reply {
    /// Returns whether the request has created or moved a group that lacks events from the requested position on.
    #[must_use]
    pub fn is_start_lost(&self) -> bool {
        matches!(self, Self::Group(info) if info.is_start_lost)
    }

    /// Returns the result of each publish of the request, in order.
    #[must_use]
    pub fn published(&self) -> &[Published] {
        match self {
            Self::Published(published) => std::slice::from_ref(published),
            Self::Atomic(published) => published,
            _ => &[],
        }
    }
}

/// The result of a publish.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Published {
    /// The number of queues that received a copy.
    pub queues: u32,
    /// The offset in the topic named by the routing key, if that topic exists.
    pub offset: Option<Offset>,
    /// The cursor for resuming after the event.
    pub cursor: Option<Cursor>,
    /// Whether the publish was a duplicate. If so, `offset` refers to the original.
    pub duplicate: bool,
    /// Whether any queue, topic or live subscriber received the message.
    pub routed: bool,
    /// Where an [engine](crate::external) stored the message, if one did.
    pub position: Option<ExternalPosition>,
}

/// The status of a queue.
#[derive(Debug, Clone, PartialEq)]
pub struct QueueInfo {
    /// The queue name.
    pub name: Name,
    /// Whether the queue survives a restart.
    pub durable: bool,
    /// Whether the queue is private to one connection.
    pub exclusive: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// Ordering, limits and dead-lettering.
    pub properties: QueueProperties,
    /// Ready messages.
    pub ready: u64,
    /// Leased messages.
    pub unacked: u64,
    /// The total size of the messages, in frame bytes.
    pub bytes: u64,
    /// The number of consumers.
    pub consumers: u32,
}

/// The definition of an exchange.
#[derive(Debug, Clone, PartialEq)]
pub struct ExchangeInfo {
    /// The exchange name.
    pub name: Name,
    /// The routing algorithm.
    pub kind: ExchangeKind,
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Whether clients are barred from publishing to the exchange.
    pub internal: bool,
    /// The exchange that receives unroutable messages.
    pub alternate: Option<Name>,
}

impl ExchangeInfo {
    /// Returns the arguments needed to redeclare the exchange, including `alternate-exchange`.
    #[must_use]
    pub fn arguments(&self) -> Arguments {
        let mut arguments = self.kind.arguments();
        let text = |name: &Name| crate::types::definition::HeaderValue::Text(name.to_string().into());
        arguments
            .extend(self.alternate.iter().map(|name| (Name::from_static("alternate-exchange"), text(name))));
        arguments
    }
}

/// The definition of a binding.
#[derive(Debug, Clone, PartialEq)]
pub struct BindingInfo {
    /// The source exchange.
    pub exchange: Name,
    /// The destination.
    pub target: BindTarget,
    /// The binding key or pattern.
    pub key: Name,
    /// The binding arguments.
    pub arguments: Arguments,
}

/// The status of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicInfo {
    /// The topic name.
    pub name: Name,
    /// The oldest retained offset.
    pub first: Offset,
    /// The offset of the next event.
    pub next: Offset,
    /// The total size of the retained events, in frame bytes.
    pub bytes: u64,
    /// The number of live subscriptions that match the topic.
    pub subscribers: u32,
    /// The maximum age of an event.
    pub age_ms_max: u64,
    /// The maximum total size, in frame bytes.
    pub bytes_max: u64,
    /// The queue arguments of the topic as a stream, as they were declared. A list of topics leaves them out.
    pub arguments: serde_json::Map<String, serde_json::Value>,
}

/// The status of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The connection id.
    pub id: crate::types::ids::ConnectionId,
    /// Protocol and peer, as the driver described them.
    pub label: String,
    /// The authenticated user.
    pub user: Name,
    /// The connection's vhost.
    pub vhost: Name,
    /// The number of consumers.
    pub consumers: u32,
    /// Unsettled deliveries.
    pub unacked: u64,
}

/// Broker-wide totals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Open connections.
    pub connections: u64,
    /// Consumers.
    pub consumers: u64,
    /// Queues, volatile ones included.
    pub queues: u64,
    /// Exchanges.
    pub exchanges: u64,
    /// Topics.
    pub topics: u64,
    /// Ready messages in queues.
    pub ready: u64,
    /// Leased messages.
    pub unacked: u64,
    /// Live topic subscriptions.
    pub subscriptions: u64,
}

/// An output of the broker. A connection receives its effects in the order the shard produced them.
#[derive(Debug)]
pub enum Effect {
    /// The reply to a request.
    Reply(RequestId, Result<Reply, BrokerError>),
    /// Confirms every `Answer::Cumulative` publish up to and including `upto`, except those already refused.
    Confirmed {
        /// The highest confirmed request id.
        upto: RequestId,
    },
    /// A publish with `Answer::Cumulative` was refused.
    Refused {
        /// The request id.
        id: RequestId,
        /// The reason for the refusal.
        error: BrokerError,
    },
    /// A mandatory publish was unroutable.
    Returned {
        /// The request id.
        id: RequestId,
        /// The envelope as published.
        envelope: Box<Envelope>,
        /// The message.
        frame: Frame,
    },
    /// A message for a consumer.
    Delivery(Delivery),
    /// The broker cancelled a consumer.
    Cancelled {
        /// The consumer id.
        consumer: ConsumerId,
        /// The reason for the cancellation.
        reason: CancelReason,
    },
    /// Publishers were blocked (`true`) or unblocked (`false`).
    Blocked(bool),
}

/// The reason the broker cancelled a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CancelReason {
    /// The consumer's queue was deleted.
    QueueDeleted,
    /// This node lost its connection to the shard's owner, and with it the consumer's reply queue.
    Interrupted,
}

/// A message returned by a browse request.
#[derive(Debug, Clone)]
pub struct Browsed {
    /// The sequence number in the queue.
    pub seq: Seq,
    /// Whether the message is leased or delayed.
    pub held: bool,
    /// Why the message is held: `unacked`, `delayed` or `parked`.
    pub hold: Option<&'static str>,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The broker's metadata.
    pub envelope: Envelope,
    /// The message as published.
    pub frame: Frame,
    /// The source of generated attributes.
    pub origin: crate::types::message::Origin,
}
