//! What monitoring reads: statistics of queues, topics and groups, consumers, and alarms.

use crate::types::ids::{ConnectionId, ConsumerId, Offset};
use crate::types::name::Name;

/// The statistics of queues, topics and consumer groups, each sorted by vhost and name.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Statistics {
    /// Queues, including job queues.
    pub queues: Vec<QueueStats>,
    /// Topics.
    pub topics: Vec<TopicStats>,
    /// Consumer groups.
    pub groups: Vec<GroupStats>,
    /// The totals of each vhost that has topics.
    pub topic_summaries: Vec<TopicSummary>,
}

/// The totals of the topics in one vhost.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSummary {
    /// The vhost.
    pub vhost: Name,
    /// The number of topics.
    pub topics: u64,
    /// The retained events.
    pub events: u64,
    /// The events that were appended.
    pub published: u64,
    /// Whether the vhost has too many topics for a [summary](crate::Admin::summary) to list them all.
    pub is_large: bool,
    /// Whether the principal may see every topic. Otherwise the totals cover only the listed topics.
    pub is_unrestricted: bool,
}

/// Monotonic counters of a queue or consumer group, since its declaration or the broker's start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Messages added. A job counts again for each retry.
    pub published: u64,
    /// Messages pushed to consumers.
    pub delivered: u64,
    /// Messages returned by pulls.
    pub fetched: u64,
    /// Messages acknowledged, including those that were acknowledged on delivery.
    pub acked: u64,
    /// Pushed or pulled messages that may have been delivered before.
    pub redelivered: u64,
}

/// The statistics of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// Distinguishes the queue from earlier ones of its name.
    pub id: u32,
    /// The queue's vhost.
    pub vhost: Name,
    /// The queue's name.
    pub name: Name,
    /// Whether the queue orders its messages as jobs.
    pub is_job_queue: bool,
    /// The connection that owns an exclusive queue.
    pub owner: Option<ConnectionId>,
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that are delivered and not settled.
    pub unacked: u64,
    /// Messages that are delayed, or wait to be dead-lettered.
    pub delayed: u64,
    /// Those of `delayed` that no dead-letter target has accepted, such as exhausted messages without a target.
    pub parked: u64,
    /// The size of all messages, in frame bytes.
    pub bytes: u64,
    /// The size of the payloads. Jobs, and messages from before the last start, count with their attributes.
    pub payload_bytes: u64,
    /// The part of `payload_bytes` that is in unacknowledged messages.
    pub unacked_payload_bytes: u64,
    /// The number of push consumers.
    pub consumers: u32,
    /// The time since the oldest ready or unacknowledged message was published or became due.
    pub oldest_age_ms: Option<u64>,
    /// The time since the last publish, delivery or acknowledgement.
    pub idle_ms: u64,
    /// The queue's counters.
    pub traffic: Traffic,
}

/// The statistics of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicStats {
    /// Distinguishes the topic from earlier ones of its name.
    pub id: u32,
    /// The topic's vhost.
    pub vhost: Name,
    /// The topic's name.
    pub name: Name,
    /// The oldest retained offset.
    pub first: Offset,
    /// The offset of the next event.
    pub next: Offset,
    /// The number of retained events. Removed events leave gaps between `first` and `next`.
    pub events: u64,
    /// The size of the retained events, in frame bytes.
    pub bytes: u64,
    /// The number of live subscriptions that match the topic.
    pub subscribers: u32,
    /// The age of the oldest retained event.
    pub oldest_age_ms: Option<u64>,
    /// The age of the newest retained event.
    pub idle_ms: Option<u64>,
    /// Events appended since the topic was created.
    pub published: u64,
    /// Events that clients have removed since the topic was created.
    pub deleted: u64,
    /// The age limit in force.
    pub age_ms_max: u64,
    /// The size limit in force.
    pub bytes_max: u64,
}

/// The statistics of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStats {
    /// The group's vhost.
    pub vhost: Name,
    /// The topic that the group reads.
    pub topic: Name,
    /// The group's name.
    pub name: Name,
    /// Events that the group has not settled, including the unacknowledged ones.
    pub lag: u64,
    /// Events that are delivered and not settled.
    pub unacked: u64,
    /// The number of push consumers.
    pub consumers: u32,
    /// The age of the oldest unsettled event.
    pub oldest_age_ms: Option<u64>,
    /// The dead letters that the group keeps.
    pub dead_letters: u64,
    /// Whether the topic keeps events beyond the default retention, because the group has not settled them.
    pub is_beyond_retention: bool,
    /// The time since the last publish, delivery or acknowledgement.
    pub idle_ms: u64,
    /// The group's counters.
    pub traffic: Traffic,
}

/// A client that consumes from a queue or consumer group, or holds unacknowledged messages of one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerInfo {
    /// The vhost of the queue or group.
    pub vhost: Name,
    /// The consumer's connection. Id 0 stands for requests without a connection, such as HTTP polls.
    pub connection: ConnectionId,
    /// The consumer's id within that connection.
    pub consumer: ConsumerId,
    /// The protocol and peer of the connection.
    pub label: String,
    /// The user of the connection. Empty for requests without a connection.
    pub user: Name,
    /// Tells users of one name apart.
    pub(crate) account: u64,
    /// The queue or, for a member of a group, the topic.
    pub queue: Name,
    /// The consumer group.
    pub group: Option<Name>,
    /// The limit on unacknowledged messages: the consumer's own, or else that of its pool.
    pub prefetch: Option<u32>,
    /// Whether messages are acknowledged on delivery.
    pub auto_ack: bool,
    /// Whether the broker pushes messages to the consumer. Otherwise it pulls, or has been cancelled.
    pub is_push: bool,
    /// Whether this is a push consumer that is not on standby behind a single active consumer.
    pub active: bool,
    /// Whether the consumer has exclusive access to the queue.
    pub exclusive: bool,
    /// The consumer's priority.
    pub priority: i32,
    /// Messages that are delivered and not settled.
    pub unacked: u64,
    /// The time since the oldest of them was delivered.
    pub oldest_unacked_ms: Option<u64>,
}

/// The conditions that need an operator's attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Alarms {
    /// A write failed for lack of disk space.
    pub disk_full: bool,
    /// Less than `Limits::disk_free_min_bytes` is free.
    pub disk_low: bool,
    /// The message index has reached `Limits::index_bytes_max`.
    pub memory: bool,
    /// More than `Limits::log_queue_bytes_max` bytes wait to be written.
    pub write_backlog: bool,
    /// The store has failed, and the broker must be restarted.
    pub storage_failed: bool,
    /// The number of queues, groups, topics and plugin keys with stored data that cannot be read.
    pub unreadable: u64,
}

impl Alarms {
    /// Returns the name of every alarm, and whether it is raised.
    #[must_use]
    pub fn states(&self) -> [(&'static str, bool); 6] {
        [
            ("disk_full", self.disk_full),
            ("disk_low", self.disk_low),
            ("memory", self.memory),
            ("write_backlog", self.write_backlog),
            ("storage_failed", self.storage_failed),
            ("unreadable_data", self.unreadable > 0),
        ]
    }

    /// Returns the names of the raised alarms.
    #[must_use]
    pub fn active(&self) -> Vec<&'static str> {
        self.states().into_iter().filter_map(|(name, is_raised)| is_raised.then_some(name)).collect()
    }

    /// Returns whether publishes are blocked or refused.
    #[must_use]
    pub fn blocks_publishers(&self) -> bool {
        self.disk_full || self.disk_low || self.memory || self.write_backlog || self.storage_failed
    }
}
