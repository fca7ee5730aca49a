//! Internal queues: queues in which plugins store their own state, and which clients cannot reach.

use crate::access::Principal;
use crate::types::error::{Access, BrokerError};
use crate::types::name::Name;
use crate::types::reserved_names::ReservedNames;

/// The name of the internal principal as which relays publish.
pub(crate) const RELAY_USER: &str = "routes";

/// Starts the name of the queue that a relay binds to a source exchange behind a URL.
pub(crate) const REMOTE_RELAY_QUEUE_PREFIX: &str = "framegate.route.";

/// The same for another vhost of this server. Release 0.1.1 does not run the relay, so policies would discard what
/// waits for it. That release takes the name for a [route's backlog](ROUTE_BACKLOG_PREFIX), which is exempt.
pub(crate) const LOCAL_RELAY_QUEUE_PREFIX: &str = "framegate.route-backlog.relay.";

/// Returns whether a name consists of `prefix` and the 32 hexadecimal digits that a relay generates.
fn has_relay_id(queue: &str, prefix: &str) -> bool {
    queue.strip_prefix(prefix).is_some_and(|id| id.len() == 32 && id.bytes().all(|c| c.is_ascii_hexdigit()))
}

/// A relay behind a URL is an ordinary client, so such a name is not reserved.
pub(crate) fn is_remote_relay_queue(queue: &str) -> bool {
    has_relay_id(queue, REMOTE_RELAY_QUEUE_PREFIX)
}

/// Such a queue is [private](is_private), but administrators may read and configure it, and monitoring lists it.
pub(crate) fn is_local_relay_queue(queue: &str) -> bool {
    has_relay_id(queue, LOCAL_RELAY_QUEUE_PREFIX)
}

pub(crate) fn is_relay_queue(queue: &str) -> bool {
    is_remote_relay_queue(queue) || is_local_relay_queue(queue)
}

/// See `relay::AS_PUBLISHED`. No exchange has this name, because its prefix is reserved.
pub(crate) const RELAY_AS_PUBLISHED: &str = "amq.as-published";

/// Returns whether `principal` is that of a route, and not a user of the same name.
#[inline]
pub(crate) fn is_relay(principal: &Principal) -> bool {
    principal.is_internal() && principal.name().as_str() == RELAY_USER
}

/// Clients cannot create queues or exchanges whose names have this prefix.
pub(crate) const RESERVED_PREFIX: &str = "amq.";

/// The prefix of the queues behind direct reply-to, which clients do not regard as queues.
pub(crate) const DIRECT_REPLY_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// The hidden queue in each vhost that holds messages for delayed exchanges until they are due.
pub(crate) const DELAYED_QUEUE: &str = "amq.framegate.delayed";

/// The hidden queue in each vhost that holds jobs which have finished or wait for other jobs.
pub(crate) const JOB_ARCHIVE_QUEUE: &str = "amq.framegate.jobs";

/// The name of every hidden queue that holds the messages of a session or of a shared subscription.
/// Its [prefix](OUTBOUND_QUEUE_PREFIX) makes release 0.1.1 keep clients and policies away from it too.
pub(crate) const SESSION_QUEUE: &str = "framegate.engine-outbound.(session)";

/// The prefix of the private queues that hold topic events until a route forwards them.
pub(crate) const ROUTE_BACKLOG_PREFIX: &str = "framegate.route-backlog.";

/// The prefix of the private queues that hold messages until a topic engine has stored them.
pub(crate) const OUTBOUND_QUEUE_PREFIX: &str = "framegate.engine-outbound.";

/// What a queue is for. The role is not stored, because it follows from the queue's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueRole {
    Client,
    Session,
    Delayed,
    JobArchive,
    LocalRelay,
    RouteBacklog,
    EngineOutbound,
    Plugin { accepts_publishes: bool },
}

impl QueueRole {
    pub(crate) fn of(queue: &str) -> Self {
        match queue {
            SESSION_QUEUE => Self::Session,
            DELAYED_QUEUE => Self::Delayed,
            JOB_ARCHIVE_QUEUE => Self::JobArchive,
            _ if is_local_relay_queue(queue) => Self::LocalRelay,
            _ if queue.starts_with(ROUTE_BACKLOG_PREFIX) => Self::RouteBacklog,
            _ if queue.starts_with(OUTBOUND_QUEUE_PREFIX) => Self::EngineOutbound,
            _ => ReservedNames::all()
                .find_map(|names| {
                    let accepts_publishes = names.write_only_queues.contains(&queue);
                    (accepts_publishes || names.private_queues.contains(&queue))
                        .then_some(Self::Plugin { accepts_publishes })
                })
                .unwrap_or(Self::Client),
        }
    }

    /// Whether the queue is absent from the topology, so that clients cannot see or use it.
    pub(crate) fn is_hidden(self) -> bool {
        matches!(self, Self::Session | Self::Delayed | Self::JobArchive)
    }

    pub(crate) fn is_internal(self) -> bool {
        matches!(self, Self::Session | Self::RouteBacklog | Self::EngineOutbound | Self::Plugin { .. })
    }

    /// Whether `access` to the queue is denied to clients, whatever their permissions.
    pub(crate) fn denies(self, access: Access) -> bool {
        match self {
            Self::Plugin { accepts_publishes: true } => access != Access::Write,
            _ => self.is_internal() || self == Self::LocalRelay,
        }
    }
}

/// Whether the queue is reserved for the gateway. Clients may still be allowed to publish to it.
pub(crate) fn is_internal(queue: &str) -> bool {
    QueueRole::of(queue).is_internal()
}

/// Whether the queue is closed to the publishes of all clients.
pub(crate) fn is_private(queue: &str) -> bool {
    QueueRole::of(queue).denies(Access::Write)
}

/// Refuses a [reserved](ReservedNames::is_internal_queue) publisher, which consumers trust, even from a user of that name.
#[inline]
pub(crate) fn check_publisher(principal: &Principal, publisher: Option<&Name>) -> Result<(), BrokerError> {
    match publisher {
        Some(name) if !principal.is_internal() && is_internal(name) => Err(BrokerError::Invalid {
            what: "user id",
            value: name.to_string(),
            reason: "is reserved for the server",
        }),
        _ => Ok(()),
    }
}
