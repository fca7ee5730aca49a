//! Problems: why a message was refused or discarded, or does not reach its consumer.

use std::collections::BTreeMap;

use framegate_frame::{Frame, names};
use serde::{Deserialize, Serialize};

use crate::AMQ_TOPIC;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::request::{NewJob, Publish};

/// What became of the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The client's request failed.
    Refused,
    /// The broker accepted the message, and no longer has it.
    Discarded,
    /// As `Discarded`, because someone asked for that. It is counted, but is not a problem.
    Removed,
    /// Only one of the message's ways has ended.
    Hindered,
    /// The message still waits. This is a state, which is looked up instead of being recorded.
    Stuck,
}

macro_rules! reasons {
    ($($name:ident = $label:literal, $fate:ident, $remedy:literal;)*) => {
        /// Why a message was refused or discarded, or does not reach its consumer.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "each remedy explains its reason")]
        pub enum Reason { $(#[serde(rename = $label)] $name),* }

        impl Reason {
            /// All reasons.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the name in the admin API and in metrics.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $label),* }
            }

            /// Returns what an operator can do about it.
            #[must_use]
            pub fn remedy(self) -> &'static str {
                match self { $(Self::$name => $remedy),* }
            }

            pub(crate) fn fate(self) -> Fate {
                match self { $(Self::$name => Fate::$fate),* }
            }
        }
    };
}

reasons! {
    Unroutable = "unroutable", Discarded,
        "Correct the routing key or topic, or add a subscriber or binding for it.";
    NotFound = "not_found", Refused,
        "Correct the name, or declare the queue or exchange before it is used. A reply address ends with its connection.";
    WriteForbidden = "write_forbidden", Refused,
        "Give the user or token the write permission for this name, or a topic rule or scope that allows it.";
    ReadForbidden = "read_forbidden", Refused,
        "Give the user or token the read permission for this name, or a topic rule or scope that allows it.";
    ConfigureForbidden = "configure_forbidden", Refused,
        "Declare the object as an administrator, or give the user the configure permission for this name.";
    SchemaViolation = "schema_violation", Refused,
        "Correct the payload, or change the schema.";
    QueueFull = "queue_full", Refused,
        "Add consumers, or raise the queue's length limit.";
    TooLarge = "too_large", Refused,
        "Send a smaller message, or raise limits.message_bytes_max.";
    Limit = "limit", Refused,
        "Stay within the limit, or raise it in the configuration or with `framegate limits`.";
    Invalid = "invalid", Refused,
        "Correct the message in the publisher.";
    EngineFailed = "engine_failed", Refused,
        "Check the Kafka or RocketMQ cluster, and publish the message again.";
    Expired = "expired", Discarded,
        "Add consumers, raise the TTL, or keep expired messages in a dead-letter queue.";
    MaxLength = "max_length", Discarded,
        "Add consumers, raise the length limit, or refuse new messages with the overflow reject-publish.";
    Rejected = "rejected", Discarded,
        "Give the queue a dead-letter queue to keep rejected messages.";
    DeliveryLimit = "delivery_limit", Discarded,
        "Find out why the consumer fails. A dead-letter queue keeps the messages that exceed the limit.";
    NoRoute = "no_route", Discarded,
        "Declare the missing dead-letter queue, or bind one to the dead-letter or delayed exchange for this key.";
    TargetFull = "target_full", Discarded,
        "Consume from the queue that receives the dead letters or delayed messages, or raise its limit.";
    DeadLetterCycle = "dead_letter_cycle", Discarded,
        "Let the dead letters end in a queue that they have not passed through.";
    Retention = "retention", Discarded,
        "Add members to the consumer group, or raise the topic's retention with `framegate retention`.";
    QueueAutoDeleted = "queue_auto_deleted", Discarded,
        "Declare the queue without auto-delete or an expiry if its messages must outlast its consumers.";
    BridgeRefused = "bridge_refused", Discarded,
        "Correct the cause, or exclude the topic from the route. Then publish the kept messages again, or purge their queue.";
    RelayRefused = "relay_refused", Hindered,
        "Raise the limit of the relay's target, or correct the publisher. Then move the kept messages to the source, or purge their queue.";
    Repaired = "repaired", Discarded,
        "The stored message was damaged. Restore it from a backup, or publish it again.";
    Purged = "purged", Removed, "";
    Deleted = "deleted", Removed, "";
    Undeliverable = "undeliverable", Hindered,
        "Consume the message with a protocol that can carry it.";
    Filtered = "filtered", Hindered,
        "If the route should forward the message, change its filter.";
    RouteBlocked = "route_blocked", Stuck,
        "Make the route's target available, or correct its URL and login. The messages wait in its source.";
    WebhookFailed = "webhook_failed", Stuck,
        "Make the receiver answer with a status from 200 to 299. `framegate webhooks enable` resumes a disabled webhook.";
    WebhookDeadLetters = "webhook_dead_letters", Stuck,
        "Repair the receiver, and run `framegate webhooks resend`. `framegate webhooks discard` removes the dead letters.";
    GroupDeadLetters = "group_dead_letters", Stuck,
        "Repair the worker, and run `framegate groups resend`. `framegate groups discard` removes the dead letters.";
    StuckConsumer = "stuck_consumer", Stuck,
        "Make the consumer acknowledge its messages, or close its connection to requeue them.";
    PublishersBlocked = "publishers_blocked", Stuck,
        "Let consumers drain the queues and groups, shorten retention, or free disk space. The server's log names the limit.";
    StandbyUnreachable = "standby_unreachable", Stuck,
        "Set cluster.advertise on that node to an address that the other nodes can reach, or open its port in the firewall.";
    BeyondRetention = "beyond_retention", Stuck,
        "Make the group's members or the webhook's receiver process the events. If nobody needs them, remove the group with `framegate groups delete`, or the webhook with `framegate webhooks delete`.";
}

impl Reason {
    /// Returns whether the broker lists and counts each occurrence as a problem.
    pub(crate) fn is_recorded(self) -> bool {
        !matches!(self.fate(), Fate::Removed | Fate::Stuck)
    }

    /// Returns the reason for a refusal, unless it is neither the fault of a client nor that of a definition.
    pub(crate) fn of_error(error: &BrokerError) -> Option<Self> {
        Some(match error {
            // These concern logins, which are logged.
            BrokerError::NotFound { kind: Kind::Vhost, .. }
            | BrokerError::Forbidden { kind: Kind::Vhost, .. } => {
                return None;
            }
            BrokerError::NotFound { .. } => Self::NotFound,
            BrokerError::Forbidden { access: Access::Write, .. } => Self::WriteForbidden,
            BrokerError::Forbidden { access: Access::Read, .. } => Self::ReadForbidden,
            BrokerError::Forbidden { access: Access::Configure, .. } => Self::ConfigureForbidden,
            BrokerError::SchemaViolation { .. } => Self::SchemaViolation,
            BrokerError::QueueFull { .. } => Self::QueueFull,
            BrokerError::TooLarge { .. } => Self::TooLarge,
            BrokerError::Limit { .. } => Self::Limit,
            BrokerError::Invalid { .. } | BrokerError::Reserved { .. } | BrokerError::Conflict => {
                Self::Invalid
            }
            BrokerError::Engine { .. } => Self::EngineFailed,
            _ => return None,
        })
    }
}

/// The kind of object at which a message has a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names say it all")]
pub enum Place {
    Vhost,
    Exchange,
    Queue,
    Topic,
    Group,
    Session,
    Route,
    Webhook,
    Node,
    Listener,
}

impl Place {
    /// Returns the name in the admin API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vhost => "vhost",
            Self::Exchange => "exchange",
            Self::Queue => "queue",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Session => "session",
            Self::Route => "route",
            Self::Webhook => "webhook",
            Self::Node => "node",
            Self::Listener => "listener",
        }
    }
}

impl From<Kind> for Place {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Vhost | Kind::Consumer => Self::Vhost,
            Kind::Exchange => Self::Exchange,
            Kind::Queue => Self::Queue,
            Kind::Topic => Self::Topic,
            Kind::Group => Self::Group,
        }
    }
}

/// The client that has caused a problem. A text is empty if it is unknown.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Culprit<'a> {
    /// The login's name.
    pub(crate) user: &'a str,
    /// The protocol and, if the client has a connection, its address.
    pub(crate) label: &'a str,
    /// The id of the client's stored session.
    pub(crate) client_id: &'a str,
}

/// One occurrence of a problem. It must quote no payload and no secret.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Incident<'a> {
    pub(crate) vhost: &'a Name,
    pub(crate) reason: Reason,
    /// The kind of `destination`.
    pub(crate) place: Place,
    /// The name of the object concerned.
    pub(crate) destination: &'a str,
    /// The message's routing key.
    pub(crate) key: &'a str,
    /// The message's id, if it has one.
    pub(crate) message_id: &'a str,
    pub(crate) client: Culprit<'a>,
    /// What the reason does not say.
    pub(crate) detail: &'a str,
    /// The number of messages.
    pub(crate) count: u64,
}

impl<'a> Incident<'a> {
    /// Describes a problem of one message, about which nothing else is known.
    pub(crate) fn new(vhost: &'a Name, reason: Reason, place: Place, destination: &'a str) -> Self {
        let client = Culprit::default();
        Self { vhost, reason, place, destination, key: "", message_id: "", client, detail: "", count: 1 }
    }

    /// Adds a message's routing key and, if its frame is in memory, its id.
    pub(crate) fn of_message(self, key: &'a str, frame: Option<&'a Frame>) -> Self {
        Self { key, message_id: frame.and_then(|frame| frame.attr(names::ID)).unwrap_or_default(), ..self }
    }
}

/// Packets of one client that its protocol has refused before they could become requests.
#[derive(Debug, Clone)]
pub struct BadInput {
    /// Why they were refused.
    pub reason: Reason,
    /// What was wrong with the latest.
    pub detail: String,
    /// The number of packets.
    pub count: u64,
}

/// The incidents with one reason, destination, key and user. The other texts are those of the latest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "as in `Incident` and `Culprit`")]
pub struct Problem {
    pub vhost: String,
    pub reason: Reason,
    pub place: Place,
    pub destination: String,
    pub key: String,
    pub message_id: String,
    pub user: String,
    pub label: String,
    pub client_id: String,
    pub detail: String,
    pub count: u64,
    /// The time of the first incident, in Unix milliseconds.
    pub first_ms: u64,
    /// The time of the latest incident, in Unix milliseconds.
    pub last_ms: u64,
}

impl Problem {
    /// Returns one incident that stands for all of this problem's.
    pub(crate) fn to_incident<'a>(&'a self, vhost: &'a Name) -> Incident<'a> {
        Incident {
            key: &self.key,
            message_id: &self.message_id,
            client: Culprit { user: &self.user, label: &self.label, client_id: &self.client_id },
            detail: &self.detail,
            count: self.count,
            ..Incident::new(vhost, self.reason, self.place, &self.destination)
        }
    }
}

/// What a queue, topic or exchange has discarded and refused since it was declared or the shard started, by reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Losses {
    /// Messages that were accepted, and then removed without reaching a consumer or a dead-letter target.
    pub discarded: BTreeMap<String, u64>,
    /// Publishes and other requests that failed.
    pub refused: BTreeMap<String, u64>,
}

/// Identifies a refused message, without holding its payload.
#[derive(Debug, Clone)]
pub(crate) struct Subject {
    pub(crate) place: Place,
    pub(crate) destination: Name,
    pub(crate) key: Name,
    pub(crate) message_id: Name,
}

impl Subject {
    pub(crate) fn of_publish(publish: &Publish) -> Self {
        let key = publish.keys.first().cloned().unwrap_or_default();
        let address = Self::of_address(&publish.exchange, key);
        Self { message_id: shorten(publish.frame.attr(names::ID)), ..address }
    }

    pub(crate) fn of_address(exchange: &Name, key: Name) -> Self {
        let (place, destination) = match exchange.as_str() {
            "" => (Place::Queue, key.clone()),
            AMQ_TOPIC => (Place::Topic, key.clone()),
            _ => (Place::Exchange, exchange.clone()),
        };
        Self { place, destination, key, message_id: Name::default() }
    }

    pub(crate) fn of_job(job: &NewJob) -> Self {
        Self { message_id: shorten(job.id.as_deref()), ..Self::of_queue(&job.queue) }
    }

    pub(crate) fn of_queue(queue: &Name) -> Self {
        Self {
            place: Place::Queue,
            destination: queue.clone(),
            key: Name::default(),
            message_id: Name::default(),
        }
    }
}

fn shorten(id: Option<&str>) -> Name {
    let id = id.unwrap_or_default();
    Name::new(&id[..id.floor_char_boundary(crate::limits::NAME_BYTES_MAX)]).unwrap_or_default()
}

/// The error of a publish, and the message concerned if that is known.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub(crate) error: BrokerError,
    pub(crate) subject: Option<Subject>,
}

impl Refusal {
    #[cold]
    pub(crate) fn of_publish(error: BrokerError, publish: &Publish) -> Box<Self> {
        Box::new(Self { error, subject: Some(Subject::of_publish(publish)) })
    }

    /// See [`BrokerError::at`].
    #[cold]
    pub(crate) fn at(self, index: Option<usize>) -> Box<Self> {
        Box::new(Self { error: self.error.at(index), ..self })
    }
}

impl From<BrokerError> for Box<Refusal> {
    #[cold]
    fn from(error: BrokerError) -> Self {
        Self::new(Refusal { error, subject: None })
    }
}

impl From<Box<Refusal>> for BrokerError {
    fn from(refusal: Box<Refusal>) -> Self {
        refusal.error
    }
}

/// Returns why and where a request was refused, unless that is no problem.
///
/// Clients use some errors to ask questions, such as whether a queue exists. Those count only for a message.
pub(crate) fn classify<'a>(
    error: &'a BrokerError,
    subject: Option<&'a Subject>,
) -> Option<(Reason, Place, &'a str)> {
    let reason = Reason::of_error(error)?;
    Some(match (error, subject) {
        (BrokerError::NotFound { .. } | BrokerError::Invalid { .. } | BrokerError::Reserved { .. }, None) => {
            return None;
        }
        // A publish that needs a queue fails in this way if no binding matches.
        (BrokerError::NotFound { kind: Kind::Queue, .. }, Some(to)) if to.place == Place::Exchange => {
            (Reason::Unroutable, to.place, &to.destination)
        }
        // The permission on `amq.topic` is that of the topic, as far as a publisher is concerned.
        (BrokerError::Forbidden { name, .. }, Some(to)) if *name == AMQ_TOPIC => {
            (reason, to.place, &to.destination)
        }
        (BrokerError::NotFound { kind, name, .. } | BrokerError::Forbidden { kind, name, .. }, _) => {
            (reason, Place::from(*kind), name)
        }
        (BrokerError::QueueFull { name }, _) => (reason, Place::Queue, name),
        (_, Some(to)) => (reason, to.place, &to.destination),
        (_, None) => (reason, Place::Vhost, ""),
    })
}
