//! Stored sessions: a client's subscriptions, waiting messages and will, which can outlive its connection.

use std::time::Instant;

use crate::types::ids::{ConnectionId, Seq};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{Consume, Publish};

/// The exchange in the envelope of a retained message. Its second key is the pattern that found it.
pub(crate) const RETAINED_EXCHANGE: &str = "amq.framegate.retained";

pub(crate) const DEFAULT_WINDOW: u16 = 4096;

/// A request about the connection's session. All but `Open` fail with `Invalid` if it has none.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum SessionRequest {
    /// Takes a session from the connection that holds it, or resumes or creates it. The reply is
    /// [`Reply::Session`](crate::Reply::Session), or `ClaimedByOtherUser` if another user created it.
    /// Another [account](crate::Principal::with_account) of the same name is another user, but the session of a
    /// deleted one is replaced. A login takes over an anonymous session only if it may read all its subscriptions;
    /// see [`SessionSpec::may_be_separate`].
    Open(Box<SessionSpec>),
    /// Adds subscriptions, or replaces their options, all or none. The reply is `Reply::Done`, once they are
    /// durable and route messages.
    ///
    /// A wildcard may match keys that the user may not read. The broker does not deliver those messages, unless
    /// [`SessionSpec::checks_read_permission`] is set.
    Subscribe(Vec<SessionSubscription>),
    /// Removes subscriptions, ignoring unknown ones. The reply is `Reply::Done`.
    Unsubscribe(Vec<SessionSubscription>),
    /// Starts a consumer of the session's messages, or of those of one of its shared subscriptions.
    /// [`Consume::queue`] is not used. The reply is `Reply::Done`.
    Consume(Consume, Option<SessionSubscription>),
    /// Discards the will. The reply is `Reply::Done`.
    CancelWill,
    /// Replaces [`SessionSpec::expiry_ms`], unless that is zero. The reply is `Reply::Done`.
    SetExpiry(u64),
}

/// A session to open.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SessionSpec {
    /// Identifies the session within its protocol and vhost. At most 1 KiB, without NUL.
    pub id: String,
    /// Whether an existing session is ended instead of resumed.
    pub is_fresh: bool,
    /// How long the session outlives its connection, or [`NEVER`](Self::NEVER). With zero, it is not stored.
    pub expiry_ms: u64,
    /// The number of waiting messages above which the oldest is dropped, transient ones first.
    pub messages_max: u64,
    /// The most unacknowledged messages that the protocol allows this connection. After a crash, that many count as
    /// sent. The default is 4,096.
    pub window: u16,
    /// The number of sessions in the vhost at which a new one is refused.
    pub sessions_max: u64,
    /// The message to publish when the connection ends. It is dropped if it violates a schema.
    pub will: Option<Will>,
    /// When the connection reached its node. Without it, the connection is not ordered among those of its client.
    pub arrival: Option<Arrival>,
    /// The client's own id, if the client has given up and this is a temporary session for its publishes. They do not
    /// change a retained message that a later connection of that id and user has changed; see
    /// [`Reply::Superseded`](crate::Reply::Superseded).
    pub abandoned_id: Option<String>,
    /// Whether the protocol checks each delivery with [`Principal::may_receive`](crate::Principal::may_receive), for
    /// example to finish an exchange that began before the user lost a permission. By default, the broker discards
    /// the session's copy of a message if the user may read none of its keys. It always filters shared subscriptions.
    pub checks_read_permission: bool,
    /// Whether a login that must not take over the anonymous session of this id gets one of its own, instead of a
    /// refusal. The reply is then [`Reply::SeparateSession`](crate::Reply::SeparateSession).
    pub may_be_separate: bool,
}

impl SessionSpec {
    /// The expiry of a session that is kept until it is deleted.
    pub const NEVER: u64 = u64::MAX;

    /// Describes a session that ends with its connection.
    #[must_use]
    pub fn new(id: impl Into<String>, messages_max: u64, sessions_max: u64) -> Self {
        Self {
            id: id.into(),
            is_fresh: false,
            expiry_ms: 0,
            messages_max,
            window: DEFAULT_WINDOW,
            sessions_max,
            will: None,
            arrival: None,
            abandoned_id: None,
            checks_read_permission: false,
            may_be_separate: false,
        }
    }

    /// Returns the prefix of the [stored keys](crate::StoreBatch) that are deleted with the session `id`.
    #[must_use]
    pub fn key_prefix(id: &str) -> String {
        format!("{id}\0k")
    }
}

/// When a connection reached its node. After a stall, connections reach the shard in any order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Arrival {
    /// The time at which the connection was accepted, or since which its listener had not been served.
    pub time: Instant,
    /// The random id of the listening socket, and the connection's position among those that it accepted.
    pub position: Option<(u64, u64)>,
}

impl Arrival {
    /// Creates an arrival.
    #[must_use]
    pub fn new(time: Instant, position: Option<(u64, u64)>) -> Self {
        Self { time, position }
    }

    pub(crate) fn is_after(&self, other: &Self) -> bool {
        match (self.position, other.position) {
            (Some(own), Some(other)) if own.0 == other.0 => own.1 > other.1,
            _ => self.time > other.time,
        }
    }
}

/// The state with which a session continues.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ResumedSession {
    /// Its subscriptions.
    pub subscriptions: Vec<SessionSubscription>,
    /// The messages of its own queue that an earlier connection may have sent. They will be delivered again, if
    /// the user may still read them.
    pub sent: Vec<(Seq, Envelope)>,
    /// The positions of messages that an earlier connection may have sent, and whose events have been removed since.
    pub removed: Vec<Seq>,
}

/// A message that the broker publishes when a session's connection ends, also after a crash.
///
/// It is authorized when the session is opened, and dropped if the login loses that right. After a restart, that
/// check needs a [reference](crate::LoginValidator::reference) to the login.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Will {
    /// A publish to `amq.topic` of at most 128 KiB. Its first key, persistence and TTL are used.
    pub publish: Publish,
    /// The time in which resuming the session cancels the will. The end of the session cuts it short.
    pub delay_ms: u64,
    /// The effect on the retained message of the key.
    pub retain: Retain,
    /// The login's [client id](crate::Principal::with_client_id), if it differs from the session's id.
    pub client_id: Option<String>,
}

impl Will {
    /// Creates a will.
    #[must_use]
    pub fn new(publish: Publish, delay_ms: u64, retain: Retain) -> Self {
        Self { publish, delay_ms, retain, client_id: None }
    }
}

/// The effect of a publish to `amq.topic` on the *retained message* of its key, which later subscriptions find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Retain {
    /// The retained message stays as it is.
    #[default]
    Unchanged,
    /// The message becomes the retained one, until it is replaced or its TTL ends.
    Replace,
    /// The retained message is removed.
    Clear,
}

/// A session's subscription to keys of `amq.topic`. Its pattern and group identify it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionSubscription {
    /// The pattern, without NUL. If it starts with a wildcard, it does not match keys that start with `$`.
    pub pattern: Name,
    /// Empty, or the name under which sessions share the subscription. Each message then goes to one of them.
    pub group: Name,
    /// A value of the protocol, which is stored and returned when the session is resumed. The broker reads only
    /// the bits [`NO_LOCAL`](Self::NO_LOCAL) and [`LIVE_ONLY`](Self::LIVE_ONLY).
    pub options: u64,
    /// Whether subscribing also queues the matching retained messages. Ignored with a group.
    pub wants_retained: bool,
}

impl SessionSubscription {
    /// The option of a subscription that excludes its own connection's messages. They then take no room in a
    /// backlog, but the protocol must still skip those that it receives.
    pub const NO_LOCAL: u64 = 4;
    /// The option of a subscription that collects nothing while its session is offline. In a group, it leaves the
    /// persistent messages from before its consumer started to the members without this option, if there are any.
    pub const LIVE_ONLY: u64 = 16;

    /// Creates a subscription that asks for no retained messages.
    #[must_use]
    pub fn new(pattern: Name, group: Name, options: u64) -> Self {
        Self { pattern, group, options, wants_retained: false }
    }
}

impl Envelope {
    /// Returns the pattern of the new subscription that found this message, if it is a retained one.
    #[must_use]
    pub fn retained_for(&self) -> Option<&Name> {
        self.keys.get(1).filter(|_| self.exchange == RETAINED_EXCHANGE)
    }
}

/// The status of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionInfo {
    /// The protocol that opened the session.
    pub protocol: String,
    /// The session's id.
    pub id: String,
    /// The user who created it.
    pub user: Name,
    /// The connection that holds it.
    pub connection: Option<ConnectionId>,
    /// How long it outlives its connection, or [`SessionSpec::NEVER`].
    pub expiry_ms: u64,
    /// How long it has had no connection.
    pub offline_ms: Option<u64>,
    /// Its first 100 subscriptions.
    pub subscriptions: Vec<SessionSubscription>,
    /// For each of `subscriptions`, the messages that wait for its group, or `None` if it is not shared.
    pub group_ready: Vec<Option<u64>>,
    /// The number of its subscriptions.
    pub subscription_count: u64,
    /// The messages that wait for delivery, without those of shared subscriptions.
    pub ready: u64,
    /// The messages that wait for an acknowledgement, likewise.
    pub unacked: u64,
    /// The messages that its full queue has dropped since the broker started.
    pub dropped: u64,
    /// Whether it has a will that is not published yet.
    pub has_will: bool,
}

/// A page of sessions, by protocol and id.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SessionPage {
    /// The sessions of the page.
    pub sessions: Vec<SessionInfo>,
    /// The number of sessions on all pages.
    pub total: u64,
}

/// The sessions and retained messages of a vhost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SessionTotals {
    /// The vhost.
    pub vhost: Name,
    /// The number of sessions.
    pub sessions: u64,
    /// The number of those that have a connection.
    pub connected: u64,
    /// The number of their subscriptions.
    pub subscriptions: u64,
    /// The messages that they and their shared subscriptions hold.
    pub messages: u64,
    /// The messages that their full queues have dropped since the broker started.
    pub dropped: u64,
    /// The number of retained messages.
    pub retained: u64,
}
