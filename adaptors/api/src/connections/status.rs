//! The identity and status of a connection, and the reasons for closing it.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU64;

use framegate_broker::{ConnectionId, Name, Principal, Revocation};
use serde::{Deserialize, Serialize};

use super::{ConnectionDetails, truncate};
use crate::close_code;

/// The longest reason, in bytes. It leaves space for a prefix in a protocol's 255-byte string.
const REASON_BYTES_MAX: usize = 200;

/// Identifies a client connection while its shard runs. Log lines have it in the field `connection`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientId(pub u64);

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How a connection carries its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Transport {
    /// A byte stream.
    Tcp,
    /// A WebSocket.
    WebSocket,
    /// A response of Server-Sent Events.
    EventStream,
    /// An HTTP request that waits for messages.
    LongPoll,
    /// The datagrams of one peer address.
    Udp,
}

impl Transport {
    /// Returns `tcp`, `websocket`, `sse`, `long-poll` or `udp`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::WebSocket => "websocket",
            Self::EventStream => "sse",
            Self::LongPoll => "long-poll",
            Self::Udp => "udp",
        }
    }
}

/// The listener and addresses of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Endpoint {
    /// Registry name of the protocol.
    pub protocol: &'static str,
    /// Name of the listener.
    pub listener: &'static str,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client connected to. It is unknown if another node forwards the connection.
    pub local: Option<SocketAddr>,
    /// Whether the client uses TLS.
    pub tls: bool,
    /// Identifies the link over which another node forwards the connection. It is for the server only.
    pub link: Option<NonZeroU64>,
}

impl Endpoint {
    /// Creates an endpoint without a local address or TLS.
    #[must_use]
    pub fn new(protocol: &'static str, listener: &'static str, peer: SocketAddr) -> Self {
        Self { protocol, listener, peer, local: None, tls: false, link: None }
    }

    /// Sets the local address.
    #[must_use]
    pub fn with_local(self, local: Option<SocketAddr>) -> Self {
        Self { local, ..self }
    }

    /// Sets whether the client uses TLS.
    #[must_use]
    pub fn with_tls(self, tls: bool) -> Self {
        Self { tls, ..self }
    }
}

/// A snapshot of an open connection.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConnectionStatus {
    /// The id for [`Connections::close`](super::Connections::close).
    pub id: ClientId,
    /// The broker connection that holds the client's consumers, if it has one.
    pub broker_connection: Option<ConnectionId>,
    /// The listener and addresses.
    pub endpoint: Endpoint,
    /// How the protocol is carried.
    pub transport: Transport,
    /// The node whose mirror of the shard serves the client, or `None` if the shard's owner does.
    pub node: Option<Name>,
    /// The user, or `None` before login. For a client of a [mirror](Self::node), it has no permissions.
    pub principal: Option<Principal>,
    /// The vhost, or `None` before login.
    pub vhost: Option<Name>,
    /// When the client connected, in Unix ms.
    pub connected_at_ms: u64,
    /// Bytes received, without TLS, HTTP and WebSocket framing.
    pub bytes_in: u64,
    /// Bytes sent, without TLS, HTTP and WebSocket framing.
    pub bytes_out: u64,
    /// What the protocol knows about the client. Empty unless the method that returns it says otherwise.
    pub details: ConnectionDetails,
}

/// Why the server closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DisconnectCause {
    /// An operator closed it.
    Operator,
    /// The user's access was revoked or reduced.
    Revoked,
    /// The credentials expired.
    Expired,
    /// A plugin closed it.
    Plugin,
    /// Another connection has [claimed](crate::Outbound::claim) a name that this one holds.
    TakenOver,
}

/// An order to close a connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct Disconnect {
    /// The kind of reason.
    pub cause: DisconnectCause,
    /// The text for the client and the log: at most 200 bytes, without control characters.
    pub reason: String,
}

impl Disconnect {
    /// Creates an order. It replaces control characters in `reason` with spaces, and truncates it.
    #[must_use]
    pub fn new(cause: DisconnectCause, reason: &str) -> Self {
        Self { cause, reason: truncate(reason, REASON_BYTES_MAX).replace(char::is_control, " ") }
    }

    /// Returns whether the client must log in with other credentials or permissions.
    #[must_use]
    pub fn is_access_lost(&self) -> bool {
        matches!(self.cause, DisconnectCause::Revoked | DisconnectCause::Expired)
    }

    /// Returns the WebSocket close code, 1008 (policy violation), and the reason cut to fit a close frame.
    #[must_use]
    pub fn close_frame(&self) -> axum::extract::ws::CloseFrame {
        let reason = truncate(&self.reason, crate::driver::CLOSE_REASON_BYTES);
        axum::extract::ws::CloseFrame { code: close_code::POLICY, reason: reason.into() }
    }

    pub(super) fn revoked(revocation: Revocation) -> Self {
        let cause = match revocation {
            Revocation::Expired => DisconnectCause::Expired,
            _ => DisconnectCause::Revoked,
        };
        Self::new(cause, &revocation.to_string())
    }
}

/// How a connection ended; see [`Session::closed`](crate::Session::closed).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionEnd {
    /// The reason, as it is logged.
    pub reason: String,
    /// Whether a protocol error, a timeout or a socket error ended the connection.
    pub is_error: bool,
}

impl ConnectionEnd {
    /// Creates a description.
    #[must_use]
    pub fn new(reason: impl Into<String>, is_error: bool) -> Self {
        Self { reason: reason.into(), is_error }
    }
}
