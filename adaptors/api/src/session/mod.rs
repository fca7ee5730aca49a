//! The types that a [`Session`] exchanges with the driver, and building blocks for framing, acks and transactions.

pub(crate) mod auth;
pub(crate) mod budget;
pub(crate) mod consume;
pub(crate) mod framing;
pub(crate) mod held;
mod login;
pub(crate) mod login_client;
pub(crate) mod outbound;
mod outbound_store;
pub(crate) mod spare;
pub(crate) mod subscription_budget;
pub(crate) mod unacked;

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_broker::{
    Arrival, BrokerError, ConnectionOptions, ConsumerId, Cursor, Effect, FeedItem, HeaderTable, Name,
    PresenceEvent, Principal, Request, RequestId,
};

pub use self::auth::{Authenticator, RevokeError};
pub use self::budget::{Reservation, UNFINISHED_BYTES_MAX, UnfinishedBudget};
pub use self::consume::ConsumeOrDeclare;
pub use self::framing::{FramingError, PREFIX_BYTES, Packet, next_packet, put_packet};
pub use self::held::Held;
pub use self::login::{CREDENTIAL_BYTES_MAX, Credentials, Login, LoginError, Secret, TokenFault, Welcome};
pub use self::outbound::{Chunk, Close, Outbound};
pub use self::subscription_budget::{SubscriptionBudget, SubscriptionCharge};
pub use self::unacked::{ConsumerSeqs, Unacked, UnackedError};
use crate::connections::{CloseNotice, ConnectionDetails, ConnectionEnd, ConnectionHandle, Disconnect};
pub use crate::driver::SUBSCRIPTIONS_MAX;
use crate::plugin::registry::Adaptors;
pub use crate::plugin::registry::{OpenWebSocket, Serve, WebSocketRequest};
use crate::plugin::state::ServerState;

/// The default size limit of an incoming WebSocket message.
pub const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// The type of a session's WebSocket messages. The other type closes the connection with 1003, unless the
/// session reads a [byte stream](Session::is_byte_stream).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MessageFormat {
    /// UTF-8 text.
    #[default]
    Text,
    /// Bytes.
    Binary,
}

/// The result of [`Session::read`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The bytes consumed. The rest is passed to the next call.
    pub consumed: usize,
    /// The number of bytes after `consumed` that the next call needs. 0 and 1 both mean any input.
    pub need: usize,
}

/// Closes the connection. The session writes its protocol's error message before returning this.
///
/// [`Session::effect`] still gets the deliveries that the broker has acknowledged automatically; see
/// [`Outbound::flush_deliveries`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct SessionError {
    /// The cause, for the log.
    pub reason: String,
}

impl SessionError {
    /// Creates an error.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

/// The connection details and server resources available to a new session.
#[derive(Clone)]
pub struct SessionContext {
    /// The client's address.
    pub peer: SocketAddr,
    /// Name of the listener.
    pub listener: &'static str,
    /// Vhost of the listener.
    pub vhost: Name,
    /// Whether anonymous logins are accepted on this listener.
    pub anonymous: bool,
    /// Reads headers of frames of any protocol.
    pub headers: HeaderTable,
    /// Adaptors by name.
    pub adaptors: Adaptors,
    /// The state shared by the whole server.
    pub state: ServerState,
    /// The server's memory budget for client input.
    pub budget: UnfinishedBudget,
    /// The plugin's section of the configuration; `Null` when absent.
    pub settings: Arc<serde_json::Value>,
    /// Largest message in frame bytes.
    pub message_bytes_max: usize,
}

impl SessionContext {
    /// Returns the state shared by the whole server.
    #[must_use]
    pub fn state(&self) -> &ServerState {
        &self.state
    }
}

/// The sans-I/O state machine of one connection.
///
/// The driver calls it with input, broker effects and ticks, and performs what it leaves in the [`Outbound`].
///
/// # Examples
///
/// A session that echoes complete lines:
///
/// ```
/// use std::time::Duration;
/// use framegate_adaptor_api::{LoginError, Outbound, Progress, Session, SessionError, Welcome};
/// use framegate_broker::Effect;
///
/// type Result<T, E = SessionError> = std::result::Result<T, E>;
///
/// struct Echo;
///
/// impl Session for Echo {
///     fn open(&mut self, _: &mut Outbound) {}
///
///     fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress> {
///         let consumed = input.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
///         out.put(&input[..consumed]);
///         Ok(Progress { consumed, need: 0 })
///     }
///
///     fn logged_in(&mut self, _: Result<Welcome, LoginError>, _: &mut Outbound) -> Result<()> {
///         Ok(())
///     }
///
///     fn effect(&mut self, _: Effect, _: &mut Outbound) -> Result<()> {
///         Ok(())
///     }
///
///     fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration> {
///         Ok(Duration::MAX)
///     }
///
///     fn drain(&mut self, out: &mut Outbound) {
///         out.close(1001, "shutting down");
///     }
/// }
///
/// let mut out = Outbound::default();
/// assert_eq!(Echo.read(b"hello\nwor", &mut out)?.consumed, 6);
/// assert_eq!(&out.buffer()[..], b"hello\n");
/// # Ok::<(), SessionError>(())
/// ```
pub trait Session: Send {
    /// Receives the path of a WebSocket request, for a mount with parameters such as `/app/{key}`. It is not
    /// percent-decoded. Called before any other method.
    fn upgraded(&mut self, _path: &str) {}

    /// Delays the response to a WebSocket request until the returned channel closes, for a protocol that cannot tell
    /// its client when it is ready. The session runs meanwhile, but its output waits. Called once before `open`.
    #[doc(hidden)]
    fn hold_handshake(&mut self) -> Option<tokio::sync::oneshot::Receiver<()>> {
        None
    }

    /// Returns the authenticator that replaces the server's `users` on this connection, for a protocol that has
    /// credentials of its own. Called once before `open`, and only for WebSockets.
    fn authenticator(&self, users: Arc<dyn Authenticator>) -> Arc<dyn Authenticator> {
        users
    }

    /// Receives the name in a verified client certificate, for [`Credentials::Certificate`]. Called before
    /// `open`.
    fn certified(&mut self, name: &str) {
        let _ = name;
    }

    /// Receives the time at which a TCP connection reached its node, for the session's
    /// [`SessionSpec`](crate::broker::SessionSpec). Called before `open`, if that time is known.
    fn arrived(&mut self, arrival: Arrival) {
        let _ = arrival;
    }

    /// Receives the handle with which other tasks wake or close this connection. Called before `open`.
    fn attach(&mut self, connection: ConnectionHandle) {
        let _ = connection;
    }

    /// Starts the session. It may request an anonymous login here.
    fn open(&mut self, out: &mut Outbound);

    /// Returns whether the session may still request a login that names a vhost. It must not use the broker
    /// while this is true. It must already be false when the session requests its last login. With several shards, an
    /// earlier login only checks the credentials, and a request after it closes the connection with a warning.
    /// An earlier login that fails with [`LoginError::Broker`] does not refuse the client: its last login decides.
    ///
    /// Without this method, a stream protocol reaches only the vhosts on its listener's shard; see
    /// [`sharding`](crate::sharding).
    fn may_select_vhost(&self) -> bool {
        false
    }

    /// Returns whether WebSocket text messages may carry parts of a byte stream. If not, one closes the connection.
    fn accepts_text_messages(&self) -> bool {
        true
    }

    /// Returns the id of a client that will open a [stored session](Outbound::session), in the form that it has
    /// in routing keys. Called when the session requests a login; see [`Principal::with_client_id`].
    ///
    /// The connection limits of users and vhosts then refuse the opening instead of the login, unless it is a
    /// takeover. A session must close after that refusal.
    ///
    /// If [`Self::is_byte_stream`] is true, `read` may be called before `logged_in`, and must then consume nothing.
    fn client_id(&self) -> Option<String> {
        None
    }

    /// Returns the client id as the client wrote it, for the connection's log lines. Called when the session
    /// requests a login.
    #[doc(hidden)]
    fn logged_client_id(&self) -> Option<&str> {
        None
    }

    /// Lets the session change a login that it has requested, if its meaning depends on the server's users or vhosts.
    #[doc(hidden)]
    fn adjust_login(&self, _login: &mut Login, _users: &dyn Authenticator) {}

    /// Called before `logged_in` if a byte-stream client with a [`Self::client_id`] has closed the connection
    /// during a stall. It may have reconnected since, so the session must not open or claim that id.
    fn abandoned(&mut self) {}

    /// Processes the available input.
    ///
    /// Unconsumed bytes are passed again when more arrive, and also after a login, an effect or a
    /// subscription result, so a session can pause until one of those. On a WebSocket, each call gets one
    /// message and unconsumed bytes are dropped, unless [`Self::is_byte_stream`] is true.
    ///
    /// # Errors
    /// An error closes the connection after `out` is written.
    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError>;

    /// Receives the length of each WebSocket message of a [byte stream](Self::is_byte_stream), before `read` gets
    /// its bytes. Empty messages are left out.
    fn message_arrived(&mut self, _len: usize) {}

    /// Reports that a TCP client has finished sending. Return `true` to have unconsumed input passed to `read`
    /// again, even if it is shorter than [`Progress::need`].
    fn input_ended(&mut self) -> bool {
        false
    }

    /// Offers the credentials to use if the client sends none: the token in its login cookie, `Anonymous` for an
    /// anonymous reader, or a password that its browser remembers. Returns whether the session accepts them.
    ///
    /// Called before `open`, and only for WebSockets. They replace the credentials of the upgrade request.
    fn set_default_login(&mut self, credentials: Credentials) -> bool {
        let _ = credentials;
        false
    }

    /// Called before a successful `logged_in`, for sessions that authorize access to objects of their own.
    /// Called again when the login is renewed, or its topic rules change.
    fn authenticated(&mut self, principal: &Principal) {
        let _ = principal;
    }

    /// Receives the result of [`Outbound::login`].
    ///
    /// If the credentials are refused, an earlier login remains in force until the session closes.
    ///
    /// # Errors
    /// An error closes the connection.
    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError>;

    /// Whether a renewal may lose rights while the connection has no topic subscription or stored session. The
    /// broker does not authorize running consumers again, so the session must then cancel those that have lost
    /// their right.
    fn accepts_fewer_rights(&self) -> bool {
        false
    }

    /// Receives the result of [`Outbound::renew_login`]. Credentials of another user, or whose rights do not
    /// [cover](Principal::covers) the current ones, are `Refused`, and the previous login remains in force.
    ///
    /// # Errors
    /// An error closes the connection. By default, a failed renewal does.
    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let _ = out;
        result.map_err(|error| SessionError::new(error.to_string()))
    }

    /// Receives the next reply, delivery or notification from the broker.
    ///
    /// By default, a delivery with automatic acks is acknowledged once the output of this call has been sent. If the
    /// call writes nothing, the message is [undeliverable](framegate_broker::Outcome::Undeliverable), and if it fails,
    /// the message returns to its queue. A session that writes an error in place of a message, or only some messages
    /// of a fetch, settles the omitted ones as undeliverable itself, by their tokens.
    ///
    /// # Errors
    /// An error closes the connection.
    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError>;

    /// Receives the result of [`Outbound::subscribe`].
    ///
    /// # Errors
    /// An error closes the connection. By default, a failed subscription does, or its client would wait forever.
    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let _ = (consumer, out);
        result.map(drop).map_err(|error| SessionError::new(error.to_string()))
    }

    /// Receives a subscription's next item. Returning `false` pauses it until [`Outbound::resume_feed`].
    ///
    /// # Errors
    /// An error closes the connection. The default fails, because it would drop the item.
    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        let _ = (consumer, item, out);
        Err(SessionError::new("the protocol subscribes to a topic, but does not implement Session::feed"))
    }

    /// Receives the cursor from which a subscription can resume, after the session has called
    /// [`Outbound::request_feed_positions`]. It follows every item that [`feed`](Self::feed) has received.
    fn feed_position(&mut self, _consumer: ConsumerId, _cursor: Cursor, _out: &mut Outbound) {}

    /// Called once for each subscription, when [`feed`](Self::feed) has received all of its past events.
    fn feed_caught_up(&mut self, _consumer: ConsumerId) {}

    /// Called once after [`Outbound::resume_feed`], when [`feed`](Self::feed) has received every available event.
    #[doc(hidden)]
    fn feed_drained(&mut self, _consumer: ConsumerId, _out: &mut Outbound) {}

    /// Receives the next event that [`Outbound::watch_presence`] asked for, even during a pause.
    ///
    /// # Errors
    /// An error closes the connection. The default fails, because it would drop the event.
    fn presence(
        &mut self,
        consumer: ConsumerId,
        event: &PresenceEvent,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let _ = (consumer, event, out);
        Err(SessionError::new("the protocol watches presence, but does not implement Session::presence"))
    }

    /// Returns whether the session has deferred work, such as a key-value store write or replies that wait
    /// for output space.
    fn has_pending_work(&self) -> bool {
        false
    }

    /// Advances deferred work, and returns `Ready` after making progress.
    ///
    /// Called only while [`Self::has_pending_work`] is true and all output has been written.
    fn poll_work(&mut self, _cx: &mut Context<'_>, _out: &mut Outbound) -> Poll<()> {
        Poll::Pending
    }

    /// Reports that the peer must not be counted as silent, although `read` was not called: a part of a packet has
    /// arrived, the driver has paused reading, or the process was frozen.
    fn unread(&mut self) {}

    /// Called before `tick` if the broker could not serve its clients for `duration` since the last tick.
    /// Acknowledgement timeouts should not count that time.
    fn unserved(&mut self, _duration: Duration) {}

    /// Handles heartbeats and timeouts. `now` is the age of the connection.
    ///
    /// Returns the time until the next call, which is at least 10 ms, or `Duration::MAX` for none. It is also
    /// called after `open`, `logged_in` and `drain`, and when [`Outbound::tick`] is set.
    ///
    /// # Errors
    /// An error closes the connection.
    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError>;

    /// Starts a graceful shutdown. The session notifies its client and closes when it is done. It should wait
    /// at most a second for a reply to the notice, because an idle client may not read its socket. A consumer
    /// with automatic acks needs longer, because it would lose the messages that it has not yet read.
    fn drain(&mut self, out: &mut Outbound);

    /// Called after [`ConnectionHandle::wake`], once earlier output has been written, and at the end of
    /// [`Outbound::flush_deliveries`].
    ///
    /// # Errors
    /// An error closes the connection.
    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        let _ = out;
        Ok(())
    }

    /// Describes the client and the session. It is called only when an operator asks.
    fn describe(&self, details: &mut ConnectionDetails) {
        let _ = details;
    }

    /// Tells the client why the server is closing its connection, for example because its token expired.
    ///
    /// The session cannot delay the close: its leases are released, and the socket is closed within two
    /// seconds, or seven after a takeover. A consumer with automatic acks has longer to read its last deliveries.
    /// Unless it calls [`Outbound::close`], a WebSocket closes with 1008 and the reason.
    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        let _ = (disconnect, out);
    }

    /// Writes the protocol's error before the driver closes the connection for bad input: a packet has stalled, is too
    /// large to buffer, or has a length in the wrong byte order. Only the bytes in `out` are used.
    ///
    /// A session that reports every close in [`closing`](Self::closing) does not need this.
    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        let _ = (notice, out);
    }

    /// Lets the session write a last message before the server closes the connection, for any reason. Only
    /// the bytes in `out` are used. It may be called twice, and the first notice is then the cause.
    ///
    /// A peer that has stopped reading gets 30 more seconds to read such a message.
    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        let _ = (notice, out);
    }

    /// The last call to a session that was opened, however its connection ends, unless it panicked.
    ///
    /// Requests and commits in `out`, such as a last will, get no reply. They are dropped if the user
    /// has lost access, or if the server aborts the connection at shutdown. All else in `out` is ignored.
    ///
    /// They take effect at a graceful stop, and during an alarm up to 4 MiB for all connections. Earlier requests get
    /// five seconds to go first, or 250 ms after most [forced closes](Self::disconnect). If an alarm still blocks
    /// those, only a will that consists of publishes proceeds without them.
    ///
    /// A dropped will is logged, and counted in `framegate_plugin_dropped_wills_total`. Only the
    /// [`Will`](crate::broker::Will) of a stored session survives a crash.
    fn closed(&mut self, end: &ConnectionEnd, out: &mut Outbound) {
        let _ = (end, out);
    }

    /// Returns whether a WebSocket carries the same byte stream as a TCP connection would. Called once.
    ///
    /// If so, [`Self::read`] behaves as it does on TCP: a packet may span messages, a message may hold several
    /// packets, and both text and binary messages are accepted. Each output packet is one message of the type
    /// [`Self::message_format`] or [`Outbound::end_packet_as`] selects, or binary if it is not UTF-8.
    fn is_byte_stream(&self) -> bool {
        false
    }

    /// Returns the type of WebSocket messages. Called once.
    fn message_format(&self) -> MessageFormat {
        MessageFormat::Text
    }

    /// Time between WebSocket pings; `None` selects the default of 20 seconds. Called once.
    fn ping_interval(&self) -> Option<Duration> {
        None
    }

    /// Returns the size above which a WebSocket message closes the connection with 1009. Called once.
    fn message_bytes_max(&self) -> usize {
        MESSAGE_BYTES_MAX
    }

    /// Returns how many topic subscriptions the connection may have. A session that allows more than
    /// [`SUBSCRIPTIONS_MAX`] must [budget](crate::session::SubscriptionBudget) their memory.
    fn subscriptions_max(&self) -> usize {
        SUBSCRIPTIONS_MAX
    }

    /// Returns the bytes of incomplete messages that the session buffers itself. They count towards the
    /// budget and the stall timeout.
    fn unfinished_bytes(&self) -> usize {
        0
    }

    /// The data size and the attribute size, in bytes, up to which the protocol can carry every event.
    /// Called after each successful login.
    ///
    /// By default, the broker keeps each message of an auto-ack consumer until [`Self::effect`] has written it. A size
    /// makes delivery faster, because the broker removes smaller messages at once. The session then settles the
    /// others; see [`ConnectionOptions::safe_delivery_size`]. If the server [has layers](Adaptors::has_layers), no size
    /// is safe.
    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        None
    }

    /// Returns whether, without a [safe size](Self::safe_delivery_size), the broker removes every message of an
    /// auto-ack consumer at once, as the server that the protocol imitates does. Called after each successful login.
    #[doc(hidden)]
    fn takes_acked_deliveries(&self) -> bool {
        false
    }
}

/// Passes a login result to the session, after telling the broker what the session can carry.
pub(crate) fn finish_login(
    session: &mut dyn Session,
    result: Result<Welcome, LoginError>,
    out: &mut Outbound,
) -> Result<(), SessionError> {
    if result.is_ok()
        && let Some((data_bytes, attribute_bytes)) = session.safe_delivery_size()
    {
        // The broker does not reply to this request, so its id cannot collide with the session's request ids.
        out.request(
            RequestId(0),
            Request::Configure(ConnectionOptions::safe_up_to(data_bytes, attribute_bytes)),
        );
    }
    session.logged_in(result, out)
}

/// A subscription that has started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribed {
    /// The start position.
    pub cursor: framegate_broker::Cursor,
    /// Whether the requested position was found exactly.
    pub exact: bool,
}
