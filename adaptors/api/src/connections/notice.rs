//! What a client is told before the server closes its connection.
//!
//! | Client | Closed by an operator | Access revoked or expired |
//! |---|---|---|
//! | AMQP | `connection.close` with 320 | The same |
//! | MessageX | `SERVER_SHUTDOWN` | `UNAUTHORIZED` |
//! | bunqueue | The error `Connection closed: ...` | The same |
//! | EventMesh over TCP | `SERVER_GOODBYE_REQUEST` | The same |
//! | WebSocket | Close code 1008 | 4401 on `/v1/ws`, otherwise 1008 |
//! | Event stream | The closing message `closed` | `revoked` or `token_expired` |
//! | Long poll | 503 | 401, or 403 in A2A |
//!
//! The long polls of bunqueue answer 200 with `"ok": false` instead of 503.

use framegate_broker::{Broker, BrokerError};
use framegate_storage::StoreError;

use super::{Disconnect, DisconnectCause};

/// The cause of a close that the server initiates.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CloseNotice {
    /// A stable code in snake case, such as `token_expired`.
    pub code: &'static str,
    /// The cause in words.
    pub detail: String,
}

impl CloseNotice {
    /// Creates a notice.
    #[must_use]
    pub fn new(code: &'static str, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into() }
    }

    /// Returns the notice for a server that is shutting down or has handed over its shard.
    #[must_use]
    pub fn draining() -> Self {
        Self::new("draining", "the server is stopping")
    }

    /// Returns the notice that replaces [`draining`](Self::draining) on a node that serves the clients of
    /// another node's shard, and keeps running.
    #[must_use]
    pub fn lost_owner(broker: &Broker) -> Option<Self> {
        broker.is_running_mirror().then(|| Self::new("draining", "the gateway has lost the vhost's owner"))
    }

    /// Returns the notice for a broker that has stopped because its storage failed, if it has.
    #[must_use]
    pub fn storage_failure(broker: &Broker) -> Option<Self> {
        match *broker.failure().borrow() {
            // These end the ownership of a shard, which another node takes over.
            None | Some(StoreError::Fenced { .. } | StoreError::Unavailable { .. }) => None,
            Some(_) => Some(Self::new("storage_failed", BrokerError::StorageFailed.to_string())),
        }
    }
}

impl From<&Disconnect> for CloseNotice {
    fn from(disconnect: &Disconnect) -> Self {
        let code = match disconnect.cause {
            DisconnectCause::Expired => "token_expired",
            DisconnectCause::Revoked => "revoked",
            DisconnectCause::TakenOver => "taken_over",
            DisconnectCause::Operator | DisconnectCause::Plugin => "closed",
        };
        Self::new(code, disconnect.reason.as_str())
    }
}
