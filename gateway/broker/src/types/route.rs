//! The endpoints of routes, and the operations that a route asks of the shard.
//!
//! A route forwards messages from one endpoint (a topic, queue or job queue) to another.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::types::error::{BrokerError, Kind};
use crate::types::ids::{ConsumerId, Seq};
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::presence_key;
use crate::types::request::{Browsed, Fetch};

/// The consumer id that holds the leases on a route's connection.
pub(crate) const ROUTE_CONSUMER: ConsumerId = ConsumerId(0);

/// Precedes the name of a route in the label of its connection.
pub(crate) const ROUTE_LABEL_PREFIX: &str = "route ";

/// The source or target of a route, written as `topic:NAME`, `queue:NAME`, `jobs:NAME` or
/// `exchange:NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Endpoint {
    /// A topic or, as a source, a topic pattern.
    Topic(Name),
    /// A queue, which is created as a durable queue if it is missing.
    Queue(Name),
    /// A queue, which is created as a job queue if it is missing.
    Jobs(Name),
    /// An exchange, which must exist.
    Exchange(Name),
}

impl Endpoint {
    /// Returns the name without its prefix.
    #[must_use]
    pub fn name(&self) -> &Name {
        match self {
            Self::Topic(name) | Self::Queue(name) | Self::Jobs(name) | Self::Exchange(name) => name,
        }
    }

    /// Returns the kind of object, for permission checks and errors.
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Topic(_) => Kind::Topic,
            Self::Queue(_) | Self::Jobs(_) => Kind::Queue,
            Self::Exchange(_) => Kind::Exchange,
        }
    }

    /// Returns whether this is a topic name with wildcards, or selects presence events.
    pub(crate) fn is_pattern(&self) -> bool {
        matches!(self, Self::Topic(name) if name.contains(['*', '#']) || presence_key::is_reserved(name))
    }
}

impl FromStr for Endpoint {
    type Err = BrokerError;

    fn from_str(text: &str) -> Result<Self, BrokerError> {
        let invalid = |reason| BrokerError::Invalid {
            what: "endpoint",
            // A remote broker's URL is easily put here by mistake.
            value: if text.contains("://") { mask_url(text) } else { text.to_owned() }
                .escape_debug()
                .take(80)
                .collect(),
            reason,
        };
        let is_partial_wildcard = |word: &str| word.len() > 1 && word.contains(['*', '#']);
        match text.split_once(':').filter(|(_, name)| !name.is_empty()) {
            Some(("topic", name)) if name.split('.').any(is_partial_wildcard) => {
                Err(invalid("has a wildcard that is not a whole word between dots"))
            }
            Some(("topic", name)) => Name::declared(name).map(Self::Topic),
            Some(("queue", name)) => Name::declared(name).map(Self::Queue),
            Some(("jobs", name)) => Name::job_queue(name).map(Self::Jobs),
            Some(("exchange", name)) => Name::declared(name).map(Self::Exchange),
            _ => Err(invalid("must be topic:NAME, queue:NAME, jobs:NAME or exchange:NAME")),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic:{name}"),
            Self::Queue(name) => write!(f, "queue:{name}"),
            Self::Jobs(name) => write!(f, "jobs:{name}"),
            Self::Exchange(name) => write!(f, "exchange:{name}"),
        }
    }
}

impl Serialize for Endpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Endpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Hides the password of a URL, or a user without one, and omits the query. The URL need not be valid.
pub(crate) fn mask_url(url: &str) -> String {
    let start = url.find("://").filter(|at| !url[..*at].contains([':', '@'])).map_or(0, |at| at + 3);
    let (scheme, rest) = url.split_at(start);
    let (login, address) = rest.rsplit_once('@').map_or((None, rest), |(login, rest)| (Some(login), rest));
    let address = address.split('?').next().unwrap_or_default();
    let authority = address.split('/').next().unwrap_or_default();
    match (login.map(|login| login.split_once(':')), authority.split_once(':')) {
        (Some(Some((user, _))), _) => format!("{scheme}{user}:***@{address}"),
        (Some(None), _) => format!("{scheme}***@{address}"),
        // What is not a port may be a password whose host was left out.
        (None, Some((host, port))) if !host.starts_with('[') && port.parse::<u16>().is_err() => {
            format!("{scheme}{host}:***")
        }
        (None, _) => format!("{scheme}{address}"),
    }
}

/// What a route does with a message that it has leased.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteAction {
    /// Moves the message to the target.
    Forward,
    /// Like `Forward`, for an operator's move: the target queue must exist and have space, and the message's
    /// TTL starts again.
    Move,
    /// Leaves the message in its queue, and hides it from this route.
    Skip,
    /// Removes the route's own copy of a topic event.
    Discard,
}

/// An operation on a route's connection.
#[derive(Debug, Clone)]
pub(crate) enum RouteTask {
    /// Creates an endpoint if it is missing.
    Create(Endpoint),
    /// Leases messages from the source, once no other route holds any.
    Pull(Fetch),
    /// Applies actions in order until one fails, and requeues all other leased messages. The reply is
    /// `Settled` with the number applied, or the error if the first one fails. `JobError::Needed` means that
    /// the first one was skipped instead.
    Settle { target: Endpoint, messages: Vec<(RouteAction, Delivery)> },
    /// Reads up to `max` parked messages from `first` onwards. They are not leased, so that they stay parked
    /// if the move fails. The reply is `Browsed`.
    ReadParked { queue: Name, first: Seq, max: usize },
    /// Moves those of the messages that are still parked, until one fails. The reply is `Settled` with the number
    /// moved, or the error if none was.
    MoveParked { target: Endpoint, messages: Vec<Browsed> },
    /// Removes one message that is not leased. With a `destination`, which has the message as it was read, this is a
    /// move. The reply is `Settled` with 1, or with 0 if the queue does not have the message.
    Take { queue: Name, seq: Seq, destination: Option<Box<(Endpoint, Browsed)>> },
    /// Ends the pending pull, and requeues the leased messages without counting a delivery attempt.
    Release,
}
