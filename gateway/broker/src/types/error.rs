//! Errors returned by the broker. Each protocol maps them to its own error codes.

use crate::types::name::Name;

/// The kind of object that an error refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A virtual host.
    Vhost,
    /// An exchange.
    Exchange,
    /// A queue.
    Queue,
    /// A topic.
    Topic,
    /// A consumer of the connection.
    Consumer,
    /// A consumer group of a topic.
    Group,
}

impl Kind {
    /// Returns the lowercase name used in error messages.
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            Self::Vhost => "vhost",
            Self::Exchange => "exchange",
            Self::Queue => "queue",
            Self::Topic => "topic",
            Self::Consumer => "consumer",
            Self::Group => "group",
        }
    }
}

/// A permission on a named object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Declare, delete, purge, bind.
    Configure,
    /// Publish.
    Write,
    /// Consume, browse, subscribe.
    Read,
}

impl Access {
    /// Returns the lowercase name used in error messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Configure => "configure",
            Self::Write => "write",
            Self::Read => "read",
        }
    }
}

/// Names the vhost of an object, unless the object is the vhost itself.
fn in_vhost(kind: Kind, vhost: &Name) -> String {
    if kind == Kind::Vhost { String::new() } else { format!(" in vhost '{vhost}'") }
}

const FILTER: &str = "filter";

fn remedy(kind: Kind, argument: &str) -> &'static str {
    if kind == Kind::Group && argument == FILTER {
        "; all members of a group have the same filter, so use the group's filter or a group of another name"
    } else {
        ""
    }
}

/// The reason a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BrokerError {
    /// The object does not exist.
    #[error("{} '{name}' does not exist{}", kind.noun(), in_vhost(*kind, vhost))]
    NotFound {
        /// The kind of object.
        kind: Kind,
        /// The object's name.
        name: Name,
        /// The vhost that was searched.
        vhost: Name,
    },
    /// The object already exists with different properties.
    #[error("{} '{name}' exists with {argument} '{current}', not '{given}'{}", kind.noun(), remedy(*kind, argument))]
    Inequivalent {
        /// The kind of object.
        kind: Kind,
        /// The object's name.
        name: Name,
        /// The property that differs.
        argument: String,
        /// The current value.
        current: String,
        /// The requested value.
        given: String,
    },
    /// The object is exclusive to another connection or has an exclusive consumer.
    #[error("{} '{name}' is locked: {reason}", kind.noun())]
    Locked {
        /// The kind of object.
        kind: Kind,
        /// The object's name.
        name: Name,
        /// A description of the lock.
        reason: &'static str,
    },
    /// A deletion with `if_unused` found the object in use.
    #[error("{} '{name}' is in use", kind.noun())]
    InUse {
        /// The kind of object.
        kind: Kind,
        /// The object's name.
        name: Name,
    },
    /// A deletion with `if_empty` found messages in the queue.
    #[error("queue '{name}' is not empty ({messages} messages)")]
    NotEmpty {
        /// The queue.
        name: Name,
        /// The number of messages in the queue.
        messages: u64,
    },
    /// The name is reserved for the broker.
    #[error("{} name '{name}' is reserved", kind.noun())]
    Reserved {
        /// The kind of object.
        kind: Kind,
        /// The reserved name.
        name: Name,
    },
    /// The user lacks a required permission.
    #[error("access to {} '{name}'{} refused for user '{user}': no {} permission", kind.noun(), in_vhost(*kind, vhost), access.as_str())]
    Forbidden {
        /// The kind of object.
        kind: Kind,
        /// The object's name.
        name: Name,
        /// The object's vhost.
        vhost: Name,
        /// The user's name.
        user: Name,
        /// The missing permission.
        access: Access,
    },
    /// The connection already has a consumer with this id.
    #[error("consumer already exists")]
    ConsumerExists,
    /// The position or token is not leased, or is leased to another connection.
    #[error("unknown delivery")]
    UnknownDelivery,
    /// The queue has reached its limit and rejects publishes.
    #[error("queue '{name}' is full")]
    QueueFull {
        /// The queue.
        name: Name,
    },
    /// A resource limit has been reached.
    #[error("limit reached: at most {max} {what}")]
    Limit {
        /// The limited resource.
        what: &'static str,
        /// The limit.
        max: u64,
    },
    /// A job request failed.
    #[error(transparent)]
    Job(#[from] crate::types::request::JobError),
    /// The message is larger than `Limits::message_bytes_max`.
    #[error("message of {bytes} bytes is larger than {max}")]
    TooLarge {
        /// The frame size in bytes.
        bytes: u64,
        /// The maximum size in bytes.
        max: u64,
    },
    /// A field has an invalid value.
    #[error("{what} '{value}' {reason}")]
    Invalid {
        /// The field's name.
        what: &'static str,
        /// The value, possibly truncated.
        value: String,
        /// Why the value is invalid.
        reason: &'static str,
    },
    /// The deduplication key was already used for different content.
    #[error("duplicate message id with different content")]
    Conflict,
    /// The feature is not supported by this version.
    #[error("{what} is not supported by this version")]
    NotSupported {
        /// The feature.
        what: &'static str,
    },
    /// Publishers are temporarily blocked and the request does not wait. Nothing was published.
    #[error("publishers are held: {reason}")]
    Blocked {
        /// Why publishers are blocked.
        reason: crate::types::blocking::BlockedReason,
    },
    /// The broker is shutting down and accepts no more publishes.
    #[error("the broker is shutting down")]
    Stopping,
    /// The shard stopped after a storage failure. Unconfirmed messages may be lost.
    #[error("storage has failed, the broker is stopping")]
    StorageFailed,
    /// A value of the key-value store cannot be read from storage. It is kept, and the read may be retried.
    #[error("cannot read the stored value of key {key:?}: {cause}")]
    UnreadableValue {
        /// The key, after its namespace and a colon.
        key: String,
        /// The storage error.
        cause: String,
    },
    /// The engine that stores the topic did not acknowledge the message.
    #[error("engine '{engine}': {cause}")]
    Engine {
        /// The engine's name in the configuration.
        engine: Name,
        /// The kind of failure.
        failure: crate::types::external::EngineFailure,
        /// The engine's error.
        cause: String,
    },
    /// The local copy of an engine's topic is at a retention limit, and takes no further records until a
    /// consumer group has settled its oldest event.
    #[error("topic '{topic}' is at its retention limit, and waits for consumer group '{group}'")]
    #[non_exhaustive]
    GroupBehind {
        /// The topic.
        topic: Name,
        /// The group that is furthest behind.
        group: Name,
    },
    /// Another user's connection holds the name that a session tried to claim.
    #[error("the name '{name}' is claimed by another user")]
    #[non_exhaustive]
    ClaimedByOtherUser {
        /// The name, possibly truncated.
        name: String,
    },
    /// This node lost its connection to the shard's owner before the reply arrived. The request may be retried.
    #[error("the connection to the shard's owner was interrupted; the request may have taken effect")]
    Interrupted,
    /// The payload does not match a [schema](crate::schema) of a topic or queue that it would reach.
    #[error("payload does not match schema '{schema}' at {}: {reason}", describe_pointer(.pointer))]
    #[non_exhaustive]
    SchemaViolation {
        /// The schema's name.
        schema: Name,
        /// The JSON pointer of the invalid value, possibly truncated. It is empty for the whole payload.
        pointer: String,
        /// The rule that the value breaks. It can name properties, but quotes no value of the payload.
        reason: String,
    },
    /// One message has caused the refusal of its batch. Only a request that asks for the position gets this error,
    /// with [`Answer::Part`](crate::Answer::Part) or [`NewJob::position`](crate::NewJob::position).
    #[error("{cause}")]
    #[non_exhaustive]
    InBatch {
        /// The message's position, from 0.
        index: usize,
        /// The message's own error.
        cause: Box<BrokerError>,
    },
}

fn describe_pointer(pointer: &str) -> String {
    if pointer.is_empty() { "the top level".to_owned() } else { format!("'{pointer}'") }
}

const EXCLUSIVE_QUEUE: &str = "it is exclusive to another connection";
const CONSUMERS: &str = "consumers per connection";
pub(crate) const PUBLISH_RATE: &str = "publishes per second per user";
pub(crate) const EXCHANGE_TYPE: &str = "exchange type";
pub(crate) const BINDING_WEIGHT: &str = "binding key";
pub(crate) const MATCH_MODE: &str = "x-match";

/// The cases of one [`BrokerError`] variant to which protocols give their own code or text. Match on these
/// instead of an error's text, which may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorCase<'a> {
    /// `Locked`: the queue is exclusive to another connection.
    ExclusiveQueue,
    /// `Limit`: the connection has as many consumers as it may.
    TooManyConsumers,
    /// `Invalid`: no exchange type has this name.
    ExchangeType(&'a str),
    /// `Invalid`: this binding key of a consistent hash exchange is not a weight.
    BindingWeight(&'a str),
    /// `Invalid`: this value of a binding's `x-match` is unknown.
    MatchMode(&'a str),
}

impl BrokerError {
    pub(crate) fn exclusive_queue(name: &Name) -> Self {
        Self::Locked { kind: Kind::Queue, name: name.clone(), reason: EXCLUSIVE_QUEUE }
    }

    /// Refuses a member whose filter is not its group's. An empty text stands for no filter.
    #[must_use]
    pub fn other_group_filter(group: &Name, current: &str, given: &str) -> Self {
        let [current, given] =
            [current, given].map(|text| if text.is_empty() { "none" } else { text }.to_owned());
        Self::Inequivalent {
            kind: Kind::Group,
            name: group.clone(),
            argument: FILTER.to_owned(),
            current,
            given,
        }
    }

    pub(crate) fn too_many_consumers(max: usize) -> Self {
        Self::Limit { what: CONSUMERS, max: max as u64 }
    }

    /// Attributes the error to the message at `index` of a batch, unless any other message would have met it too.
    #[must_use]
    pub fn at(self, index: Option<usize>) -> Self {
        let is_general = matches!(
            self,
            Self::Blocked { .. }
                | Self::Stopping
                | Self::StorageFailed
                | Self::Interrupted
                | Self::NotSupported { .. }
                | Self::InBatch { .. }
                | Self::Limit { what: PUBLISH_RATE, .. }
                | Self::Forbidden { kind: Kind::Vhost, .. }
                | Self::NotFound { kind: Kind::Vhost, .. }
                | Self::Engine { failure: crate::types::external::EngineFailure::Unavailable, .. }
        );
        match index {
            Some(index) if !is_general => Self::InBatch { index, cause: Box::new(self) },
            _ => self,
        }
    }

    /// Separates the position that [`at`](Self::at) has added from the error.
    #[must_use]
    pub fn split(self) -> (Option<usize>, Self) {
        match self {
            Self::InBatch { index, cause } => (Some(index), *cause),
            error => (None, error),
        }
    }

    /// Returns the error without its position in a batch.
    pub(crate) fn cause(&self) -> &Self {
        if let Self::InBatch { cause, .. } = self { cause } else { self }
    }

    /// Returns the special case of this error, if it is one.
    #[must_use]
    pub fn case(&self) -> Option<ErrorCase<'_>> {
        Some(match self {
            Self::Locked { reason: EXCLUSIVE_QUEUE, .. } => ErrorCase::ExclusiveQueue,
            Self::Limit { what: CONSUMERS, .. } => ErrorCase::TooManyConsumers,
            Self::Invalid { what: EXCHANGE_TYPE, value, .. } => ErrorCase::ExchangeType(value),
            Self::Invalid { what: BINDING_WEIGHT, value, .. } => ErrorCase::BindingWeight(value),
            Self::Invalid { what: MATCH_MODE, value, .. } => ErrorCase::MatchMode(value),
            _ => return None,
        })
    }
}
