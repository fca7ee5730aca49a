//! The messages between the registry of a mirror and that of the shard's owner.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{ClientId, ConnectionDetails, DisconnectCause, Transport};
use crate::Credentials;

/// What a mirror tells the owner.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// A client has logged in, or its login has changed.
    Joined(Box<RemoteClient>),
    Left(ClientId),
    Described(Box<Description>),
    /// Events that subscribers have received. Without patterns, their source was not recorded.
    Delivered {
        vhost: String,
        protocol: String,
        patterns: Vec<String>,
        events: u64,
    },
    /// The outcome of the question with this number.
    Answered(u64, Outcome),
}

#[derive(Serialize, Deserialize)]
pub(super) struct RemoteClient {
    pub(super) id: ClientId,
    /// Asks for an [admission](Order::Admit). A client without a ticket already has its place.
    pub(super) ticket: Option<u64>,
    pub(super) broker_connection: Option<u64>,
    pub(super) protocol: String,
    pub(super) listener: String,
    pub(super) transport: Transport,
    pub(super) peer: SocketAddr,
    pub(super) local: Option<SocketAddr>,
    pub(super) tls: bool,
    pub(super) connected_at_ms: u64,
    pub(super) vhost: String,
    pub(super) user: String,
    pub(super) account: u64,
    pub(super) tags: Vec<String>,
    pub(super) connections_max: Option<u32>,
    pub(super) is_anonymous_reader: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) id: ClientId,
    pub(super) broker_connection: Option<u64>,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
    pub(super) details: ConnectionDetails,
}

/// What the owner tells a mirror.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    Admit {
        id: ClientId,
        ticket: u64,
        refusal: Option<Refusal>,
    },
    Close {
        id: ClientId,
        cause: DisconnectCause,
        reason: String,
    },
    Describe(Vec<ClientId>),
    /// A question and its number.
    Ask(u64, Question),
}

/// The connection limit that refuses a login.
#[derive(Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) is_of_vhost: bool,
    pub(super) max: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Question {
    /// Read the current users, and close the connections that they revoke.
    Revalidate,
    /// Report the deliveries since the previous such question.
    Traffic,
    /// Log in with the credentials, and renew the stream with the result.
    Renew { stream: String, credentials: RemoteCredentials },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    Done,
    UnknownStream,
    RightsLost,
    Refused,
    Unavailable,
}

/// [`Credentials`], which are not serializable themselves so that no plugin writes them out by accident.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum RemoteCredentials {
    Password(String, String),
    Token(String),
    Certificate(String),
    Anonymous,
}

impl From<Credentials> for RemoteCredentials {
    fn from(credentials: Credentials) -> Self {
        match credentials {
            Credentials::Password { user, password } => Self::Password(user, password.0),
            Credentials::Token(token) => Self::Token(token.0),
            Credentials::Certificate(name) => Self::Certificate(name),
            Credentials::Anonymous => Self::Anonymous,
        }
    }
}

impl RemoteCredentials {
    pub(super) fn restore(self) -> Credentials {
        match self {
            Self::Password(user, password) => Credentials::password(user, password),
            Self::Token(token) => Credentials::token(token),
            Self::Certificate(name) => Credentials::Certificate(name),
            Self::Anonymous => Credentials::Anonymous,
        }
    }
}
