//! Requests that sessions submit to the broker, and their replies.

mod job_reply;
mod job_stats;
mod jobs;
mod reply;
mod restored;

use framegate_frame::Frame;

pub use job_reply::{
    JobCounts, JobError, JobEvent, JobEventKind, JobInfo, JobLimits, JobNotification, JobReply,
    ScheduleOutcome,
};
pub use job_stats::{DlqFilter, DlqList, DlqStats, JobHistory, JobQueueStats, JobStats, JobTotals};
pub use jobs::{
    JobAck, JobChange, JobExtend, JobFail, JobList, JobPull, JobQueuePolicyChange, JobRequest, JobWatch,
    JobWorker, NewJob,
};
pub use reply::{
    BindingInfo, Browsed, CancelReason, ConnectionInfo, Effect, ExchangeInfo, Published, QueueInfo, Reply,
    Stats, TopicInfo,
};
pub use restored::{RestoredDependency, RestoredJob};

use crate::types::annotations::Annotations;
use crate::types::connection::ConnectionOptions;
use crate::types::definition::{BindingSpec, ExchangeSpec, QueueSpec, TopicSpec};
use crate::types::event::{ConnectionEvent, SettleDetails};
use crate::types::group::{GroupSpec, GroupStart, HistoryQuery, Member};
use crate::types::ids::{ConsumerId, Offset, PoolId, Seq, Token};
use crate::types::job_report::JobReport;
use crate::types::message::{DeathReason, Dedup, Keys};
use crate::types::name::Name;
use crate::types::retry_settings::RetryChange;
use crate::types::targets::KeptRoute;

/// A request to the broker. The requests of a batch are processed in order.
///
/// Unless its description says otherwise, a request gets one [`Effect::Reply`] with its id, which holds an
/// error or the [`Reply`] named here. Replies keep the order of their requests, except for those that wait:
/// pulls, reads from storage and job requests.
#[derive(Debug, Clone)]
pub enum Request {
    /// Publishes a message. Its [`Answer`] selects the confirmation.
    Publish(Publish),
    /// Applies several publishes and settlements atomically. The reply is [`Reply::Atomic`].
    Atomic(Vec<Request>),
    /// Pulls messages from a queue, optionally waiting if it is empty. The reply is [`Reply::Fetched`].
    Fetch(Fetch),
    /// Starts a push consumer. The reply is [`Reply::Done`], and it precedes the first [`Effect::Delivery`].
    Consume(Consume),
    /// Starts a consumer in a group. `queue` names the topic. Deliveries carry the topic offset in
    /// `Position::Queue` and are settled by it. The reply is [`Reply::Done`].
    ConsumeGroup(Consume, Member),
    /// Pulls events from a group. `queue` names the topic. The caller is a member while the pull waits.
    /// The reply is [`Reply::Fetched`].
    FetchGroup(Fetch, Member),
    /// Creates a private reply queue with one auto-ack consumer, and deletes it when the consumer ends. This
    /// requires some write permission in the vhost. `Reply::Queue` carries the generated name.
    Mailbox {
        /// Id of the consumer in the connection.
        consumer: ConsumerId,
        /// The prefix of the generated queue name.
        prefix: &'static str,
    },
    /// Changes the prefetch limit of a consumer or pool. The reply is [`Reply::Done`].
    Credit(Credit),
    /// Cancels a consumer. Its deliveries stay leased until they are settled or the connection closes.
    /// The reply is [`Reply::Done`], or `NotFound` if the consumer is not running.
    Cancel(ConsumerId),
    /// Settles leased messages. [`Reply::Settled`] is sent only with [`Settle::answer`], but an error always.
    Settle(Settle),
    /// Reports a protocol-level event. There is no reply.
    Report(ConnectionEvent),
    /// Sets options of the connection. There is no reply.
    Configure(ConnectionOptions),
    /// Requeues all unsettled deliveries of the connection, or of one consumer. The reply is
    /// [`Reply::Settled`], and it precedes the redeliveries.
    Recover(Option<ConsumerId>),
    /// Settles all deliveries of a consumer with [`Outcome::Release`]. There is no reply.
    Release(ConsumerId),
    /// Adds annotations to leased messages, for their later deliveries and their dead letters. Only an error gets a
    /// reply.
    Annotate(Lease, Annotations),
    /// Reads messages from a queue without consuming them. The reply is [`Reply::Browsed`].
    Browse(Browse),
    /// Declares, deletes, binds or purges an object.
    ///
    /// | operation | reply |
    /// |---|---|
    /// | `Queue`, `QueuePassive` | [`Reply::Queue`] |
    /// | `Exchange`, `ExchangePassive` | [`Reply::Exchange`] |
    /// | `Topic` | [`Reply::Topic`] |
    /// | `Group`, `SeekGroup`, `ReplayGroup`, `GroupRetry` | [`Reply::Group`] |
    /// | `DeleteQueue`, `Purge`, `DeleteGroup` | [`Reply::Removed`] |
    /// | `RetryNow`, `Resend` | [`Reply::Removed`], with the number of events that are now due |
    /// | `DeleteExchange`, `DeleteTopic`, `Bind`, `Unbind` | [`Reply::Done`] |
    Define(Define),
    /// Like `Define`, but a declaration's `durable` applies only to a new queue or exchange, so it matches an
    /// existing one of either kind.
    DefineAnyDurability(Define),
    /// Queries definitions or statistics. The [`Reply`] variant has the name of the query.
    Query(Query),
    /// Performs a job operation. The reply is [`Reply::Job`].
    Job(Box<JobRequest>),
}

/// How a publish is confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Answer {
    /// No confirmation.
    #[default]
    None,
    /// A cumulative `Effect::Confirmed`, which also covers the connection's earlier publishes.
    Cumulative,
    /// An individual `Reply::Published`, or an error, under the request id.
    Reply,
    /// Like `None`, in an atomic request. If this publish causes its refusal, the error is `BrokerError::InBatch`.
    Part,
}

/// A message to publish.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Answer, Name, Publish, Request};
/// use framegate_frame::{Frame, FrameKind, Limits};
///
/// let frame = Frame::build(FrameKind::Event, [("id", "1")], b"hello", &Limits::GATEWAY)?;
/// // Publish to the queue `orders` and confirm once the message is durable.
/// let request = Request::Publish(Publish {
///     persistent: true,
///     answer: Answer::Reply,
///     ..Publish::new(Name::default(), Name::new("orders")?, frame)
/// });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Publish {
    /// The exchange. The empty name is the default exchange, which routes by queue name.
    pub exchange: Name,
    /// Routing keys, at least one.
    pub keys: Keys,
    /// Whether an unroutable message is returned. `Effect::Returned` precedes the confirmation.
    pub mandatory: bool,
    /// What the first key names.
    pub kind: PublishKind,
    /// Whether to fail with `NotFound` if no queue matches. An enclosing atomic request fails too.
    /// With `mandatory`, a topic, a subscriber or a delayed exchange also counts as a match, and the permission on a
    /// queue can replace that on the default exchange.
    pub needs_queue: bool,
    /// How the publish is confirmed.
    pub answer: Answer,
    /// Whether to fail with `BrokerError::Blocked` while publishers are blocked. Otherwise the publish waits,
    /// and so do the connection's later requests.
    pub refuse_held: bool,
    /// Whether the message survives a restart in a durable queue.
    pub persistent: bool,
    /// The message priority.
    pub priority: Option<i32>,
    /// The time to live.
    pub ttl_ms: Option<u64>,
    /// The delivery delay in queues. Topics and their consumer groups receive the message at once.
    pub delay_ms: u64,
    /// Whether `delay_ms` applies only in delayed-message exchanges, and is ignored by other exchange types.
    pub delay_by_exchange: bool,
    /// Whether to fail with `Invalid` if `priority` or `delay_ms` would have no effect. A mirror does not pass it on.
    pub refuse_ignored: bool,
    /// The deduplication key.
    pub dedup: Option<Dedup>,
    /// The user id to forward to consumers.
    pub publisher: Option<Name>,
    /// Within an atomic request, the destinations that [`PublishCheck::route`](crate::PublishCheck::route) found
    /// earlier. The publish is authorized again, but keeps them, and also follows its current route if one was
    /// deleted. On the default exchange it follows only the current route, and fails if that is empty.
    pub routed: Option<Box<KeptRoute>>,
    /// The message.
    pub frame: Frame,
}

/// What a publish addresses, which also decides the permission that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishKind {
    /// The exchange, whose bindings select the destinations. Nothing is created.
    Routed,
    /// A queue, through the default exchange. Unless `needs_queue` is set, a missing queue is created as durable, which
    /// needs the configure permission. A declared topic of that name takes the message instead.
    Queue,
    /// A topic, through `amq.topic`. It is created if it does not exist.
    Topic,
    /// Only the current subscribers of a topic, as for a typing indicator.
    ///
    /// The event is not stored, delayed or deduplicated, and creates no topic. It does not wait for the disk, so it
    /// can overtake events that are not confirmed yet.
    Ephemeral,
    /// Like `Topic`, and also replaces the topic's [retained message](crate::Retain). A message without data clears
    /// it instead, and creates no topic.
    Retained,
}

impl Publish {
    /// Creates a transient, unconfirmed publish with default options.
    #[must_use]
    pub fn new(exchange: Name, key: Name, frame: Frame) -> Self {
        Self {
            exchange,
            keys: smallvec::smallvec![key],
            mandatory: false,
            kind: PublishKind::Routed,
            needs_queue: false,
            answer: Answer::None,
            refuse_held: false,
            persistent: false,
            priority: None,
            ttl_ms: None,
            delay_ms: 0,
            delay_by_exchange: false,
            refuse_ignored: false,
            dedup: None,
            publisher: None,
            routed: None,
            frame,
        }
    }

    /// Creates a persistent, confirmed publish to a topic, which is created if necessary.
    #[must_use]
    pub fn to_topic(topic: Name, frame: Frame) -> Self {
        Self {
            kind: PublishKind::Topic,
            persistent: true,
            answer: Answer::Reply,
            ..Self::new(Name::from_static(crate::AMQ_TOPIC), topic, frame)
        }
    }

    /// Makes a publish to a topic [ephemeral](PublishKind::Ephemeral).
    #[must_use]
    pub fn into_ephemeral(self) -> Self {
        Self { kind: PublishKind::Ephemeral, ..self }
    }

    /// Makes a publish to a topic [retained](PublishKind::Retained).
    #[must_use]
    pub fn into_retained(self) -> Self {
        Self { kind: PublishKind::Retained, ..self }
    }
}

/// A request to pull messages.
#[derive(Debug, Clone)]
pub struct Fetch {
    /// The id that will hold the leases. It need not belong to a running consumer.
    pub consumer: ConsumerId,
    /// The queue.
    pub queue: Name,
    /// The maximum number of messages. At least 1.
    pub max: u32,
    /// How long to wait for the first message. Zero replies immediately.
    pub wait_ms: u64,
    /// Whether messages are acknowledged on delivery.
    pub auto_ack: bool,
    /// The time after which unsettled messages are requeued. With `None`, leases last until the connection
    /// closes, or as long as the member's group says. `u64::MAX` sets no limit in a group either.
    pub lease_ms: Option<u64>,
    /// Whether each delivery carries a settlement token.
    pub tokens: bool,
}

/// A request to read messages without leasing them or marking them as delivered.
#[derive(Debug, Clone)]
pub struct Browse {
    /// The queue.
    pub queue: Name,
    /// The sequence number to start after, or `None` to start at the first message.
    pub after: Option<Seq>,
    /// The page size, from 1 to `limits::BROWSE_MESSAGES_MAX`.
    pub max: u32,
    /// The maximum total frame size. The first message is returned even if it is larger.
    pub bytes_max: u64,
}

/// A consumer to start.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Consume, ConsumerId, Name, Request};
///
/// let consume = Consume::new(ConsumerId(1), Name::new("orders")?);
/// let request = Request::Consume(Consume { prefetch: Some(100), ..consume });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Consume {
    /// The consumer id, unique within the connection.
    pub consumer: ConsumerId,
    /// The queue.
    pub queue: Name,
    /// The maximum number of unsettled deliveries. With `None`, only the connection's window applies.
    pub prefetch: Option<u32>,
    /// A prefetch pool shared with other consumers on the connection.
    pub pool: Option<PoolId>,
    /// Whether this must be the queue's only consumer.
    pub exclusive: bool,
    /// Whether messages are acknowledged on delivery.
    pub auto_ack: bool,
    /// The time after which unsettled messages are requeued. With `None`, leases last until the connection
    /// closes.
    pub lease_ms: Option<u64>,
    /// Whether each delivery carries a settlement token.
    pub tokens: bool,
    /// Consumers of higher priority are served first.
    pub priority: i32,
}

impl Consume {
    /// Creates a consumer with manual acks and no prefetch limit.
    #[must_use]
    pub fn new(consumer: ConsumerId, queue: Name) -> Self {
        Self {
            consumer,
            queue,
            prefetch: None,
            pool: None,
            exclusive: false,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
            priority: 0,
        }
    }
}

/// A change to a prefetch limit.
#[derive(Debug, Clone, Copy)]
pub enum Credit {
    /// Sets the limit of one consumer.
    Consumer(ConsumerId, Option<u32>),
    /// Like `Consumer`, for a client that takes deliveries before it can process them. It fails for jobs, whose attempt
    /// starts with the delivery, and under a delivery limit, towards which a lost connection would count them all.
    Ahead(ConsumerId, Option<u32>),
    /// Sets the limit of a pool.
    Pool(PoolId, Option<u32>),
    /// Adds a running consumer to a pool. Its unsettled deliveries count against the pool's limit.
    Join(ConsumerId, PoolId),
}

/// Identifies the deliveries to settle.
#[derive(Debug, Clone)]
pub enum Lease {
    /// Deliveries to a consumer on this connection. If any is not leased, none is settled.
    ///
    /// A position identifies a message rather than a delivery, so after a redelivery to the same consumer it
    /// refers to the new delivery.
    Positions(ConsumerId, Vec<Seq>),
    /// Exactly one delivery, on any connection.
    Token(Token),
}

/// A request to settle deliveries.
#[derive(Debug, Clone)]
pub struct Settle {
    /// The deliveries to settle.
    pub lease: Lease,
    /// The outcome to apply.
    pub outcome: Outcome,
    /// Whether to send `Reply::Settled`. An unknown delivery is always reported. A connection gets the reply
    /// immediately, and a connectionless call gets it once the settlement is durable.
    pub answer: bool,
    /// The result or error of a job. An atomic request refuses a settlement that has one.
    pub report: Option<JobReport>,
    /// The client's command, for broker events. A settlement that has one is skipped behind a failed publish that
    /// ends its channel.
    pub details: Option<SettleDetails>,
}

impl Settle {
    /// Creates a settlement that gets a reply only if it fails.
    #[must_use]
    pub fn new(lease: Lease, outcome: Outcome) -> Self {
        Self { lease, outcome, answer: false, report: None, details: None }
    }

    /// Also asks for [`Reply::Settled`].
    #[must_use]
    pub fn with_reply(self) -> Self {
        Self { answer: true, ..self }
    }
}

/// The outcome of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Acknowledges and removes the message.
    Ack,
    /// Returns the message to its original position, marked as redelivered.
    Requeue {
        /// The delay before the message is available again.
        delay_ms: u64,
    },
    /// Like `Requeue`, for a message that the consumer has not tried to process. It counts no failed delivery.
    Release,
    /// Dead-letters the message, or drops it if the queue has no dead-letter exchange.
    Reject,
    /// Like `Reject`. A consumer group records this reason on the dead letter.
    GiveUp(DeathReason),
    /// The consumer's protocol cannot carry the message. It is dead-lettered after the third attempt. Without
    /// a dead-letter target it stays in its queue and is skipped for this consumer.
    Undeliverable,
    /// Extends the lease.
    Extend {
        /// The new lease duration, from now.
        lease_ms: u64,
    },
}

/// A topology operation.
#[derive(Debug, Clone)]
pub enum Define {
    /// Declare an exchange.
    Exchange(ExchangeSpec),
    /// Check that an exchange exists.
    ExchangePassive(Name),
    /// Delete an exchange.
    DeleteExchange {
        /// The exchange name.
        name: Name,
        /// Whether to fail if the exchange has bindings.
        if_unused: bool,
    },
    /// Declare a queue.
    Queue(QueueSpec),
    /// Check that a queue exists and is not exclusive to another connection.
    QueuePassive(Name),
    /// Delete a queue.
    DeleteQueue {
        /// The queue name.
        name: Name,
        /// Whether to fail if the queue has consumers.
        if_unused: bool,
        /// Whether to fail if the queue has messages.
        if_empty: bool,
    },
    /// Remove all ready messages.
    Purge(Name),
    /// Create a binding. This is idempotent.
    Bind(BindingSpec),
    /// Remove a binding. This is idempotent.
    Unbind(BindingSpec),
    /// Declare a topic.
    Topic(TopicSpec),
    /// Delete a topic and its events.
    DeleteTopic(Name),
    /// Declare a consumer group of a topic.
    Group(GroupSpec),
    /// Delete a group and its progress, cancelling its members.
    DeleteGroup {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
    },
    /// Move a group to a position, from which all events are delivered. Outstanding leases are invalidated.
    SeekGroup {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
        /// The new position.
        to: GroupStart,
    },
    /// Like `SeekGroup`, but the unsettled events before the position are still delivered.
    ReplayGroup {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
        /// The first event to deliver again.
        from: GroupStart,
        /// The position after the last one.
        before: GroupStart,
    },
    /// End the delay of a group's events that wait for a retry. They keep their attempt counts.
    RetryNow {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
    },
    /// Deliver one event to a webhook's group again, from its dead letters or from the topic.
    Resend {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
        /// The [`Origin::id`](crate::Origin::id) with which the group first read the event.
        topic_id: u32,
        /// The offset at which the group first read the event.
        offset: Offset,
    },
    /// Change a group's delivery limit or retry schedule.
    #[doc(hidden)]
    GroupRetry {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
        /// The settings to change.
        change: RetryChange,
    },
    /// Set the filter that the members of a filtered or ordered group must have, unless it has one.
    #[doc(hidden)]
    GroupFilter {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
        /// The filter's [text](crate::Filter::describe).
        filter: String,
    },
}

/// A read-only query, scoped to the connection's vhost.
#[derive(Debug, Clone)]
pub enum Query {
    /// All queues.
    Queues,
    /// One queue.
    Queue(Name),
    /// All exchanges.
    Exchanges,
    /// Bindings, filtered by exchange or queue.
    Bindings {
        /// Filters by source exchange.
        exchange: Option<Name>,
        /// Filters by destination queue.
        queue: Option<Name>,
    },
    /// All topics.
    Topics,
    /// One topic.
    Topic(Name),
    /// Recent broker events, oldest first.
    Events {
        /// The event number to start after. Zero starts at the oldest.
        after: u64,
        /// The page size, capped at `limits::EVENTS_PAGE_MAX`.
        max: u32,
    },
    /// All groups, or those of one topic.
    Groups(Option<Name>),
    /// One group.
    Group {
        /// The topic name.
        topic: Name,
        /// The group name.
        group: Name,
    },
    /// A topic's current subscribers and group members.
    Presence(Name),
    /// A topic's retained events.
    History(HistoryQuery),
    /// Connections with their consumers.
    Connections,
    /// Broker-wide totals.
    Stats,
}
