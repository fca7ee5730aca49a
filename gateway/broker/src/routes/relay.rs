//! The extension point through which a protocol runs *relays*: the routes that leave their vhost or name an
//! exchange.
//!
//! One block cannot move a message between two logs, so a relay is a client of both ends. It consumes from
//! the source, publishes to the target, and acknowledges a message once the target has confirmed it. It
//! reaches the vhosts of this server with the same protocol, over streams that a [`Dialer`] provides. One
//! implementation therefore serves remote brokers, other shards and other nodes.

use std::pin::Pin;
use std::sync::Arc;

use framegate_frame::Frame;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

pub use super::cycle::check_relays;
use super::refused_queue::{RefusedQueue, SetAsideError};
pub use super::status::{ForwardError, Progress};
use super::url::RemoteUrl;
use crate::handle::Broker;
pub use crate::shared::AckHolds;
use crate::types::internal::{RELAY_AS_PUBLISHED, RELAY_USER, is_relay_queue};
use crate::types::name::Name;

/// The listener name of a relay's connections to this server. No configured listener has it.
pub const LISTENER: &str = "(route)";

/// The name of the internal principal of those connections.
///
/// Its publishes to the default exchange name one queue, and are refused if that is full, whatever its overflow
/// setting. Further keys are not routed: they are the exchange and the routing keys that the message keeps.
/// A publish to another exchange is refused as a whole if any of its queues rejects it.
pub const USER: &str = RELAY_USER;

/// Returns whether `name` is that of a queue that a relay binds to a source exchange.
#[must_use]
pub fn is_queue(name: &str) -> bool {
    is_relay_queue(name)
}

/// As the exchange that a message keeps, stands for the default exchange and lets a full queue drop its head.
pub const AS_PUBLISHED: &str = RELAY_AS_PUBLISHED;

/// The most routes of one vhost.
pub const ROUTES_MAX: usize = crate::limits::ROUTES_MAX;

pub(super) const PLUGIN_FAILED: &str = "the relay plugin failed";

/// The value of [`Relay::refused_message`] that stands for a message which could not be stored.
pub const NO_REFUSED_MESSAGE: &[u8] = &[0];

/// A boxed future.
pub type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A byte stream to a broker.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Connects to the owner of a vhost, on this node or another. The session accepts any credentials, and has
/// every permission.
pub type Dialer = Arc<dyn Fn(&Name) -> Task<Result<Box<dyn Stream>, String>> + Send + Sync>;

/// Takes the tokens with which the brokers of the source and the target identify their vhosts, whenever an end has
/// connected. After an error, the relay must not publish on its connection, because it would feed its own source.
pub type Locator = Arc<dyn Fn([Option<String>; 2]) -> Result<(), String> + Send + Sync>;

/// Where one end of a relay is.
#[derive(Debug, Clone)]
pub enum Location {
    /// A vhost of this server.
    Vhost(Name),
    /// Another broker.
    Remote(RemoteUrl),
}

/// The queue that a relay consumes.
#[derive(Debug, Clone)]
pub struct Source {
    pub location: Location,
    pub queue: Name,
    /// The exchange and key to which the relay binds the queue.
    pub binding: Option<(Name, Name)>,
    /// Whether the route was deleted, so that the relay removes the binding instead.
    pub is_draining: bool,
}

/// Where a relay publishes.
#[derive(Debug, Clone)]
pub struct Target {
    pub location: Location,
    /// Empty if `key` names a queue.
    pub exchange: Name,
    /// `None` keeps the key of each message.
    pub key: Option<Name>,
    /// Whether the route sets the key. Otherwise, a queue of this server keeps each message's exchange and key.
    pub has_own_key: bool,
    /// Whether a missing queue is an error. Otherwise, it is declared.
    pub is_predeclared: bool,
}

impl Target {
    /// Returns whether the target is a topic, whose name replaces the key of each message.
    #[must_use]
    pub fn is_topic(&self) -> bool {
        !self.exchange.is_empty() && self.key.is_some() && !self.has_own_key
    }
}

/// What a plugin needs to run one route.
#[derive(Clone)]
pub struct Relay {
    pub name: String,
    pub vhost: Name,
    pub source: Source,
    pub target: Target,
    /// The most messages that may be delivered but not acknowledged.
    pub prefetch: u16,
    pub until_empty: bool,
    pub only_existing: bool,
    pub dialer: Dialer,
    pub locate: Locator,
    /// Checked after the confirm of a message, and before its acknowledgement.
    pub ack_holds: AckHolds,
    /// Becomes `true` when the relay should settle what it has sent, and return.
    pub stopping: watch::Receiver<bool>,
    /// Returns whether the route's shard is shutting down, which closes the relay's connections to it.
    pub is_shard_stopping: Arc<dyn Fn() -> bool + Send + Sync>,
    pub progress: watch::Sender<Progress>,
    /// A message that the target has refused, in the plugin's format. Changes are stored, so that after a
    /// restart the relay can test the target with it before it takes messages from the source.
    pub refused_message: watch::Sender<Option<Vec<u8>>>,
    pub(super) refused_queue: RefusedQueue,
}

impl Relay {
    /// Stores a message that the target will never accept in the queue `ROUTE.refused`, counts it, and lists it as a
    /// problem. `detail` must not quote a payload.
    ///
    /// # Errors
    /// Fails if the message was not stored, so that it must not be acknowledged.
    pub async fn set_aside(&self, key: &str, frame: &Frame, detail: &str) -> Result<(), SetAsideError> {
        self.refused_queue.add(key, frame, detail).await
    }
}

/// Returns the holds on the relays that `broker` runs.
#[must_use]
pub fn ack_holds(broker: &Broker) -> AckHolds {
    broker.shared().ack_holds.clone()
}

/// The holds on new connections of relays to the vhosts of one shard. The shard's plugin state contains them.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ConnectHolds {
    pub holds: AckHolds,
}

/// Runs relays.
#[derive(Debug)]
pub struct RelayPlugin {
    /// The protocol whose sessions serve the streams of the [`Dialer`].
    pub protocol: &'static str,
    /// The URL scheme and the name that RabbitMQ gives its listener, without and with TLS.
    pub schemes: [(&'static str, &'static str); 2],
    /// The name prefixes of the queues in which RabbitMQ keeps the sessions of other protocols.
    pub session_queues: &'static [&'static str],
    /// Validates a URL. The error must not quote its credentials.
    pub check: fn(&RemoteUrl) -> Result<(), String>,
    /// Forwards messages, retrying after every failure. Returns `true` if it has finished, and was not stopped.
    pub run: fn(Relay) -> Task<bool>,
    /// Unbinds the source's queue, and deletes it if it is empty or the flag is set. Fails if the queue may remain.
    pub release: fn(Source, Dialer, bool) -> Task<Result<(), String>>,
}
