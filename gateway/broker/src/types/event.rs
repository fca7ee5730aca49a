//! Broker event types, and the connection details that protocols report for them.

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

/// A protocol-level event that a session reports to the broker.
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
    /// A subscriber skipped an event that its protocol cannot carry.
    EventSkipped {
        /// The event's topic.
        topic: Name,
    },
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
