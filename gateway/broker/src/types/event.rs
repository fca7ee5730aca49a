//! Broker event types, and the connection details that protocols report for them.

use crate::types::ids::{ConsumerId, RequestId};
use crate::types::name::Name;

/// The predeclared exchange for broker events. Clients may bind to it but not publish to it.
pub const AMQ_EVENT: &str = "amq.framegate.event";

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal),* $(,)?) => {
        /// The type of a broker event.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum EventKind { $($(#[$doc])* $kind),* }

        impl EventKind {
            /// All event types.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// Returns the event's routing key, which is also its `type` attribute.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name),* }
            }
        }
    };
}

kinds! {
    /// Listeners are bound.
    BrokerStarted = "broker.started",
    /// The broker is shutting down cleanly. This is the last event.
    BrokerStopped = "broker.stopped",
    /// A condition needs an operator's attention.
    BrokerError = "broker.error",
    /// A client logged in.
    ConnectionOpen = "connection.open",
    /// A connection closed.
    ConnectionClose = "connection.close",
    /// A connection ended because of an error.
    ConnectionError = "connection.error",
    /// A channel opened.
    ChannelOpen = "channel.open",
    /// A channel closed.
    ChannelClose = "channel.close",
    /// A channel paused or resumed deliveries.
    ChannelFlow = "channel.flow",
    /// An exchange was created.
    ExchangeCreated = "exchange.created",
    /// An exchange was deleted.
    ExchangeDeleted = "exchange.deleted",
    /// A queue was created.
    QueueCreated = "queue.created",
    /// A queue was deleted.
    QueueDeleted = "queue.deleted",
    /// A queue was purged.
    QueuePurged = "queue.purged",
    /// A binding was created.
    BindingCreated = "binding.created",
    /// A binding was deleted.
    BindingDeleted = "binding.deleted",
    /// A consumer started.
    ConsumerCreated = "consumer.created",
    /// A consumer was cancelled.
    ConsumerCancelled = "consumer.cancelled",
    /// A message was published. Emitted before routing.
    MessagePublished = "message.published",
    /// A message was routed to queues or a topic.
    MessageRouted = "message.routed",
    /// A message was delivered to a consumer.
    MessageDelivered = "message.delivered",
    /// A consumer acknowledged messages.
    MessageAcked = "message.acked",
    /// A consumer negatively acknowledged messages.
    MessageNacked = "message.nacked",
    /// A consumer rejected messages.
    MessageRejected = "message.rejected",
    /// A mandatory message was unroutable.
    MessageReturned = "message.returned",
    /// A message expired in a queue.
    MessageExpired = "message.expired",
}

impl EventKind {
    /// Returns this type's bit in an event mask.
    pub(crate) fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// A protocol-level event that a session reports to the broker. Only `Draining` gets a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionEvent {
    /// A channel opened.
    ChannelOpened(u32),
    /// A channel closed.
    ChannelClosed(u32),
    /// A channel paused or resumed deliveries.
    ChannelFlow {
        /// The channel number.
        channel: u32,
        /// Whether deliveries are enabled.
        active: bool,
    },
    /// The connection is about to end because of an error. Its jobs stall, as after [`Lost`](Self::Lost).
    Failed(String),
    /// The connection is about to close. The reason is included in the `connection.close` event.
    Closing(String),
    /// The client has gone without closing the connection as its protocol provides, as it does when it crashes. The
    /// jobs that it holds stall when the connection ends, unless a stop or a node's failure is the cause.
    Lost,
    /// The protocol can carry every event up to these sizes, but may be unable to carry other messages.
    ///
    /// From now on, larger messages, dead letters and frames that are not events are leased even to the
    /// connection's auto-ack queue consumers. Such a delivery has a token, and the session must settle it
    /// with `Outcome::Ack` or `Outcome::Undeliverable`.
    SafeDeliverySize {
        /// Size of the frame's data.
        data_bytes: usize,
        /// Size of the rest of the frame.
        attribute_bytes: usize,
    },
    /// A subscriber skipped an event that its protocol cannot carry.
    EventSkipped {
        /// The event's topic.
        topic: crate::types::name::Name,
    },
    /// The server acknowledges this connection's deliveries as it writes them. One that is still leased when
    /// the connection closes was never sent, so it does not count against a delivery limit.
    AcksOnWrite,
    /// The server is about to close the connection, as in a stop. The connection gets no further delivery, and a
    /// reply to [`DRAINED`](Self::DRAINED) follows the last one. Its end then deletes no durable auto-delete queue,
    /// counts against no delivery limit, and leaves pulled jobs with their workers.
    Draining,
    /// The node that serves the client has failed, or has stalled until the client gave up. The connection's end then
    /// deletes no durable auto-delete queue, and counts against no delivery limit. Pulled jobs are requeued, because they
    /// may never have reached a worker.
    NodeLost,
    /// A publish or an atomic request that fails ends its channel, so the broker skips the channel's later requests
    /// until [`ChannelClosed`](Self::ChannelClosed). Those that expect an answer get an error. `Cancel`, `Recover`,
    /// `Credit`, `Report` and a `Settle` without a reply still run.
    ///
    /// Unless a publish expects a reply, a full queue, a duplicate and a failed store or engine end no channel.
    StopsAtFailedPublish {
        /// The bits of a request id that hold its channel number. Zero treats the connection as one channel.
        channel_mask: u32,
    },
    /// Like [`StopsAtFailedPublish`](Self::StopsAtFailedPublish), for a session that closes its connection at every
    /// failure of a publish or an atomic request other than `NotFound`.
    ClosesAtFailedPublish {
        /// The session closes only at the failure of a request with an id from 1 up to this one.
        last_id: u64,
    },
    /// No reply to the pulls of these consumers has reached the client, or will. Those that wait end, and what they
    /// have leased is requeued without counting an attempt, including jobs that would outlive the connection.
    PullsUnanswered(Vec<ConsumerId>),
    /// The connection is about to close, and gets no further delivery. Its leases, which must have tokens and
    /// deadlines, stay valid like those of a pull without a connection. This has no effect if a stop or a node's
    /// failure ends the connection, and a mirror does not support it.
    DetachLeases,
    /// Follows [`ClosesAtFailedPublish`](Self::ClosesAtFailedPublish), and exempts publishes that fail with
    /// `Forbidden` or `SchemaViolation`.
    ContinuesAtForbiddenPublish {
        /// The exemption covers the requests with an id up to this one.
        last_id: u64,
    },
}

impl ConnectionEvent {
    /// The id of the reply to [`Draining`](Self::Draining). No request may use it, so it is an arbitrary value
    /// instead of one that a plugin might have chosen as a marker.
    pub const DRAINED: RequestId = RequestId(0xd7a1_93ed_5c4b_86f2);
}

/// Protocol-level details of a settlement, reported in broker events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SettleDetails {
    /// The command that the client used.
    pub word: SettleVerb,
    /// The channel, if the protocol has channels.
    pub channel: Option<u32>,
    /// The delivery tag, if the protocol uses numeric tags.
    pub tag: Option<u64>,
    /// Whether the tag also covered all earlier deliveries.
    pub multiple: bool,
}

/// The command with which a client settled a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettleVerb {
    /// An acknowledgement.
    Ack,
    /// A negative acknowledgement, with or without requeueing.
    Nack,
    /// A rejection, with or without requeueing.
    Reject,
}

/// A recent broker event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventInfo {
    /// The event's consecutive number in its vhost, starting at 1 when the broker starts.
    pub seq: u64,
    /// The event type.
    pub kind: EventKind,
    /// The object that the event concerns.
    pub subject: Name,
    /// The time of the event, in Unix milliseconds.
    pub time_ms: u64,
    /// A JSON object whose fields depend on the event type.
    pub body: String,
}
