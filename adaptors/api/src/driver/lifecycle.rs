//! The phases of a connection and the reasons for closing it.
//!
//! An ordinary close goes from `Open` through `Closing` and `Lingering` to `Closed`. The session runs in the
//! *live* phases, which are `Open`, `HalfClosed` and `SocketLost`.
//!
//! | From | To | When |
//! |---|---|---|
//! | `Open` | `HalfClosed` | The input ends. |
//! | `Open`, `HalfClosed` | `SocketLost` | The socket fails, and some of its input has yet to reach the broker. |
//! | `Open`, `HalfClosed` | `Ending` | A close must wait for deliveries with automatic acks. |
//! | Any | `Ending` | A session with automatic acks panics. |
//! | `Open`, `HalfClosed`, `Ending` | `Closing` | The session, the server or a timeout closes the connection. |
//! | `Closing` | `Lingering`, or `Sending` with automatic acks | The output is written. |
//! | `Closing` | `AwaitingPeer` | The output is written, and the session lets the peer close first. |
//! | `AwaitingPeer` | `Lingering`, or `Sending` with automatic acks | The peer closes its side, or the time is up. |
//! | `Closing` | `Closed`, or `Sending` with automatic acks | The time for writing the output is up. |
//! | `Sending` | `Lingering` | The kernel has sent the output, or the time is up. |
//! | `Lingering` | `Closed` | The peer closes its side, or the time is up. |
//! | Live, `Ending`, `Closing` | `Aborting`, or `Closed` without requests | The connection ends, and its socket is unusable. |
//! | `Aborting` | `Closed` | The requests are submitted, or the time is up. |
//! | `Closed` | `Sending` | A WebSocket's close frame has aborted a connection with automatic acks. |

use std::io;

use framegate_broker::{BrokerError, ConnectionEvent};
use tokio::time::Instant;

use super::limits::LAST_OUTPUT_TIMEOUT;
use crate::close_code;
use crate::connections::{CloseNotice, ConnectionEnd, Disconnect};
use crate::session::outbound::Close;

#[derive(Debug)]
pub(super) enum Phase {
    Open,
    /// The peer has stopped sending, and outstanding replies are still delivered.
    HalfClosed {
        until: Instant,
    },
    /// The socket is unusable, and the session handles the input that had already arrived.
    SocketLost {
        until: Instant,
        reason: Box<CloseReason>,
        /// Whether a write has failed before the end of the input, which is still read.
        has_unread_input: bool,
    },
    /// The close is decided, and the session has yet to get the last deliveries with automatic acks.
    Ending,
    /// The last requests and output are being flushed. `until` bounds the requests, and the write timeout
    /// bounds the output.
    Closing {
        close: Close,
        until: Option<Instant>,
        /// When a forced close gives up on the unwritten output.
        abort_at: Option<Instant>,
    },
    /// All output is written, and the server keeps its side open so that the peer can close first.
    AwaitingPeer {
        close: Close,
        until: Instant,
    },
    /// The kernel has yet to send deliveries with automatic acks.
    Sending {
        close: Close,
        since: Instant,
    },
    /// All output is written, and the peer has yet to close its side.
    Lingering {
        close: Close,
        until: Instant,
    },
    /// The socket is unusable, and the session's last requests are being submitted.
    Aborting {
        until: Instant,
    },
    Closed,
}

impl Phase {
    pub(super) fn until(&self) -> Option<Instant> {
        match self {
            Self::Open | Self::Ending | Self::Closed => None,
            Self::HalfClosed { until }
            | Self::SocketLost { until, .. }
            | Self::AwaitingPeer { until, .. }
            | Self::Lingering { until, .. }
            | Self::Aborting { until } => Some(*until),
            Self::Closing { until, .. } => *until,
            Self::Sending { since, .. } => Some(*since + LAST_OUTPUT_TIMEOUT),
        }
    }

    pub(super) fn abort_at(&self) -> Option<Instant> {
        if let Self::Closing { abort_at, .. } = self { *abort_at } else { None }
    }

    pub(super) fn is_socket_lost(&self) -> bool {
        matches!(self, Self::SocketLost { .. } | Self::Aborting { .. })
    }
}

#[derive(Debug)]
pub(super) enum CloseReason {
    /// The session closed it, with this reason, which may be empty.
    Session(String),
    /// An operator, a revocation or a plugin closed it.
    Forced(Disconnect),
    /// The peer closed it.
    Peer,
    /// The socket failed.
    Failed(io::Error),
    ProtocolError(String),
    /// An incomplete message timed out.
    Unfinished {
        bytes: usize,
    },
    /// A write timed out.
    SlowConsumer {
        unwritten: usize,
    },
    /// The broker no longer accepts requests.
    Broker(BrokerError),
    /// The session used the broker before login, which is a bug in the session.
    RequestBeforeLogin,
}

impl CloseReason {
    /// Returns the event to report to the broker.
    pub(super) fn to_event(&self) -> ConnectionEvent {
        match self {
            Self::Session(_) => ConnectionEvent::Closing("closed by the session".to_owned()),
            Self::Forced(disconnect) => ConnectionEvent::Closing(disconnect.reason.clone()),
            Self::Peer => ConnectionEvent::Closing("closed by the peer".to_owned()),
            Self::Broker(error) => ConnectionEvent::Closing(error.to_string()),
            Self::Failed(error) => ConnectionEvent::Failed(error.to_string()),
            Self::ProtocolError(reason) => ConnectionEvent::Failed(reason.clone()),
            Self::Unfinished { .. } => {
                ConnectionEvent::Failed("an incomplete message stalled for 60 s".to_owned())
            }
            Self::SlowConsumer { .. } => {
                ConnectionEvent::Failed("the client read nothing for 30 s".to_owned())
            }
            Self::RequestBeforeLogin => {
                ConnectionEvent::Failed("its session used the broker before login".to_owned())
            }
        }
    }

    /// Describes the reason for the log and the session.
    pub(super) fn to_end(&self) -> ConnectionEnd {
        let reason = match self {
            Self::Session(reason) if reason.is_empty() => "closed normally".to_owned(),
            Self::Session(reason) | Self::ProtocolError(reason) => reason.clone(),
            Self::Forced(disconnect) => disconnect.reason.clone(),
            Self::Peer => "closed by the peer".to_owned(),
            Self::Failed(error) => error.to_string(),
            Self::Broker(error) => error.to_string(),
            Self::Unfinished { bytes } => format!("an incomplete message of {bytes} bytes stalled for 60 s"),
            Self::SlowConsumer { unwritten } => {
                format!("the client read nothing for 30 s, with {unwritten} bytes waiting")
            }
            Self::RequestBeforeLogin => {
                "its session used the broker before login; report this as a bug".to_owned()
            }
        };
        ConnectionEnd::new(reason, self.is_warning() || matches!(self, Self::Failed(_)))
    }

    /// Describes the reason for the client, unless it has closed the connection itself.
    pub(super) fn to_notice(&self, close: &Close) -> Option<CloseNotice> {
        let code = match self {
            Self::Peer | Self::Failed(_) => return None,
            Self::Forced(disconnect) => return Some(disconnect.into()),
            Self::Broker(BrokerError::StorageFailed) => "storage_failed",
            Self::Broker(_) => "draining",
            Self::Session(_) => "closed",
            Self::ProtocolError(_) if close.code == close_code::SIZE => "too_large",
            Self::ProtocolError(_) if close.code == close_code::TIMEOUT => "heartbeat_lost",
            Self::ProtocolError(_) | Self::Unfinished { .. } => "protocol_error",
            Self::SlowConsumer { .. } => "slow_consumer",
            Self::RequestBeforeLogin => "internal",
        };
        Some(CloseNotice::new(code, close.reason.as_str()))
    }

    /// Returns whether an operator should notice. A reset socket is too common for that.
    pub(super) fn is_warning(&self) -> bool {
        matches!(
            self,
            Self::ProtocolError(_)
                | Self::Unfinished { .. }
                | Self::SlowConsumer { .. }
                | Self::RequestBeforeLogin
        )
    }
}
